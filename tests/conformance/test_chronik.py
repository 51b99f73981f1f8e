"""The Chronik driver. `test_double_*` use chronik_double.py; `test_real_*` need the server in CHRONIK_SERVER."""

import re
import sys
import time
import tomllib
from pathlib import Path

import pytest
from hosts import TIMEOUT, consistently, eventually


def node_id(host):
    return host.api("/v1/bootstrap?look=true").get("me", {}).get("ordinal")


def restart(host):
    host.kill("server")
    host.start()


def wait_for_trouble(host, text):
    def check():
        assert host.api("/v1/self")["driver"] and text in host.troubles()

    eventually(check)


def sees_up(observer, host):
    return any(member["name"] == host.name and member["up"] for member in observer.api("/v1/voters")["members"])


class Double:
    """Three hosts that run the double, in `nodes` by node id. Node 1 leads."""

    def __init__(self, cluster, directory):
        self.cluster, self.dir = cluster, directory
        self.set("leader", "1")
        self.set("changes")
        cluster.agent_flags += " --voters 5"
        cluster.kind.initialize = lambda: None
        self.nodes = sorted(cluster.bootstrap(), key=node_id)

    def set(self, name, text=""):
        (self.dir / "new").write_text(text)
        (self.dir / "new").replace(self.dir / name)

    def clear(self, name):
        (self.dir / name).unlink()

    def changes(self):
        return [int(change) for change in (self.dir / "changes").read_text().split()]


def install_double(tmp_path, monkeypatch):
    program, script = tmp_path / "chronik-server", Path(__file__).with_name("chronik_double.py")
    program.write_text(f"#!/bin/sh\nDOUBLE='{tmp_path}' exec '{sys.executable}' '{script}' \"$@\"\n")
    program.chmod(0o755)
    monkeypatch.setenv("CHRONIK_SERVER", str(program))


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
    wait_for_trouble(first, "node 3 lost its Raft log in a restart")
    double.cluster.add_host().start()
    wait_for_trouble(first, "blocked by the agent")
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
    double.set("3.reply", '{"node_id": 3, "is_leader": false, "cluster_nodes": []}')
    third.start()
    wait_for_trouble(third, "single-node mode")
    double.set("3.reply", '{"node_id": 3, "is_leader": false}')
    wait_for_trouble(third, "missing field `cluster_nodes`")
    third.kill("agent")
    double.cluster.add_host().start()
    eventually(lambda: third.name in second.check("chronik-agent members --status failed"))
    consistently(lambda: double.changes() == [], 10)
    third.destroy()
    double.cluster.wait_for_voters()
    assert sorted(double.changes()) == [-3, 4]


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


class Operator:
    """Restarts a server when an agent's message has kept asking for it, and does nothing else."""

    def __init__(self, cluster):
        self.cluster, self.since, self.restarts = cluster, {}, []

    def follow_advice(self):
        hosts, advice = self.cluster.hosts, {}
        for host in hosts:
            assert host.api("/v1/self")["driver"]
            for trouble in host.troubles().splitlines():
                if "probably hung" in trouble:
                    advice[host] = (30, trouble)
                elif match := re.search(r"restart Chronik on (?:the leader, )?node (\d+)", trouble):
                    advice |= {other: (5, trouble) for other in hosts if node_id(other) == int(match[1])}
        self.since = {host: self.since.get(host, time.monotonic()) for host in advice}
        for host, (delay, trouble) in advice.items():
            if time.monotonic() > self.since[host] + delay:
                print(f"restarting {host}: {trouble}")
                self.restarts.append(trouble)
                self.since = {}
                restart(host)
                break

    def until(self, check):
        def attempt():
            self.follow_advice()
            return check()

        eventually(attempt, 2 * TIMEOUT)

    def settle(self):
        """Waits until every server lists exactly the live hosts and no agent reports a problem."""

        def check():
            hosts = self.cluster.hosts
            ids = {node_id(host) for host in hosts}
            for host in hosts:
                assert not host.troubles()
                assert set(self.cluster.kind.admin(host, "health")["cluster_nodes"]) == ids
                assert host.votes()

        self.until(check)


def start_real(new_cluster):
    cluster = new_cluster("chronik")
    for _ in range(3):
        cluster.add_host().start()
    operator = Operator(cluster)
    operator.settle()
    cluster.kind.initialize()
    return cluster, operator


@pytest.mark.nightly
def test_real_fixed_membership(new_cluster, record_property):
    cluster, _ = start_real(new_cluster)
    writer = cluster.start_writer()
    check_wrong_key_and_scheme(cluster)
    writer.wait_for_progress()
    record_property("writes lost", f"0 of {writer.verify()}")


@pytest.mark.nightly
@pytest.mark.parametrize("scenario", ["restart", "replace"])
def test_real_lifecycle(new_cluster, record_property, scenario):
    """Asserts that the membership converges. Chronik loses messages in these steps, so losses are only reported."""
    cluster, operator = start_real(new_cluster)
    originals, writer = cluster.hosts, cluster.start_writer()

    def finish(step):
        operator.settle()
        # Chronik reassigns partitions up to 30 s after a change.
        time.sleep(35)
        assert writer.thread.is_alive()
        acknowledged = set(writer.acknowledged)
        lost = acknowledged
        for host in cluster.hosts:
            lost = lost and lost - cluster.kind.read(host)
        result = f"{len(lost)} of {len(acknowledged)} unreadable after {len(operator.restarts)} advised restarts"
        print(f"{step}: {result}")
        record_property(step, result)

    def follower(hosts):
        leader = cluster.leader()
        return next(host for host in hosts if host is not leader)

    if scenario == "restart":
        host = follower(originals)
        host.stop("server")
        eventually(lambda: not sees_up(cluster.leader(), host))
        host.start()
        operator.until(lambda: any("lost its Raft log" in trouble for trouble in operator.restarts))
        finish("follower restarted")
        for host in originals:
            host.stop()
        for host in originals:
            host.start()
        finish("full restart")
        return

    removed = follower(originals)
    cluster.leader().check(f"chronik-agent voters remove {removed.name} --yes")
    for count, host in enumerate([removed, *(host for host in originals if host is not removed)], 1):
        host.destroy()
        cluster.add_host().start()
        finish(f"{count} replaced")

    first, second, _ = cluster.hosts
    first.lose_disk()
    eventually(lambda: "server_state_lost" in first.reasons())
    operator.until(lambda: second.check(f"chronik-agent voters replace {first.name} --yes --timeout 20s"))
    operator.settle()
    assert sorted(map(node_id, cluster.hosts)) == [5, 6, 7]
