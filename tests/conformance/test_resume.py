"""Clusters that continue from their servers' data, after the agents' state or the majority is lost."""

import shutil
import time

import pytest
from hosts import consistently, eventually

# The servers whose data does not name their cluster.
ADOPTED_KINDS = ["nats", "redis", "zookeeper", "rabbitmq"]


def lose_agent_state(*hosts):
    for host in hosts:
        host.kill()
        shutil.rmtree(host.path("/var/lib/chronik-agent"))


def cluster_id(host):
    return host.api("/v1/bootstrap?look=true")["cluster_id"]


def cluster_with_writes(new_cluster, kind="etcd"):
    cluster = new_cluster(kind)
    cluster.agent_flags = ""
    cluster.bootstrap()
    writer = cluster.start_writer()
    writer.verify()
    return cluster, writer


def wait_and_adopt(cluster):
    """Checks that every agent keeps waiting and names `bootstrap adopt`, and then runs it."""

    def all_wait():
        for host in cluster.hosts:
            status = host.run("chronik-agent status").text
            assert "3 of 3 alive" in status and "chronik-agent bootstrap adopt" in status, status
            assert "server_holds_data" in host.reasons()

    eventually(all_wait)
    consistently(all_wait, 6)
    cluster.hosts[0].check("chronik-agent bootstrap adopt --yes")


def test_cluster_resumes_when_all_agents_lose_their_state(new_cluster):
    cluster, writer = cluster_with_writes(new_cluster)
    lose_agent_state(*cluster.hosts)
    for host in cluster.hosts:
        host.start()
    cluster.wait_for_voters()
    writer.verify()


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ["etcd", *ADOPTED_KINDS])
def test_server_resumes_when_its_agent_loses_its_state(new_cluster, record_property, kind):
    cluster, writer = cluster_with_writes(new_cluster, kind)
    host = cluster.hosts[2]
    lose_agent_state(host)
    begin = time.monotonic()
    host.start()
    cluster.wait_for_voters()
    record_property("resumed", f"{time.monotonic() - begin:.0f} s")
    writer.verify()
    assert not any("automatic repair" in host.log("agent") for host in cluster.hosts)


@pytest.mark.parametrize(
    "kind", ["etcd", *(pytest.param(kind, marks=pytest.mark.nightly) for kind in ("nats", "zookeeper"))]
)
def test_moved_data_waits_until_it_is_declared_moved(new_cluster, kind):
    cluster, writer = cluster_with_writes(new_cluster, kind)
    survivor, _, old = cluster.hosts
    new = cluster.add_host()
    old.move_data_to(new)
    new.start()

    new.wait_for_reason("not_admitted", "`chronik-agent clone resume`")
    consistently(lambda: new.reasons() == ["not_admitted"] and not new.old_data(), 8)
    for host in (new, survivor):
        assert "aside" not in host.run("chronik-agent status").text

    new.check("chronik-agent clone resume --yes")
    cluster.wait_for_voters()
    writer.verify()
    assert not new.old_data() and cluster.repairs("") == 0


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ADOPTED_KINDS)
def test_one_adopt_resumes_when_all_agents_lose_their_state(new_cluster, record_property, kind):
    cluster, writer = cluster_with_writes(new_cluster, kind)
    original = cluster_id(cluster.hosts[0])
    lose_agent_state(*cluster.hosts)
    for host in cluster.hosts:
        host.start()
    wait_and_adopt(cluster)
    begin = time.monotonic()
    cluster.wait_for_voters()
    record_property("resumed", f"{time.monotonic() - begin:.0f} s")
    writer.verify()
    if kind == "nats":
        assert cluster_id(cluster.hosts[0]) == original

    # The agents manage the adopted cluster like the original.
    cluster.hosts[2].lose_disk()
    eventually(lambda: cluster.repairs("data_lost") > 0)
    cluster.wait_for_voters()
    eventually(cluster.kind.check_replicas, errors=cluster.kind.errors)
    writer.verify()


@pytest.mark.nightly
def test_agents_without_state_do_not_bootstrap_over_a_running_nats(new_cluster):
    cluster, writer = cluster_with_writes(new_cluster, "nats")
    original = cluster_id(cluster.hosts[0])
    # First one agent, which learns the cluster from the others, and then all.
    for hosts in (cluster.hosts[2:], cluster.hosts):
        for host in hosts:
            host.kill("agent")
            shutil.rmtree(host.path("/var/lib/chronik-agent"))
        for host in hosts:
            host.start()
        if hosts == cluster.hosts:
            wait_and_adopt(cluster)
        for host in hosts:
            eventually(lambda host=host: "the system account must list" in host.troubles())
            host.stop("server")
            host.start()
        cluster.wait_for_voters()
        assert all(cluster_id(host) == original for host in cluster.hosts)
    writer.verify()


