"""Nomad through the script in examples/nomad. The client writes variables."""

import json
from http.client import HTTPConnection, HTTPException

from kinds.example import Example

PORT = 4646


class Server(Example):
    data_dir = "/var/lib/server"
    errors = (AssertionError, OSError, HTTPException)

    def connect(self, host):
        return HTTPConnection(host.ip, PORT, timeout=10)

    def request(self, host, method, path, body=None):
        with self.connection(host) as connection:
            connection.request(method, f"/v1/{path}", body and json.dumps(body))
            response = connection.getresponse()
            text = response.read()
            assert response.status == 200, f"{host}: {response.status} {text}"
        return json.loads(text)

    def write(self, host, number):
        self.request(host, "PUT", f"var/{number}", {"Items": {"number": str(number)}})

    def read(self, host):
        """Reads the copy on `host`, and not the leader's."""
        return {int(it["Path"]) for it in self.request(host, "GET", "vars?stale")}

    def voters(self, host):
        """Returns the voters' IP addresses, according to the log on `host`."""
        servers = self.request(host, "GET", "operator/raft/configuration?stale")["Servers"]
        return {it["Address"].split(":")[0] for it in servers if it["Voter"]}
