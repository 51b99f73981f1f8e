"""Membership changes on the oldest supported etcd: automatic, by the commands that messages suggest, and by hand."""

import re

import pytest
from cluster import documented
from connected_client import COMPACTED
from hosts import REPO, eventually

KEY = "--encrypt-key-file /etc/chronik-agent/key"
SECRET = "/etc/chronik-agent/secret"


@pytest.fixture
def cluster(new_cluster):
    return new_cluster("etcd", "system")


def assert_fails(host, arguments, cause, code=1):
    result = host.run(f"chronik-agent {arguments}")
    assert result.returncode == code and cause in result.stderr, result.text


def follow_advice(host, message, node):
    """Runs the `voters` command that a message suggests, and returns its standard error."""
    command = re.search(r"`(chronik-agent voters \w+)", message)[1]
    result = host.run(f"{command} {node} --yes")
    assert result.ok and result.stdout == "done\n", result.text
    return result.stderr


def wait_for_quorum(host, alive):
    host.wait_for("/v1/quorum", status="quorate", voters=3, voters_alive=alive)


def wait_for_report(host, count):
    """Waits until the agent lists `count` voters, and has matched each with an agent."""

    def check():
        decision = host.wait_for_decision("resume", established=True)
        assert [bool(voter["id"]) for voter in decision["voters"]] == [True] * count and decision["config_index"] > 0

    eventually(check)


def wait_for_members(cluster):
    """Waits until etcd lists exactly the names and addresses of the live hosts."""

    def check():
        members = cluster.kind.members(cluster.hosts[-1]).values()
        found = sorted((member.get("name", ""), member["peerURLs"]) for member in members)
        assert found == [(host.name, [f"http://{host.ip}:2380"]) for host in cluster.hosts]

    eventually(check)


def remove_by_hand(host, member):
    member_id = host.cluster.kind.members(host)[member.ip]["id"]
    eventually(lambda: host.check(f"etcdctl member remove {member_id:x}"))


def add_by_hand(host, member):
    eventually(lambda: host.check(f"etcdctl member add {member} --peer-urls=http://{member.ip}:2380"))


def reinstall(host):
    host.kill()
    host.check("rm -r /var/lib/etcd /var/lib/chronik-agent")
    (host.dir / "server.log").unlink()


def readmit_after_disk_loss(cluster):
    first, second, wiped = cluster.hosts
    wiped.wait_for_reason("server_state_lost", "run `chronik-agent status` on another voter's host")

    def replacement_advice():
        status = second.run("chronik-agent status").stdout
        advice = re.search(rf"`chronik-agent voters replace {wiped}`", " ".join(status.split()))
        assert advice, status
        return advice[0]

    message = eventually(replacement_advice)
    assert_fails(first, f"voters remove {first} --yes", f"voter {wiped} is down")
    progress = follow_advice(second, message, wiped)
    # If the wiped server was the leader, the command first waits for the election.
    plan = next(line for line in progress.splitlines() if not line.startswith("waiting: "))
    assert plan.startswith(f"first remove {wiped}, then start the server of {wiped}, then promote {wiped} to voter")
    cluster.wait_for_voters()
    wiped.wait_for_decision("resume")


def test_cluster_repairs_itself_and_grows(cluster):
    etcd, commands = cluster.kind, cluster.kind.commands().strip() + " --bcrypt-cost 4"
    cluster.agent_flags += f" --server-secret-file {SECRET}"
    for _ in range(3):
        cluster.add_host(commands)
    first, second, third = cluster.bootstrap_with_port_conflict(2380)
    waiting = f"voter {third} is gone and not replaced yet"

    # An empty server with the name and address of a founder must not inherit its vote.
    lost_id = etcd.members(first)[third.ip]["id"]
    reinstall(third)
    third.start()
    cluster.wait_for_voters()
    log = third.log("server")
    assert log.index(waiting) < log.index("etcd Version"), "the empty server did not wait"
    assert etcd.members(first)[third.ip]["id"] != lost_id

    writer = cluster.start_writer()
    third.kill()
    new = cluster.add_host(commands).start()
    cluster.wait_for_voters([first, second, new])
    assert waiting in new.log("server")
    third.start()
    cluster.wait_for_voters()
    assert len(third.old_data()) == 1
    writer.verify()

    # Two servers wait for the agents to get the right password, and are then admitted one at a time.
    voters = cluster.hosts
    for host in voters:
        host.write(SECRET, "root:wrong", 0o600)
    etcd.enable_users()
    joiners = [cluster.add_host(commands).start() for _ in range(2)]
    eventually(lambda: any(re.search("not_admitted.*authentication failed", str(it.decision())) for it in joiners))
    for host in voters:
        host.write(SECRET, etcd.secret, 0o600)
    cluster.wait_for_voters()


