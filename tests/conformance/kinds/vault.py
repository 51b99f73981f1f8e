"""Vault through the script in examples/vault."""

import json
import ssl
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

from kinds.example import Example


class Server(Example):
    data_dir = "/var/lib/vault"
    errors = (AssertionError, OSError, HTTPException)

    def __init__(self, cluster):
        super().__init__(cluster)
        self.keys = cluster.dir / "vault.json"
        self.token = None

    def commands(self):
        return super().commands().replace("/mnt/secrets/vault.json", str(self.keys))

    def provision(self, host):
        files = self.cluster.certificate("vault", host=host)
        for name, file in zip(("ca", "cert", "key"), files, strict=True):
            host.write(f"/etc/vault/tls/{name}.pem", Path(file).read_text(), 0o600)

    def connect(self, host):
        context = ssl.create_default_context(cafile=self.cluster.dir / "ca.pem")
        return HTTPSConnection(host.ip, 8200, timeout=10, context=context)

    def request(self, host, method, path, body=None):
        # Read only once, so that a second cluster would refuse the client.
        self.token = self.token or json.loads(self.keys.read_text())["root_token"]
        with self.connection(host) as connection:
            connection.request(method, f"/v1/{path}", body and json.dumps(body), {"X-Vault-Token": self.token})
            response = connection.getresponse()
            text = response.read()
            assert response.status in (200, 204), f"{host}: {response.status} {text}"
        return json.loads(text or "{}")

    def initialize(self):
        host = self.running_host()
        if "numbers/" not in self.request(host, "GET", "sys/mounts"):
            self.request(host, "POST", "sys/mounts/numbers", {"type": "kv"})

    def write(self, host, number):
        self.request(host, "POST", f"numbers/{number}", {"number": number})

    def read(self, host):
        return set(map(int, self.request(host, "LIST", "numbers")["data"]["keys"]))

    def identity(self, host):
        status = self.request(host, "GET", "sys/seal-status")
        assert not status["sealed"] and status.get("cluster_id"), f"{host}: {status}"
        return status["cluster_id"]

    def check_members(self, hosts, written):
        servers = self.request(hosts[0], "GET", "sys/storage/raft/configuration")["data"]["config"]["servers"]
        voters = {it["node_id"] for it in servers if it["voter"]}
        assert len(voters) == len(servers) == self.cluster.size, servers
        for host in hosts:
            assert host.path(f"{self.data_dir}/seat/member").read_text().strip() in voters, f"{host}: {servers}"
