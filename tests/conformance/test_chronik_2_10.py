"""The driver with Chronik 2.10. `test_double_*` use chronik_double.py; `test_real_*` need the server in CHRONIK_SERVER."""

import re
import shutil
import tomllib

import pytest
from chronik_steps import (
    install_double,
    leaders,
    led_by,
    node_id,
    restart,
    sees_up,
    start_real,
    wait_for_status,
    wait_for_trouble,
    wait_until_readable,
    write,
)
from confluent_kafka.admin import AdminClient, NewTopic
from hosts import AGENT, REPO, consistently, eventually, shell
from kinds.chronik import PARTITIONS, TOPIC

SEGMENTS = "/var/lib/chronik/metadata_wal/__chronik_metadata/0"


def topics(host):
    return {topic for topic, _ in leaders(host)}


def stores(host, text):
    """True if the metadata log of `host` contains `text`."""
    return any(text.encode() in file.read_bytes() for file in host.path(SEGMENTS).glob("wal_*.log"))


def power_cut(hosts):
    for host in hosts:
        host.kill()
    for host in hosts:
        host.start()


def follow_advice_to_replace(host, old, data):
    """Runs the command that `status` gives, which must need its consent flag. Returns the plan."""
    status = wait_for_status(host, f"{old} may hold the only copy of {data}", f"`chronik-agent voters replace {old} ")
    assert "start a new" not in status
    command = re.search(r"`(chronik-agent voters replace [^`]*)`", status)[1]
    refusal = host.run(command.replace("--i-will-lose-data", "--yes --timeout 1s"))
    assert not refusal.ok and data in refusal.text, refusal.text
    result = host.run(f"{command} --yes")
    assert result.ok and f"This may lose {data}" in result.text, result.text
    assert "Reset the offsets of their consumers" in result.text, result.text
    return result.text


class Double:
    """Three hosts that run the double, in `nodes` by node id. Node 1 leads."""

    def __init__(self, cluster, directory, flags="--replace-failed 5s --voters 5"):
        self.cluster, self.dir = cluster, directory
        self.set("leader", "1")
        self.set("changes")
        cluster.agent_flags = flags
        cluster.kind.initialize = lambda: None
        self.nodes = sorted(cluster.bootstrap(), key=node_id)

    def set(self, name, text=""):
        (self.dir / "new").write_text(text)
        (self.dir / "new").replace(self.dir / name)

    def clear(self, name):
        (self.dir / name).unlink()

    def changes(self):
        return [int(change) for change in (self.dir / "changes").read_text().split()]


@pytest.fixture
def double(new_cluster, tmp_path, monkeypatch):
    install_double(tmp_path, monkeypatch)
    return Double(new_cluster("chronik"), tmp_path)


def test_double_missed_change(double):
    first, _, third = double.nodes
    double.set("3.miss")
    fourth = double.cluster.add_host().start()
    for host in (first, third):
        wait_for_trouble(host, "node 3 missed a membership change")
    eventually(fourth.votes)
    double.cluster.add_host().start()
    wait_for_trouble(first, "blocked by the agent: node 3 missed")
    assert double.changes() == [4]

    # Electing the stale member must not undo the change.
    double.set("leader", "3")
    wait_for_trouble(third, "node 3 was elected with voters {1, 2, 3}")
    third.kill("server")
    double.clear("3.miss")
    third.start()
    double.cluster.wait_for_voters()
    config = tomllib.loads(third.path("/var/lib/chronik/cluster.toml").read_text())
    assert [peer["id"] for peer in config["peers"]] == [1, 2, 3, 4]
    assert double.changes() == [4, 5]


def test_double_forgotten_log(double):
    first, second, third = double.nodes
    third.kill("server")
    eventually(lambda: not sees_up(first, third))
    third.start()
    # A restart can cost messages, so none is advised until a change is due.
    eventually(lambda: sees_up(first, third))
    consistently(lambda: not first.troubles(), 5)
    double.cluster.add_host().start()
    wait_for_trouble(first, "blocked by the agent: node 3 lost its Raft log in a restart")
    assert double.changes() == []

    # Restarts that the agent did not witness show only in their effect.
    double.set("2.stall")
    double.set("leader", "2")
    wait_for_trouble(second, "accepted but not committed")
    double.set("leader", "1")
    double.cluster.wait_for_voters()
    assert double.changes() == [4]


