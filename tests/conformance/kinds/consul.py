"""Consul, through the example in docs/how-to/integrate.md. A new server adds and promotes itself."""

import json
from http.client import HTTPConnection

from hosts import network_namespace
from kinds import api


class Server(api.Server):
    port = 8500
    heading = "## Consul"

    def connect(self, host):
        """The API listens only on the host's loopback."""
        connection = HTTPConnection("127.0.0.1", self.port, timeout=5)
        with open(f"/proc/{host.init}/ns/net") as file, network_namespace(file.fileno()):
            connection.connect()
        return connection

    def request(self, host, method, path):
        return json.loads(super().request(host, method, f"/v1/{path}"))

    def write(self, host, number):
        assert self.request(host, "PUT", f"kv/{number}") is True

    def read(self, host):
        return set(map(int, self.request(host, "GET", "kv/?keys&stale")))

    def voters(self, host):
        servers = self.request(host, "GET", "operator/raft/configuration")["Servers"]
        return [it["Address"] for it in servers if it["Voter"]]
