"""dqlite, through dqlite_server.py. It has numbered members and learners, and reports no progress."""

from dqlite_client import EXEC_SQL, OPEN, QUERY_SQL, Client
from hosts import REPO
from kinds import api


class Server(api.Server):
    def commands(self):
        return super().commands().replace("examples/python/server.py", "tests/conformance/dqlite_server.py")

    def provision(self, host):
        (libraries,) = self.cluster.version.prefix.glob("usr/lib/*-linux-gnu")
        host.env |= {"LD_LIBRARY_PATH": str(libraries), "PYTHONPATH": str(REPO / "examples/python")}

    def execute(self, host, request, sql):
        with Client(f"{host.ip}:5000") as client:
            _, leader = client.leader()
        assert leader, "no leader"
        with Client(leader) as client:
            return client.call(OPEN, "test", 0, "volatile").call(request, 0, sql)

    def write(self, host, number):
        self.execute(host, EXEC_SQL, "CREATE TABLE IF NOT EXISTS numbers (n)")
        self.execute(host, EXEC_SQL, f"INSERT INTO numbers VALUES ({number})")

    def read(self, host):
        rows = self.execute(host, QUERY_SQL, "SELECT group_concat(n) FROM numbers")
        _columns, _name, _types, value = rows.number(), rows.text(), rows.number(), rows.text()
        return set(map(int, value.split(",")))

    def voters(self, host):
        with Client(f"{host.ip}:5000") as client:
            return [it["address"] for it in client.members() if it["votes"]]
