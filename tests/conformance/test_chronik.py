"""The driver with Chronik.

`test_double_*` need the controls of chronik_double.py. The others run the server in CHRONIK_SERVER, or else the double.
"""

import json
import os
import re
import shutil

import pytest
from chronik_steps import exec_pid, install_double, node_id, runs, sees_up, wait_for_status, wait_for_trouble
from hosts import AGENT, consistently, eventually
from kinds.chronik import PARTITIONS

HEALTHY = "HEALTHY: 3 of 3 voters are alive"


class Servers:
    """Three hosts that run Chronik, and a client that remembers what they have acknowledged."""

    def __init__(self, cluster, flags=""):
        self.cluster, self.kind = cluster, cluster.kind
        self.acknowledged = set()
        cluster.agent_flags = flags

    def bootstrap(self):
        """Returns the hosts by node id, once they have a topic with messages."""
        nodes = sorted(self.cluster.bootstrap(), key=node_id)
        self.write(nodes[0])

        # Chronik acknowledges two copies, and its own failover may choose the third replica before that has fetched.
        self.verify_copies()

        self.wait_for_tolerance(nodes[0], 1, "degraded" if "--voters 5" in self.cluster.agent_flags else "healthy")
        return nodes

    def write(self, host, partitions=range(PARTITIONS)):
        """Writes one message to each of the partitions."""
        for partition in partitions:
            number = next(it for it in self.cluster.numbers if it % PARTITIONS == partition)
            eventually(lambda number=number: self.kind.write(host, number), errors=self.kind.errors)
            self.acknowledged.add(number)

    def verify(self, host):
        """Asserts that the cluster takes writes, and has every message."""
        self.write(host)

        def check():
            lost = sorted(self.acknowledged - self.kind.read(host))
            assert not lost, f"{len(lost)} of {len(self.acknowledged)} acknowledged messages are lost: {lost}"

        eventually(check, errors=self.kind.errors)

    def verify_copies(self):
        """Asserts that the files of all hosts have the same offsets, without a gap. No client may be writing."""

        def check(partition):
            copies = {host: self.kind.stored_offsets(host, partition) for host in self.cluster.hosts}
            whole = set(range(1 + max(max(copy, default=0) for copy in copies.values())))
            for host, copy in copies.items():
                assert copy == whole, f"{host} lacks the offsets {sorted(whole - copy)} of partition {partition}"

        eventually(lambda: [check(partition) for partition in range(PARTITIONS)], errors=self.kind.errors)

    def wait_for_tolerance(self, host, failures, health="healthy"):
        def check():
            status = host.api("/v1/status")
            assert (status["health"], status["failures_tolerated"]) == (health, failures), status

        eventually(check)


class Double(Servers):
    """The same with the double, whose control files are in `directory`."""

    def __init__(self, cluster, directory, version=None, flags=""):
        super().__init__(cluster, flags)
        self.dir = directory
        if version:
            self.set("version", version)

    def set(self, name, text=""):
        (self.dir / "new").write_text(text)
        (self.dir / "new").replace(self.dir / name)

    def lines(self, name):
        return (self.dir / name).read_text().splitlines() if (self.dir / name).exists() else []

    def post(self, host, route, body):
        host.write("/var/lib/request.json", json.dumps(body))
        return host.run(f"curl -fsS -m 20 localhost:6092/double/{route} --json @/var/lib/request.json").ok


@pytest.fixture
def new_double(new_cluster, tmp_path, monkeypatch):
    def create(secure=False, **settings):
        install_double(tmp_path, monkeypatch)
        return Double(new_cluster("chronik", secure=secure), tmp_path, **settings)

    return create


@pytest.fixture
def new_servers(new_cluster, new_double):
    """Runs CHRONIK_SERVER, or else the double, with these control files."""

    def create(flags="", **controls):
        if os.environ.get("CHRONIK_SERVER"):
            return Servers(new_cluster("chronik"), flags)

        double = new_double(flags=flags)
        for name, text in controls.items():
            double.set(name, text)
        return double

    return create


def follow_advice(host, verb, name):
    """Runs the command that `status` gives, which must need its consent flag."""
    status = wait_for_status(host, f"`chronik-agent voters {verb} {name} --i-will-lose-data`")
    command = re.search(rf"`(chronik-agent voters {verb} [^`]*)`", status)[1]
    refusal = host.run(command.replace("--i-will-lose-data", "--yes --timeout 1s"))
    assert not refusal.ok, refusal.text
    host.check(f"{command} --yes --timeout 4m")