def test_double_hang_and_unknown_replies(double):
    _, second, third = double.nodes
    check_wrong_key_and_scheme(double.cluster)

    double.set("3.hang")
    restart(third)
    wait_for_trouble(third, "probably hung")
    third.kill("server")
    eventually(lambda: "hung" not in third.troubles())

    double.clear("3.hang")
    double.set("3.reply", '{"node_id": 3, "is_leader": true, "cluster_nodes": []}')
    third.start()
    wait_for_trouble(third, "single-node mode")
    double.set("3.reply", '{"node_id": 3, "is_leader": false}')
    wait_for_trouble(third, "missing field `cluster_nodes`")
    third.kill("agent")
    double.cluster.add_host().start()
    eventually(lambda: third.name in second.check("chronik-agent members --status failed"))
    consistently(lambda: double.changes() == [], 10)
    third.destroy()
    # No topic is known, but a server that is out of sight may have created one.
    wait_for_status(second, f"{third} may hold the only copy of data that the agent cannot list")
    assert double.changes() == []


def test_double_server_starts_with_a_key_that_was_corrected_during_the_wait(double):
    third = double.nodes[2]
    secret = "/etc/chronik-agent/secret"
    third.stop("server")
    third.write(secret, "wrong-key\n", 0o600)
    third.start()
    eventually(lambda: "the same admin API key" in third.log("server"))

    third.write(secret, double.cluster.kind.secret + "\n", 0o600)

    status = f"curl -fsS -m 10 -H 'X-API-Key: {double.cluster.kind.secret}' localhost:6092/admin/status"
    eventually(lambda: third.check(status))


def test_double_restart_runs_the_installed_exec(double):
    third = double.nodes[2]
    upgraded = shutil.copy(AGENT, third.dir / "upgraded")
    third.install_agent(upgraded)

    third.check("chronik-agent maintenance restart --i-will-lose-data")

    programs = shell("readlink /proc/[0-9]*/exe || true").splitlines()
    assert str(upgraded) in programs


def test_double_changes_need_consent(new_cluster, tmp_path, monkeypatch):
    install_double(tmp_path, monkeypatch)
    double = Double(new_cluster("chronik"), tmp_path)
    first, _, third = double.nodes
    third.check("chronik-agent maintenance run -- true")

    double.set("topics", "events 1 2 3")
    status = wait_for_status(first, f"{third} holds the only copy of partition 2 of topic events")
    assert status.partition(": ")[2].startswith(
        "3 of 3 voters are alive. One failure can make data unavailable or lose it."
    )
    assert first.api("/v1/status")["failures_tolerated"] == 0
    fourth = double.cluster.add_host().start()
    wait_for_status(fourth, f"voters add {fourth} --i-will-lose-data")
    for command, cost in [
        (f"voters add {fourth} --yes", "can lose partition 0 of topic events"),
        (f"voters remove {third} --yes", "can lose partition 0 of topic events"),
        ("maintenance acquire", "unreadable after a restart"),
    ]:
        result = third.run(f"chronik-agent {command}")
        assert not result.ok and cost in result.text and "--i-will-lose-data" in result.text, result.text
    lock = """curl -fsS -H 'fleet-lock-protocol: true' -d '{"client_params":{"id":"a","group":"%s"}}' localhost:7947"""
    assert "409" in third.run(lock % "default" + "/v1/pre-reboot").text
    eventually(lambda: third.check(lock % "i-will-lose-data" + "/v1/pre-reboot"))
    third.check("chronik-agent maintenance release")
    assert double.changes() == []

    first.check(f"chronik-agent voters add {fourth} --yes --i-will-lose-data")
    assert double.changes() == [4]


