"""etcd, with etcdctl as the client."""

import json
import shutil
from pathlib import Path
from urllib.parse import urlsplit

from cluster import Kind, without_tls
from hosts import shell


class Server(Kind):
    data_dir = "/var/lib/etcd"
    recovery = "restart"
    can_move = True
    secret = "root:s3cret: with a space"
    # An application's user. Unlike the agent's, it is not changed by a restore.
    client_login = "app:pa55word"
    # Before 3.6, these requests to a peer have no timeout, and the shutdown waits for them if its host has vanished.
    shutdown_bug = r"etcdserver\.get(Version|DowngradeEnabled)\("

    def __init__(self, cluster):
        super().__init__(cluster)
        self.scheme, self.client_flags = "http", ""
        self.expects_users, self.has_users = False, False
        if self.secure:
            # The client is root by its CommonName. The agent's CommonName is not a user, so it needs the password.
            ca, cert, key = cluster.certificate("root")
            self.scheme, self.client_flags = "https", f"--cacert={ca} --cert={cert} --key={key}"

    def commands(self):
        """test_tls.py runs the page's first commands with their TLS."""
        return without_tls(super().commands())

    def expect_users(self):
        """Gives the agents of all later hosts the password, for `Cluster.connect_client`."""
        self.expects_users = True

    def provision(self, host):
        if self.expects_users:
            host.commands["agent"] += " --server-secret-file /etc/chronik-agent/secret"
            # Each run of etcdctl logs in.
            host.commands["server"] += " --bcrypt-cost 4"
        if self.secure:
            self.install_certificate(host, "/etc/etcd/server")
            self.install_certificate(host, "/etc/etcd/peer", "peer-ca")
            self.install_certificate(host, "/etc/chronik-agent/agent")

    def install_certificate(self, host, stem, authority="ca", subject=None):
        sources = self.cluster.certificate(Path(stem).name, authority, subject, host)
        for source, target in zip(sources, (f"/etc/etcd/{authority}.pem", f"{stem}.pem", f"{stem}.key"), strict=True):
            host.write(target, Path(source).read_text(), 0o600)

    def initialize(self):
        if self.secure:
            self.enable_users()

    def enable_users(self):
        for command in (f"user add '{self.secret}'", "auth enable"):
            self.etcdctl(self.cluster.hosts[0], f"--command-timeout=60s {command}")
        if "--cert" not in self.client_flags:
            self.client_flags += f" --user='{self.secret}'"
        self.has_users = True

    def add_client_user(self):
        """Enables users, and adds the application's. It replaces root in a login by password."""
        for command in (f"user add {self.client_login}", "user grant-role app root"):
            self.etcdctl(self.cluster.hosts[0], f"--command-timeout=60s {command}")
        if not self.has_users:
            self.enable_users()
        self.client_flags = self.client_flags.replace(self.secret, self.client_login)

    def etcdctl(self, host, arguments):
        program = shutil.which("etcdctl", path=host.env["PATH"])
        flags = f"--endpoints={self.scheme}://{host.ip}:2379 --command-timeout=3s --dial-timeout=10s"
        # Some subcommands ignore --command-timeout.
        return shell(f"timeout 60 {program} {flags} {self.client_flags} {arguments}")

    def members(self, host):
        """Returns the members by IP address, according to the plain-text peer port of `host`."""
        members = json.loads(host.check("curl -sSf -m 5 http://127.0.0.1:2380/members"))
        assert members is not None, f"the etcd on {host} is still replaying its log"
        return {urlsplit(member["peerURLs"][0]).hostname: member for member in members}

    def voters(self, host):
        """Returns the hosts that vote, according to the etcd on `host`."""
        addresses = [ip for ip, member in self.members(host).items() if not member.get("isLearner")]
        return {it for it in self.cluster.all_hosts if it.ip in addresses}

    def calls(self, host, method):
        """Returns how often the etcd on `host` has been sent this gRPC method."""
        return host.metric(f'grpc_server_started_total{{grpc_method="{method}"', port=2379)

    def write(self, host, number):
        self.etcdctl(host, f"put key-{number} {number}")

    def read(self, host):
        return set(map(int, self.etcdctl(host, "get --prefix key- --print-value-only").split()))

    def check_replicas(self):
        members = json.loads(self.etcdctl(self.cluster.hosts[0], "member list -w json"))["members"]
        voters = sorted(member["name"] for member in members if not member.get("isLearner"))
        assert voters == sorted(host.name for host in self.cluster.hosts)
