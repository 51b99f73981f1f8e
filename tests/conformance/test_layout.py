"""Changes of size, zones and hosts in a healthy cluster, with no membership command, while a client writes."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from hosts import TIMEOUT, consistently, eventually
from packages import VERSIONS

CONFIG = "/etc/chronik-agent/agent.toml"
# Chronik defaults to `--replace-failed never`.
KINDS = [kind for kind in VERSIONS if kind != "chronik"]
WITH_LEARNERS = ["etcd", "zookeeper"]

pytestmark = pytest.mark.nightly


def voters(host):
    return sorted(member["name"] for member in host.api("/v1/voters")["members"] if member["votes"])


def wait_for(host, expected):
    def check():
        assert voters(host) == sorted(it.name for it in expected)
        assert all(it.votes() for it in expected)

    eventually(check)


def restart_if_still_running(host):
    """A removed ZooKeeper keeps running, and rejoins only after a restart."""
    if host.cluster.name == "zookeeper":
        host.stop("server")
        host.start()


@pytest.mark.parametrize("kind", KINDS)
def test_cluster_follows_the_desired_size(new_cluster, record_property, kind):
    cluster = new_cluster(kind)
    # A removed etcd exits with code 0, and deploy/systemd/etcd.service restarts it.
    cluster.agent_flags, cluster.restart_always = f"--config {CONFIG} --replace-failed 60s", kind == "etcd"

    def configure(hosts, size):
        for host in hosts:
            host.write(CONFIG, f"voters = {size}\n")
            if "agent" in host.services:
                host.check("chronik-agent config reload")

    def resize(size):
        begin = time.monotonic()
        configure(hosts, size)
        wait_for(hosts[0], hosts[:size])
        record_property(f"to {size} voters", f"{time.monotonic() - begin:.0f} s")
        writer.wait_for_progress()

    configure([cluster.add_host() for _ in range(3)], 3)
    cluster.bootstrap()
    writer = cluster.start_writer()
    spares = [cluster.add_host() for _ in range(2)]
    configure(spares, 3)
    hosts = [host.start() for host in cluster.hosts]
    resize(5)
    # A rollout that has not reached every voter changes nothing.
    configure(hosts[:4], 3)
    consistently(lambda: len(voters(hosts[0])) == 5, 40)
    resize(3)
    for host in spares:
        host.destroy()
    hosts = cluster.hosts
    # Without learners, a single voter cannot grow without suspending the quorum, which needs `voters add`.
    if kind in WITH_LEARNERS:
        resize(1)
        for host in hosts[1:]:
            restart_if_still_running(host)
        resize(3)
    record_property("writes lost", f"0 of {writer.verify()}")


def test_server_rejoins_if_it_learns_late_that_its_removal_was_automatic(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = f"--config {CONFIG} --replace-failed 10s"
    for _ in range(3):
        cluster.add_host().write(CONFIG, "voters = 3\n")
    first, second, _ = hosts = cluster.bootstrap()

    def resize(size):
        for host in hosts:
            host.write(CONFIG, f"voters = {size}\n")
            host.check("chronik-agent config reload")

    resize(1)
    eventually(lambda: all(host.services["server"].process.poll() == 0 for host in hosts[1:]))
    resize(3)
    # What an agent records if it misses the intent, and notices its removal only after --voters was raised again.
    second.write(second.api("/v1/info")["config"]["state_dir"] + "/removed.json", "3", 0o600)
    for host in hosts[1:]:
        host.stop("server")
        host.start()
    wait_for(first, hosts)


def test_shrinking_below_three_voters_waits_and_warns(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = "--voters 3"
    hosts = cluster.bootstrap()
    for host in hosts:
        host.stop("agent")
        host.edit("agent", "--voters 3", "--voters 1")
        host.start()
    eventually(lambda: all("single_voter" in host.problems() for host in hosts))
    consistently(lambda: cluster.kind.voters(hosts[0]) == set(hosts), 70)
    assert hosts[0].health() == "degraded"
    assert any(problem["next_action"] for problem in hosts[0].problems().values())


@pytest.mark.parametrize("restarts", [True, False], ids=["restarted", "lost"])
def test_zone_move_is_finished_after_the_leaders_agent_is_killed(new_cluster, restarts):
    cluster = new_cluster("etcd")
    cluster.agent_flags = "--voters 3 --tag zone=a"
    cluster.bootstrap()
    leader = cluster.leader()
    cluster.agent_flags = "--voters 3 --tag zone=b"
    new = cluster.add_host().start()
    # The removal follows the promotion too soon for the interval of `eventually`.
    deadline = time.monotonic() + TIMEOUT
    while new not in cluster.kind.voters(leader):
        assert time.monotonic() < deadline, "the spare was not promoted"
        time.sleep(0.03)
    leader.kill("agent")
    assert len(cluster.kind.voters(leader)) == 4
    if restarts:
        leader.start()
    eventually(lambda: len(now := cluster.kind.voters(new)) == 3 and new in now)


@pytest.mark.parametrize("kind", WITH_LEARNERS)
def test_voters_are_spread_across_zones(new_cluster, record_property, kind):
    cluster = new_cluster(kind)
    cluster.restart_always = kind == "etcd"

    def add_host(zone):
        cluster.agent_flags = f"--voters 3 --tag zone={zone}"
        return cluster.add_host()

    first, second, third = (add_host(zone) for zone in "aab")
    cluster.bootstrap()
    writer = cluster.start_writer()
    # etcd has room for one learner, which this spare takes.
    useless = add_host("a").start()
    eventually(lambda: useless.run("chronik-agent health --for caught-up").ok)
    begin, useful = time.monotonic(), add_host("c").start()
    eventually(lambda: "not spread evenly" in third.run("chronik-agent status").text)

    counts = set()

    def is_spread():
        names = voters(third)
        counts.add(len(names))
        return names in ([it.name, third.name, useful.name] for it in (first, second))

    eventually(is_spread)
    assert min(counts) == 3
    record_property("zone_imbalance", f"{time.monotonic() - begin:.0f} s")
    (kept,) = (host for host in (first, second) if host.name in voters(third))
    removed = second if kept is first else first
    useless.destroy()
    # The removed voter becomes a spare.
    restart_if_still_running(removed)
    eventually(lambda: removed.run("chronik-agent health --for caught-up").ok)
    removed.destroy()
    record_property("writes lost", f"0 of {writer.verify()}")


@pytest.mark.parametrize("kind", KINDS)
def test_voters_that_leave_at_once_wait_for_successors(new_cluster, record_property, kind):
    cluster = new_cluster(kind)
    cluster.agent_flags = "--voters 3"
    old = cluster.bootstrap()
    writer = cluster.start_writer()
    new = [cluster.add_host().start() for _ in old]
    for host in new:
        eventually(lambda host=host: "enough_voters" in host.reasons())
    begin, counts = time.monotonic(), set()

    def leave(host):
        result = host.run("chronik-agent leave --for-good", timeout=300)
        assert result.ok, result.text
        host.destroy()

    with ThreadPoolExecutor() as pool:
        departures = [pool.submit(leave, host) for host in old]
        while not all(departure.done() for departure in departures):
            counts.add(len(new[0].api("/v1/status")["voters"]))
            time.sleep(0.1)
        for departure in departures:
            departure.result()
    cluster.wait_for_voters()
    assert min(counts) == 3
    record_property("three departures", f"{time.monotonic() - begin:.0f} s")
    record_property("writes lost", f"0 of {writer.verify()}")


def test_voters_that_leave_at_once_warn_that_one_is_left(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = "--voters 3"
    *leavers, last = cluster.bootstrap()

    with ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda host: host.run("chronik-agent leave --for-good", timeout=120), leavers))
    assert [result.stdout for result in results] == ["the agent has left and is stopping\n"] * 2
    assert any("warning: this leaves one voter" in result.stderr for result in results)

    refused = last.run("chronik-agent leave --for-good --timeout 2s")
    assert "timed out after 2s: the agent keeps running, and its server may still be a member" in refused.stderr


@pytest.mark.parametrize("kind", KINDS)
def test_voter_leaves_while_its_server_is_stopped(new_cluster, kind):
    cluster = new_cluster(kind)
    *staying, leaver = cluster.bootstrap()
    leaver.stop("server")
    eventually(lambda: not leaver.api("/v1/voters")["answers"])
    leaver.check("chronik-agent leave --for-good --timeout 45s")
    wait_for(staying[0], staying)
