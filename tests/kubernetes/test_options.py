"""Installations other than the default one."""

import contextlib
import json
import shutil
import urllib.request

import images
import pytest
import yaml
from clients import Etcd
from commands import REPO, apply, attempt, eventually, run
from release import CHART, Release

pytestmark = [pytest.mark.nightly, pytest.mark.usefixtures("workers")]


def test_auth(etcd):
    with etcd.step("install with authentication", 3):
        etcd.helm("--set=auth.enabled=true")
        etcd.log_in()
    assert "user name is empty" in attempt("kubectl", "exec", "etcd-0", "--", "etcdctl", "get", "key").stderr
    with etcd.step("replace a volume", 3):
        etcd.follow_guide("Replace a volume")
        etcd.log_in()


def test_auth_without_the_agents(installed):
    with installed.step("etcdctl auth enable", 3):
        for command in ("user add root:pw", "user grant-role root root", "auth enable"):
            run("kubectl", "exec", "etcd-0", "--", "etcdctl", *command.split())
        for n in range(3):
            installed.wait_for_problem(n, "server.existingSecret")
        installed.client.log_in(installed.address(0), "root:pw")
        # The last verdict expires meanwhile.
        written = len(installed.acknowledged)
        eventually("more writes", lambda: len(installed.acknowledged) > written + 600)
        for n in range(3):
            eventually("readiness", lambda n=n: installed.agent(n, "health", "--for=vote"))


def test_two_releases(installed):
    with contextlib.closing(Release(installed.node, installed.namespace, "second", Etcd("second"))) as second:
        with installed.step("the first release", 3), second.step("install a second release", 3):
            second.helm("--set=gossip.existingSecret=etcd-gossip")
        for one, other in ((installed, second), (second, installed)):
            assert one.status(0)["agents"] == 3 and not other.client.keys(one.address(0))
            eventually("the client Service", lambda one=one: one.client_endpoints() == set(one.pods()))


def test_subchart_with_a_neighbour(etcd, tmp_path):
    shutil.copytree(REPO / CHART, tmp_path / "charts/chronik-agent")
    dependency = {"name": "chronik-agent", "version": "*", "alias": "db", "condition": "db.enabled"}
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    run("helm", "install", "shop", tmp_path, "--set=db.enabled=false")
    run("kubectl", "label", "namespace", etcd.namespace, "pod-security.kubernetes.io/enforce-")
    labels = "--labels=app=etcd,app.kubernetes.io/instance=shop"
    eventually("the neighbour", lambda: run("kubectl", "run", "web", f"--image={images.PAUSE}", labels))
    run("kubectl", "wait", "--for=condition=Ready", "--timeout=150s", "pod/web")
    with etcd.step("enable the subchart", 3):
        run("helm", "upgrade", "shop", tmp_path, "--set=db.enabled=true,db.fullnameOverride=etcd")
        etcd.log_in()
    eventually("the client Service", lambda: etcd.client_endpoints() == {"etcd-0", "etcd-1", "etcd-2"})
    assert "--auto-compaction-retention=1h" in etcd.server_command()


def test_one_replica(etcd):
    with etcd.step("install one pod", 1):
        etcd.helm("--set=replicas=1,minReadySeconds=0")
    with etcd.step("restart it", 1):
        run("kubectl", "delete", "pod", "etcd-0")
    with etcd.step("grow to 3", 3):
        etcd.helm("--reuse-values", "--set=replicas=3")
    assert "provider=k8s" in run("helm", "upgrade", "etcd", CHART, "--set=replicas=1", "--dry-run=server")


def test_metrics_without_a_volume(etcd):
    values = "--set=replicas=1,storage.enabled=false,monitoring.podMonitor=true,auth.enabled=false"
    manifest = run("helm", "template", "etcd", CHART, values, "--dry-run=server")
    with etcd.step("apply one pod", 1):
        items = [one for one in yaml.safe_load_all(manifest) if one and one["kind"] != "PodMonitor"]
        apply({"apiVersion": "v1", "kind": "List", "items": items})
    with urllib.request.urlopen(f"http://{etcd.address(0)}:2381/metrics") as response:
        assert "etcd_server_quota_backend_bytes" in response.read().decode()


def test_password_that_would_break_snapshots_is_refused(etcd):
    values = "--set=snapshots.schedule=@daily,snapshots.existingClaim=snapshots,server.existingSecret="
    for name, password in {"good": "root:a", "bad": "root:a\n"}.items():
        run("kubectl", "create", "secret", "generic", name, f"--from-literal=secret={password}")
    for name in ("good", "missing"):
        etcd.helm("--dry-run=server", values + name)
    with pytest.raises(AssertionError, match="Secret bad ends with a newline"):
        etcd.helm("--dry-run=server", values + "bad")


def test_snapshot_and_restore(etcd):
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "snapshots"}, "spec": spec})
    with etcd.step("install", 3):
        # Without kube-proxy, only a headless Service can be reached.
        etcd.helm("--set=service.clusterIP=None")
    saved = etcd.acknowledged.copy()
    etcd.helm("--reuse-values", "--set=snapshots.schedule=@daily,snapshots.existingClaim=snapshots")
    run("kubectl", "create", "job", "backup", "--from=cronjob/etcd")
    run("kubectl", "wait", "job/backup", "--for=condition=Complete", "--timeout=5m")
    run("helm", "uninstall", "etcd")
    run("kubectl", "delete", "pvc", "--selector=app=etcd")
    eventually("no pods", lambda: not etcd.addresses)
    etcd.acknowledged = saved
    with etcd.step("restore", 3):
        etcd.follow_guide("Snapshot files")
