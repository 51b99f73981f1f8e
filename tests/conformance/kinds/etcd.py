"""etcd, with etcdctl as the client."""

import json
import shutil

from cluster import Kind
from hosts import shell


class Server(Kind):
    data_dir = "/var/lib/etcd"
    recovery = "restart"
    can_move = True

    def etcdctl(self, host, arguments):
        program = shutil.which("etcdctl", path=host.env["PATH"])
        return shell(f"{program} --endpoints=http://{host.ip}:2379 --command-timeout=3s {arguments}")

    def write(self, host, number):
        self.etcdctl(host, f"put key-{number} {number}")

    def read(self, host):
        return set(map(int, self.etcdctl(host, "get --prefix key- --print-value-only").split()))

    def check_replicas(self):
        members = json.loads(self.etcdctl(self.cluster.hosts[0], "member list -w json"))["members"]
        voters = sorted(member["name"] for member in members if not member.get("isLearner"))
        assert voters == sorted(host.name for host in self.cluster.hosts)