@pytest.mark.smoke
def test_double_replacement_keeps_the_node_id(new_cluster, tmp_path, monkeypatch):
    install_double(tmp_path, monkeypatch)
    double = Double(new_cluster("chronik"), tmp_path, flags="")
    first, second, third = double.nodes
    double.set("topics", "events 1 2 3")

    second.lose_disk()
    follow_advice_to_replace(first, second, "partition 1 of topic events")
    double.cluster.wait_for_voters()

    third.kill()
    wait_for_status(first, "no server is serving partition 2 of topic events", "start a new host")
    # After a restart, only the voter list has the name of the dead host.
    for host in (first, second):
        host.kill("agent")
    first.start(), second.start()
    fourth = double.cluster.add_host().start()
    wait_for_status(fourth, f"voters replace {third} --i-will-lose-data")
    plan = follow_advice_to_replace(first, third, "partition 2 of topic events")
    assert f"keep sending to {third.ip}:5001" in plan
    wait_for_status(first, f"node 3 has moved to {fourth.ip}:5001", f"restart Chronik on {first}")
    wait_for_trouble(fourth, "node 3 knows no leader")
    wait_for_status(fourth, f"{first} still connects to {third.ip}:5001")

    third.start()
    third.wait_for_reason("removed_voter")
    for host in (first, second):
        restart(host)
    double.cluster.wait_for_voters([first, second, fourth])
    assert [node_id(host) for host in (first, second, fourth)] == [1, 2, 3] and double.changes() == []
    assert not third.run("curl -m 5 localhost:6092/health").ok and not third.old_data()
    assert (
        leaders(second) == leaders(fourth) == leaders(first) == {("events", 0): 1, ("events", 1): 2, ("events", 2): 3}
    )


@pytest.mark.nightly
def test_double_replaced_server_that_was_only_cut_off_is_reported(new_cluster, tmp_path, monkeypatch):
    install_double(tmp_path, monkeypatch)
    double = Double(new_cluster("chronik"), tmp_path, flags="")
    first, _, third = double.nodes
    double.set("topics", "events 1 2 3")
    fourth = double.cluster.add_host().start()
    third.kill("server")
    wait_for_status(first, f"shut its host down, so that {fourth} can take its place")
    refusal = first.run(f"chronik-agent voters replace {third} --yes --i-will-lose-data")
    assert not refusal.ok and "may still use that id" in refusal.text, refusal.text

    third.start()
    eventually(lambda: sees_up(first, third))
    third.network(up=False)
    follow_advice_to_replace(first, third, "partition 2 of topic events")
    third.network(up=True)
    for host in (third, first):
        wait_for_status(host, f"still runs under the id 3, which {fourth} has taken over")
    assert double.changes() == []


@pytest.mark.smoke
def test_double_topics_survive_restarts_and_deletions_hold(new_cluster, tmp_path, monkeypatch):
    install_double(tmp_path, monkeypatch)
    double = Double(new_cluster("chronik"), tmp_path, flags="")
    first, second, third = double.nodes
    double.set("topics", "events 1 2 3\nold 3")
    eventually(lambda: all(stores(host, '"is_shared":true') for host in double.nodes))
    assigned = leaders(first)

    third.network(up=False)
    restart(third)
    eventually(lambda: leaders(third) == assigned)
    third.network(up=True)

    double.set("3.miss")
    double.set("deleted", "old")
    eventually(lambda: all(stores(host, "TopicDeleted") for host in double.nodes))
    assert topics(third) == {"events", "old"}

    power_cut(double.nodes)
    double.cluster.wait_for_voters()
    for host in double.nodes:
        assert topics(host) == {"events"}
        assert len(list(host.path(SEGMENTS).iterdir())) == 1
    assert second.path("/var/lib/chronik/wal/events/1/messages").exists()
    assert list(third.path("/var/lib/chronik/.chronik-old-data").glob("deleted-topics/*/old/0/messages"))


@pytest.mark.nightly
def test_double_status_names_the_server_that_missed_a_deletion(double):
    first, second, stale = double.nodes
    double.set("topics", "events 1 2 3")
    eventually(lambda: all(topics(host) == {"events"} for host in double.nodes))

    double.set("3.miss")
    double.set("deleted", "events")

    status = wait_for_status(first, f"the server of {stale} serves data that the majority does not know")
    assert "does not know where" not in status

    second.stop("server")

    status = wait_for_status(first, f"the servers of {first}, {stale} disagree about which data exists")
    assert "does not know where" not in status


