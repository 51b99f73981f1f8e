"""A second deployment that is given a cluster's store, or a copy of it. The simulator has more such cases."""

import pytest
from aws_double import etcd_group
from hosts import AGENT, FIND_ETCD, consistently, eventually, shell
from test_recovery import RESTORE, advised_restore, back_up, cause, record, store_flag, wait_until_recorded


@pytest.fixture
def cluster(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = f"--voters 3 --auto-recover {store_flag(cluster)}"
    return cluster


def add_stranger(cluster, store):
    """Starts a blank host with its own seeds and gossip key."""
    host = cluster.add_host()
    host.write("/etc/chronik-agent/key", shell(f"{AGENT} keygen"), 0o600)
    host.edit("agent", f"provider=file path={cluster.dir}/seeds", host.ip)
    host.edit("agent", f"{cluster.dir}/store", str(store))
    return host.start()


def test_stopped_cluster_is_replaced_only_by_name_and_can_be_reinstated(cluster):
    hosts = cluster.bootstrap()
    cluster.kind.write(cluster.leader(), 1)
    back_up(cluster)
    cluster.kind.write(hosts[0], 2)
    original = eventually(lambda: record(hosts[0]))["cluster_id"]
    for host in hosts:
        host.kill()
    objects = set(cluster.dir.glob("store/**/*"))
    # Another path does not make it another store.
    (cluster.dir / "alias").symlink_to("store")
    stranger = add_stranger(cluster, cluster.dir / "alias")
    eventually(lambda: f"--replace {original}" in stranger.run(RESTORE).text)
    assert "belongs to another cluster" in stranger.run(stranger.commands["agent"] + " --check").text
    assert stranger.metric("chronik_agent_backup_conflict") == 1
    assert set(cluster.dir.glob("store/**/*")) == objects

    eventually(lambda: stranger.check(f"{RESTORE} --replace {original}"))
    cluster.kind.write(stranger, 3)
    for host in hosts:
        host.start()
    eventually(lambda: all(cause(host) == "cluster_replaced" for host in hosts))
    eventually(lambda: "backup reinstate" in hosts[0].run("chronik-agent status").text)
    command = f"chronik-agent backup reinstate --replace {record(stranger)['cluster_id']}"
    eventually(lambda: hosts[0].run(command).text.count("(index") == 4)
    hosts[0].check(f"{command} --i-will-lose-data --yes")
    assert not stranger.run(FIND_ETCD).ok
    cluster.wait_for_voters(hosts)
    assert all(cluster.kind.read(host) == {1, 2} for host in hosts)


@pytest.mark.nightly
@pytest.mark.parametrize("mistake", ["mistyped", "missing"])
def test_wrong_store_on_one_blank_host_starts_no_empty_cluster(cluster, mistake):
    hosts = cluster.bootstrap()
    cluster.kind.write(cluster.leader(), 1)
    back_up(cluster)
    for host in hosts:
        host.kill()
    (cluster.dir / "other").mkdir()
    blank = [cluster.add_host() for _ in range(3)]
    right = blank[0].commands["agent"]
    if mistake == "mistyped":
        blank[0].edit("agent", f"{cluster.dir}/store", f"{cluster.dir}/other")
    else:
        blank[0].edit("agent", cluster.agent_flags, "--voters 3")
    (cluster.dir / "seeds").write_text("".join(f"{host.ip}\n" for host in blank))
    for host in blank:
        host.start()
    eventually(lambda: cause(blank[1]) == "cluster_exists")
    consistently(lambda: not blank[0].run(FIND_ETCD).ok, 20)
    blank[0].kill()
    blank[0].commands["agent"] = right
    blank[0].start()
    eventually(lambda: blank[1].check(advised_restore(blank[1])))
    cluster.wait_for_voters(blank)
    assert cluster.kind.read(blank[0]) == {1}


def test_rehearsal_on_a_copy_is_synced_back(cluster):
    hosts = cluster.bootstrap()
    writer = cluster.start_writer()
    wait_until_recorded(hosts, "node")
    back_up(cluster)
    before = record(hosts[0])
    shell(f"cp -a {cluster.dir}/store {cluster.dir}/copy")
    stranger = add_stranger(cluster, cluster.dir / "copy")
    eventually(lambda: stranger.check(RESTORE))
    assert cluster.kind.read(stranger) and len(record(stranger)["generations"]) == 1
    stranger.destroy()
    servers = [host.check(FIND_ETCD) for host in hosts]
    shell(f"cp -a {cluster.dir}/copy/. {cluster.dir}/store")
    eventually(lambda: before["cluster_id"] in max(cluster.dir.glob("store/*/records/*.json")).read_text())
    back_up(cluster)
    consistently(lambda: [host.check(FIND_ETCD) for host in hosts] == servers, 3)
    assert all(record(host)["generations"] == before["generations"] for host in hosts)
    writer.verify()


@pytest.mark.nightly
def test_majority_that_the_cloud_lists_as_running_is_replaced_only_by_force(new_cluster):
    with etcd_group(new_cluster) as group:
        group.aws.client("s3").create_bucket(Bucket="backups")
        group.agent_flags = "--backup s3://backups"
        *hung, survivor = hosts = group.bootstrap()
        wait_until_recorded(hosts, "volumes")
        group.cluster.kind.write(survivor, 1)
        for host in hung:
            host.destroy()
        named = f"{RESTORE} --replace {record(survivor)['cluster_id']}"
        eventually(lambda: "as running" in survivor.run(named).text)
        assert not record(survivor)["order"]
        survivor.check(f"{named} --force")
        assert group.cluster.kind.read(survivor) == {1}
