"""The network, container runtime and kubelet of one node. As a program, it runs a worker in the current namespaces."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import images
from commands import eventually, run

# Of node-0, which also runs the control plane. Node N and its pods have the addresses 10.77.N.* on one segment.
ADDRESS = "10.77.0.1"
# The first Service address is the API server's. There is no kube-proxy, so the node itself has this address.
API = "10.78.0.1"
CGROUPS = Path("/sys/fs/cgroup")
# Empty on cgroup v2.
V1_CONTROLLERS = os.environ.get("NODE_V1_CONTROLLERS", "").split()


def mount_v1_cgroups() -> None:
    run("mount", "-t", "tmpfs", "tmpfs", CGROUPS)
    for controller in V1_CONTROLLERS:
        path = CGROUPS / controller.removeprefix("name=")
        path.mkdir()
        run("mount", "-t", "cgroup", "-o", controller, "cgroup", path)


def mount_v2_cgroup() -> None:
    """Moves the node's processes out of its root, which can then pass its controllers to the pods."""
    run("mount", "-t", "cgroup2", "cgroup2", CGROUPS)
    (CGROUPS / "init").mkdir()
    for pid in (CGROUPS / "cgroup.procs").read_text().split():
        (CGROUPS / "init/cgroup.procs").write_text(pid)
    for controller in (CGROUPS / "cgroup.controllers").read_text().split():
        (CGROUPS / "cgroup.subtree_control").write_text(f"+{controller}")


class Machine:
    def __init__(self, number: int) -> None:
        assert os.getppid() == 1 and "NODE_STATE" in os.environ, "start these tests with tests/kubernetes/run"
        self.number, self.name = number, f"node-{number}"
        self.logs = Path(os.environ["NODE_STATE"])
        self.dir = self.logs / "node" / self.name
        self.dir.mkdir(parents=True, exist_ok=True)
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}
        self.mount_private_directories()
        self.create_network()

    def write(self, name: str, content: str | dict[str, Any]) -> Path:
        path = self.dir / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    def start(self, program: str, *arguments: str) -> None:
        with open(self.logs / f"{self.name}-{program}.log", "a") as log:
            self.daemons[program] = subprocess.Popen([program, *arguments], cwd=self.dir, stdout=log, stderr=log)

    def mount_private_directories(self) -> None:
        run("mount", "-t", "sysfs", "sysfs", "/sys")
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        if V1_CONTROLLERS:
            mount_v1_cgroups()
        else:
            mount_v2_cgroup()
        for name in ("lib", "log"):
            (self.dir / name).mkdir(exist_ok=True)
            run("mount", "--bind", self.dir / name, f"/var/{name}")
        # The kubelet would set these for the whole host. It finds them already set, in ordinary files.
        for name, value in {"vm/overcommit_memory": "1", "kernel/panic": "10", "kernel/panic_on_oops": "1"}.items():
            run("mount", "--bind", self.write(name, value), f"/proc/sys/{name}")
        run("mount", "--make-rshared", "/")

    def create_network(self) -> None:
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]
        run("hostname", self.name)
        api = f"route add {API} via {ADDRESS}" if self.number else f"address add {API}/32 dev lo"
        # Without a fixed MAC address, the bridge would change it as pods come and go.
        links = f"""
            link set lo up
            link add pods address 02:77:00:00:0{self.number}:01 type bridge
            address add 10.77.{self.number}.1/16 dev pods
            link set pods up
            {api}
        """
        run("ip", "-batch", "-", stdin=links)

    def start_containerd(self) -> None:
        addresses = {"type": "host-local", "subnet": "10.77.0.0/16", "routes": [{"dst": f"{API}/32", "gw": ADDRESS}]}
        addresses |= {"rangeStart": f"10.77.{self.number}.2", "rangeEnd": f"10.77.{self.number}.254"}
        bridge = {"type": "bridge", "bridge": "pods", "ipam": addresses}
        network = self.write("cni/pods.conflist", {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]})
        config = f"""
            version = 2
            [plugins."io.containerd.internal.v1.opt"]
            path = "/run/containerd-opt"
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "{images.PAUSE}"
            restrict_oom_score_adj = true
            [plugins."io.containerd.grpc.v1.cri".cni]
            bin_dir = "/usr/lib/cni"
            conf_dir = "{network.parent}"
        """
        self.start("containerd", f"--config={self.write('containerd.toml', config)}")
        eventually("containerd", lambda: run("ctr", "version"))
        images.import_all()

    def start_kubelet(self) -> None:
        config = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [ADDRESS],
            "clusterDomain": "cluster.local",
            # A nearly full disk on the host must not evict pods or delete the images.
            "evictionHard": {"memory.available": "50Mi"},
            "imageGCHighThresholdPercent": 100,
            "failSwapOn": False,
            "makeIPTablesUtilChains": False,
            "oomScoreAdj": 0,
            "protectKernelDefaults": True,
            "resolvConf": "",
            "volumePluginDir": "/run/plugins",
        }
        config_file = self.write("kubelet.json", config)
        self.start(
            "kubelet",
            f"--kubeconfig={os.environ['KUBECONFIG']}",
            f"--config={config_file}",
            f"--node-ip=10.77.{self.number}.1",
            f"--node-labels=topology.kubernetes.io/zone=zone-{self.number}",
            "--housekeeping-interval=60s",
        )


if __name__ == "__main__":
    machine = Machine(int(sys.argv[1]))
    eventually("the link to node-0", lambda: run("ip", "link", "set", "uplink", "master", "pods", "up") == "")
    machine.start_containerd()
    machine.start_kubelet()
    signal.pause()
