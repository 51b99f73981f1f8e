"""Volumes that are copied into another namespace."""

import contextlib
import json

import pytest
from clients import Etcd
from commands import attempt, eventually, run
from release import Release
from test_lifecycle import cordoned


def volume_of(release, ordinal):
    path = f"/api/v1/namespaces/{release.namespace}/persistentvolumeclaims/data-etcd-{ordinal}"
    return release.node.dir / eventually("a volume", lambda: release.node.get(path)["spec"].get("volumeName", False))


@contextlib.contextmanager
def copy_of(original, *, same_key):
    """Installs the chart on copies of the volumes, and waits until every pod refuses to start its server."""
    key = run("kubectl", "get", "secret", "etcd-gossip", "--output=go-template={{.data.key | base64decode}}")
    copy = Release(original.node, f"{original.namespace}-copy", "etcd", Etcd("copy"))
    try:
        for ordinal in range(3):
            spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
            claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": f"data-etcd-{ordinal}"}}
            run("kubectl", "create", "--filename=-", stdin=json.dumps({**claim, "spec": spec}))
            source, target = volume_of(original, ordinal), volume_of(copy, ordinal)
            eventually("a copy", lambda s=source, t=target: attempt("cp", "-aT", s, t).returncode == 0)
        run("kubectl", "create", "secret", "generic", "key", f"--from-literal=key={key}")
        copy.helm(*["--set=gossip.existingSecret=key"] * same_key)
        for n in range(3):
            eventually("a refusal", lambda n=n: f"etcd-{n} in namespace {original.namespace}," in copy.log(n, "etcd"))
        assert not copy.acknowledged
        yield copy
    finally:
        copy.close()
        run("kubectl", "config", "set-context", "--current", f"--namespace={original.namespace}")


def assert_untouched(original):
    for ordinal in range(3):
        assert not Etcd("copy").keys(original.address(ordinal))
        assert f"{original.namespace}-copy" not in str(original.client.members(original.address(ordinal)))


@pytest.mark.parametrize("same_key", [True, pytest.param(False, marks=pytest.mark.nightly)], ids=["same", "other"])
def test_clone_with_key(installed, same_key):
    stored = installed.client.keys(installed.address(0))
    with installed.step("the original beside its copy", 3), copy_of(installed, same_key=same_key) as copy:
        with copy.step("detach the copy", 3):
            copy.follow_guide("Clone a cluster")
        assert stored <= installed.client.keys(copy.address(2))
        assert_untouched(installed)


@pytest.mark.nightly
def test_clone_of_a_stopped_cluster(installed):
    installed.scale(0)
    eventually("no pods", lambda: not installed.pods())
    with copy_of(installed, same_key=True) as copy:
        with installed.step("start the original after its copy", 3):
            run("kubectl", f"--namespace={installed.namespace}", "scale", "statefulset", "etcd", "--replicas=3")
        assert_untouched(installed)
        assert not copy.acknowledged


@pytest.mark.nightly
def test_pods_resume_on_moved_volumes(installed):
    for ordinals in ([2], [0, 1, 2]):
        with installed.step(f"move {len(ordinals)} of 3 volumes", 3), cordoned():
            run("kubectl", "delete", "pod", *(f"etcd-{n}" for n in ordinals))
            # With another inode, the agent no longer recognises its directory, as on another node.
            for state in (volume_of(installed, n) / "agent" for n in ordinals):
                run("cp", "-a", state.rename(state.with_name(f"agent-{len(ordinals)}")), state)
        assert all("the state was moved here" in installed.log(n) for n in ordinals)