def restart_in_turn(host):
    host.check("chronik-agent maintenance acquire")
    host.stop("server")
    host.start()
    host.check("chronik-agent maintenance release")


@pytest.mark.smoke
def test_double_tolerance_follows_the_in_sync_replicas(new_double):
    double = new_double()
    first, second, third = double.bootstrap()
    assert "only copy" not in wait_for_status(first, HEALTHY)

    restart_in_turn(third)
    double.wait_for_tolerance(first, 1)

    double.set("3.lag")
    double.write(first)
    wait_for_status(first, "DEGRADED", "has 2 of 3 replicas in sync")
    double.wait_for_tolerance(second, 0, "degraded")
    assert second.run("chronik-agent maintenance acquire --wait 5s").returncode == 3

    (double.dir / "3.lag").unlink()
    double.wait_for_tolerance(first, 1)
    double.verify(first)

    assert double.post(first, "topics", {"names": ["single"], "partitions": 3, "replication_factor": 1})
    wait_for_status(first, f"{second} holds the only copy of partition")
    assert "--i-will-lose-data" in second.run("chronik-agent maintenance acquire --timeout 5s").text


def test_partition_and_restarts_of_all(new_servers):
    servers = new_servers()
    first, second, third = servers.bootstrap()

    third.network(up=False)
    wait_for_status(third, "UNAVAILABLE")
    servers.wait_for_tolerance(first, 0, "degraded")
    servers.write(first)
    third.network(up=True)
    servers.wait_for_tolerance(third, 1)

    for host in servers.cluster.hosts:
        host.kill()
    for host in servers.cluster.hosts:
        host.start()
    servers.cluster.wait_for_voters()
    servers.verify(third)

    # The first node is the one that a bootstrap by lowest id would depend on.
    first.destroy()
    for host in (second, third):
        host.stop()
    for host in (second, third):
        host.edit("agent", "--bootstrap-expect 3", "--bootstrap-expect 2")
        host.start()
    wait_for_status(second, "DEGRADED: 2 of 3 voters are alive")
    servers.verify(second)
    assert servers.kind.admin(second, "health")["cluster_nodes"] == [1, 2, 3]


@pytest.mark.parametrize("where", ["same host", "same address", "new address"])
def test_replacement_keeps_every_message(new_servers, where):
    # The worst case: Chronik notices both changes, and makes the empty server a leader.
    servers = new_servers("--replace-failed 5s", unlucky="")
    old, *survivors = servers.bootstrap()

    if where == "same host":
        new = old
        old.lose_disk()
    else:
        old.destroy()
        new = servers.cluster.add_host()
        new.change_address(old.ip) if where == "same address" else new.start()
    servers.wait_for_tolerance(survivors[0], 0, "degraded")
    consistently(lambda: not runs(new) and (not servers.kind.is_double or servers.lines("changes") == []), 10)
    follow_advice(survivors[0], "replace", old)

    if where == "new address":
        for host in survivors:
            wait_for_status(new, f"node 1 has moved to {new.ip}:5001, but {host}")
            host.check("chronik-agent maintenance restart")
    servers.wait_for_tolerance(new, 1)
    servers.verify(new)
    servers.verify_copies()
    assert node_id(new) == 1
    if servers.kind.is_double:
        assert servers.lines("changes") == ["-1", "1"]
        assert not [event for event in servers.lines("events") if "stopped" in event]


def test_double_growth_and_removal_need_consent(new_double):
    double = new_double(flags="--voters 5")
    first, *_ = double.bootstrap()

    fourth = double.cluster.add_host()
    fourth.edit("agent", f"provider=file path={double.cluster.dir}/seeds", f"provider=static addrs={first.ip}")
    fourth.start()
    follow_advice(first, "add", fourth)
    double.cluster.wait_for_voters()
    double.verify(fourth)

    leaving = double.cluster.leader_first()[1]
    leader = double.cluster.leader()
    assert "--i-will-lose-data" in leader.run(f"chronik-agent voters remove {leaving} --yes").text
    assert double.lines("changes") == ["4"]
    number = node_id(leaving)
    leader.check(f"chronik-agent voters remove {leaving} --yes --i-will-lose-data")
    assert double.lines("changes") == ["4", f"-{number}"]


