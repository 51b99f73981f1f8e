"""MongoDB through the hooks in examples/mongodb, with pymongo as the client."""

import sys
from pathlib import Path

from cluster import Kind, documented
from hosts import REPO
from pymongo import MongoClient
from pymongo.errors import PyMongoError

PAGE = "examples/mongodb/README.md"


class Server(Kind):
    data_dir = "/var/lib/mongodb"
    errors = (AssertionError, PyMongoError)

    def commands(self):
        return documented(PAGE, "## Start the hosts")

    def provision(self, host):
        host.env["PATH"] = f"{Path(sys.executable).parent}:{host.env['PATH']}"
        host.check(f"set -e; cd {REPO}; {documented(PAGE, '## Install the hooks')}")
        # The hosts share /tmp and their memory.
        host.commands["server"] += " --nounixsocket --wiredTigerCacheSizeGB 0.25 --quiet"

    def connect(self, host):
        login = {"username": "__system", "password": self.secret, "authSource": "local"}
        options = {"directConnection": True, "w": "majority", "timeoutMS": 5000, "serverMonitoringMode": "poll"}
        return MongoClient(host.ip, **options, **login)

    def command(self, host, name, **arguments):
        with self.connect(host) as client:
            return client.admin.command(name, **arguments)

    def write(self, host, number):
        with self.connect(host) as client:
            client.test.numbers.insert_one({"_id": number})

    def read(self, host):
        with self.connect(host) as client:
            return set(client.test.numbers.distinct("_id"))

    def check_replicas(self):
        hosts = self.cluster.hosts
        configs = [self.command(host, "replSetGetConfig")["config"] for host in hosts]
        assert len({config["settings"]["replicaSetId"] for config in configs}) == 1
        for config in configs:
            assert {it["host"]: it["votes"] for it in config["members"]} == {f"{host.ip}:27017": 1 for host in hosts}
