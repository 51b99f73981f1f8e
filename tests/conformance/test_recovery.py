"""Recovery from a lost majority through the backup store: on request, and with --auto-recover."""

import json
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest
from aws_double import etcd_group
from connected_client import COMPACTED
from hosts import FIND_ETCD, consistently, eventually

RESTORE = "chronik-agent backup restore --i-will-lose-data --yes"
EXEC = "'^[^ ]*chronik-agent exec'"


def advised_restore(host):
    """Returns RESTORE with any --replace that the host's status advises."""
    return RESTORE + "".join(re.findall(r"backup restore( --replace [\w-]+)`", json.dumps(host.problems()))[:1])


def store_flag(cluster):
    (cluster.dir / "store").mkdir()
    return f"--backup {cluster.dir}/store"


@pytest.fixture
def group(new_cluster):
    with etcd_group(new_cluster) as group:
        group.aws.client("s3").create_bucket(Bucket="backups")
        group.agent_flags = "--backup s3://backups --auto-recover"
        yield group


@pytest.fixture
def cluster(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = f"--voters 3 {store_flag(cluster)}"
    return cluster


def record(host):
    return json.loads(host.check("cat /var/lib/chronik-agent/cluster-record.json"))


def wait_until_recorded(hosts, field):
    eventually(lambda: [bool(member[field]) for member in record(hosts[0])["members"]] == [True] * len(hosts))


def back_up(cluster):
    return json.loads(eventually(lambda: cluster.leader().check("curl -sSfX POST 127.0.0.1:7947/v1/backups")))["id"]


def revision(cluster, host):
    return json.loads(cluster.kind.etcdctl(host, "get none -w json"))["header"]["revision"]


def applied(cluster, host):
    return set(map(int, cluster.kind.etcdctl(host, "get --consistency=s --prefix key- --print-value-only").split()))


def cause(host):
    return next((reason.get("cause") for reason in host.decision().get("reasons", [])), None)


def wait_until_blocked(host, text):
    def check():
        assert text in host.problems().get("recovery_blocked", {}).get("message", ""), host.problems()

    eventually(check)
    assert len(record(host)["generations"]) == 1 and not record(host)["order"]


def assert_recovered(cluster, text, recoveries=1):
    eventually(lambda: all(len(record(host)["generations"]) == recoveries + 1 for host in cluster.hosts))
    cluster.wait_for_voters()
    for host in cluster.hosts:
        eventually(lambda host=host: host.health() == "healthy")
        assert text in host.problems()["recovered"]["message"]
        assert text in json.dumps(host.api("/v1/notices"))


@pytest.mark.smoke
def test_all_instances_are_terminated_and_then_two(group):
    cluster, hosts = group.cluster, group.bootstrap()
    writer = cluster.start_writer()
    wait_until_recorded(hosts, "volumes")
    saved = set(writer.acknowledged)
    backup = back_up(cluster)
    writer.wait_for_progress()
    last_revision = revision(cluster, hosts[0])
    successors = [group.launch() for _ in hosts]
    for host in hosts:
        group.terminate(host)
    for host in successors:
        host.start()
    assert_recovered(cluster, backup)
    assert all(saved <= cluster.kind.read(host) for host in successors)
    assert revision(cluster, successors[0]) > last_revision

    wait_until_recorded(successors, "volumes")
    writer.wait_for_progress()
    *lost, survivor = cluster.leader_first()
    for host in lost:
        host.destroy()
    kept = applied(cluster, survivor)
    for host in lost:
        group.launch().start()
        group.terminate(host)
    assert_recovered(cluster, f"the data of {survivor}", recoveries=2)
    assert kept > saved and all(kept <= cluster.kind.read(host) for host in cluster.hosts)
    assert survivor.old_data() and "external" not in json.dumps(survivor.api("/v1/notices"))


def test_only_destroyed_volumes_are_proof(group):
    cluster = group.cluster
    first, second, survivor = hosts = [group.launch(keep_volume=True), group.launch(), group.launch()]
    cluster.bootstrap()
    wait_until_recorded(hosts, "volumes")
    cluster.kind.write(survivor, 1)
    for host in (first, second):
        host.network(up=False)
    wait_until_blocked(survivor, "is running")
    group.terminate(first)
    group.terminate(second)
    wait_until_blocked(survivor, "still exists")
    stopped = group.launch()
    group.ec2.stop_instances(InstanceIds=[group.instance_ids[stopped]])
    for volume in group.ec2.describe_volumes(Filters=[{"Name": "status", "Values": ["available"]}])["Volumes"]:
        group.ec2.delete_volume(VolumeId=volume["VolumeId"])
    wait_until_blocked(survivor, stopped.ip)
    survivor.check("chronik-agent maintenance on --for 30m")
    group.terminate(stopped)
    wait_until_blocked(survivor, "maintenance")
    survivor.check("chronik-agent maintenance off")
    eventually(lambda: cluster.kind.read(survivor) == {1})


def test_survivor_does_not_trust_the_last_reports_of_failed_voters(group):
    group.agent_flags += " --server-secret-file /etc/chronik-agent/secret"
    cluster, hosts = group.cluster, group.bootstrap()
    client = cluster.connect_client()
    wait_until_recorded(hosts, "volumes")
    *lost, survivor = cluster.leader_first()
    for host in lost:
        host.network(up=False)
    eventually(lambda: not survivor.api("/v1/quorum")["has_quorum"])
    assert "has a leader" not in survivor.run("chronik-agent backup restore").text
    logged = len(survivor.log("agent"))
    for host in lost:
        group.terminate(host)
    group.launch().start()
    eventually(lambda: "the cluster was recovered" in survivor.log("agent"))
    log = survivor.log("agent")[logged:]
    assert "cancelling" not in log and "3 of 3 voters" not in log, log
    eventually(lambda: "has just been recovered" in survivor.problems().get("below_target", {}).get("fix", ""))
    assert COMPACTED in client.check()


@pytest.mark.nightly
def test_last_voter_backs_up_before_its_termination(group):
    cluster, hosts = group.cluster, group.bootstrap()
    first = eventually(lambda: cluster.leader().api("/v1/status")["backup"]["latest"] or False)
    cluster.kind.write(hosts[0], 1)
    hooks = {host: group.begin_termination(host) for host in hosts}
    eventually(lambda: sum(hook.is_set() for hook in hooks.values()) == 2)
    (last,) = (host for host in hosts if not hooks[host].is_set())
    eventually(lambda: last.api("/v1/status")["backup"]["latest"] != first)
    for host in hosts:
        group.terminate(host)
    successor = group.launch().start()
    eventually(lambda: cluster.kind.read(successor) == {1})


def test_hosts_report_the_loss_and_a_corrupt_backup_is_skipped(cluster):
    cluster.agent_flags += " --auto-recover"
    cluster.kind.expect_users()
    for _ in range(3):
        cluster.add_host().write("/etc/machine-id", uuid4().hex)
    hosts = cluster.bootstrap()
    client = cluster.connect_client()
    wait_until_recorded(hosts, "host")
    cluster.kind.write(cluster.leader(), 1)
    good = back_up(cluster)
    cluster.kind.write(cluster.leader(), 2)
    bad = back_up(cluster)

    # The first typo is made while a majority still serves, and could record the wrong directory.
    members = record(hosts[0])["members"]
    hosts[1].kill("server")
    hosts[1].edit("server", "/var/lib/etcd", "/var/lib/typo")
    hosts[1].start().wait_for_reason("server_state_lost")
    consistently(lambda: record(hosts[0])["members"] == members, 4)

    majority = (hosts[0], hosts[2])
    for host in majority:
        host.kill("server")
    for host in majority:
        host.edit("server", "/var/lib/etcd", "/var/lib/typo")
        host.start()
    wait_until_blocked(hosts[0], "another directory")
    for host in hosts:
        host.kill()
        shutil.rmtree(host.path("/var/lib/etcd"))
    for host in hosts[:2]:
        host.edit("server", "/var/lib/typo", "/var/lib/etcd")
    snapshot = max(cluster.dir.glob(f"store/**/*{bad}*"), key=lambda path: path.stat().st_size)
    snapshot.write_bytes(snapshot.read_bytes()[::-1])
    for host in hosts[1:]:
        shutil.rmtree(host.path("/var/lib/chronik-agent"))
        host.start()
    wait_until_blocked(hosts[1], "host-1 does not respond")
    hosts[0].start()

    # The last host still has the typo, so its empty directory proves nothing.
    wait_until_blocked(hosts[1], "host-3 has a new agent and no data, which may still be in another directory")
    hosts[2].kill("server")
    hosts[2].edit("server", "/var/lib/typo", "/var/lib/etcd")
    hosts[2].start()
    assert_recovered(cluster, good)
    assert cluster.kind.read(hosts[0]) == {1}
    assert [it["id"] for it in hosts[0].api("/v1/backups")["backups"] if it["corrupt"]] == [bad]
    assert COMPACTED in client.check()


@pytest.mark.nightly
def test_empty_directory_is_proof_under_any_spelling_but_not_behind_a_changed_link(cluster):
    cluster.agent_flags += " --auto-recover"
    survivor, respelled, linked = (cluster.add_host() for _ in range(3))
    linked.check("mkdir -m 700 /var/lib/real /var/lib/other && ln -s real /var/lib/etcd")
    hosts = cluster.bootstrap()
    eventually(lambda: [bool(member.get("resolved")) for member in record(survivor)["members"]] == [True] * 3)
    cluster.kind.write(survivor, 1)

    # The running server keeps its directory, so the record must not follow the link.
    members = record(survivor)["members"]
    linked.check("ln -sfn other /var/lib/etcd")
    consistently(lambda: record(survivor)["members"] == members, 4)

    for host in hosts[1:]:
        host.kill("server")
    respelled.check("rm -r /var/lib/etcd/member")
    respelled.edit("server", "/var/lib/etcd", "/var/lib/etcd/")
    for host in hosts[1:]:
        host.start()
    is_elsewhere = f"{linked} lacks the data, but may have it in another directory"
    wait_until_blocked(survivor, is_elsewhere)

    linked.kill("server")
    linked.check("ln -sfn unmounted/etcd /var/lib/etcd")
    waits = linked.log("server").count("is lost or in another directory")
    linked.start()
    eventually(lambda: linked.log("server").count("is lost or in another directory") > waits)
    consistently(lambda: record(survivor)["order"] is None and not survivor.old_data(), 10)
    wait_until_blocked(survivor, is_elsewhere)

    linked.kill("server")
    linked.check("rm -r /var/lib/real/member")
    linked.edit("server", "/var/lib/etcd", "/var/lib/real")
    linked.start()
    assert_recovered(cluster, f"the data of {survivor}")
    assert cluster.kind.read(linked) == {1}


@pytest.mark.smoke
def test_one_command_recovers_from_a_spare_and_the_old_majority_stays_down(cluster):
    voters = cluster.bootstrap()
    spare = cluster.add_host().start()
    eventually(lambda: spare.run("chronik-agent health --for caught-up").ok)
    assert "name its id" in spare.run(RESTORE).text
    back_up(cluster)
    cluster.kind.write(voters[0], 1)
    eventually(lambda: applied(cluster, spare) == {1})
    for host in voters:
        host.kill()
    voters.pop().destroy()
    blank = cluster.add_host().start()
    eventually(lambda: f"the data of {spare}" in blank.run("chronik-agent backup restore").text)

    def restore_once_the_voters_count_as_failed():
        result = blank.run(RESTORE)
        return "does not count as failed yet" not in result.text and result

    result = eventually(restore_once_the_voters_count_as_failed)
    assert result.ok and "host-1 does not respond" in result.text, result.text
    blank.check("chronik-agent leave --for-good")
    blank.destroy()

    for path in sorted(cluster.dir.glob("store/*/records/*"))[1:]:
        path.unlink()
    eventually(lambda: any('"last_recovery": {' in it.read_text() for it in cluster.dir.glob("store/*/records/*.json")))

    spare.network(up=False)
    for host in voters:
        host.start()
    eventually(lambda: all(cause(host) == "cluster_replaced" for host in voters))
    consistently(lambda: not any(host.run(FIND_ETCD).ok or host.old_data() for host in voters), 5)
    spare.network(up=True)
    assert_recovered(cluster, f"on a request made at {blank}")
    assert all(cluster.kind.read(host) == {1} and host.old_data() for host in cluster.hosts)


@pytest.mark.nightly
def test_longest_log_is_chosen_among_equal_commit_indexes(cluster):
    for _ in range(3):
        # The leader must outlast its followers for one write.
        cluster.add_host().commands["server"] += " --election-timeout 5000"
    cluster.bootstrap()
    spare = cluster.add_host().start()
    eventually(lambda: spare.run("chronik-agent health --for caught-up").ok)
    wait_until_recorded(cluster.hosts, "node")
    leader, lost, survivor = (host for host in cluster.leader_first() if host != spare)
    # Without the agents' write checks, all members come to know the same commit index.
    for host in cluster.hosts:
        host.kill("agent")
    cluster.kind.write(leader, 1)
    eventually(lambda: applied(cluster, survivor) == {1})
    consistently(lambda: applied(cluster, survivor) == {1}, 1)
    lost.destroy()
    survivor.kill()
    assert not leader.run("etcdctl --command-timeout 2s put key-2 2").ok
    leader.destroy()
    for host in (spare, survivor):
        host.start()
    eventually(lambda: survivor.check(RESTORE))
    assert eventually(lambda: cluster.kind.read(spare)) == {1, 2}


def test_majority_behind_a_partition_cancels_a_request(cluster):
    cluster.bootstrap()
    leader, _, isolated = cluster.leader_first()
    wait_until_recorded(cluster.hosts, "node")
    isolated.network(up=False)
    eventually(lambda: "was cancelled" in isolated.run(RESTORE).text)
    cluster.kind.write(leader, 1)
    isolated.network(up=True)
    cluster.wait_for_voters()
    assert cluster.kind.read(isolated) == {1} and not isolated.old_data()


def test_replaced_majority_stops_when_it_reaches_the_new_cluster(cluster):
    *majority, isolated = cluster.bootstrap()
    wait_until_recorded(cluster.hosts, "node")
    # `exec` asks every 2 s. If it has never seen the recovered voter, it leaves the old data to an operator.
    consistently(lambda: isolated.run(FIND_ETCD).ok, 6)
    cluster.kind.write(isolated, 1)
    for host in majority:
        host.check(f"mount -t tmpfs -o ro tmpfs {cluster.dir}/store")
    isolated.network(up=False)
    eventually(lambda: isolated.check(RESTORE))
    eventually(lambda: cluster.kind.write(majority[0], 2))
    majority[1].check(f"pkill -STOP -f {EXEC}")
    isolated.network(up=True)
    eventually(lambda: not majority[0].run(FIND_ETCD).ok)
    eventually(lambda: isolated.problems().get("old_cluster_running", {}).get("node") == str(majority[1]))
    majority[1].check(f"pkill -CONT -f {EXEC}")
    for host in majority:
        host.check(f"umount -l {cluster.dir}/store")
    assert_recovered(cluster, f"the data of {isolated}")
    assert all(cluster.kind.read(host) == {1} and host.old_data() for host in cluster.hosts)


def test_every_process_is_killed_at_each_step(cluster):
    hosts = cluster.bootstrap()
    cluster.kind.write(cluster.leader(), 1)
    backup = back_up(cluster)
    cluster.kind.write(hosts[0], 2)
    eventually(lambda: "timed out" in hosts[0].run(f"{RESTORE} {backup} --timeout 0s").text)

    assert "has just begun" in hosts[1].run(RESTORE).text or len(record(hosts[1])["generations"]) == 2

    def steps():
        """Returns the number of records in the store, and of the steps that `exec` has logged."""
        logs = "".join(host.log("server") for host in hosts)
        return len(list(cluster.dir.glob("store/*/records/*"))), logs.count("the restored data")

    while not any("installed the restored data" in host.log("server") for host in hosts):
        before, deadline = steps(), time.monotonic() + 120
        for host in hosts:
            host.kill()
        for host in hosts:
            host.start()
        while steps() == before:
            assert time.monotonic() < deadline
            time.sleep(0.02)
    for host in hosts:
        host.kill()
        host.start()
    assert_recovered(cluster, backup)
    assert all(cluster.kind.read(host) == {1} and len(host.old_data()) == 1 for host in hosts)


@pytest.mark.nightly
def test_backups_without_a_record_are_not_ignored(cluster):
    cluster.kind.write(cluster.bootstrap()[0], 1)
    backup = back_up(cluster)
    for host in cluster.hosts:
        host.destroy()
    shutil.rmtree(cluster.dir / "store/chronik/records")
    hosts = [cluster.add_host().start() for _ in range(3)]
    eventually(lambda: all(cause(host) == "cluster_exists" for host in hosts))
    eventually(lambda: hosts[0].check(RESTORE))
    # No record shows whose backups these are, so the new cluster is unrelated to theirs and replaces none.
    assert_recovered(cluster, backup, recoveries=0)
    assert cluster.kind.read(hosts[0]) == {1}


def test_store_that_fails_during_a_recovery_can_be_given_up(cluster):
    hosts = cluster.bootstrap()
    backup, store = back_up(cluster), cluster.dir / "store"
    cluster.kind.write(cluster.leader(), 1)
    first, *others = hosts
    # A stopped `exec` cannot stop its server, so the recovery is never committed.
    for host in others:
        host.check(f"pkill -STOP -f {EXEC}")
    eventually(lambda: "no server was stopped" in first.run(f"{RESTORE} {backup}").text)
    # The command notices that, so write the record that it would have written just before.
    latest = max(store.glob("*/records/*.json"))
    closed = json.loads(latest.read_text())
    holders = {member["node"]: member["name"] for member in closed["members"]}
    closed |= {"token": 1, "order": {"requested_at": str(first), "backup": backup, "holders": holders}}
    latest.with_stem(f"{int(latest.stem) + 1:020}").write_text(json.dumps(closed))
    eventually(lambda: all(record(host)["order"] for host in hosts) and not first.run(FIND_ETCD).ok)
    eventually(lambda: first.api("/v1/status")["writable"] is True and first.health() == "degraded")
    store.rename(cluster.dir / "lost")
    for host in hosts:
        host.kill()
        host.start()
    eventually(lambda: all(cause(host) == "recovering" for host in hosts))

    for host in hosts:
        host.stop("agent")
        host.edit("agent", f"--backup {store}", "")
        host.start()
    cluster.wait_for_voters()
    assert all(cluster.kind.read(host) == {1} and not host.old_data() for host in hosts)

    first.stop("agent")
    first.check("rm /var/lib/chronik-agent/cluster-record.json")
    first.commands["agent"] += f" {store_flag(cluster)}"
    first.start()
    note = "must reach the same --backup"
    eventually(lambda: first.hosts_with_problem(note) == set(map(str, others)))
    status = first.run("chronik-agent status").text
    assert status.count(note) == 1 and any(f"Also on: {host}\n" in status for host in others), status
    assert not record(first)["order"]


def test_working_cluster_is_not_stopped_without_the_restore_tool(cluster):
    cluster.size = 1
    host = cluster.add_host()
    host.edit("agent", f'--retry-join "provider=file path={cluster.dir}/seeds"', "")
    etcd = shutil.which("etcd", path=host.env["PATH"])
    shutil.copy(etcd, host.dir / "bin")
    host.commands["server"] = f"PATH={host.dir}/bin {host.commands['server']}"
    cluster.bootstrap()
    backup = back_up(cluster)
    eventually(lambda: "recovery_unprepared" in host.problems())
    eventually(lambda: "is not ready" in host.run(f"chronik-agent backup restore {backup}").text)
    assert "etcdutl" in host.run(f"{RESTORE} {backup}").text and not record(host)["order"]
    (host.dir / "bin/etcdutl").symlink_to(shutil.which("etcdutl", path=host.env["PATH"]))
    eventually(lambda: host.check(f"{RESTORE} {backup}"))


@pytest.mark.parametrize("how", ["together", pytest.param("in turn", marks=pytest.mark.nightly)])
def test_orderly_shutdown_under_writes_loses_nothing(cluster, how):
    cluster.kind.expect_users()
    hosts = cluster.bootstrap()
    client = cluster.connect_client()
    back_up(cluster)
    writer = cluster.start_writer()
    with ThreadPoolExecutor(3 if how == "together" else 1) as pool:
        list(pool.map(lambda host: host.stop(), hosts))
    successors = [cluster.add_host() for _ in hosts]
    for host in hosts:
        host.destroy()
    for host in successors:
        host.start()
    eventually(lambda: "none of its members is within reach" in successors[0].run(RESTORE).text)
    eventually(lambda: successors[0].check(advised_restore(successors[0])))
    writer.verify()
    assert COMPACTED in client.check()


def test_restore_checks_the_space_first_and_can_be_undone(cluster):
    cluster.kind.expect_users()
    for _ in range(3):
        cluster.add_host().check("mkdir /var/lib/etcd && mount -t tmpfs -o size=1g tmpfs /var/lib/etcd")
    hosts = cluster.bootstrap()
    client = cluster.connect_client()
    wrong = back_up(cluster)
    client.check()
    cluster.kind.write(hosts[0], 1)
    servers = [host.check(FIND_ETCD) for host in hosts]
    hosts[1].check("mount -o remount,size=140m /var/lib/etcd")
    eventually(lambda: "needs more free space" in hosts[0].run(f"{RESTORE} {wrong}").text)
    assert [host.check(FIND_ETCD) for host in hosts] == servers
    hosts[1].check("mount -o remount,size=1g /var/lib/etcd")
    printed = eventually(lambda: hosts[0].check(f"{RESTORE} {wrong} 2>&1"))
    assert_recovered(cluster, wrong)
    assert not cluster.kind.read(hosts[0])
    assert COMPACTED in client.check()
    (undo,) = (it["id"] for it in hosts[0].api("/v1/backups")["backups"] if f"restore {it['id']}" in printed)
    assert re.search(f"{undo} .* final ", hosts[0].check("chronik-agent backup list")) and "it lacks" not in printed
    eventually(lambda: hosts[2].check(f"{RESTORE} {undo}"))
    eventually(lambda: cluster.kind.read(hosts[0]) == {1})
    assert COMPACTED in client.check()


@pytest.mark.nightly
@pytest.mark.parametrize("returns_blank", [True, False])
def test_restore_ends_when_a_host_is_lost(cluster, returns_blank):
    for _ in range(3):
        cluster.add_host().write("/etc/machine-id", uuid4().hex)
    first, _, lost = hosts = cluster.bootstrap()
    wait_until_recorded(hosts, "host")
    backup = back_up(cluster)
    cluster.kind.write(first, 1)
    # The command would notice a host that is already lost, so write its record.
    lost.kill()
    latest = max(cluster.dir.glob("store/*/records/*.json"))
    closed = json.loads(latest.read_text())
    holders = {member["node"]: member["name"] for member in closed["members"]}
    closed |= {"token": 1, "order": {"requested_at": str(first), "backup": backup, "holders": holders}}
    latest.with_stem(f"{int(latest.stem) + 1:020}").write_text(json.dumps(closed))
    eventually(lambda: not first.run(FIND_ETCD).ok)
    if returns_blank:
        for directory in ("etcd", "chronik-agent"):
            shutil.rmtree(lost.path(f"/var/lib/{directory}"))
        lost.start()
        assert_recovered(cluster, backup)
    else:
        consistently(lambda: cause(first) == "recovering", 90)
        eventually(lambda: f"{lost} does not respond" in (first.api("/v1/status")["backup"]["cancelled"] or ""))
        eventually(lambda: cluster.kind.write(first, 2))
        assert cluster.kind.read(first) == {1, 2}


def test_blank_hosts_do_not_replace_a_cluster_without_backups(new_cluster):
    cluster = new_cluster("nats")
    cluster.agent_flags = f"{store_flag(cluster)} --backup-record-only"
    for host in cluster.bootstrap():
        eventually(lambda host=host: record(host))
    for host in cluster.hosts:
        host.destroy()
    store = cluster.dir / "store"
    store.rename(cluster.dir / "unmounted")
    hosts = [cluster.add_host().start() for _ in range(3)]
    eventually(lambda: all(cause(host) == "store_unread" for host in hosts))
    consistently(lambda: not any(host.decision().get("cluster_id") for host in hosts), 4)
    (cluster.dir / "unmounted").rename(store)
    eventually(lambda: all(cause(host) == "cluster_exists" for host in hosts))
    consistently(lambda: not any(host.decision().get("cluster_id") for host in hosts), 4)
    assert hosts[0].health() == "unavailable"
    shutil.rmtree(store / "chronik")
    cluster.wait_for_voters()
