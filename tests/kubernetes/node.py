"""A Kubernetes control plane and node, in the namespaces that `run` created for this process."""

import json
import os
import secrets
import ssl
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

import images
from commands import eventually, run

ADDRESS = "10.77.0.1"
# The first Service address is the API server's. There is no kube-proxy, so the node itself has this address.
API = "10.78.0.1"
# Caches all answers for 30 s, including "no such name".
COREFILE = """
cluster.local in-addr.arpa {{
    cache 30
    kubernetes {{
        kubeconfig {kubeconfig} test
        ttl 30
    }}
}}
. {{
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""


class Node:
    def __init__(self) -> None:
        assert os.getppid() == 1 and "NODE_STATE" in os.environ, "start these tests with tests/kubernetes/run"
        self.logs = Path(os.environ["NODE_STATE"])
        self.dir = self.logs / "node"
        self.dir.mkdir()
        self.token = secrets.token_hex()
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}
        self.volumes = 0
        self.cert, self.key = self.dir / "api.crt", self.dir / "api.key"
        self.mount_private_directories()
        self.create_network()
        run(
            *["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test-ca"],
            *["-keyout", self.dir / "ca.key", "-out", self.dir / "ca.crt"],
        )
        self.issue_certificate("api", f"IP:{API}")
        self.tls = ssl.create_default_context(cafile=self.dir / "ca.crt")
        self.kubeconfig = self.write_kubeconfig("admin", self.token)
        home = {"KUBECONFIG": self.kubeconfig, "KUBECACHEDIR": self.dir / "cache", "HELM_CACHE_HOME": self.dir / "helm"}
        os.environ.update({name: str(path) for name, path in home.items()})
        self.start_containerd()
        self.start("etcd", "--data-dir=/run/control-plane")
        self.start_api_server()
        self.start_controllers()
        self.start_kubelet()

    def write(self, name: str, content: str | dict[str, Any]) -> Path:
        path = self.dir / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    def start(self, program: str, *arguments: str) -> None:
        with open(self.logs / f"{program}.log", "a") as log:
            self.daemons[program] = subprocess.Popen([program, *arguments], cwd=self.dir, stdout=log, stderr=log)

    def get(self, path: str) -> dict[str, Any]:
        """Reads from the API server, at a fraction of kubectl's CPU time."""
        request = urllib.request.Request(f"https://{API}{path}", headers={"Authorization": f"Bearer {self.token}"})
        with urllib.request.urlopen(request, context=self.tls, timeout=10) as response:
            return json.load(response)

    def mount_private_directories(self) -> None:
        run("mount", "-t", "sysfs", "sysfs", "/sys")
        for path in ("/run", "/sys/fs/cgroup"):
            run("mount", "-t", "tmpfs", "tmpfs", path)
        for controller in os.environ["NODE_CONTROLLERS"].split():
            path = Path("/sys/fs/cgroup", controller.removeprefix("name="))
            path.mkdir()
            run("mount", "-t", "cgroup", "-o", controller, "cgroup", path)
        for name in ("lib", "log"):
            (self.dir / name).mkdir()
            run("mount", "--bind", self.dir / name, f"/var/{name}")
        # The kubelet would set these for the whole host. It finds them already set, in ordinary files.
        for name, value in {"vm/overcommit_memory": "1", "kernel/panic": "10", "kernel/panic_on_oops": "1"}.items():
            run("mount", "--bind", self.write(name, value), f"/proc/sys/{name}")
        run("mount", "--make-rshared", "/")

    def create_network(self) -> None:
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]
        run("hostname", "test-node")
        # Without a fixed MAC address, the bridge would change it as pods come and go.
        links = f"""
            link set lo up
            address add {API}/32 dev lo
            link add pods address 02:77:00:00:00:01 type bridge
            address add {ADDRESS}/16 dev pods
            link set pods up
        """
        run("ip", "-batch", "-", stdin=links)

    def issue_certificate(self, name: str, hosts: str) -> None:
        """Writes NAME.crt and NAME.key, signed by ca.crt."""
        run(
            *["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}"],
            *["-CA", self.dir / "ca.crt", "-CAkey", self.dir / "ca.key", "-addext", f"subjectAltName={hosts}"],
            *["-addext", "basicConstraints=CA:FALSE", "-addext", "extendedKeyUsage=serverAuth,clientAuth"],
            *["-keyout", self.dir / f"{name}.key", "-out", self.dir / f"{name}.crt"],
        )

    def write_kubeconfig(self, user: str, token: str | Path) -> Path:
        """`token` is the token itself, or a file that contains it."""
        cluster = {"server": f"https://{API}", "certificate-authority": str(self.dir / "ca.crt")}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": user}}],
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": user, "user": {"tokenFile" if isinstance(token, Path) else "token": str(token)}}],
        }
        path = self.write(f"{user}.kubeconfig", config)
        path.chmod(0o600)
        return path

    def start_containerd(self) -> None:
        addresses = {"type": "host-local", "subnet": "10.77.0.0/16", "routes": [{"dst": f"{API}/32", "gw": ADDRESS}]}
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
        images.load_pause()

    def start_api_server(self) -> None:
        self.start(
            "kube-apiserver",
            f"--advertise-address={ADDRESS}",
            "--authorization-mode=RBAC",
            "--etcd-servers=http://127.0.0.1:2379",
            "--kubelet-preferred-address-types=InternalIP",
            "--secure-port=443",
            f"--service-account-issuer=https://{API}",
            f"--service-account-key-file={self.key}",
            f"--service-account-signing-key-file={self.key}",
            "--service-cluster-ip-range=10.78.0.0/16",
            f"--tls-cert-file={self.cert}",
            f"--tls-private-key-file={self.key}",
            f"--token-auth-file={self.write('users.csv', f'{self.token},admin,1,system:masters')}",
        )
        eventually("the API server", lambda: self.get("/api/v1/namespaces/default/services/kubernetes"))

    def stop_api_server(self) -> None:
        self.daemons["kube-apiserver"].kill()
        self.daemons["kube-apiserver"].wait()

    def start_controllers(self) -> None:
        common = (f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0")
        self.start("kube-scheduler", *common)
        self.start("kube-controller-manager", *common, "--root-ca-file=ca.crt", "--flex-volume-plugin-dir=/run/plugins")
        self.start("coredns", f"-conf={self.write('Corefile', COREFILE.format(kubeconfig=self.kubeconfig))}")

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
        self.start("kubelet", f"--kubeconfig={self.kubeconfig}", f"--config={config_file}", f"--node-ip={ADDRESS}")
        eventually("the node", lambda: not self.get("/api/v1/nodes/test-node")["spec"].get("taints"))

    def add_volumes(self, count: int) -> None:
        """Creates empty local volumes, in place of a provisioner."""
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/os", "operator": "In", "values": ["linux"]}]}
        items = []
        for number in range(self.volumes, self.volumes + count):
            path = self.dir / f"volume-{number}"
            path.mkdir()
            spec = {
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "8Gi"},
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
            }
            items.append(
                {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": spec}
            )
        self.volumes += count
        run("kubectl", "create", "--filename=-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
