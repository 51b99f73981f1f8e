"""Voters that restart while their agents are broken, and the evidence that still holds them back."""

import json
import shutil
from contextlib import suppress

import pytest
from hosts import consistently, eventually
from test_recovery import RESTORE, store_flag, wait_until_recorded

NIGHTLY = pytest.mark.nightly
ALONE = "restarting the server without the agent's decision"
KEY, STATE = "/etc/chronik-agent/key", "/var/lib/chronik-agent/node.json"


def record(host):
    return host.path(f"{host.cluster.kind.data_dir}/.chronik-resume.json")


def marker(host):
    return record(host).with_name(".chronik-ejected")


def start(cluster):
    for _ in range(3):
        cluster.add_host().env["CHRONIK_EXEC_AGENT_TIMEOUT"] = "4s"
    hosts = cluster.bootstrap()
    eventually(lambda: all(record(host).exists() for host in hosts))
    return hosts


def assert_data_stays(host):
    eventually(lambda: ".chronik-ejected" in host.run("chronik-agent status").text)
    assert not host.old_data()


def assert_held(host, text):
    eventually(lambda: text in host.log("server"))
    consistently(lambda: ALONE not in host.log("server"), 6)


@pytest.mark.parametrize(
    ("kind", "version"),
    [("etcd", "system"), *(pytest.param(kind, "current", marks=NIGHTLY) for kind in ("etcd", "zookeeper"))],
)
def test_cluster_returns_with_a_different_fault_in_each_agent(new_cluster, kind, version):
    cluster = new_cluster(kind, version)
    stopped, foreign, damaged = hosts = start(cluster)
    writer = cluster.start_writer()
    for host in hosts:
        host.kill()
    foreign.check(f"cp -p {KEY} ~/saved && chronik-agent keygen >{KEY}")
    damaged.check(f"cp -p {STATE} ~/saved && echo '{{' >{STATE}")
    stopped.start("server")
    foreign.start()
    damaged.start()
    eventually(lambda: all(ALONE in host.log("server") for host in hosts))
    writer.wait_for_progress()

    servers = [host.services["server"].process.pid for host in hosts]
    for host, file in ((foreign, KEY), (damaged, STATE)):
        host.stop("agent")
        host.check(f"cp -p ~/saved {file}")
    for host in hosts:
        host.start()
    cluster.wait_for_voters()
    writer.verify()
    assert [host.services["server"].process.pid for host in hosts] == servers
    assert not any("stopping the server" in host.log("server") for host in hosts)
    eventually(lambda: all(record(host).exists() for host in hosts))


def test_voter_returns_although_a_peer_omitted_it_while_replaying_its_log(new_cluster):
    cluster = new_cluster("etcd", "system")
    peer, _, voter = hosts = start(cluster)
    cluster_id = json.loads(cluster.kind.etcdctl(peer, "member list -w json"))["header"]["cluster_id"]
    for host in hosts:
        host.kill()

    # A real replay is too short to be hit reliably, so a double gives the answer with which it begins.
    no_members = f"HTTP/1.0 200 OK\r\nX-Etcd-Cluster-ID: {cluster_id:x}\r\nContent-Length: 2\r\n\r\n[]"
    with peer.occupy(2380) as listener:
        listener.settimeout(1)

        def answer_and_check():
            with suppress(OSError), listener.accept()[0] as connection:
                connection.recv(4096)
                connection.sendall(no_members.encode())
            assert "no longer list it" in voter.log("server")

        voter.env["CHRONIK_EXEC_AGENT_TIMEOUT"] = "20s"
        voter.start("server")
        eventually(answer_and_check)
    assert record(voter).exists()

    peer.start("server")
    eventually(lambda: cluster.kind.write(voter, 1))


@NIGHTLY
@pytest.mark.parametrize("fault", ["echo { >" + STATE, "chronik-agent keygen >" + KEY])
def test_majority_returns_beside_one_working_agent(new_cluster, fault):
    cluster = new_cluster("etcd")
    _, *victims = start(cluster)
    writer = cluster.start_writer()
    for host in victims:
        host.kill()
        host.check(fault)
    # The agents must not take the record away from a server that runs.
    for _ in range(2):
        for host in victims:
            host.kill()
        for host in victims:
            host.start()
        writer.wait_for_progress()
        consistently(lambda: all(record(host).exists() for host in victims), 8)
    writer.verify()


@NIGHTLY
def test_copy_empty_directory_and_never_wait(new_cluster):
    copied, emptied, patient = hosts = start(new_cluster("etcd"))
    for host in hosts:
        host.kill()
    copied.check("cd /var/lib && mv etcd old && cp -a old etcd")
    shutil.rmtree(emptied.path("/var/lib/etcd/member"))
    patient.env["CHRONIK_EXEC_AGENT_TIMEOUT"] = "never"
    for host in hosts:
        host.start("server")
    assert_held(copied, "missing, unreadable or a copy")
    assert_held(emptied, "missing, unreadable or a copy")
    assert_held(patient, "cannot reach the agent")


