"""The chart's readiness probe describes only its own pod, and waits for that pod's copies after each start."""

import re
import signal
import time

import pytest
import test_chronik
from hosts import REPO, consistently, eventually

new_double = test_chronik.new_double

TEMPLATE = REPO / "deploy/helm/chronik-agent/templates/_sidecar.tpl"
# A server that stays current for this long has finally caught up. A rollout gives each pod 35 s.
PROBATION = 30


def is_ready(host):
    command = re.search(r"readinessProbe:\n +exec: {command: \[\S+/(.*)\]}", TEMPLATE.read_text())[1]
    return host.run(command.replace(",", "")).ok


def wait_until_available(hosts):
    eventually(lambda: all(map(is_ready, hosts)))
    stay_ready(hosts, PROBATION)


def stay_ready(hosts, seconds):
    """Probes as a kubelet does with the chart's settings, so only three failures in a row count."""
    failures = dict.fromkeys(hosts, 0)
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for host in hosts:
            failures[host] = 0 if is_ready(host) else failures[host] + 1
            assert failures[host] < 3, f"{host}: {host.run('chronik-agent health --for ready').text}"
        time.sleep(2)


@pytest.fixture(params=["etcd", "chronik"])
def cluster(request, new_cluster):
    if request.param == "chronik":
        double = request.getfixturevalue("new_double")()
        double.bootstrap()
        return double.cluster
    cluster = new_cluster("etcd")
    cluster.bootstrap()
    return cluster


def test_hung_follower_leaves_the_others_ready(cluster):
    *working, hung = hosts = cluster.leader_first()
    wait_until_available(hosts)

    hung.services["server"].send_signal(signal.SIGSTOP)
    stay_ready(working, 30)
    eventually(lambda: not is_ready(hung))

    # A new agent needs no memory of its server's start, although replication is incomplete.
    working[1].kill("agent")
    working[1].start("agent")
    eventually(lambda: is_ready(working[1]))
    stay_ready(working, 10)


def test_stopped_leader_leaves_the_others_ready(cluster):
    leader, *followers = hosts = cluster.leader_first()
    wait_until_available(hosts)

    leader.kill()
    stay_ready(followers, 20)
    leader.start()
    stay_ready(followers, 10)
    eventually(lambda: is_ready(leader))

    leader.kill()
    followers[0].kill()
    eventually(lambda: not is_ready(followers[1]))


def test_etcd_without_its_peers_is_not_ready(new_cluster):
    cluster = new_cluster("etcd")
    cluster.bootstrap()
    *working, cut_off = hosts = cluster.leader_first()
    wait_until_available(hosts)

    cut_off.drop("tcp dport 2380")
    cut_off.drop("tcp sport 2380")
    eventually(lambda: not is_ready(cut_off))
    stay_ready(working, 10)
    consistently(lambda: not is_ready(cut_off), 10)


@pytest.mark.parametrize("services", [("server",), ("server", "agent")], ids=["server", "pod"])
def test_restarted_server_waits_for_its_replicas(new_double, services):
    double = new_double()
    *others, lagging = hosts = double.bootstrap()
    wait_until_available(hosts)

    double.set("3.lag")
    double.write(others[0])
    eventually(lambda: "2 of 3 replicas in sync" in (lagging.api("/v1/voters")["replication_pending"] or ""))
    stay_ready(hosts, 6)

    lagging.kill(*services)
    lagging.start()
    eventually(lambda: lagging.run("chronik-agent health --for vote").ok)
    eventually(lambda: "has not caught up" in lagging.run("chronik-agent health --for ready").text)
    consistently(lambda: not is_ready(lagging), 10)

    # The wait outlasts the agent.
    lagging.kill("agent")
    lagging.start("agent")
    eventually(lambda: lagging.run("chronik-agent health --for vote").ok)
    consistently(lambda: not is_ready(lagging), 10)
    stay_ready(others, 6)

    (double.dir / "3.lag").unlink()
    eventually(lambda: is_ready(lagging))
