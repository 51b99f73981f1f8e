"""A server that a script in examples/ starts from `/v1/peers`, and a client that keeps its connections."""

import threading
from contextlib import contextmanager

from cluster import Kind, documented
from hosts import REPO


class Example(Kind):
    def __init__(self, cluster):
        super().__init__(cluster)
        self.connections = {}
        cluster.cleanup.callback(self.disconnect)

    def commands(self):
        commands = documented(f"examples/{self.cluster.name}/README.md", "## Start the hosts")
        return commands.replace("examples/", f"{REPO}/examples/")

    def connect(self, host):
        """Returns a new connection, which has the method `close`."""
        raise NotImplementedError

    def identity(self, host):
        """Returns the id that the server gave its cluster. Raises unless the server is running."""
        raise NotImplementedError

    def check_members(self, hosts, written):
        """Asserts, by asking the servers, that `hosts` are full members, and no replaced host is one."""
        raise NotImplementedError

    def running_host(self):
        return next(host for host in self.cluster.hosts if host.may_run_server())

    @contextmanager
    def connection(self, host):
        """Lends this thread's connection to `host`, which stays open until a request fails."""
        key = (threading.get_ident(), host)
        connection = self.connections.pop(key, None) or self.connect(host)
        try:
            yield connection
        except self.errors:
            connection.close()
            raise
        self.connections[key] = connection

    def disconnect(self):
        while self.connections:
            self.connections.popitem()[1].close()
