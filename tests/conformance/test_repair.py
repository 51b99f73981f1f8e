"""Automatic repair with default timeouts and no operator command, while a client writes."""

import shutil
import time

import pytest
from hosts import eventually
from packages import VERSIONS

NIGHTLY = pytest.mark.nightly
# Chronik defaults to `--replace-failed never`.
KINDS = [kind for kind in VERSIONS if kind != "chronik"]


@pytest.fixture
def start(new_cluster, record_property):
    """Returns a function that bootstraps a cluster. At the end, no acknowledged write may be missing."""
    writers = []

    def bootstrap(kind, flags="", size=3):
        cluster = new_cluster(kind)
        cluster.agent_flags, cluster.size = flags, size
        cluster.bootstrap()
        writers.append(cluster.start_writer())
        return cluster

    yield bootstrap
    for writer in writers:
        writer.wait_for_progress()
        record_property("writes lost", f"0 of {writer.verify()}")


@pytest.fixture
def repaired(record_property):
    """Returns a function that waits for a repair and for full fault tolerance, and reports how long that took."""

    def wait(cluster, cause, then=lambda: None):
        begin = time.monotonic()
        eventually(lambda: cluster.repairs(cause) > 0)
        then()
        cluster.wait_for_voters()
        record_property(cause, f"{time.monotonic() - begin:.0f} s")

    return wait


def add_spare(cluster):
    spare = cluster.add_host()
    spare.start()
    eventually(lambda: "enough_voters" in spare.reasons())
    return spare


@pytest.mark.parametrize("kind", ["etcd", pytest.param("zookeeper", marks=NIGHTLY)])
def test_spare_replaces_a_failed_host(start, repaired, kind):
    cluster = start(kind, "--voters 3")
    add_spare(cluster)
    failed = cluster.leader()
    failed.destroy()
    repaired(cluster, "host_failed")
    # An operator who follows an alert may come too late.
    cluster.leader().check(f"chronik-agent voters replace {failed.name} --yes")
    cluster.wait_for_voters()


@NIGHTLY
def test_planned_restart_keeps_the_voter(start):
    cluster = start("etcd", "--voters 3")
    voters = cluster.hosts
    spare = add_spare(cluster)
    voters[2].stop()
    time.sleep(70)
    voters[2].start()
    eventually(voters[2].votes)
    assert cluster.repairs("host_stopped") + cluster.repairs("host_failed") + cluster.repairs("server_down") == 0
    # A learner serves no reads, so the final check of the writes leaves it out.
    spare.destroy()


@NIGHTLY
@pytest.mark.parametrize("with_agent_state", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_lost_disk_is_repaired(start, repaired, kind, with_agent_state):
    cluster = start(kind)
    host = cluster.hosts[2]
    if with_agent_state:
        host.kill("agent")
        shutil.rmtree(host.path("/var/lib/chronik-agent"))
    host.lose_disk()
    repaired(cluster, "data_lost")


@NIGHTLY
def test_spare_replaces_a_server_that_cannot_start(start, repaired):
    cluster = start("etcd", "--voters 3")
    broken = cluster.hosts[2]
    add_spare(cluster)
    broken.kill("server")
    broken.edit("server", "--data-dir", "--no-such-flag --data-dir")
    broken.start()
    repaired(cluster, "server_down", then=broken.destroy)


@NIGHTLY
def test_stopped_voters_above_the_target_are_removed(start, repaired):
    cluster = start("etcd", "--voters 3", size=5)
    for host in cluster.hosts[3:]:
        host.stop()
        host.destroy()
    repaired(cluster, "above_target")
