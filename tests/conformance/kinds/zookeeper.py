"""ZooKeeper, and a minimal client that talks to exactly one server."""

import io
import socket
import ssl
import struct
from contextlib import closing
from pathlib import Path

from cluster import Kind

CREATE, GET_CHILDREN, SYNC = 1, 8, 9
ALL_PERMISSIONS = 31


def integer(value):
    return struct.pack(">i", value)


def prefixed(data):
    return integer(len(data)) + data


def read_prefixed(stream):
    head = stream.read(4)
    assert len(head) == 4, "the connection was closed"
    return stream.read(int.from_bytes(head))


class Session:
    def __init__(self, connection):
        with connection:
            self.stream = connection.makefile("rwb")
        # Protocol version, last transaction, timeout, session id and session password.
        self.exchange(struct.pack(">iqiq", 0, 0, 10_000, 0) + prefixed(bytes(16)))

    def exchange(self, frame):
        self.stream.write(prefixed(frame))
        self.stream.flush()
        return read_prefixed(self.stream)

    def request(self, operation, path, arguments=b""):
        reply = self.exchange(integer(1) + integer(operation) + prefixed(path.encode()) + arguments)
        assert reply[12:16] == integer(0), f"{path}: {reply}"
        return io.BytesIO(reply[16:])

    def close(self):
        self.stream.close()


class Server(Kind):
    data_dir = "/var/lib/zookeeper"
    recovery = "restart"
    can_move = True

    def __init__(self, cluster):
        super().__init__(cluster)
        ca, certificate, key = cluster.certificate("app", "client-ca")
        self.tls = ssl.create_default_context(cafile=ca)
        self.tls.load_cert_chain(certificate, key)
        self.client_tls, self.sessions = self.secure, {}

    def provision(self, host):
        host.env["JAVA_TOOL_OPTIONS"] = "-Xmx128m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData"
        if self.cluster.version.packages:
            # Debian's jars refer to each other by absolute path.
            host.check(f"mount --bind {self.cluster.version.prefix}/usr/share/java /usr/share/java")
        for name, authority in (("server", "client-ca"), ("agent", "client-ca"), ("quorum", "quorum-ca")):
            ca, cert, key = (Path(file).read_text() for file in self.cluster.certificate(name, authority, host=host))
            files = {f"{authority}.pem": ca, f"{name}.pem": cert, f"{name}.key": key, f"{name}-store.pem": key + cert}
            for file, text in files.items():
                host.write(f"/etc/zookeeper/{file}", text, 0o600)

    def connect(self, host):
        connection = socket.create_connection((host.ip, 2181), timeout=5)
        return self.tls.wrap_socket(connection, server_hostname=host.ip) if self.client_tls else connection

    def write(self, host, number):
        # A session is reused only after a success.
        session = self.sessions.pop(host, None) or Session(self.connect(host))
        scheme, identity = (b"x509", b"CN=app") if self.client_tls else (b"world", b"anyone")
        acl = integer(1) + integer(ALL_PERMISSIONS) + prefixed(scheme) + prefixed(identity)
        session.request(CREATE, f"/{number}", prefixed(b"") + acl + integer(0))
        self.sessions[host] = session

    def read(self, host):
        with closing(Session(self.connect(host))) as session:
            session.request(SYNC, "/")
            reply = session.request(GET_CHILDREN, "/", b"\0")
        names = [read_prefixed(reply) for _ in range(int.from_bytes(reply.read(4)))]
        return {int(name) for name in names if name.isdigit()}

    def check_replicas(self):
        for host in self.cluster.hosts:
            with self.connect(host) as connection, connection.makefile() as reply:
                connection.sendall(b"conf")
                lines = reply.read().splitlines()
            voters = {line.split("=")[1].split(":")[0] for line in lines if ":participant" in line}
            assert voters == {host.ip for host in self.cluster.hosts}, lines
            assert ("clientPort=-1" in lines) == self.client_tls, lines
