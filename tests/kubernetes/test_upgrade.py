"""Releases of 0.2.0 that are upgraded in place."""

import contextlib
import os
from pathlib import Path

import images
import pytest
from commands import attempt, eventually, run
from release import CHART

pytestmark = pytest.mark.nightly


@pytest.fixture(scope="module")
def old_chart(workers, released_chart):
    agent = Path(os.environ["CHRONIK_AGENT"])
    images.load_agent(images.image_in(f"{released_chart}/values.yaml", "chronik-agent"), agent)
    images.load_etcd(images.image_in(f"{released_chart}/presets/etcd.yaml", "etcd"))
    return released_chart


@contextlib.contextmanager
def in_place(etcd, title):
    """Checks that the rollout keeps the members and their history, and that old and new pods are found throughout."""
    members = {member["ID"] for member in etcd.client.members(etcd.address(0))}
    eventually("the client Service", lambda: len(etcd.client_endpoints()) == 3)
    endpoints, seeds = [], []

    def observe():
        endpoints.extend(len(etcd.client_endpoints(suffix)) for suffix in ("", "-client"))
        is_new = ["KUBERNETES_NODE_NAME" in str(etcd.pods().get(f"etcd-{n}")) for n in (0, 2)]
        if is_new == [False, True] and 3 not in seeds and "etcd-2" in etcd.client_endpoints():
            seeds.append(etcd.status(2)["discovery"][0]["seeds"])
        return etcd.is_settled(3)

    with etcd.step(title, 3):
        yield
        eventually("the rollout", observe, 400)
    assert min(endpoints) > 0 and 3 in seeds
    assert {member["ID"] for member in etcd.client.members(etcd.address(0))} == members
    assert "compaction" not in str(etcd.server_command())


def test_helm_upgrade(old_chart, etcd):
    with etcd.step("install 0.2.0", 3):
        run("helm", "install", "etcd", old_chart)
    for flag in ("--reuse-values", "--reset-values"):
        rendered = run("helm", "upgrade", "etcd", CHART, flag, "--dry-run=server")
        assert "--auto-compaction" not in rendered and "--auto-defrag" not in rendered
        assert "--etcd-enable-auth" not in rendered and "kind: NetworkPolicy" not in rendered
    renamed = attempt("helm", "upgrade", "etcd", CHART, "--set=nameOverride=db")
    assert "set fullnameOverride=etcd" in renamed.stderr, renamed
    with in_place(etcd, "helm upgrade"):
        etcd.follow_guide("Upgrade")
    etcd.helm("--set=etcd.autoCompactionRetention=2h")
    etcd.helm("--reset-values")
    assert "--auto-compaction-retention=2h" in etcd.server_command()


def test_template_upgrade(old_chart, etcd):
    with etcd.step("apply 0.2.0", 3):
        run("kubectl", "apply", "--filename=-", stdin=run("helm", "template", "etcd", old_chart))
    with in_place(etcd, "helm template and kubectl apply"):
        manifest = run("helm", "template", "etcd", CHART, "--set=gossip.existingSecret=etcd-gossip,auth.enabled=false")
        run("kubectl", "apply", "--filename=-", stdin=manifest)
