"""The driver with a current Chronik.

`test_double_*` use chronik_current_double.py. `test_real_*` need the server in CHRONIK_SERVER. A double shows only that
the driver agrees with a reading of Chronik's source.
"""

import json
import re

import pytest
from chronik_clients import make_first_contact
from chronik_steps import (
    install_double,
    node_id,
    restart,
    sees_up,
    start_real,
    wait_for_status,
    wait_for_trouble,
    wait_until_readable,
    write,
)
from hosts import REPO, consistently, eventually

CURRENT = "2.20.7"
HEALTHY = "HEALTHY: 3 of 3 voters are alive"


class Double:
    """Three hosts that run the double, and a client that remembers what they have acknowledged."""

    def __init__(self, cluster, directory, version=CURRENT, flags=""):
        self.cluster, self.dir = cluster, directory
        self.acknowledged = set()
        self.curl = "curl -fsS -m 20 http://localhost:6092"
        self.set("version", version)
        cluster.agent_flags = flags
        cluster.kind.initialize = lambda: None

    def bootstrap(self, *, has_default_topic=False):
        """Returns the hosts by node id, once they have a topic with messages."""
        nodes = sorted(self.cluster.bootstrap(), key=node_id)
        if has_default_topic:
            make_first_contact(nodes[0])
        eventually(lambda: self.post(nodes[0], "topics", {"names": ["events"], "partitions": 6}))
        self.write(nodes[0])

        # Chronik acknowledges two copies, and its own failover may choose the third replica before that has fetched.
        partitions = " ".join(f"/var/lib/chronik/wal/events/{partition}.json" for partition in range(6))
        for node in nodes:
            eventually(lambda node=node: node.check(f"ls {partitions}"))

        self.wait_for_tolerance(nodes[0], 1, "degraded" if "--voters 5" in self.cluster.agent_flags else "healthy")
        return nodes

    def set(self, name, text=""):
        (self.dir / "new").write_text(text)
        (self.dir / "new").replace(self.dir / name)

    def lines(self, name):
        return (self.dir / name).read_text().splitlines() if (self.dir / name).exists() else []

    def post(self, host, route, body):
        host.write("/var/lib/request.json", json.dumps(body))
        return host.run(f"{self.curl}/double/{route} -H 'Content-Type: application/json' -d @/var/lib/request.json").ok

    def write(self, host):
        for _ in range(6):
            number = next(self.cluster.numbers)
            eventually(lambda number=number: self.post(host, "write", {"topic": "events", "number": number}))
            self.acknowledged.add(number)

    def verify(self, host):
        """Asserts that the cluster takes writes, and has every message."""
        self.write(host)
        read = json.loads(eventually(lambda: host.check(f"{self.curl}/double/read/events")))
        assert self.acknowledged <= set(read["numbers"]), self.lines("events")

    def wait_for_tolerance(self, host, failures, health="healthy"):
        def check():
            status = host.api("/v1/status")
            assert (status["health"], status["failures_tolerated"]) == (health, failures), status

        eventually(check)


@pytest.fixture
def new_double(new_cluster, tmp_path, monkeypatch):
    install_double(tmp_path, monkeypatch)
    return lambda secure=False, **settings: Double(new_cluster("chronik", secure=secure), tmp_path, **settings)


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


def test_double_pods_of_the_chart_are_ready_only_beside_complete_replicas(new_double):
    template = (REPO / "deploy/helm/chronik-agent/templates/_sidecar.tpl").read_text()
    script = re.search(r"command: \[/bin/sh, -c, ('.*')", template)[1]
    double = new_double()
    hosts = double.bootstrap()

    def ready():
        return [host for host in hosts if host.run(f"/bin/sh -c {script} chronik-agent").ok]

    eventually(lambda: ready() == list(hosts))

    double.set("3.lag")
    double.write(hosts[0])
    eventually(lambda: ready() == double.cluster.leader_first()[:1])

    (double.dir / "3.lag").unlink()
    eventually(lambda: ready() == list(hosts))


