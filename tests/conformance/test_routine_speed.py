"""Measures the longest write gap of routine work, with maintenance turns and by hand."""

import json
import os
import time
from contextlib import contextmanager

import pytest
from applications import ProxyWriter
from fleet import FILE_SIZE, MB, UPGRADE, Fleet

pytestmark = pytest.mark.nightly

LIVE = int(os.environ.get("DEFRAG_MB", "100")) * MB
# A client that soon retries on another server, and one with the timeout of etcdctl.
CLIENT_TIMEOUTS = (0.5, 5)


class WithTurns(Fleet):
    SETTINGS = "auto-defrag = true"

    def defragment(self):
        self.wait_for_size(FILE_SIZE, 2 * LIVE)


class ByHand(Fleet):
    """One host at a time, and the next when the cluster is whole. The agents still keep HAProxy's list."""

    SETTINGS = 'auto-defrag = false\nreplace-failed = "never"'

    def reboot(self):
        for host in self.hosts:
            with self.rebooting([host]):
                host.run("systemctl reboot")

    def upgrade(self):
        for host in self.hosts:
            with self.keeping_members():
                host.check(UPGRADE)
        self.wait_for_new_version()

    def defragment(self):
        # The command fails on the spare, which keeps its size.
        self.hosts[0].run("etcdctl defrag --cluster --command-timeout 5m")
        self.wait_for_size(FILE_SIZE, 2 * LIVE, self.voters())


@pytest.mark.parametrize("storage", ["disk", "memory"])
@pytest.mark.parametrize("method", [pytest.param(WithTurns, marks=pytest.mark.limits), ByHand])
def test_write_gap(package, disk, new_cluster, record_property, method, storage):
    """On the one disk, a host's defragmentation delays the syncs of all. In memory, the hosts share no device."""
    disk = disk if storage == "disk" else None
    fleet = method(new_cluster("etcd"), package, method.SETTINGS, f"ETCD_QUOTA_BACKEND_BYTES={4 * LIVE}", disk=disk)
    writers = [ProxyWriter(fleet.observer, timeout, pause=0.02) for timeout in CLIENT_TIMEOUTS]
    gaps = []

    @contextmanager
    def measure(work):
        # Otherwise, the writeback of the preparations delays etcd's own syncs.
        os.sync()
        marks, start = [writer.mark() for writer in writers], time.monotonic()
        yield
        record_property(f"{work}_s", round(time.monotonic() - start))
        for writer, mark, timeout in zip(writers, marks, CLIENT_TIMEOUTS, strict=True):
            gaps.append(writer.longest_gap(mark))
            record_property(f"{work}_gap_s(timeout={timeout})", gaps[-1])

    if disk:
        with measure("reboot"):
            fleet.reboot()
        with measure("upgrade"):
            fleet.upgrade()
    fleet.fill(b"live", LIVE)
    fleet.fill(b"dead", LIVE * 3 // 2)
    fleet.delete(b"dead")
    revision = json.loads(fleet.hosts[0].check("etcdctl get x -w json"))["header"]["revision"]
    with measure("defragment"), fleet.keeping_members():
        fleet.hosts[0].check(f"etcdctl compact --physical --command-timeout 5m {revision}")
        fleet.defragment()
    record_property("writes", sum(writer.verify(fleet.voters()) for writer in writers))
    if method is WithTurns and os.environ.get("TEST_LIMITS"):
        assert max(gaps) <= 1, gaps