@pytest.mark.nightly
def test_double_turn_of_a_dead_host_does_not_hide_its_replacement(double):
    first, _, dead = double.nodes
    double.set("topics", "events 1 2 3")
    wait_for_status(first, f"{dead} holds the only copy")
    dead.check("chronik-agent maintenance acquire --timeout 1h --i-will-lose-data")

    dead.destroy()
    double.cluster.add_host().change_address(dead.ip)

    follow_advice_to_replace(first, dead, "partition 2 of topic events")
    first.check("chronik-agent maintenance acquire --wait 2m --i-will-lose-data")


def test_double_server_waits_for_a_topic_that_it_would_delete(double):
    first, second, third = double.nodes
    double.set("topics", "events 1 2 3")
    eventually(lambda: all(stores(host, "events") for host in double.nodes))

    # As after a power cut under release 0.5.0, which stored nothing while the server ran.
    for host in double.nodes:
        host.kill("server")
    for host in (second, third):
        shutil.rmtree(host.path(SEGMENTS))
        host.start()
    wait_for_status(second, 'Chronik would delete its messages of the topics "events"')
    assert second.path("/var/lib/chronik/wal/events/1/messages").exists()

    # One operator accepts the loss, and the other host learns the topic from the one that knows it.
    third.check("mv /var/lib/chronik/wal/events /var/lib/events")
    eventually(lambda: leaders(third) == {})
    wait_for_status(second, "Chronik would delete")
    first.start()
    eventually(lambda: leaders(second) == leaders(first) != {})
    wait_for_status(first, f"the server of {third} does not know where all data is")


def test_double_segments_of_an_earlier_release_are_merged(double):
    first, second, third = double.nodes
    released = (REPO / "tests/golden/state/auxiliary-files/chronik-segment-1/wal_0_0.log").read_bytes()

    def restart_with_segments(host, expected):
        host.kill("server")
        host.path(SEGMENTS).mkdir(parents=True, exist_ok=True)
        for number in (7, 8, 9):
            host.path(f"{SEGMENTS}/wal_0_{number}.log").write_bytes(released)
        host.start()
        eventually(lambda: [file.name for file in host.path(SEGMENTS).iterdir()] == expected)

    # Both others run without the topic, so it was deleted.
    restart_with_segments(third, [])
    eventually(lambda: topics(third) == set())

    # With one of them down, it may not have been.
    first.kill("server")
    restart_with_segments(second, ["wal_0_10.log"])
    eventually(lambda: topics(second) == {"events"})


@pytest.mark.alone
def test_double_slow_list_is_not_an_outage(new_cluster, tmp_path, monkeypatch):
    install_double(tmp_path, monkeypatch)
    double = Double(new_cluster("chronik"), tmp_path, flags="")
    first, *_ = double.nodes
    double.set("slow", "8")
    double.set("topics", "".join(f"topic-{number} 1 2 3\n" for number in range(10_000)))

    def is_true():
        status = first.run("chronik-agent status").text
        assert status.startswith("HEALTHY: 3 of 3") and "hung" not in status and "restart it" not in status, status
        return True

    consistently(is_true, 20)
    wait_for_status(first, f"{first} holds the only copy of 9000 partitions")
    eventually(lambda: stores(first, "topic-9999"))


def test_double_current_server_does_not_start_on_its_data(double):
    first, _, third = double.nodes
    double.set("topics", "events 1 2 3")
    eventually(lambda: stores(third, "events"))

    double.set("3.version", "2.20.7")
    restart(third)
    wait_for_status(third, "the data is from Chronik 2.10, which 2.20.7 cannot use")
    assert not third.path("/var/lib/chronik/catalog-raft").exists()

    double.clear("3.version")
    eventually(lambda: leaders(third) == leaders(first))


@pytest.mark.nightly
def test_double_store_of_an_earlier_release_keeps_working(new_cluster, tmp_path, monkeypatch):
    install_double(tmp_path, monkeypatch)
    store = tmp_path / "store"
    store.mkdir()
    double = Double(new_cluster("chronik"), tmp_path, flags=f"--voters 5 --backup {store} --backup-record-only")
    eventually(lambda: any(store.glob("chronik/records/*")))
    for host in (double.nodes[2], double.cluster.add_host()):
        host.kill("agent")
        host.edit("agent", "--backup-record-only", "")
        host.start()
        eventually(lambda host=host: host.votes() and "cannot back up" in host.log("agent"))


