"""A volume that is missing, replaced or corrupt, and a spare that holds the last copy of the data."""

import re

import pytest
from cluster import documented
from hosts import consistently, eventually
from test_old_data import remove_while_off, wait_for_log

nightly = pytest.mark.nightly
MOUNT = "mount --bind /var/lib/volume"


def bootstrap_with_volume(cluster, mount_point, size="1g", setup="true", flags=""):
    """Returns the last of three hosts, which has a volume at `mount_point`."""
    *_, host = (cluster.add_host() for _ in range(3))
    host.check(f"mkdir -p /var/lib/volume {mount_point} && mount -t tmpfs -o size={size} none /var/lib/volume")
    host.check(f"{MOUNT} {mount_point} && {setup}")
    host.commands["server"] += flags
    cluster.bootstrap()
    return host


def reboot_without(host, mount_point):
    host.kill()
    eventually(lambda: host.check(f"umount {mount_point}"))
    host.start()
    wait_for_log(host, f"is not mounted at {mount_point}")


@pytest.mark.parametrize(
    ("kind", "layout"),
    [
        ("etcd", "link"),
        pytest.param("etcd", "log", marks=nightly),
        *(pytest.param(kind, "own", marks=nightly) for kind in ("etcd", "nats", "redis", "zookeeper")),
    ],
)
def test_missing_volume_is_waited_for(new_cluster, kind, layout):
    cluster = new_cluster(kind)
    cluster.agent_flags = ""
    point = cluster.kind.data_dir if layout == "own" else "/var/lib/disk"
    options = {
        "link": {"setup": f"mkdir {point}/data && ln -s disk/data {cluster.kind.data_dir}"},
        "log": {"flags": f" --wal-dir {point}/wal"},
    }
    host = bootstrap_with_volume(cluster, point, **options.get(layout, {}))
    reboot_without(host, point)
    consistently(lambda: not any(other.api("/v1/voters")["data_lost"] for other in cluster.hosts), 4)
    assert not host.check(f"ls -A {point}")
    host.check(f"{MOUNT} {point}")
    cluster.wait_for_voters()
    assert host.services["server"].starts == 1 and not host.old_data()


@nightly
def test_damaged_record_holds_back_only_an_empty_server(new_cluster):
    cluster = new_cluster("etcd")
    point = cluster.kind.data_dir
    host = bootstrap_with_volume(cluster, point)
    host.kill()
    eventually(lambda: host.check(f"truncate -cs 0 /var/lib/chronik-agent/volumes.json && umount {point}"))
    host.start()
    wait_for_log(host, "cannot read the record")
    host.check(f"{MOUNT} {point}")
    cluster.wait_for_voters()
    assert not host.old_data()


@nightly
@pytest.mark.parametrize("change", ["new", "accepted"])
def test_deliberate_change_is_a_lost_disk(new_cluster, change):
    cluster = new_cluster("etcd")
    cluster.agent_flags = ""
    host = bootstrap_with_volume(cluster, "/var/lib/etcd")
    reboot_without(host, "/var/lib/etcd")
    record = re.search(r"delete the agent's (\S+)", host.log("server"))[1]
    host.check("mount -t tmpfs none /var/lib/etcd" if change == "new" else f"rm {record}")
    eventually(lambda: host.reasons() == ["server_state_lost"])


@nightly
def test_server_that_fills_two_fifths_of_its_volume_rejoins(new_cluster):
    cluster = new_cluster("etcd")
    host = bootstrap_with_volume(cluster, "/var/lib/etcd", size="310m")
    remove_while_off(cluster, host)
    host.start()
    wait_for_log(host, "moved the old data")
    cluster.wait_for_voters()


