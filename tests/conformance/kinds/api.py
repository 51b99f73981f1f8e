"""The example of docs/how-to/integrate.md, which has no driver."""

import json
import sys
from http.client import HTTPConnection, HTTPException

from cluster import Kind, documented
from hosts import REPO


class Server(Kind):
    data_dir = "/var/lib/store"
    errors = (AssertionError, OSError, HTTPException)
    port = 8000
    heading = "## A server that reports"

    def commands(self):
        commands = documented("examples/python/README.md", self.heading)
        return commands.replace("python3 /opt/store", f"{sys.executable} -B {REPO}/examples/python")

    def connect(self, host):
        return HTTPConnection(host.ip, self.port, timeout=5)

    def request(self, host, method, path):
        connection = self.connect(host)
        try:
            connection.request(method, path)
            response = connection.getresponse()
            assert response.status in (200, 204), response.status
            return response.read()
        finally:
            connection.close()

    def write(self, host, number):
        self.request(host, "PUT", f"/{number}")

    def read(self, host):
        return set(map(int, json.loads(self.request(host, "GET", "/"))))

    def check_replicas(self):
        assert len({frozenset(self.read(host)) for host in self.cluster.hosts}) == 1