def check_wrong_key_and_scheme(cluster):
    host = cluster.leader()

    def check_unknown(text):
        wait_for_trouble(host, text)
        assert host.api("/v1/voters")["state"] == "unknown"
        assert "voters recover" not in host.run("chronik-agent voters").text

    host.write("/etc/chronik-agent/secret", "wrong\n", 0o600)
    check_unknown("invalid X-API-Key")
    host.write("/etc/chronik-agent/secret", cluster.kind.secret + "\n", 0o600)

    command, (ca, _, _) = host.commands["agent"], cluster.certificate("unused")
    host.kill("agent")
    host.edit("agent", "--server chronik", f"--server chronik=https://127.0.0.1:6092 --server-ca-file {ca}")
    host.start()
    check_unknown("TLS")
    host.kill("agent")
    host.commands["agent"] = command
    host.start()
    cluster.wait_for_voters()


@pytest.mark.nightly
def test_real_fixed_membership(new_cluster, record_property):
    cluster, _ = start_real(new_cluster, is_current=False)
    writer = cluster.start_writer()
    check_wrong_key_and_scheme(cluster)
    writer.wait_for_progress()
    record_property("writes lost", f"0 of {writer.verify()}")


@pytest.mark.nightly
@pytest.mark.parametrize("where", ["same address", "new address", "same host"])
def test_real_replacement_loses_only_what_status_announced(new_cluster, where):
    """The lost server is node 1, the one that a bootstrap by lowest id would depend on."""
    cluster, operator = start_real(new_cluster, is_current=False)
    old, survivor, _ = sorted(cluster.hosts, key=node_id)
    messages, assigned, lost = write(cluster, survivor), leaders(survivor), led_by(old)
    data = ", ".join(f"partition {partition} of topic {TOPIC}" for partition in lost)
    wait_for_status(survivor, "One failure can make data unavailable", f"{old} holds the only copy of {data}")

    if where == "same host":
        new = old
        old.lose_disk()
    else:
        old.destroy()
        wait_for_status(survivor, f"no server is serving {data}")
        new = cluster.add_host()
        new.edit("agent", f"provider=file path={cluster.dir}/seeds", f"provider=static addrs={survivor.ip}")
        new.change_address(old.ip) if where == "same address" else new.start()
    follow_advice_to_replace(survivor, old, data)

    kept = {number for number in messages if number % PARTITIONS not in lost}
    later = write(cluster, new)
    # Chronik would reassign the partitions within 30 s of a change in size.
    consistently(lambda: all(leaders(host) == assigned for host in cluster.hosts), 35)
    wait_until_readable(cluster, kept)
    if where == "new address":
        wait_for_status(survivor, f"node 1 has moved to {new.ip}:5001")
        for host in set(cluster.hosts) - {new}:
            host.stop("server")
            host.start()
            operator.until(lambda host=host: leaders(host) == assigned)
        operator.settle()
    wait_until_readable(cluster, kept | later)
    assert node_id(new) == 1
    wait_for_status(survivor, "HEALTHY")


@pytest.mark.nightly
def test_real_partition_and_fourth_host(new_cluster, record_property):
    cluster, operator = start_real(new_cluster, is_current=False)
    leader, _, cut_off = cluster.leader_first()
    messages, assigned, own = write(cluster, leader), leaders(leader), led_by(cut_off)
    cut_off.network(up=False)
    wait_for_status(cut_off, "UNAVAILABLE")
    wait_for_status(leader, "DEGRADED", f"no server is serving partition {own[0]} of topic {TOPIC}")
    messages |= write(cluster, leader, set(range(PARTITIONS)) - set(own))
    cut_off.network(up=True)
    operator.settle()
    wait_until_readable(cluster, messages)

    for host in cluster.hosts:
        host.kill("agent")
        host.commands["agent"] += " --voters 5"
        host.start()
    fourth = cluster.add_host().start()
    wait_for_status(fourth, f"voters add {fourth} --i-will-lose-data")
    consistently(lambda: leaders(leader) == assigned, 35)
    operator.until(lambda: leader.check(f"chronik-agent voters add {fourth} --yes --i-will-lose-data --timeout 30s"))
    eventually(lambda: leaders(leader) != assigned)
    record_property("unreadable after growth", f"{len(messages - cluster.kind.read(leader))} of {len(messages)}")