@pytest.mark.nightly
def test_majority_resumes_and_returns_to_the_original_id(new_cluster):
    cluster, writer = cluster_with_writes(new_cluster)
    late, *majority = cluster.hosts
    original = cluster_id(late)
    late.kill()
    lose_agent_state(*majority)
    for host in majority:
        host.start()
    eventually(lambda: cluster.kind.write(majority[0], 0))
    late.start()
    eventually(lambda: all(cluster_id(host) == original and not host.reasons() for host in cluster.hosts))
    cluster.wait_for_voters()
    writer.verify()


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ["etcd", "zookeeper"])
def test_recovery_survives_a_reboot_and_happens_once(new_cluster, kind):
    cluster = new_cluster(kind)
    survivor, *others = cluster.bootstrap()
    writer = cluster.start_writer()
    writer.verify()
    for host in others:
        host.destroy()
    survivor.stop("server")
    survivor.request_recovery()
    survivor.kill()
    stored = survivor.path("/var/lib/chronik-agent/recovery.json")
    request = stored.read_bytes()
    survivor.start()
    cluster.wait_for_voters()
    eventually(lambda: not stored.exists())

    cluster.add_host().start()
    cluster.add_host().start()
    cluster.wait_for_voters()
    survivor.kill()
    stored.write_bytes(request)
    survivor.start()
    cluster.wait_for_voters()
    assert survivor.log("agent").count("continuing the recovery") == 1
    writer.verify()


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ["etcd", "zookeeper"])
def test_recovery_is_cancelled_when_the_majority_returns(new_cluster, kind):
    cluster = new_cluster(kind)
    cluster.agent_flags = ""
    survivor, *others = cluster.bootstrap()
    for host in others:
        host.kill()
    survivor.stop("server")
    survivor.request_recovery()
    survivor.kill()
    for host in others:
        host.start()
    writer = cluster.start_writer()
    survivor.start()
    cluster.wait_for_voters()
    writer.verify()
    assert "the recovery is cancelled" in survivor.log("agent")


@pytest.mark.nightly
def test_recovery_keeps_the_most_advanced_survivor(new_cluster):
    cluster = new_cluster("etcd")
    cluster.bootstrap()
    lost, fresh, stale = cluster.leader_first()
    stale.kill("server")
    cluster.start_writer().wait_for_progress()
    fresh.kill("server")
    lost.destroy()
    recover = f"chronik-agent voters recover --keep {stale} --i-will-lose-data --yes --timeout 1s"
    eventually(lambda: f"{fresh} may have the newest data" in stale.run(recover).text)
    for host in (fresh, stale):
        host.drop("tcp dport 2380")
        host.start()
    eventually(lambda: f"{fresh} has newer data" in stale.run(recover).text)
    stale.kill("server")
    fresh.request_recovery()


@pytest.mark.nightly
def test_majority_that_ran_beside_a_recovery_keeps_its_data(new_cluster):
    cluster = new_cluster("etcd")
    cluster.bootstrap()
    *majority, lone = cluster.leader_first()
    lone.network(up=False)
    lone.request_recovery()
    eventually(lambda: lone.check("etcdctl put recovered yes"))
    eventually(lambda: cluster.kind.write(majority[0], 1))
    for host in majority:
        host.kill()
    lone.network(up=True)
    for host in majority:
        host.start()
        eventually(lambda host=host: "writes that the recovered cluster lacks" in host.log("server"))
        assert not host.old_data()

    lone.kill("server")
    majority[0].request_recovery()
    eventually(lambda: 1 in cluster.kind.read(majority[0]))


@pytest.mark.parametrize(
    ("version", "has_key"),
    [
        ("system", True),
        ("system", False),
        pytest.param("current", True, marks=pytest.mark.nightly),
        pytest.param("current", False, marks=pytest.mark.nightly),
    ],
)
def test_recovery_after_a_crash_gives_every_voter_every_write(new_cluster, version, has_key):
    cluster = new_cluster("etcd", version)
    commands = cluster.kind.commands()
    commands = commands if has_key else commands.replace("--encrypt-key-file /etc/chronik-agent/key", "")
    for _ in range(3):
        cluster.add_host(commands)
    cluster.bootstrap()
    survivor, *lost = cluster.leader_first()
    before = cluster_id(survivor)
    # etcd stores that a write is committed only with the next one, which an agent's check would be.
    for host in cluster.hosts:
        host.kill("agent")
    for number in range(5):
        eventually(lambda number=number: cluster.kind.write(survivor, number))
    time.sleep(0.3)
    for host in lost:
        host.destroy()
    survivor.kill()
    survivor.start("agent")
    survivor.request_recovery()
    survivor.start()
    for _ in range(2):
        host = cluster.add_host(commands).start()
        if not has_key:
            eventually(lambda host=host: survivor.check(f"chronik-agent voters add {host} --yes"))
    cluster.wait_for_voters()
    assert [cluster.kind.read(host) for host in cluster.hosts] == [set(range(5))] * 3
    assert (cluster_id(survivor) != before) == has_key == bool(survivor.old_data())