def test_double_partition_and_restarts_of_all(new_double):
    double = new_double()
    first, second, third = double.bootstrap()

    third.network(up=False)
    wait_for_status(third, "UNAVAILABLE")
    double.wait_for_tolerance(first, 0, "degraded")
    double.write(first)
    third.network(up=True)
    double.wait_for_tolerance(third, 1)

    for host in double.cluster.hosts:
        host.kill()
    for host in double.cluster.hosts:
        host.start()
    double.cluster.wait_for_voters()
    double.verify(third)

    # The first node is the one that a bootstrap by lowest id would depend on.
    first.destroy()
    for host in (second, third):
        host.stop()
    for host in (second, third):
        host.edit("agent", "--bootstrap-expect 3", "--bootstrap-expect 2")
        host.start()
    wait_for_status(second, "DEGRADED: 2 of 3 voters are alive")
    double.verify(second)
    assert double.lines("changes") == []


@pytest.mark.parametrize("where", ["same host", "same address", "new address"])
def test_double_replacement_keeps_every_message(new_double, where):
    double = new_double(flags="--replace-failed 5s")
    old, *survivors = double.bootstrap()
    # The worst case: Chronik notices both changes, and makes the empty server a leader.
    double.set("unlucky")

    if where == "same host":
        new = old
        old.lose_disk()
    else:
        old.destroy()
        new = double.cluster.add_host()
        new.change_address(old.ip) if where == "same address" else new.start()
    double.wait_for_tolerance(survivors[0], 0, "degraded")
    consistently(lambda: double.lines("changes") == [], 10)
    follow_advice(survivors[0], "replace", old)
    assert double.lines("changes") == ["-1", "1"]

    if where == "new address":
        for host in survivors:
            wait_for_status(new, f"node 1 has moved to {new.ip}:5001, but {host}")
            host.check("chronik-agent maintenance restart")
    double.wait_for_tolerance(new, 1)
    double.verify(new)
    assert node_id(new) == 1
    assert not [event for event in double.lines("events") if "stopped" in event]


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
    double = new_double(flags="--voters 5")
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


def test_double_old_server_does_not_start_on_current_data(new_double):
    double = new_double()
    *_, third = double.bootstrap()

    double.set("3.version", "2.10.4")
    restart(third)
    wait_for_status(third, "Chronik 2.10.4 would delete the messages that a later version has stored here")


def test_double_with_tls(new_double):
    double = new_double(secure=True)
    double.curl = "curl -fsS -m 20 --cacert /etc/chronik/ca.pem https://localhost:6092"
    first, _, third = double.bootstrap()
    assert not first.run("curl -fsS -m 5 http://localhost:6092/health").ok

    third.lose_disk()
    follow_advice(first, "replace", third)
    double.wait_for_tolerance(first, 1)
    double.verify(third)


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


@pytest.mark.nightly
def test_real_restarts_keep_every_message(new_cluster):
    cluster, operator = start_real(new_cluster, is_current=True)
    leader, _, cut_off = cluster.leader_first()
    messages = write(cluster, leader)
    assert "only copy" not in wait_for_status(leader, HEALTHY)

    for host in cluster.hosts:
        restart_in_turn(host)
    cut_off.network(up=False)
    wait_for_status(leader, "DEGRADED")
    messages |= write(cluster, leader)
    cut_off.network(up=True)
    wait_for_status(leader, HEALTHY)

    for host in cluster.hosts:
        host.kill()
    for host in cluster.hosts:
        host.start()
    operator.settle()
    wait_until_readable(cluster, messages | write(cluster, leader))


@pytest.mark.nightly
@pytest.mark.parametrize("where", ["same host", "same address"])
def test_real_replacement_keeps_every_message(new_cluster, where):
    cluster, _ = start_real(new_cluster, is_current=True)
    old, survivor, _ = sorted(cluster.hosts, key=node_id)
    messages = write(cluster, survivor)
    wait_for_status(survivor, HEALTHY)

    if where == "same host":
        old.lose_disk()
    else:
        old.destroy()
        cluster.add_host().change_address(old.ip)
    follow_advice(survivor, "replace", old)
    wait_for_status(survivor, HEALTHY)
    wait_until_readable(cluster, messages | write(cluster, survivor))


@pytest.mark.nightly
def test_real_growth_keeps_every_message(new_cluster):
    cluster, _ = start_real(new_cluster, is_current=True)
    first, *_ = cluster.hosts
    messages = write(cluster, first)

    for host in cluster.hosts:
        host.kill("agent")
        host.commands["agent"] += " --voters 5"
        host.start()
    fourth = cluster.add_host().start()
    follow_advice(first, "add", fourth)
    cluster.wait_for_voters()
    wait_until_readable(cluster, messages | write(cluster, fourth))
