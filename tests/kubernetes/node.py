"""A Kubernetes control plane and node, in the namespaces that `run` created for this process."""

import json
import os
import secrets
import ssl
import urllib.request
from pathlib import Path
from typing import Any

import images
from commands import eventually, run
from machine import ADDRESS, API, Machine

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


class Node(Machine):
    def __init__(self) -> None:
        super().__init__(0)
        self.token = secrets.token_hex()
        self.volumes = 0
        self.cert, self.key = self.dir / "api.crt", self.dir / "api.key"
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
        images.load_pause()
        self.start("etcd", "--data-dir=/run/control-plane")
        self.start_api_server()
        self.start_controllers()
        self.start_kubelet()
        self.wait_for_node(self.name)

    def wait_for_node(self, name: str) -> None:
        eventually(name, lambda: not self.get(f"/api/v1/nodes/{name}")["spec"].get("taints"))

    def get(self, path: str) -> dict[str, Any]:
        """Reads from the API server, at a fraction of kubectl's CPU time."""
        request = urllib.request.Request(f"https://{API}{path}", headers={"Authorization": f"Bearer {self.token}"})
        with urllib.request.urlopen(request, context=self.tls, timeout=10) as response:
            return json.load(response)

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

    def add_volumes(self, count: int, only_on: str = "") -> None:
        """Creates empty local volumes, in place of a provisioner. Those of one node have the class `local`."""
        key, value = ("hostname", only_on) if only_on else ("os", "linux")
        nodes = {"matchExpressions": [{"key": f"kubernetes.io/{key}", "operator": "In", "values": [value]}]}
        items = []
        for number in range(self.volumes, self.volumes + count):
            path = self.dir / f"volume-{number}"
            path.mkdir()
            spec = {
                "accessModes": ["ReadWriteOnce"] if only_on else ["ReadWriteOnce", "ReadWriteMany"],
                "capacity": {"storage": "8Gi"},
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [nodes]}},
                "storageClassName": "local" if only_on else "",
            }
            items.append(
                {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": spec}
            )
        self.volumes += count
        run("kubectl", "create", "--filename=-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
