"""Backups on a shared claim, and recovery after the loss of volumes."""

import contextlib

import pytest
from commands import apply, eventually, run
from release import cordoned

AUTOMATIC = "--set=backup.existingClaim=backups,backup.autoRecover=true"


@pytest.fixture(autouse=True)
def claim(etcd):
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": spec})


@contextlib.contextmanager
def lost(*ordinals):
    """Deletes pods with their volumes. Their successors start after the block."""
    with cordoned():
        run("kubectl", "delete", *(f"{prefix}etcd-{n}" for prefix in ("pvc/data-", "pod/") for n in ordinals))
        yield


def back_up_and_lose_all(etcd, size=3):
    saved = etcd.acknowledged.copy()
    eventually("a backup", lambda: etcd.agent(0, "backup", "now"))
    with lost(*range(size)):
        etcd.acknowledged = saved


@pytest.mark.parametrize("size", [3, pytest.param(1, marks=pytest.mark.nightly)])
def test_all_volumes_lost(etcd, size):
    with etcd.step("install with automatic recovery", size):
        etcd.helm(AUTOMATIC, f"--set=replicas={size}")
    with etcd.step("delete all claims and pods", size):
        back_up_and_lose_all(etcd, size)


@pytest.mark.nightly
def test_two_volumes_lost(etcd):
    with etcd.step("install with automatic recovery", 3):
        etcd.helm(AUTOMATIC)
    with etcd.step("write after a backup", 3):
        eventually("a backup", lambda: etcd.agent(0, "backup", "now"))
    # A leader has every acknowledged write.
    etcd.move_leader(2)
    with etcd.step("delete two claims and pods", 3), lost(0, 1):
        eventually("an empty client Service", lambda: not etcd.client_endpoints())
    with etcd.step("restart the survivor", 3):
        run("kubectl", "delete", "pod", "etcd-2")


@pytest.mark.nightly
def test_backups_added_later_and_restored_by_command(etcd):
    with etcd.step("install", 3):
        etcd.helm("--set=minReadySeconds=0")
    with etcd.step("turn backups on", 3):
        etcd.follow_guide("Back up")
    with etcd.step("restore by command", 3):
        back_up_and_lose_all(etcd)
        for ordinal in range(3):
            etcd.wait_for_problem(ordinal, "backup restore")
        etcd.follow_guide("Restore")
