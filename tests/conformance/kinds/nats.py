"""NATS with JetStream, and a minimal client that talks to exactly one server."""

import base64
import json
import socket
import ssl
import time
import uuid
from contextlib import ExitStack, contextmanager
from pathlib import Path

from cluster import Kind
from hosts import REPO, eventually


@contextmanager
def connect(address, timeout=3, tls=None, login=None):
    """Yields a function that sends a request and returns its successful reply."""
    with ExitStack() as cleanup:
        connection = cleanup.enter_context(socket.create_connection((address, 4222), timeout))
        with connection.makefile("rb") as greeting:
            info = greeting.readline()
        if b'"tls_required":true' in info:
            connection = cleanup.enter_context(tls.wrap_socket(connection, server_hostname=address))
        replies, inbox = cleanup.enter_context(connection.makefile("rb")), uuid.uuid4().hex
        options = {"verbose": False} | (login or {})
        connection.sendall(f"CONNECT {json.dumps(options)}\r\nSUB {inbox} 1\r\n".encode())

        def request(subject, body=None):
            text = "" if body is None else json.dumps(body)
            connection.sendall(f"PUB {subject} {inbox} {len(text)}\r\n{text}\r\n".encode())
            while not (line := replies.readline()).startswith(b"MSG "):
                assert line and not line.startswith(b"-ERR"), line
                if line.startswith(b"PING"):
                    connection.sendall(b"PONG\r\n")
            reply = json.loads(replies.read(int(line.split()[-1]) + 2))
            assert "error" not in reply, reply
            return reply

        yield request


class Server(Kind):
    data_dir = "/var/lib/nats"
    has_password = True

    def __init__(self, cluster):
        super().__init__(cluster)
        ca, certificate, key = cluster.certificate("app", "client-ca")
        self.tls = ssl.create_default_context(cafile=ca)
        self.tls.load_cert_chain(certificate, key)

    def provision(self, host):
        if not self.secure:
            return
        host.env["NATS_APP_PASSWORD"] = self.secret
        for name, authority in (("server", "client-ca"), ("agent", "client-ca"), ("route", "route-ca")):
            files = self.cluster.certificate(name, authority, host=host)
            for target, source in zip((f"{authority}.pem", f"{name}.pem", f"{name}.key"), files, strict=True):
                host.write(f"/etc/nats/{target}", Path(source).read_text(), 0o600)
        for name in ("nats.conf", "routes.conf"):
            host.write(f"/etc/nats/{name}", (REPO / "examples/nats-tls" / name).read_text())
        if self.cluster.version.source == "system":
            self.remove_import(host)

    def remove_password(self, host):
        """Takes the secret away from the host's agent, and makes the client anonymous."""
        host.edit("agent", "--server-secret-file /etc/chronik-agent/secret", "")
        self.has_password = False

    def remove_import(self, host):
        """Takes away the agent's access to the account's list of streams, as NATS 2.9 requires."""
        lines = host.path("/etc/nats/nats.conf").read_text().splitlines(keepends=True)
        host.write("/etc/nats/nats.conf", "".join(line for line in lines if "STREAM.NAMES" not in line))

    def connect(self, host, user="app"):
        return connect(host.ip, tls=self.tls, login={"user": user, "pass": self.secret} if self.has_password else None)

    def request(self, subject, body=None, host=None):
        """Retries a request at `host`, or else the newest, until it succeeds."""

        def attempt():
            with self.connect(host or self.cluster.hosts[-1]) as request:
                return request(subject, body)

        return eventually(attempt, errors=self.errors)

    def initialize(self):
        self.request("$JS.API.STREAM.CREATE.S", {"name": "S", "num_replicas": self.replica_count or self.cluster.size})
        config = {"durable_name": "C", "ack_policy": "explicit"}
        self.request("$JS.API.CONSUMER.DURABLE.CREATE.S.C", {"stream_name": "S", "config": config})

    def work_around(self, host, problem):
        """Restarts the consumer's leader if it runs NATS 2.9 and keeps omitting a replica or leaving one behind."""
        if "consumer C" not in problem or not host.api("/v1/self")["driver"]["version"].startswith("2.9."):
            return
        for _ in range(15):
            group = self.request("$JS.API.CONSUMER.INFO.S.C", host=host)["cluster"]
            current = 1 + sum(peer["current"] for peer in group.get("replicas", []))
            if "leader" not in group or current >= self.cluster.size:
                return
            time.sleep(1)
        if leader := self.hosts_by_server_name(host).get(group["leader"]):
            leader.stop("server")
            leader.start()

    def write(self, host, number):
        with self.connect(host) as request:
            assert request("S", number)["seq"]

    def read(self, host, stream="S"):
        with self.connect(host) as request:
            last = request(f"$JS.API.STREAM.INFO.{stream}")["state"]["last_seq"]
            replies = (request(f"$JS.API.STREAM.MSG.GET.{stream}", {"seq": seq}) for seq in range(1, last + 1))
            return {int(base64.b64decode(reply["message"]["data"])) for reply in replies}

    def write_unreplicated(self, count):
        first = self.cluster.hosts[0]
        hosts = self.hosts_by_server_name(first)
        holder = self.request("$JS.API.STREAM.CREATE.ONE", {"name": "ONE"}, first)["cluster"]["leader"]
        for number in range(count):
            self.request("ONE", number, first)
        return hosts[holder]

    def read_unreplicated(self, host):
        return self.read(host, "ONE")

    def server_name(self, host):
        return next(member["member"] for member in host.api("/v1/voters")["members"] if member["name"] == host.name)

    def hosts_by_server_name(self, observer):
        members = observer.api("/v1/voters")["members"]
        return {it["member"]: host for it in members for host in self.cluster.hosts if host.name == it["name"]}

    def check_replicas(self):
        for subject in ("$JS.API.STREAM.INFO.S", "$JS.API.CONSUMER.INFO.S.C"):
            group = self.request(subject)["cluster"]
            copies = {group.get("leader"): True} | {peer["name"]: peer["current"] for peer in group.get("replicas", [])}
            assert copies == {self.server_name(host): True for host in self.cluster.hosts}, group
