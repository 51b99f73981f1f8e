"""The status of clusters whose servers do not all work, and its advice."""

import json
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import documented
from hosts import consistently, eventually

NIGHTLY = pytest.mark.nightly


def assert_status(hosts, health, tolerated, text=""):
    for host in hosts:
        status = host.api("/v1/status")
        assert (status["health"], status["failures_tolerated"] or 0) == (health, tolerated), f"{host}: {status}"
        assert text in json.dumps(status["problems"]), f"{host}: {status}"


def start(new_cluster, kind, version="current", size=3):
    cluster = new_cluster(kind, version)
    cluster.agent_flags, cluster.size = "", size
    cluster.bootstrap()
    eventually(lambda: assert_status(cluster.hosts, "healthy", size // 2))
    return cluster


def revision(host):
    (endpoint,) = json.loads(host.check("etcdctl endpoint status -w json"))
    return endpoint["Status"]["header"]["revision"]


@pytest.mark.parametrize("version", ["current", pytest.param("system", marks=NIGHTLY)])
def test_hung_disks_show_in_an_idle_cluster(new_cluster, version):
    leader, second, third = hosts = start(new_cluster, "etcd", version).leader_first()
    with third.hung_disk():
        eventually(lambda: assert_status(hosts, "degraded", 0, "voter_stalled"))
        assert not third.run("chronik-agent health --for vote").ok
        leader.check("chronik-agent health --for vote")
        assert not leader.run("chronik-agent health --for replicated").ok
        with second.hung_disk():
            eventually(lambda: assert_status(hosts, "unavailable", 0))
    eventually(lambda: assert_status(hosts, "healthy", 1))
    assert revision(leader) == 1, "the write check changed a key"


@NIGHTLY
@pytest.mark.parametrize("has_agent", [True, False], ids=["agent", "no_agent"])
@pytest.mark.parametrize("hook", ["input", "output"])
def test_voter_that_connects_in_one_direction_does_not_count(new_cluster, hook, has_agent):
    *others, cut = start(new_cluster, "etcd").leader_first()
    # With "input" it still applies the log, but cannot acknowledge it. With "output" it keeps asking for votes.
    cut.drop("tcp dport 2380", hook)
    if not has_agent:
        cut.kill("agent")
    eventually(lambda: consistently(lambda: assert_status(others, "degraded", 0), 20), timeout=20)


def test_missing_volumes_are_named_everywhere_without_a_leader(new_cluster):
    cluster = new_cluster("etcd")
    mount = f"mount --bind /var/lib/volume {cluster.kind.data_dir}"
    for _ in range(3):
        cluster.add_host().check(f"mkdir -p /var/lib/volume {cluster.kind.data_dir} && {mount}")
    hosts = cluster.bootstrap()
    for host in hosts:
        host.kill()
    for host in hosts:
        eventually(lambda host=host: host.check(f"umount {cluster.kind.data_dir}"))
        host.start()

    def names_them(host):
        problems = host.api("/v1/status")["problems"]
        assert [it["code"] for it in problems].count("volume_missing") == 3, problems
        assert problems[0]["fix"].startswith("mount the data volume on") and "lose-data" not in str(problems), problems

    eventually(lambda: [names_them(host) for host in hosts])
    for host in hosts:
        host.check(mount)
    eventually(lambda: assert_status(hosts, "healthy", 1))


@NIGHTLY
def test_blocked_peer_port_points_to_the_network(new_cluster):
    *_, blocked = hosts = start(new_cluster, "etcd").leader_first()
    for rule in ("tcp dport 2380", "tcp sport 2380"):
        blocked.drop(rule, "input")
    eventually(
        lambda: all(host.problems().get("server_down", {}).get("cause") == "server_unreachable" for host in hosts)
    )


@NIGHTLY
def test_another_gossip_key_is_named_on_both_sides(new_cluster):
    leader, _, odd = start(new_cluster, "etcd").leader_first()
    odd.kill()
    odd.write("/etc/chronik-agent/key", odd.check("chronik-agent keygen"), 0o600)
    odd.start()

    def first_fix(host):
        return next((problem["fix"] or "" for problem in host.api("/v1/status")["problems"]), "")

    eventually(lambda: all("the same --encrypt-key-file" in first_fix(host) for host in (leader, odd)))
    consistently(lambda: "lose-data" not in first_fix(odd), 25)


def test_every_agent_reports_each_membership_change_once(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = "--on 'voters-changed=cat >>/var/lib/chronik-agent/changes'"
    cluster.bootstrap()
    hosts = cluster.leader_first()
    follower, new = hosts[1], cluster.add_host().start()
    cluster.wait_for_voters()
    follower.check(f"chronik-agent voters remove {new.name} --yes")
    expected = [("add_learner", "joined", None), ("promote", "joined", None), ("remove", "requested", follower.name)]

    def check(host, past=False):
        listed = [event for event in host.api("/v1/notices")["notices"] if event["event"] == "voters-changed"]
        hooked = map(json.loads, host.check("cat /var/lib/chronik-agent/changes").splitlines())
        for events in (listed, hooked):
            assert [(event["action"], event["cause"], event.get("requester")) for event in events] == expected, host
        assert all(event.get("past", False) == past for event in listed)

    eventually(lambda: [check(host) for host in hosts])
    follower.stop("agent")
    follower.start()
    eventually(lambda: assert_status(hosts, "healthy", 1))
    check(follower, past=True)


@pytest.mark.parametrize("version", ["current", pytest.param("system", marks=NIGHTLY)])
def test_nearly_full_etcd_warns_until_it_is_compacted(new_cluster, version):
    cluster = new_cluster("etcd", version)
    for _ in range(3):
        # With one write in each transaction, the file grows in small steps.
        cluster.add_host().commands["server"] += " --quota-backend-bytes 20000000 --backend-batch-limit 1"
    host, *_ = hosts = cluster.bootstrap()

    def write_and_measure():
        host.check("head -c 400000 /dev/zero | etcdctl put large")
        return json.loads(host.check("etcdctl endpoint status -w json"))[0]["Status"]["dbSize"]

    host.check("for _ in {1..25}; do head -c 400000 /dev/zero | etcdctl put large; done")
    eventually(lambda: write_and_measure() > 16000000)
    eventually(lambda: "quota_nearly_full" in host.problems())
    # The note can come from another member, whose agent has polled sooner.
    eventually(
        lambda: re.search(r"quota_used_ratio (0\.[89]|1)", host.check("curl -s localhost:7947/metrics")) is not None
    )
    eventually(lambda: assert_status(hosts, "healthy", 1))
    host.check("set -e\n" + documented("docs/servers/etcd.md", "## Compaction and the quota"))
    eventually(lambda: not any("quota_nearly_full" in host.problems() for host in hosts))


def test_full_etcd_is_unavailable_until_the_fix_is_applied(new_cluster):
    cluster = new_cluster("etcd")
    for _ in range(3):
        cluster.add_host().commands["server"] += " --quota-backend-bytes 2000000"
    host, *_ = hosts = cluster.bootstrap()
    eventually(lambda: "space exceeded" in host.run("head -c 300000 /dev/zero | etcdctl put large").text)
    eventually(lambda: assert_status(hosts, "unavailable", 0, "NOSPACE"))
    host.check("chronik-agent health --for vote")
    assert not host.run("chronik-agent health --for replicated").ok
    eventually(lambda: all('code="writes_failing"' in host.log("agent") for host in hosts))
    for command in re.findall("`(etcdctl .*?)`", host.problems()["writes_failing"]["fix"]):
        host.check(command.replace("REVISION", str(revision(host))))
    cluster.kind.write(host, 1)
    eventually(lambda: assert_status(hosts, "healthy", 1))
    assert cluster.repairs("") == 0


@NIGHTLY
@pytest.mark.parametrize("version", ["current", "valkey", "system"])
def test_redis_master_that_rejects_writes_is_unavailable(new_cluster, version):
    cluster = start(new_cluster, "redis", version)
    master = cluster.leader()
    for setting, bad, good, error in [("min-replicas-to-write", 3, 1, "NOREPLICAS"), ("maxmemory", 1, 0, "OOM")]:
        cluster.kind.call(master, "CONFIG", "SET", setting, bad)
        eventually(lambda error=error: assert_status(cluster.hosts, "unavailable", 0, error))
        cluster.kind.call(master, "CONFIG", "SET", setting, good)
        eventually(lambda: assert_status(cluster.hosts, "healthy", 1))
    assert cluster.kind.call(master, "DBSIZE") == 0


@NIGHTLY
@pytest.mark.parametrize("version", ["current", "system"])
def test_rabbitmq_alarm_on_any_node_is_unavailable(new_cluster, version):
    cluster = start(new_cluster, "rabbitmq", version)
    follower = cluster.leader_first()[2]
    cluster.kind.ctl(follower, "set_vm_memory_high_watermark", "absolute", "1MB")
    eventually(lambda: assert_status(cluster.hosts, "unavailable", 0, "memory alarm"))
    cluster.kind.ctl(follower, "set_vm_memory_high_watermark", "0.6")
    eventually(lambda: assert_status(cluster.hosts, "healthy", 1))


@NIGHTLY
def test_concurrent_surveys_each_hear_every_agent(new_cluster):
    follower = start(new_cluster, "etcd").leader_first()[1]
    with ThreadPoolExecutor(4) as pool:
        for reply in pool.map(follower.api, ["/v1/reachability"] * 80):
            assert reply["from"] and all(agent["answers"] for agent in reply["from"]), reply


@NIGHTLY
def test_idle_agents_reuse_their_connections(new_cluster):
    hosts = start(new_cluster, "etcd").hosts

    def accepted():
        return [int(host.check("awk '/^Tcp: [0-9]/ {print $7}' /proc/net/snmp")) for host in hosts]

    before, began = accepted(), time.monotonic()
    time.sleep(20)
    rates = [(new - old) / (time.monotonic() - began) for old, new in zip(before, accepted(), strict=True)]
    assert max(rates) <= 2, rates


@NIGHTLY
@pytest.mark.parametrize("kind", ["etcd", "nats", "redis", "zookeeper"])
def test_timeouts_are_an_outage_only_if_they_last(new_cluster, kind):
    hosts = start(new_cluster, kind).hosts

    def send(number):
        for host in hosts:
            host.services["server"].send_signal(number)

    def is_patient():
        for status in [host.api("/v1/status") for host in hosts]:
            assert status["health"] != "unavailable" and "restart" not in str(status["problems"]), status

    send(signal.SIGSTOP)
    consistently(is_patient, 9)
    eventually(lambda: assert_status(hosts, "unavailable", 0, "server_slow"))
    send(signal.SIGCONT)
    eventually(lambda: assert_status(hosts, "healthy", 1))


@NIGHTLY
def test_changed_addresses_are_named_and_the_old_ones_bring_the_cluster_back(new_cluster):
    cluster = start(new_cluster, "etcd")
    hosts = cluster.hosts
    hosts[0].change_address("10.0.0.100")
    eventually(lambda: "10.0.0.100:2380" in cluster.kind.etcdctl(hosts[1], "member list"))
    eventually(lambda: assert_status(hosts, "healthy", 1))
    writer, old = cluster.start_writer(), [host.ip for host in hosts]

    def move(addresses):
        for host in hosts:
            host.kill()
        for host, ip in zip(hosts, addresses, strict=True):
            host.change_address(ip)

    move(["10.0.0.101", "10.0.0.102", "10.0.0.103"])
    eventually(lambda: assert_status(hosts, "unavailable", 0, "from 10.0.0.100:2380 to 10.0.0.101:2380"))
    move(old)
    eventually(lambda: assert_status(hosts, "healthy", 1))
    writer.verify()
