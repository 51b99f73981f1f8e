"""Upgrades, rollbacks and repairs with the agent of the last release, while a client writes to etcd."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from hosts import AGENT, REPO, consistently, eventually
from test_old_data import remove_while_off
from test_snapshots import add_hosts, back_up, backed_up, restore, unchanged
from test_volumes import MOUNT, reboot_without

LAST_RELEASE = subprocess.check_output([REPO / "tests/compatibility/last-release"], text=True).strip()
REFUSED_RELEASE = "fb0891ba"
STORES = REPO / "tests/golden/state/etcd-backup-store"


def released_agent(release=LAST_RELEASE):
    variable = f"CHRONIK_AGENT_{release.upper()}"
    if not os.environ.get(variable):
        pytest.skip(f"NOT TESTED: set {variable} to the binary of that release")
    binary = Path(os.environ[variable]).resolve(strict=True)
    assert binary.read_bytes() != AGENT.read_bytes(), f"{variable} is the binary under test"
    return binary


def identity(host):
    bootstrap = host.api("/v1/bootstrap?look=true")
    return host.api("/v1/self")["id"], bootstrap["cluster_id"], bootstrap["founders"]


@pytest.mark.nightly
def test_rolling_upgrade_and_rollback(new_cluster, record_property):
    old, new = released_agent(), AGENT
    cluster = new_cluster("etcd")
    (cluster.dir / "backups").mkdir()
    cluster.agent_flags += f" --backup {cluster.dir}/backups"

    def add_host(binary):
        host = cluster.add_host()
        host.install_agent(binary)
        return host

    def settle():
        cluster.wait_for_voters()
        writer.wait_for_progress()
        for host in cluster.hosts:
            back_up(host)

    def switch(host, binary):
        """Follows the upgrade guide, and then restarts etcd through the `exec` of the installed version."""
        before, server = identity(host), host.services["server"]
        starts = server.starts
        host.install_agent(binary)
        host.stop("agent")
        host.start()
        settle()
        assert identity(host) == before
        assert server.starts == starts and server.process.poll() is None, "etcd did not keep running"
        # etcd 3.5 can hang in a graceful shutdown under writes, after it has transferred leadership.
        host.kill("server")
        host.start()
        settle()

    def replace(host, binary, leader):
        """Replaces `host` by one that runs `binary`. The agent on `leader` changes the membership."""
        if (current := cluster.leader()) is not leader:
            members = cluster.kind.etcdctl(leader, "member list").splitlines()
            (member_id,) = (line.split(",")[0] for line in members if f" {leader.name}," in line)
            cluster.kind.etcdctl(current, f"move-leader {member_id}")
            eventually(lambda: cluster.leader() is leader)
        host.destroy()
        replacement = add_host(binary).start()
        settle()
        return replacement

    def restart_all():
        before = [identity(host) for host in cluster.hosts]
        for host in cluster.hosts:
            host.kill("server")
            host.stop("agent")
        for host in cluster.hosts:
            host.start()
        settle()
        assert [identity(host) for host in cluster.hosts] == before

    first, second, third = [add_host(old) for _ in range(3)]
    for host in cluster.hosts:
        host.start()
    cluster.wait_for_voters()
    writer = cluster.start_writer()

    # Upgrade. An old agent admits a new one, whose state directory the old version has never written.
    switch(first, new)
    third = replace(third, new, leader=second)
    switch(second, new)
    restart_all()

    # Rollback. A new agent admits an old one.
    switch(third, old)
    second = replace(second, old, leader=first)
    switch(first, old)
    restart_all()

    record_property("writes lost", f"0 of {writer.verify()}")
    cluster.kind.check_replicas()


@pytest.mark.nightly
@pytest.mark.parametrize("leading", ["old", "new"])
def test_mixed_cluster_repairs(new_cluster, record_property, leading):
    old = released_agent()
    on_leader, on_others = (old, AGENT) if leading == "old" else (AGENT, old)
    cluster = new_cluster("etcd")
    cluster.agent_flags, cluster.restart_always = "--voters 3", True
    for _ in range(3):
        cluster.add_host().install_agent(on_others)
    cluster.bootstrap()
    leader, wiped, failed = cluster.leader_first()
    leader.install_agent(on_leader)
    leader.stop("agent")
    leader.start()
    writer = cluster.start_writer()
    cluster.wait_for_voters()

    wiped.lose_disk()
    eventually(lambda: cluster.repairs("data_lost") > 0)
    cluster.wait_for_voters()

    spare = cluster.add_host()
    spare.install_agent(on_others)
    eventually(lambda: spare.start().run("chronik-agent health --for caught-up").ok)
    failed.kill()
    cluster.wait_for_voters([leader, wiped, spare])
    # The replaced host returns as the spare.
    failed.start()
    eventually(lambda: cluster.kind.members(leader).get(failed.ip, {}).get("name") == failed.name)
    eventually(lambda: all(host.health() == "healthy" for host in cluster.hosts))
    assert cluster.leader() is leader and leader.metric("chronik_agent_repairs_total") == 2
    failed.destroy()
    writer.wait_for_progress()
    record_property("writes lost", f"0 of {writer.verify()}")


@pytest.mark.smoke
@pytest.mark.parametrize("store", sorted(STORES.glob("*")), ids=lambda store: store.name)
def test_released_store_is_restored(new_cluster, store):
    cluster = backed_up(new_cluster, size=1)
    shutil.copytree(store, cluster.dir / "backups", dirs_exist_ok=True)
    (host,) = restore(cluster, unchanged)
    eventually(lambda: cluster.kind.read(host) == {1, 2})
    back_up(host)
    suffixes = [{path.suffix for path in it.glob("*/backups/*.snapshot*")} for it in (store, cluster.dir / "backups")]
    assert suffixes[0] == suffixes[1]


@pytest.mark.nightly
@pytest.mark.parametrize("caller", ["old", "new"])
def test_release_before_the_last_is_refused_and_no_second_cluster_forms(new_cluster, caller):
    cluster = new_cluster("etcd")
    seed, *callers = hosts = [cluster.add_host() for _ in range(3)]
    old, new = (callers, [seed]) if caller == "old" else ([seed], callers)
    for host in old:
        host.install_agent(released_agent(REFUSED_RELEASE))
    seed.commands["agent"] = "chronik-agent --bootstrap-expect 1"
    seed.start("agent")
    cluster_id = eventually(lambda: seed.decision()["cluster_id"] or False)
    for host in callers:
        host.commands["agent"] = f"chronik-agent --bootstrap-expect 2 --join {','.join(it.ip for it in hosts)}"
        host.start("agent")

    eventually(lambda: "to 0.10.0 first" in new[0].run("chronik-agent status").text)
    eventually(lambda: "incompatible agent" in callers[0].run("chronik-agent status").text)
    consistently(lambda: all(host.decision()["decision"] == "wait" for host in callers), 20)
    assert {member["name"] for member in new[0].api("/v1/members?status=alive")["members"]} == {
        host.name for host in new
    }

    for host in old:
        host.stop("agent")
    for host in old:
        host.install_agent(released_agent())
        host.start("agent")
    eventually(lambda: all(host.decision()["cluster_id"] == cluster_id for host in hosts))
    eventually(lambda: "incompatible" not in new[0].run("chronik-agent status").text)


@pytest.mark.nightly
def test_host_that_skips_a_release_cannot_start_a_second_quorum(new_cluster):
    cluster = new_cluster("etcd")
    hosts = [cluster.add_host() for _ in range(3)]
    seeds = ",".join(host.ip for host in hosts)
    for host in hosts:
        host.install_agent(released_agent(REFUSED_RELEASE))
        host.commands["agent"] = f"chronik-agent --bootstrap-expect 3 --join {seeds}"
        host.start("agent")
    eventually(
        lambda: all(
            host.api("/v1/quorum")["voters_alive"] == 3 and host.api("/v1/quorum")["has_quorum"] for host in hosts
        )
    )

    skipping = hosts[0]
    skipping.stop("agent")
    skipping.install_agent(AGENT)
    skipping.start("agent")

    eventually(lambda: "incompatible agent has answered" in skipping.run("chronik-agent voters renew --yes").text)
    assert not skipping.api("/v1/quorum")["has_quorum"]
    assert "to 0.10.0 first" in " ".join(skipping.api("/v1/quorum")["reasons"])
    assert skipping.api("/v1/status")["problems"][0]["cause"] == "incompatible_peer"


@pytest.mark.nightly
@pytest.mark.skipif("RELEASE" not in os.environ, reason="writes a fixture; needs RELEASE")
def test_record_store(new_cluster):
    """Records the store of a cluster that has been recovered once."""
    cluster = backed_up(new_cluster, size=1)

    def write_and_destroy(host, number):
        eventually(lambda: cluster.kind.write(host, number))
        back_up(host)
        host.destroy()

    write_and_destroy(*add_hosts(cluster, unchanged), 1)
    write_and_destroy(*restore(cluster, unchanged), 2)
    shutil.copytree(cluster.dir / "backups", STORES / os.environ["RELEASE"])


@pytest.mark.nightly
@pytest.mark.parametrize("older", ["server", "agent"])
def test_exec_and_agent_of_different_releases(new_cluster, older):
    """A bootstrap, a missing volume, a return after a removal and a rebuild of unreadable data, under supervision."""
    old = released_agent()
    cluster = new_cluster("etcd")
    (cluster.dir / "backups").mkdir()
    cluster.agent_flags = f"--backup {cluster.dir}/backups"
    _, corrupt, returning = (cluster.add_host() for _ in range(3))
    for host in cluster.hosts:
        host.commands[older] = host.commands[older].replace("chronik-agent", str(old), 1)
    returning.check(
        f"mkdir -p /var/lib/volume /var/lib/etcd && mount -t tmpfs none /var/lib/volume && {MOUNT} /var/lib/etcd"
    )
    cluster.bootstrap()
    writer = cluster.start_writer()

    reboot_without(returning, "/var/lib/etcd")
    returning.check(f"{MOUNT} /var/lib/etcd")
    cluster.wait_for_voters()

    remove_while_off(cluster, returning)
    returning.start()
    cluster.wait_for_voters()

    remove_while_off(cluster, corrupt)
    corrupt.check("dd if=/dev/zero of=$(echo /var/lib/etcd/member/wal/*.wal) bs=16k count=1 conv=notrunc")
    corrupt.start()
    cluster.wait_for_voters()
    assert [len(host.old_data()) for host in cluster.hosts] == [0, 1, 1]
    writer.verify()