@pytest.mark.nightly
@pytest.mark.parametrize("has_key", [True, False])
def test_gossip_alone_stops_the_old_majority(new_cluster, has_key):
    cluster = new_cluster("etcd")
    commands = cluster.kind.commands()
    commands = commands if has_key else commands.replace("--encrypt-key-file /etc/chronik-agent/key", "")
    for _ in range(3):
        cluster.add_host(commands)
    cluster.bootstrap()
    *majority, lone = cluster.leader_first()
    lone.network(up=False)
    lone.request_recovery()
    if not has_key:
        lone.kill("server")
        lone.start()
    eventually(lambda: lone.check("etcdctl put recovered yes"))
    eventually(lambda: cluster.kind.write(majority[0], 2))
    lone.drop("tcp dport 2380")
    lone.drop("tcp sport 2380")
    lone.network(up=True)
    for host in majority:
        eventually(lambda host=host: "writes that the recovered cluster lacks" in host.log("server"))
        assert not host.old_data()
    assert "data_diverged" in lone.problems()


@pytest.mark.nightly
def test_recovery_that_cannot_be_staged_is_made_in_place(new_cluster):
    cluster = new_cluster("etcd", "system")
    cluster.bootstrap()
    survivor, *lost = cluster.leader_first()
    before = cluster_id(survivor)
    eventually(lambda: cluster.kind.write(survivor, 1))
    for host in lost:
        host.destroy()
    survivor.check("touch /var/lib/etcd/.chronik-old-data")
    survivor.request_recovery()
    cluster.wait_for_voters()
    assert cluster.kind.read(survivor) == {1} and cluster_id(survivor) == before
    assert "cannot restore the data" in survivor.log("server")


def restore(cluster, hosts, token="etcd-cluster"):
    """Replaces the data of `hosts` with a snapshot of the running cluster, and starts them through `exec`."""
    snapshot = cluster.dir / "snapshot"
    cluster.kind.etcdctl(hosts[0], f"snapshot save {snapshot}")
    peers = ",".join(f"{host.name}=http://{host.ip}:2380" for host in cluster.hosts)
    for host in hosts:
        host.kill("server")
    for host in hosts:
        shutil.rmtree(host.path(cluster.kind.data_dir))
        host.check(
            f"$(command -v etcdutl || command -v etcdctl) snapshot restore {snapshot} --name {host.name} "
            f"--data-dir {cluster.kind.data_dir} --initial-cluster {peers} --initial-cluster-token {token} "
            f"--initial-advertise-peer-urls http://{host.ip}:2380"
        )
        host.start()


@pytest.mark.nightly
def test_restored_snapshot_runs_after_one_adopt(new_cluster):
    cluster, writer = cluster_with_writes(new_cluster)
    # The first restore changes etcd's cluster id. The second repeats that id, with a shorter log.
    for reason in ("server_disagrees", "not_admitted"):
        restore(cluster, cluster.hosts)
        eventually(lambda reason=reason: all(host.reasons() == [reason] for host in cluster.hosts))
        for host in cluster.hosts:
            status = host.run("chronik-agent status").text
            assert "bootstrap adopt" in status and "directory aside" not in status, status
            eventually(lambda host=host: "bootstrap adopt" in host.api("/v1/status")["problems"][0]["fix"])
        cluster.hosts[0].check("chronik-agent bootstrap adopt --yes")
        cluster.wait_for_voters()
        writer.verify()
        cluster.start_writer().verify()
    for host in cluster.hosts:
        assert "data directory aside" not in host.log("server") + host.log("agent")


@pytest.mark.nightly
def test_one_restored_server_does_not_displace_a_running_cluster(new_cluster):
    cluster, writer = cluster_with_writes(new_cluster)
    restored, *others = cluster.hosts
    original = cluster_id(restored)
    restore(cluster, [restored])
    eventually(lambda: restored.reasons() == ["server_disagrees"])
    result = restored.run("chronik-agent bootstrap adopt --yes")
    assert not result.ok and "stop it before adopting" in result.text, result.text
    assert all(cluster_id(host) == original for host in cluster.hosts)
    eventually(lambda: set(writer.acknowledged) <= cluster.kind.read(others[0]))