def test_double_server_whose_raft_has_stopped_does_not_count(new_double):
    double = new_double()
    double.bootstrap()
    leader, _, victim = double.cluster.leader_first()

    # A restored volume can lose the Raft log while `exec` still finds its own files.
    victim.stop("server")
    victim.check("find /var/lib/chronik/catalog-raft -mindepth 1 -delete")
    victim.start()
    eventually(lambda: f"{node_id(victim)} stopped" in double.lines("events"))

    wait_for_trouble(victim, "its Raft has stopped")
    wait_for_status(leader, "DEGRADED: 2 of 3 voters are alive")
    eventually(lambda: not sees_up(leader, victim))
    consistently(lambda: not sees_up(leader, victim), 5)


def test_double_one_unsupported_version_blocks_changes(new_double):
    version, reason = "2.20.4", "cannot add a server safely"
    double = new_double(version="2.20.7", flags="--voters 5")
    first, _, third = double.bootstrap()
    double.set("3.version", version)
    restart_in_turn(third)
    wait_for_status(first, f"no server is added, removed or replaced, because Chronik {version} {reason}")

    fourth = double.cluster.add_host().start()
    wait_for_status(fourth, reason)
    for command in (f"add {fourth}", f"remove {third}", f"replace {third}"):
        result = first.run(f"chronik-agent voters {command} --yes --i-will-lose-data")
        assert not result.ok and reason in result.text, result.text
    assert double.lines("changes") == []


def test_wrong_key_and_scheme_are_not_an_outage(new_servers):
    servers = new_servers()
    host, *_ = servers.bootstrap()

    def expect_unknown_state(text):
        wait_for_trouble(host, text)
        assert host.api("/v1/voters")["state"] == "unknown"
        assert "voters recover" not in host.run("chronik-agent voters").text

    host.write("/etc/chronik-agent/secret", "wrong\n", 0o600)
    expect_unknown_state("invalid X-API-Key")
    host.write("/etc/chronik-agent/secret", servers.kind.secret + "\n", 0o600)
    servers.cluster.wait_for_voters()

    ca, _, _ = servers.cluster.certificate("unused")
    host.kill("agent")
    host.edit("agent", "--server chronik", f"--server chronik=https://127.0.0.1:6092 --server-ca-file {ca}")
    host.start()
    expect_unknown_state("TLS")


def test_double_unknown_replies_are_named(new_double):
    double = new_double()
    *_, third = double.bootstrap()

    double.set("3.reply", '{"node_id": 3, "is_leader": true, "cluster_nodes": []}')
    wait_for_trouble(third, "single-node mode")
    double.set("3.reply", '{"node_id": 3, "is_leader": false}')
    wait_for_trouble(third, "missing field `cluster_nodes`")


def test_restart_runs_the_installed_exec(new_servers):
    *_, third = new_servers().bootstrap()
    upgraded = shutil.copy(AGENT, third.dir / "upgraded")
    third.install_agent(upgraded)

    third.check("chronik-agent maintenance restart")

    assert os.readlink(f"/proc/{exec_pid(third)}/exe") == str(upgraded)


def test_double_with_tls(new_double):
    # With this version, the status would say so if `exec` could not use the Kafka port.
    double = new_double(secure=True, version="2.99.0")
    first, _, third = double.bootstrap()
    assert not first.run("curl -fsS -m 5 http://localhost:6092/health").ok

    third.lose_disk()
    follow_advice(first, "replace", third)
    double.wait_for_tolerance(first, 1)
    double.verify(third)
    eventually(lambda: "unsupported_version" not in first.problems())


@pytest.mark.alone
def test_double_ten_thousand_topics(new_double):
    double = new_double()
    double.set("period", "30")
    first, *_ = double.bootstrap()
    names = [f"topic-{number}" for number in range(10_000)]
    # On a busy machine, the double's reply can time out. It ignores topics that it already has.
    eventually(lambda: double.post(first, "topics", {"names": names}))

    consistently(lambda: "3 of 3 voters are alive" in first.run("chronik-agent status").text, 20)
    double.wait_for_tolerance(first, 1)
