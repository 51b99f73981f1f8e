"""Steps that the tests of every Chronik version share."""

import re
import sys
import time
from pathlib import Path

import pytest
from hosts import TIMEOUT, eventually
from kinds.chronik import PARTITIONS, TOPIC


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


def leaders(host):
    partitions = host.cluster.kind.admin(host, "status")["partitions"]
    return {(it["topic"], it["partition"]): it["leader"] for it in partitions}


def wait_for_status(host, *texts):
    def check():
        status = host.run("chronik-agent status").text
        assert all(text in " ".join(status.split()) for text in texts), status
        return " ".join(status.split())

    return eventually(check)


def install_double(tmp_path, monkeypatch):
    program, script = tmp_path / "chronik-server", Path(__file__).with_name("chronik_double.py")
    program.write_text(f"#!/bin/sh\nDOUBLE='{tmp_path}' exec '{sys.executable}' '{script}' \"$@\"\n")
    program.chmod(0o755)
    monkeypatch.setenv("CHRONIK_SERVER", str(program))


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


def start_real(new_cluster, *, is_current):
    """Bootstraps the server in CHRONIK_SERVER. Skips the test if that is of the other generation."""
    cluster = new_cluster("chronik")
    version = cluster.kind.version
    if version and (version >= (2, 12)) != is_current:
        pytest.skip(f"needs Chronik {'2.20.5 or later' if is_current else '2.10'}")
    for _ in range(3):
        cluster.add_host().start()
    operator = Operator(cluster)
    operator.settle()
    cluster.kind.initialize()
    return cluster, operator


def write(cluster, host, partitions=range(PARTITIONS)):
    """Writes two messages to each partition through `host`, and returns them."""
    numbers = [next(cluster.numbers) for _ in range(2 * PARTITIONS)]
    numbers = {number for number in numbers if number % PARTITIONS in partitions}
    for number in numbers:
        eventually(lambda number=number: cluster.kind.write(host, number), errors=cluster.kind.errors)
    return numbers


def wait_until_readable(cluster, numbers):
    for host in cluster.hosts:
        eventually(lambda host=host: numbers <= cluster.kind.read(host))


def led_by(host):
    return sorted(at for (topic, at), node in leaders(host).items() if topic == TOPIC and node == node_id(host))
