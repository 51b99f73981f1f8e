"""Redis and Valkey with Sentinel. A write counts as acknowledged when WAIT reports that a replica has it."""

import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, BinaryIO

from cluster import Cluster, Kind
from hosts import Host

SERVER, SENTINEL = 6379, 26379
PASSWORD = 'it\'s a "p\\x41ss" #<ü>\\'


def read_reply(stream: BinaryIO) -> Any:
    line = stream.readline().decode().rstrip()
    assert line and line[0] != "-", line or "connection closed"
    if line[0] == "*":
        return [read_reply(stream) for _ in range(int(line[1:]))]
    if line[0] == "$":
        return None if line == "$-1" else stream.read(int(line[1:]) + 2)[:-2].decode()
    return int(line[1:]) if line[0] == ":" else line[1:]


class Server(Kind):
    data_dir = "/var/lib/redis"
    recovery = "running"
    master_name = "chronik"
    has_password = True
    has_sentinel_password = True

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        if self.secure:
            self.secret = f"agent\n{PASSWORD}"
            ca, certificate, key = cluster.certificate("client")
            self.tls = ssl.create_default_context(cafile=ca)
            self.tls.load_cert_chain(certificate, key)

    def provision(self, host: Host) -> None:
        if self.cluster.version.name == "valkey":
            host.edit("server", "redis-server", "valkey-server")
            host.edit("companion", "redis-sentinel", "valkey-sentinel")
        if self.secure:
            self.install_certificate(host)

    def install_certificate(self, host: Host) -> None:
        files = self.cluster.certificate("redis", host=host)
        for name, file in zip(("ca.pem", "host.pem", "host.key"), files, strict=True):
            host.write(f"/etc/redis/tls/{name}", Path(file).read_text(), 0o600)

    @contextmanager
    def connect(self, host: Host, port: int = SERVER, timeout: float = 5) -> Iterator[Callable[..., Any]]:
        """Yields a function that runs a command on an authenticated connection."""
        with ExitStack() as stack:
            connection = stack.enter_context(socket.create_connection((host.ip, port), timeout))
            if self.secure:
                connection = stack.enter_context(self.tls.wrap_socket(connection, server_hostname=host.ip))
            stream = stack.enter_context(connection.makefile("rb"))

            def call(*command: object) -> Any:
                words = [str(word).encode() for word in command]
                connection.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in words))
                return read_reply(stream)

            if self.has_password and (port == SERVER or self.has_sentinel_password):
                call("AUTH", *self.secret.splitlines())
            yield call

    def call(self, host: Host, *command: object) -> Any:
        with self.connect(host, SENTINEL if command[0] == "SENTINEL" else SERVER) as call:
            return call(*command)

    def write(self, host: Host, number: int) -> None:
        with self.connect(host) as call:
            # A transaction, because Redis applies the default user's ACL when it replays one after a restart.
            for command in (["MULTI"], ["SADD", "numbers", number], ["INCR", "writes"], ["EXEC"]):
                call(*command)
            assert call("WAIT", 1, 1000) >= 1, "no replica confirmed the write"

    def read(self, host: Host) -> set[int]:
        return set(map(int, self.call(host, "SMEMBERS", "numbers")))

    def check_replicas(self) -> None:
        roles = {host.ip: self.call(host, "ROLE") for host in self.cluster.hosts}
        masters = [ip for ip, role in roles.items() if role[0] == "master"]
        assert len(masters) == 1, roles
        for host in self.cluster.hosts:
            assert host.ip in masters or roles[host.ip][1:4] == [masters[0], SERVER, "connected"], roles
            for listing, excluded in (("REPLICAS", masters[0]), ("SENTINELS", host.ip)):
                instances = self.call(host, "SENTINEL", listing, self.master_name)
                known = [fields[fields.index("ip") + 1] for fields in instances]
                assert sorted(known) == sorted(set(roles) - {excluded}), f"{host}: {listing} {known}"