def test_spare_replaces_a_stopped_host_with_the_shipped_unit(cluster):
    cluster.agent_flags += " --voters 3"
    cluster.kind.expect_users()
    command = re.search("^ExecStart=(.*)", (REPO / "deploy/systemd/etcd.service").read_text(), re.MULTILINE)[1]
    for host in [cluster.add_host() for _ in range(3)]:
        host.commands["server"] = re.sub(r"\S+/bin/", "", command).replace("%S", "/var/lib").replace("%H", host.name)
    stopped, first, _ = founders = cluster.bootstrap()
    cluster.assert_no_outage_was_reported()
    spare = cluster.add_spare()
    eventually(lambda: len(spare.wait_for_decision("join", voting=False)["members"]) == 4)
    assert cluster.kind.voters(first) == set(founders)

    client = cluster.connect_client()
    writer, agent = cluster.start_writer(), stopped.services["agent"]
    stopped.kill("server")
    stopped.stop()
    assert agent.process.returncode == 0
    stopped.destroy()
    cluster.wait_for_voters()
    writer.verify()
    assert COMPACTED not in client.check()


@pytest.mark.nightly
def test_spare_needs_no_command_at_a_new_address_or_without_its_data(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags, cluster.restart_always = "--voters 3", True
    cluster.bootstrap()
    spare = cluster.add_spare()

    def wait_until_caught_up():
        eventually(lambda: spare.check("chronik-agent health --for caught-up"))

    wait_until_caught_up()
    spare.change_address("10.0.0.44")
    wait_for_members(cluster)
    wait_until_caught_up()
    assert "must first be added" not in spare.log("server")

    spare.stop("server")
    spare.check("mv /var/lib/etcd/member /var/lib/etcd/member.old")
    spare.start()
    for host in (spare, cluster.leader()):
        eventually(lambda host=host: "is back without its data" in str(host.problems()))
        assert f"start {spare}" not in str(host.problems())
    wait_until_caught_up()
    assert cluster.repairs("not_ready") == 1


def test_suggested_commands_repair_the_cluster(cluster):
    cluster.agent_flags = "--replace-failed never"
    first, second, third = hosts = cluster.bootstrap()
    writer = cluster.start_writer()

    def first_problem(host, state):
        status = host.api("/v1/status")
        assert status["voters"][2]["server"] == state and status["health"] == "degraded", status
        return status["problems"][0]

    def shows_the_lost_disk(host):
        cause = f"the server of {third} has lost its data"
        fix = (
            f"if the data of {third} still exists, mount it or correct its path, and restart the server; "
            f"otherwise run `chronik-agent voters replace {third}` on {first}"
        )
        problem = first_problem(host, "data_lost")
        assert (problem["message"], problem["fix"]) == (cause, fix)
        assert host.run("chronik-agent status").returncode == 5
        assert f"{cause}: {fix}" in host.run("chronik-agent voters").stderr
        assert f"{cause}: {fix}" in host.log("agent")

    third.kill("server")
    eventually(lambda: first_problem(first, "down")["code"] == "server_down")
    third.lose_disk()
    eventually(lambda: [shows_the_lost_disk(host) for host in hosts])
    readmit_after_disk_loss(cluster)
    eventually(lambda: all(host.health() == "healthy" for host in hosts))
    writer.verify()

    third.kill("server")
    new = cluster.add_host().start()
    follow_advice(first, new.wait_for_reason("voter_down", f"voter {third} is down"), third)
    cluster.wait_for_voters([first, second, new])
    third.destroy()
    eventually(lambda: first.check("chronik-agent voters").count("  yes    leads") == 1)
    header, *rows = first.check("chronik-agent voters").splitlines()
    assert header.startswith("NAME") and len(rows) >= 3

    second.change_address("10.0.0.100")
    addresses = {f"{host.ip}:2380" for host in cluster.hosts}
    eventually(lambda: {member["address"] for member in first.api("/v1/voters")["members"]} == addresses)
    cluster.wait_for_voters()

    for leaver in (new, second):
        result = leaver.run("chronik-agent leave --for-good")
        assert result.ok, result.text
        assert result.stdout == "the agent has left and is stopping\n"
        plan, _ = result.stderr.split("is not in the cluster configuration")
        assert ("warning: this leaves one voter" in plan) == (leaver is second)
        eventually(lambda leaver=leaver: leaver.services["agent"].process.poll() == 0)
        leaver.destroy()
        wait_for_members(cluster)

    def last_voter_stays():
        assert_fails(first, "leave --for-good --timeout 2s", "it is the last voter", code=3)
        note = first.problems().get("leave_pending")
        assert note and "it is the last voter" in note["message"] and not note["degrades"]

    eventually(last_voter_stays)
    eventually(lambda: first.check("chronik-agent health --for vote"))
    first.kill("server")
    eventually(lambda: first.run("chronik-agent health --for vote").returncode == 1)


def bootstrap_without_key(cluster):
    """Returns the commands for further hosts."""
    cluster.agent_flags = "--replace-failed 1s"
    commands = cluster.kind.commands().replace(KEY, "")
    for _ in range(3):
        cluster.add_host(commands)
    cluster.bootstrap()
    return commands


def test_driver_reports_changes_made_by_hand(cluster):
    commands = bootstrap_without_key(cluster)
    first, second, third = hosts = cluster.hosts

    def reports_health(host):
        driver = host.api("/v1/self")["driver"]
        assert (driver["answers"], driver["voters"], driver["troubles"], host.reasons()) == (True, 3, [], [])
        assert driver["leader"] and driver["leader"]["name"] in map(str, hosts)

    def reports_silence(host):
        return any(
            (it["name"], it.get("server")) == (third.name, "silent") for it in host.api("/v1/members")["members"]
        )

    for host in hosts:
        wait_for_report(host, 3)
        assert not host.path("/var/lib/etcd/.chronik-server-id").exists(), "exec wrote to etcd's directory"
    eventually(lambda: [reports_health(host) for host in hosts])
    eventually(lambda: sum(host.metric("chronik_agent_server_leads") for host in hosts) == 1)

    third.kill("server")
    eventually(lambda: all(map(reports_silence, hosts)))
    for host in hosts:
        wait_for_quorum(host, 2)
    advice = "etcd at http://127.0.0.1:2379.*start the server, or set --server to"
    eventually(lambda: bool(re.match(advice, third.troubles())) and not third.api("/v1/self")["driver"]["answers"])
    third.start()
    wait_for_quorum(first, 3)
    eventually(lambda: cluster.kind.write(first, 1))

    third.kill("server")
    third.check("rm -r /var/lib/etcd/member")
    third.start().wait_for_reason("server_state_lost")
    third.wait_for_decision("wait")
    third.kill("server")
    remove_by_hand(first, third)
    wait_for_report(second, 2)
    new = cluster.add_host(commands).start("agent")
    new.wait_for_reason("not_admitted")
    add_by_hand(first, new)
    eventually(lambda: len(new.decision().get("voters") or []) == 3)
    wait_for_report(new.start(), 3)
    wait_for_quorum(new, 3)
    eventually(lambda: cluster.kind.read(new) == {1})


def test_keyless_cluster_admits_on_request(cluster):
    commands = bootstrap_without_key(cluster)
    first, _, wiped = cluster.hosts
    writer = cluster.start_writer()
    wiped.lose_disk()
    readmit_after_disk_loss(cluster)
    writer.verify()
    follower = cluster.leader_first()[1]

    url = f"http://{first.ip}:2379"
    new = cluster.add_host(commands)
    new.edit("agent", "--server etcd", f"--server etcd={url}")
    new.start("agent")
    advice = f"etcd at {url} is the local server of agent {first}: point --server at this agent's local server"
    eventually(lambda: new.troubles() == advice)
    new.wait_for_reason("not_admitted")
    assert new.api("/v1/self").get("server") is None
    new.stop()
    new.edit("agent", f"={url}", "")

    message = new.start().wait_for_reason("not_admitted", f"admit this server with `chronik-agent voters add {new}`")
    assert message.startswith("the server is not among the members yet")
    eventually(lambda: "the server is not among the members yet" in new.log("server"))
    assert len(cluster.kind.members(first)) == 3
    assert_fails(follower, "voters add nobody --yes", 'no agent or member is called "nobody"')
    assert_fails(follower, f"voters add {'x' * 200} --yes", "the name is too long for a node name")
    assert_fails(new, f"voters add {new} --yes", "run the command on one of them")
    follow_advice(follower, message, new)
    cluster.wait_for_voters()


def bootstrap_with_an_incomplete_log(cluster):
    """The last founder dies before it has a Raft log. It has acknowledged nothing, so it may start afresh."""
    first, _, crashed = hosts = [cluster.add_host() for _ in range(3)]
    tracer = "-- strace -f -o /dev/null -e inject=fallocate:signal=KILL:when=1 etcd"
    crashed.edit("server", "-- etcd", tracer)
    for host in hosts:
        host.start()
    eventually(crashed.path("/var/lib/etcd/member/snap/db").exists)
    first.wait_for_decision("resume", established=True)
    crashed.kill("server")
    crashed.edit("server", tracer, "-- etcd")
    return cluster.bootstrap()


def test_recovery_from_lost_quorum_and_backups(cluster):
    cluster.agent_flags = "--replace-failed 1h"
    cluster.kind.expect_users()
    first, second, third = hosts = bootstrap_with_an_incomplete_log(cluster)
    client = cluster.connect_client()
    eventually(lambda: cluster.kind.write(first, 1))

    recover = f"voters recover --keep {first} --yes --timeout 1s"

    def refusal():
        result = first.run(f"chronik-agent {recover} --i-will-lose-data")
        if result.returncode != 1:
            pytest.fail(f"a healthy cluster did not refuse the recovery: {result.text}")
        return result.stderr

    eventually(lambda: "is the leader, so quorum is not lost" in refusal())
    second.kill()
    third.kill()
    assert_fails(first, recover, "confirm with --i-will-lose-data")
    first.request_recovery()
    first.kill("server")
    cluster.wait_for_voters([first.start()])
    eventually(lambda: cluster.kind.read(first) == {1})
    eventually(lambda: len(first.wait_for_decision("resume", recover=None)["voters"]) == 1)
    second.start()
    third.start()
    cluster.wait_for_voters()
    assert COMPACTED in client.check()
    for host in hosts:
        host.check("rm -r /var/lib/etcd/.chronik-old-data")

    def applied(host):
        return host.api("/v1/self")["driver"].get("applied_index") or 0

    def restore(host):
        host.check("rm -r /var/lib/etcd && mv ~/backup /var/lib/etcd")
        return host.start()

    for host in hosts:
        eventually(lambda host=host: host.check("cp -aT /var/lib/etcd ~/backup"))

    # The guard knows only what the agents have polled, so they must see an index beyond the copies.
    # Their own last poll may be older than the copies, so etcd is asked.
    goal = eventually(client.status)["raftIndex"] + 20
    writer = cluster.start_writer()
    eventually(lambda: min(map(applied, hosts)) >= goal)
    writer.verify()

    # One restored server lacks writes that it has acknowledged, and is replaced.
    third.kill("server")
    restore(third).wait_until_data_is_moved_aside()
    third.wait_for_reason("server_state_lost")
    eventually(lambda: first.check(f"chronik-agent voters replace {third} --yes"))
    cluster.wait_for_voters()

    # If all are restored, the cluster is recovered from one of them.
    for host in hosts:
        host.kill("server")
    for host in (first, second):
        restore(host).wait_for_reason("server_state_old")
    third.destroy()
    # Either copy may be the newer one, and the other is refused.
    keep = "chronik-agent voters recover --keep {} --i-will-lose-data --yes".format
    eventually(lambda: any(host.run(keep(host)).ok for host in (first, second)))
    cluster.wait_for_voters()
    assert first.old_data() and second.old_data()
    assert COMPACTED in client.check()


def test_watch_ends_after_a_recovery_from_a_lagging_survivor(cluster):
    cluster.agent_flags = "--replace-failed 1h"
    cluster.kind.expect_users()
    first, second, third = cluster.bootstrap()
    client = cluster.connect_client()

    first.kill()
    client.check()
    second.kill()
    third.kill()

    first.start()
    eventually(lambda: first.run("curl -sSf -m 5 http://127.0.0.1:2380/version").ok)
    first.request_recovery()
    cluster.wait_for_voters([first])

    assert COMPACTED in client.check()


def test_survivor_is_lost_before_the_others_have_copied_its_data(cluster):
    cluster.bootstrap()
    first, second, third = cluster.hosts
    eventually(lambda: cluster.kind.write(first, 1))
    eventually(lambda: all(cluster.kind.read(host) == {1} for host in cluster.hosts))
    second.kill()
    third.kill()
    first.request_recovery()
    cluster.wait_for_voters([first])
    first.drop("tcp dport 2380")
    for host in (second, third):
        host.start()
    eventually(lambda: all(host.old_data() for host in (second, third)))
    first.destroy()
    cluster.add_host().start()

    for host in (second, third):
        eventually(lambda host=host: "A recovered cluster is lost again" in host.run("chronik-agent status").text, 90)
        assert_fails(host, f"forget {first} --yes", "could bootstrap an empty one")
    for host in (second, third):
        host.stop("server")
    second.check(documented("docs/how-to/runbook.md", "### A recovered cluster is lost again"))
    second.start()
    second.request_recovery()
    third.start()
    cluster.wait_for_voters()
    assert all(cluster.kind.read(host) == {1} for host in cluster.hosts)


def test_cluster_without_a_driver_is_never_bootstrapped_twice(cluster):
    etcd, cluster.agent_flags = cluster.kind, ""
    commands = etcd.commands().replace(KEY, "").replace("--server etcd", "--endpoint peer=:2380")
    commands = commands.replace("exec --", "exec --template etcd --attest /var/lib/etcd --")
    lost, survivor, third = hosts = [cluster.add_host(commands) for _ in range(3)]

    def report(index, *voters):
        flags = " ".join(f"--voter=peer={host.ip}:2380" for host in voters)
        survivor.check(f"chronik-agent bootstrap complete --config-index {index} {flags}")

    for host in hosts:
        host.start()
    wait_for_members(cluster)
    eventually(lambda: etcd.write(lost, 1))
    eventually(lambda: all(etcd.read(host) == {1} for host in hosts))
    cluster_id = lost.wait_for_decision("bootstrap")["cluster_id"]
    report(1)
    for host in hosts:
        host.wait_for_decision("resume")

    for host in hosts:
        host.kill()
    for host in (survivor.start(), third.start()):
        host.wait_for_decision("resume", cluster_id=cluster_id)
        eventually(lambda host=host: etcd.read(host) == {1})
        wait_for_quorum(host, 2)

    # The report precedes the start, because etcd refuses an `--initial-cluster` that differs from its members.
    new = cluster.add_host(commands).start("agent")
    new.wait_for_decision("join", cluster_id=cluster_id)
    remove_by_hand(survivor, lost)
    lost.destroy()
    report(2, survivor, third)
    eventually(lambda: len(new.wait_for_decision("join")["voters"]) == 2)
    add_by_hand(survivor, new)
    new.start()
    wait_for_members(cluster)
    eventually(lambda: etcd.read(new) == {1})
    assert "This server is joining an existing cluster. It must first be added" in new.log("server")
    report(3, survivor, third, new)
    new.wait_for_decision("resume")
    wait_for_quorum(new, 3)

    # While the only host with data is down, enough empty ones for a new cluster start.
    survivor.kill()
    reinstall(third)
    reinstall(new)
    empty = [third, new, cluster.add_host(commands)]
    for host in empty:
        host.start("agent")

    def waits_for_the_survivor(host):
        reasons = host.wait_for_decision("wait")["reasons"]
        assert any(it["code"] == "unheard_seeds" and f"{survivor.ip}:7946" in str(it) for it in reasons), reasons

    eventually(lambda: [waits_for_the_survivor(host) for host in empty])
    # A gate that is not strict would open within this time.
    assert not third.run("chronik-agent wait --for bootstrap --timeout 12s").ok
    assert all(host.decision()["decision"] == "wait" for host in empty)
    survivor.start().wait_for_decision("resume", cluster_id=cluster_id)
    for host in empty:
        host.wait_for_decision("join", cluster_id=cluster_id)
        host.start()
    survivor.wait_for("/v1/quorum", has_quorum=False, voters=3)
    for host in cluster.hosts:
        assert not host.run("etcdctl --command-timeout=2s put key value").ok, f"{host} is in a second cluster"