@nightly
@pytest.mark.parametrize("file", ["snap/db", "wal/*.wal"])
@pytest.mark.parametrize("how", ["automatic", "requested"])
def test_corrupt_server_is_rebuilt(new_cluster, file, how):
    cluster = new_cluster("etcd")
    if how == "requested":
        cluster.agent_flags = ""
    first, _, host = cluster.bootstrap()
    writer = cluster.start_writer()
    host.kill()
    host.check(f"dd if=/dev/zero of=$(echo /var/lib/etcd/member/{file}) bs=16k count=1 conv=notrunc")
    host.start()
    if how == "requested":
        consistently(lambda: not host.old_data(), 8)
        eventually(lambda: first.check(f"chronik-agent voters remove {host.name} --yes"))
    wait_for_log(host, "moved the old data")
    cluster.wait_for_voters()
    assert len(host.old_data()) == 1
    writer.verify()


@nightly
def test_removal_succeeds_although_the_name_becomes_unknown(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = ""
    first, second, host = cluster.bootstrap()
    (member,) = (it["member"] for it in first.api("/v1/voters")["members"] if it["name"] == host.name)
    first.check(f"chronik-agent voters remove {member} --yes --timeout 60s")
    cluster.wait_for_voters([first, second])


@nightly
def test_cluster_is_restored_from_a_spare(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = "--voters 3"
    voters = cluster.bootstrap()
    writer = cluster.start_writer()
    writer.verify()
    index = max(host.api("/v1/self")["driver"]["applied_index"] for host in voters)
    spare = cluster.add_host().start()
    eventually(lambda: ((spare.api("/v1/self")["driver"] or {}).get("applied_index") or 0) > index)
    for host in voters:
        host.destroy()
    refusal = spare.run(f"chronik-agent voters recover --keep {spare.name} --i-will-lose-data --yes")
    assert refusal.returncode == 1 and "is a learner" in refusal.text, refusal.text

    spare.stop("server")
    steps = documented("docs/how-to/runbook.md", "### Only an etcd spare is left").replace("https:", "http:")
    spare.check(steps.replace("etcdutl", "$(command -v etcdutl || command -v etcdctl)"))
    spare.start()
    eventually(lambda: spare.reasons() == ["server_disagrees"])
    adopt = re.search(r"`(chronik-agent bootstrap adopt .*?)`", refusal.text)[1]
    # This is refused until the spare has declared the lost hosts failed.
    eventually(lambda: spare.check(f"{adopt} --yes"))
    for _ in range(2):
        cluster.add_host().start()
    cluster.wait_for_voters()
    writer.verify()


STATE = "/var/lib/chronik-agent"
# Each fault of the state disk, and its repair.
STATE_FAULTS = {
    "blocks": (f"! cat /dev/zero >> {STATE}/filler", f"rm {STATE}/filler"),
    "inodes": (f"! seq -f {STATE}/filler%g 64 | xargs touch", f"rm {STATE}/filler*"),
    "read-only": (
        f"mount --bind {STATE} {STATE} && mount -o remount,bind,ro {STATE}",
        f"mount -o remount,bind,rw {STATE}",
    ),
}


@pytest.mark.parametrize(
    ("kind", "fault"),
    [
        ("etcd", "blocks"),
        *(pytest.param("etcd", fault, marks=nightly) for fault in ("inodes", "read-only")),
        *(pytest.param(kind, "read-only", marks=nightly) for kind in ("nats", "redis", "zookeeper")),
    ],
)
def test_cluster_restarts_although_no_agent_can_write(new_cluster, kind, fault):
    cluster = new_cluster(kind)
    damage, repair = STATE_FAULTS[fault]
    for _ in range(3):
        cluster.add_host().check(f"mkdir -p {STATE} && mount -t tmpfs -o size=1m,nr_inodes=64,mode=700 none {STATE}")
    cluster.bootstrap()
    for services in (["server"], [], []):
        for host in cluster.hosts:
            host.kill(*services)
            host.check(damage)
        for host in cluster.hosts:
            host.start(*services)
        cluster.wait_for_voters()
    for host in cluster.hosts:
        assert "fault" in host.reasons() and not host.old_data()
        host.check(repair)
    eventually(lambda: not any("fault" in host.reasons() for host in cluster.hosts))
