"""Placement, drains and a dead node, on three nodes in three zones."""

import images
import pytest
from commands import apply, eventually, run

pytestmark = pytest.mark.nightly


def placement(release):
    return {name: pod["spec"].get("nodeName") for name, pod in release.pods().items()}


def test_strict_spread_survives_drains(workers, etcd):
    with etcd.step("install", 3):
        etcd.follow_guide("Spread the pods")
        etcd.log_in()
    for name in images.NODES:
        with etcd.step(f"drain {name}", 3):
            try:
                run("kubectl", "drain", name, "--ignore-daemonsets", "--delete-emptydir-data")
                eventually("a pending pod", lambda: "Unschedulable" in str(etcd.pods()))
            finally:
                run("kubectl", "uncordon", name)
        assert set(placement(etcd).values()) == set(images.NODES)
    eventually("tolerance", lambda: etcd.status(0)["failures_tolerated"] == 1)
    zones = [(f"zone-{n}", True) for n in range(3)]
    eventually(
        "the zones", lambda: [(it["zone"], it["survives_loss"]) for it in etcd.status(0)["failure_domains"]] == zones
    )


def test_default_spreads_over_nodes_without_zones(workers, etcd):
    zone = "topology.kubernetes.io/zone"
    run("kubectl", "label", "nodes", "--all", f"{zone}-")
    try:
        # With small requests, the nodes' free resources do not spread the pods.
        with etcd.step("install", 3):
            etcd.helm("--set=server.resources.requests.cpu=1m,server.resources.requests.memory=1Mi")
    finally:
        for name in images.NODES:
            run("kubectl", "label", "node", name, f"{zone}={name.replace('node', 'zone')}")
    assert set(placement(etcd).values()) == set(images.NODES)


def test_dead_node_with_local_volume(workers, etcd):
    local = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
    apply({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "local"}, **local})
    for name in images.NODES:
        etcd.node.add_volumes(1, only_on=name)
    with etcd.step("install", 3):
        etcd.helm("--set=storage.className=local")
    pod_on = {node: pod for pod, node in placement(etcd).items()}
    lost, survivor = pod_on["node-1"], int(pod_on["node-0"][-1])
    etcd.node.add_volumes(1, only_on="node-0")

    workers[0].kill()
    try:
        with etcd.step("replace the pod of a dead node", 3):
            fix = f"kubectl delete pvc/data-{lost} pod/{lost} --force"
            etcd.wait_for_problem(survivor, fix)
            run(*fix.split())
        etcd.wait_for_problem(survivor, "shared_host")
        eventually("health", lambda: etcd.status(survivor)["health"] == "healthy")
        assert etcd.status(survivor)["failures_tolerated"] == 0
        eventually("a taint", lambda: "taints" in etcd.node.get("/api/v1/nodes/node-1")["spec"])
    finally:
        workers[0].boot()
    with etcd.step("the node returns", 3):
        etcd.node.wait_for_node("node-1")