@pytest.mark.nightly
def test_real_restart_without_the_first_node(new_cluster):
    cluster, operator = start_real(new_cluster, is_current=False)
    first, *others = sorted(cluster.hosts, key=node_id)
    messages, lost = write(cluster, first), led_by(first)
    kept = {number for number in messages if number % PARTITIONS not in lost}
    first.destroy()
    for host in others:
        host.stop()
    for host in others:
        host.edit("agent", "--bootstrap-expect 3", "--bootstrap-expect 2")
        host.start()
    operator.until(lambda: all(host.run("chronik-agent health --for vote").ok for host in others))
    wait_until_readable(cluster, kept)

    new = cluster.add_host().start()
    follow_advice_to_replace(others[0], first, "")
    for host in others:
        host.stop("server")
        host.start()
    operator.settle()
    assert node_id(new) == 1
    wait_until_readable(cluster, kept)


@pytest.mark.nightly
def test_real_power_cut_and_restart_during_a_partition(new_cluster):
    cluster, operator = start_real(new_cluster, is_current=False)
    leader, _, cut_off = cluster.leader_first()
    messages = write(cluster, leader)
    assigned = leaders(leader)

    cut_off.network(up=False)
    restart(cut_off)
    operator.until(lambda: leaders(cut_off) == assigned)
    cut_off.network(up=True)
    operator.settle()
    wait_until_readable(cluster, messages)

    for _ in range(2):
        power_cut(cluster.hosts)
        operator.settle()
        messages |= write(cluster, leader)
        wait_until_readable(cluster, messages)


@pytest.mark.nightly
def test_real_deleted_topics_stay_deleted(new_cluster):
    """The creator is down during the deletion, and has the topic in its own log."""
    cluster, operator = start_real(new_cluster, is_current=False)
    creator, other, third = cluster.leader_first()
    messages = write(cluster, creator)
    client = AdminClient(cluster.kind.settings(creator))
    client.create_topics([NewTopic("old", 3, 3)])
    eventually(lambda: all("old" in topics(host) for host in cluster.hosts))
    consistently(lambda: stores(creator, '"old"'), 4)

    creator.stop("server")

    def delete():
        # Chronik can fail to tell the other server.
        for host in (other, third):
            client = AdminClient(cluster.kind.settings(host))
            client.delete_topics(["old"])
            client.poll(1)
        return topics(other) == topics(third) == {TOPIC}

    eventually(delete)
    creator.start()
    operator.settle()
    assert topics(creator) == {TOPIC}

    power_cut(cluster.hosts)
    operator.settle()
    # Each server sends its topics to the others 45 s after its start.
    consistently(lambda: all(topics(host) == {TOPIC} for host in cluster.hosts), 50)
    wait_until_readable(cluster, messages)


@pytest.mark.nightly
def test_real_change_of_the_api_key(new_cluster):
    """One host with a new key waits, and the manual's steps change the key without a loss."""
    cluster, operator = start_real(new_cluster, is_current=False)
    first, *_ = cluster.hosts
    messages, assigned = write(cluster, first), leaders(first)

    def set_key(host, key):
        host.write("/etc/chronik-agent/secret", key + "\n", 0o600)

    first.stop("server")
    set_key(first, "new-key")
    first.start()
    eventually(lambda: "the same admin API key" in first.log("server"))
    set_key(first, cluster.kind.secret)
    operator.until(lambda: leaders(first) == assigned)
    wait_until_readable(cluster, messages)

    cluster.kind.secret = "new-key"
    for host in cluster.hosts:
        host.stop("server")
    for host in cluster.hosts:
        set_key(host, cluster.kind.secret)
        host.start()
    operator.settle()
    wait_until_readable(cluster, messages | write(cluster, first))
    assert "does not know where" not in wait_for_status(first, "HEALTHY")