@NIGHTLY
def test_isolated_cloned_and_removed_voter_waits(new_cluster):
    cluster = new_cluster("etcd")
    first, _, host = start(cluster)
    host.kill()
    host.network(up=False)
    assert_held(host.start("server"), "out of reach")
    machine = host.check("cat /etc/machine-id")
    host.write("/etc/machine-id", "0123456789abcdef0123456789abcdef\n")
    assert_held(host, "another machine or address")
    host.write("/etc/machine-id", machine)

    eventually(lambda: first.check(f"chronik-agent voters remove {host} --yes"))
    host.network(up=True)
    assert_held(host, "no longer list it")
    eventually(lambda: not record(host).exists())
    assert ALONE not in host.log("server")


@NIGHTLY
def test_old_majority_waits_after_a_recovery(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = "--replace-failed never"
    survivor, *old = start(cluster)
    for host in old:
        host.kill()
    survivor.request_recovery()
    cluster.wait_for_voters([survivor])
    for host in old:
        assert_held(host.start("server"), "as after a recovery")
    for host in old:
        host.start()
    eventually(lambda: not any(record(host).exists() for host in old))
    survivor.kill()
    for host in old:
        host.kill()
        assert_held(host.start("server"), "cannot reach the agent")


def recover_from_first(cluster):
    survivor, *old = start(cluster)
    for host in old:
        host.kill()
    survivor.request_recovery()
    cluster.wait_for_voters([survivor])
    return survivor, old


@pytest.mark.parametrize("version", ["system", pytest.param("current", marks=NIGHTLY)])
def test_old_majority_remembers_the_new_cluster_while_that_is_down(new_cluster, version):
    survivor, old = recover_from_first(new_cluster("etcd", version))
    for host in old:
        host.start("server")
    eventually(lambda: all("from now on, it needs its agent" in host.log("server") for host in old))

    survivor.kill()
    consistently(lambda: not any(ALONE in host.log("server") or record(host).exists() for host in old), 8)


@NIGHTLY
@pytest.mark.parametrize("version", ["system", "current"])
def test_old_majority_that_started_alone_stops_and_keeps_its_writes(new_cluster, version):
    survivor, old = recover_from_first(new_cluster("etcd", version))
    survivor.kill()
    for host in old:
        host.start("server")
    eventually(lambda: all(ALONE in host.log("server") for host in old))
    eventually(lambda: old[0].cluster.kind.write(old[0], 7))

    survivor.start()
    eventually(lambda: all(f"stopping the server, because {survivor}" in host.log("server") for host in old))
    for host in old:
        host.start()
        assert_data_stays(host)


@NIGHTLY
def test_voter_keeps_the_writes_of_a_majority_that_ran_between_two_checks(new_cluster):
    survivor, (voter, peer) = recover_from_first(new_cluster("etcd"))
    survivor.kill()
    voter.start("server")
    eventually(lambda: voter.check("curl -sf localhost:2380/members"))

    # The voter's `exec` makes no check while the peer starts, accepts a write and stops.
    launcher = "'^[^ ]*chronik-agent exec'"
    voter.check(f"pkill -STOP -f {launcher}")
    peer.start("server")
    eventually(lambda: voter.cluster.kind.write(voter, 7))
    survivor.start()
    eventually(lambda: f"stopping the server, because {survivor}" in peer.log("server"))
    peer.kill()
    voter.check(f"pkill -CONT -f {launcher}")

    eventually(lambda: f"stopping the server, because {survivor}" in voter.log("server"))
    voter.start()
    assert_data_stays(voter)


@NIGHTLY
def test_majority_that_ran_alone_keeps_its_writes_although_it_never_met_the_new_cluster(new_cluster):
    survivor, old = recover_from_first(new_cluster("etcd"))
    survivor.kill()
    for host in old:
        host.start("server")
    eventually(lambda: old[0].cluster.kind.write(old[0], 7))

    for host in old:
        host.kill()
    survivor.start()
    survivor.cluster.wait_for_voters([survivor])
    for host in old:
        host.start()
        assert_data_stays(host)


@NIGHTLY
@pytest.mark.parametrize("version", ["system", "current"])
def test_voter_that_started_alone_without_a_majority_rejoins(new_cluster, version):
    survivor, (voter, _) = recover_from_first(new_cluster("etcd", version))
    survivor.kill()
    voter.start("server")
    eventually(lambda: voter.check("curl -sf localhost:2380/members"))

    survivor.start()
    eventually(lambda: f"stopping the server, because {survivor}" in voter.log("server"))
    voter.start()

    survivor.cluster.wait_for_voters([survivor, voter])
    assert voter.old_data()


@NIGHTLY
def test_voter_keeps_the_writes_that_directly_follow_its_agents_crash(new_cluster):
    cluster = new_cluster("etcd")
    start(cluster)
    voter, survivor, peer = cluster.leader_first()
    voter.kill("agent")
    survivor.kill()
    cluster.kind.write(voter, 7)
    eventually(lambda: marker(voter).exists(), timeout=15)
    voter.kill()
    peer.kill()

    survivor.start()
    survivor.request_recovery()
    cluster.wait_for_voters([survivor])
    voter.start()

    assert_data_stays(voter)


@NIGHTLY
@pytest.mark.parametrize("has_unshared_write", [False, True])
def test_leader_without_an_agent_rejoins_unless_the_restored_copy_lacks_its_write(new_cluster, has_unshared_write):
    cluster = new_cluster("etcd")
    cluster.agent_flags = f"--voters 3 {store_flag(cluster)}"
    wait_until_recorded(start(cluster), "paths")
    leader, survivor, dead = cluster.leader_first()
    leader.stop("agent")
    eventually(lambda: marker(leader).exists())
    cluster.kind.write(leader, 1)
    eventually(lambda: 1 in cluster.kind.read(survivor))

    leader.drop(f"ip saddr {survivor.ip}")
    leader.drop(f"ip daddr {survivor.ip}", hook="output")
    if has_unshared_write:
        cluster.kind.write(leader, 2)
    dead.kill()
    # The leader appends this write to its log, but cannot commit it.
    with pytest.raises(AssertionError):
        cluster.kind.write(leader, 3)
    eventually(lambda: survivor.check(RESTORE))
    leader.check("nft flush ruleset")
    eventually(lambda: f"stopping the server, because {survivor}" in leader.log("server"))
    leader.start()

    if has_unshared_write:
        assert_data_stays(leader)
        eventually(lambda: survivor.hosts_with_problem("may have writes that the cluster lacks") >= {leader.name})
        eventually(lambda: not survivor.hosts_with_problem("move its data directory aside"))
        marker(leader).unlink()
    eventually(lambda: cluster.kind.voters(survivor) == {survivor, leader})
    assert eventually(lambda: cluster.kind.read(leader)) == {1}
    assert leader.old_data()


@NIGHTLY
@pytest.mark.parametrize("version", ["system", "current"])
def test_no_recovery_begins_beside_a_majority_without_agents(new_cluster, version):
    kept, *others = start(new_cluster("etcd", version))
    kept.stop("server")
    for host in others:
        host.kill("agent")

    recover = f"chronik-agent voters recover --keep {kept} --yes --i-will-lose-data --timeout 1s"
    eventually(lambda: "start the agents of" in kept.run(recover).text)
    assert "voters recover" not in kept.run("chronik-agent status").text


@pytest.mark.parametrize("version", ["system", pytest.param("current", marks=NIGHTLY)])
def test_majority_behind_blocked_peer_ports_cannot_be_overridden(new_cluster, version):
    cluster = new_cluster("etcd", version)
    isolated, *majority = start(cluster)
    isolated.drop("tcp dport 2380")
    isolated.drop("tcp dport 2380", hook="output")
    for host in majority:
        host.kill("agent")
    eventually(lambda: len(isolated.api("/v1/members?status=failed")["members"]) == 2)

    result = isolated.run(f"chronik-agent voters recover --keep {isolated} --yes --i-will-lose-data --force")

    assert "most voters run without an agent" in result.text
    assert not result.ok


def start_namesake(host):
    """Turns the host into one of another deployment, with the same name and address."""
    host.kill()
    url = f"http://{host.ip}:2380"
    host.commands["server"] = (
        f"etcd --name {host} --data-dir /var/lib/unrelated --listen-peer-urls {url} "
        f"--initial-advertise-peer-urls {url} --initial-cluster {host}={url}"
    )
    host.start("server")
    eventually(lambda: etcd_cluster_id(host))


def etcd_cluster_id(host):
    [endpoint] = json.loads(host.check("etcdctl endpoint status -w json"))
    return f"{endpoint['Status']['header']['cluster_id']:x}"


def test_namesake_stops_no_majority_even_if_an_earlier_release_has_recorded_it(new_cluster):
    cluster = new_cluster("etcd")
    restarted, _, lost = start(cluster)
    wrong_record = {"version": 1, "cluster": etcd_cluster_id(restarted), "voters": [str(lost)]}
    successors = record(restarted).with_name(".chronik-successors.json")
    start_namesake(lost)

    restarted.kill("server")
    record(restarted).unlink()
    successors.write_text(json.dumps(wrong_record))
    restarted.start("server")

    eventually(lambda: cluster.kind.write(restarted, 7))
    assert not successors.exists()


@pytest.mark.parametrize("version", ["system", pytest.param("current", marks=NIGHTLY)])
def test_recovery_beside_neighbours_needs_force(new_cluster, version):
    cluster = new_cluster("etcd", version)
    survivor, namesake, proxy = start(cluster)
    proxy.kill()
    start_namesake(namesake)
    recover = f"chronik-agent voters recover --keep {survivor} --yes --i-will-lose-data"

    with proxy.occupy(2380):
        eventually(lambda: "another etcd cluster" in survivor.run("chronik-agent status").text)
        assert f"an unidentified program answers at {proxy.ip}:2380" in survivor.run(recover).text

        survivor.check(recover + " --force")
        eventually(lambda: cluster.kind.write(survivor, 7))


@NIGHTLY
@pytest.mark.parametrize("version", ["system", "current"])
def test_descent_shows_after_a_second_recovery_on_another_host(new_cluster, version):
    cluster = new_cluster("etcd", version)
    first_survivor, (second_survivor, returning) = recover_from_first(cluster)
    newcomer = cluster.add_host().start()
    second_survivor.start()
    cluster.wait_for_voters([first_survivor, second_survivor, newcomer])

    first_survivor.kill()
    newcomer.kill()
    second_survivor.request_recovery()
    cluster.wait_for_voters([second_survivor])

    returning.start("server")
    eventually(record(returning).with_name(".chronik-successors.json").exists)


def test_exporter_does_not_keep_a_voter_down(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = "--endpoint metrics=:9100"
    host, *_ = start(cluster)
    host.kill()

    with host.occupy(9100):
        host.start("server")
        eventually(lambda: ALONE in host.log("server"))


@pytest.mark.parametrize("how", ["return", pytest.param("command", marks=NIGHTLY)])
def test_pending_recovery_is_cancelled(new_cluster, how):
    cluster = new_cluster("etcd")
    cluster.agent_flags = "--replace-failed never"
    survivor, *old = start(cluster)
    survivor.stop("server")
    eventually(lambda: cluster.kind.write(old[0], 7))
    for host in old:
        host.kill()
    survivor.request_recovery()

    eventually(lambda: "restart_required" in survivor.problems())
    assert "backup cancel" in survivor.problems()["restart_required"]["fix"]
    assert "quorum_lost" not in survivor.problems()

    if how == "command":
        assert survivor.check("chronik-agent backup cancel") == "the recovery is cancelled\n"
        assert "no recovery is pending" in survivor.run("chronik-agent backup cancel").text
    for host in old:
        host.start()
    eventually(lambda: cluster.kind.write(old[0], 8))
    survivor.start()
    cluster.wait_for_voters()
    eventually(lambda: {7, 8} <= set(cluster.kind.read(survivor)))


@NIGHTLY
@pytest.mark.parametrize(("version", "secure"), [("system", False), ("current", False), ("current", True)])
@pytest.mark.parametrize("mistake", ["key", "cluster"])
def test_old_majority_with_misconfigured_agents_waits_after_a_recovery(new_cluster, mistake, version, secure):
    cluster = new_cluster("etcd", version, secure=secure)
    survivor, *old = start(cluster)
    key = survivor.check("chronik-agent keygen")
    for host in old:
        host.kill()
    survivor.request_recovery()
    cluster.wait_for_voters([survivor])
    for host in old:
        # A brief objection by the agent deletes the record, so the check must not depend on it.
        record(host).unlink()
        if mistake == "key":
            host.write(KEY, key, 0o600)
        else:
            host.edit("agent", "--server etcd", "--cluster typo --server etcd")
        host.start()
    eventually(lambda: all("could cause a split brain" in host.log("server") for host in old))
    consistently(lambda: not any(host.api("/v1/self")["driver"]["answers"] for host in old), 6)


@NIGHTLY
def test_wrong_kind_of_server_keeps_no_voter_down(new_cluster):
    cluster = new_cluster("etcd")
    hosts = start(cluster)
    writer = cluster.start_writer()
    for host in hosts:
        host.kill()
        host.edit("agent", "--server etcd", "--server zookeeper")
    for host in hosts:
        host.start()
    eventually(lambda: all("does not match the data" in host.log("server") for host in hosts))
    writer.wait_for_progress()
    for host in hosts:
        host.stop("agent")
        host.edit("agent", "--server zookeeper", "--server etcd")
        host.start()
    cluster.wait_for_voters()
    writer.verify()


@NIGHTLY
def test_server_that_would_erase_its_data_refuses_the_timeout(new_cluster):
    host = new_cluster("nats").add_host()
    host.env["CHRONIK_EXEC_AGENT_TIMEOUT"] = "4s"
    eventually(lambda: "remove --agent-timeout" in host.start().log("server"))
