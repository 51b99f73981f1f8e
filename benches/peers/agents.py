"""What the measurement must know of an agent, and ours, by its HTTP API."""
import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time

from network import Net

UP = ("alive", "suspect")   # Serf hides suspicion (lists 'alive'), so nobody is charged for it


class Client:
    """One open connection to one agent's local API."""

    def members(self):
        """{name: 'alive'|'suspect'|'failed'|'left'|'leaving'|other}"""
        raise NotImplementedError

    def status(self, name):
        return self.members().get(name, "missing")

    def alive_count(self):
        return sum(s in UP for s in self.members().values())

    def sync(self, ip):
        """Exchanges the full state with the agent at `ip`, if the agent needs such help to converge."""

    def close(self):
        with contextlib.suppress(OSError):
            self.s.close()


class Adapter:
    """What the harness must know about an agent. Subclass it for a new one."""

    name = "?"
    api_port = 7373
    fail_re = None      # regex over the agent's log: group 1 = member just declared failed
    suspect_re = None   # likewise for suspicions (informative only)
    gone_means_left = False
    quiet_poll_s = 0    # polling interval until the first member reports a crash, if longer than the usual one

    def __init__(self, opt):
        self.opt = opt
        self.bin = os.path.abspath(opt.bin or self.find())

    def find(self):
        raise NotImplementedError

    def version(self):
        return ""

    def argv(self, node, ip, seeds, data):
        raise NotImplementedError

    def server_argv(self, node, ip, data):
        """The command of the server beside this node's agent; None if it has none."""

    def wait_servers(self, cluster):
        """Waits until every agent lists every server as up."""

    def scrape(self, cluster):
        """Reads what monitoring would, once."""

    def client(self, sock):
        """Client over a fresh, unconnected socket of the node's namespace (connects it)."""
        raise NotImplementedError

    def leave(self, cluster, i):
        """Starts a graceful leave of node i; must not block."""
        cluster.procs[i].send_signal(signal.SIGTERM)

    def bench(self, sock):
        """(connected socket, request bytes, function(buffer) -> length of one reply or None)"""
        raise NotImplementedError


class ChronikClient(Client):
    REQUEST = b"GET /v1/members HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"

    def __init__(self, s, port):
        self.s = s
        s.settimeout(2)
        s.connect(("127.0.0.1", port))
        s.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.f = s.makefile("rb", 65536)

    def members(self):
        return {m["name"]: m["status"] for m in json.loads(self.get("/v1/members"))["members"]}

    def servers(self):
        """{name: 'up'|'silent'|None}"""
        return {m["name"]: m.get("server") for m in json.loads(self.get("/v1/members"))["members"]}

    def server(self, name):
        return self.servers().get(name)

    def wait_listed(self, name: str, wanted: bool, deadline: float) -> bool:
        """Follows /v1/servers with blocking queries until it lists `name`, or no longer does."""
        query = ""
        while time.monotonic() < deadline:
            listed = json.loads(self.get(f"/v1/servers{query}"))
            if any(server["name"] == name for server in listed["servers"]) == wanted:
                return True
            query = f"?index={listed['index']}&wait=1s"
        return False

    def decision(self):
        return json.loads(self.get("/v1/bootstrap"))["decision"]

    def get(self, path):
        self.s.sendall(self.REQUEST.replace(b"/v1/members", path.encode()))
        first = self.f.readline()
        if not first:
            raise ConnectionError("eof")
        n = 0
        while h := self.f.readline().strip().lower():
            if h.startswith(b"content-length:"):
                n = int(h.split(b":")[1])
        body = self.f.read(n)
        if b" 200" not in first:
            raise ConnectionError(first.decode("latin1").strip())
        return body


class ChronikAdapter(Adapter):
    """Ours: the members by `GET /v1/members`, a goodbye by SIGTERM, what it called failed from its log too."""

    name = "bare"
    fail_re = re.compile(r" name=(\S+) .* status=failed")
    suspect_re = re.compile(r" name=(\S+) .* status=suspect")
    gone_means_left = True

    def find(self):
        return shutil.which("chronik-agent") or sys.exit("chronik-agent is not in the PATH: say --bin FILE")

    def version(self):
        return subprocess.run([self.bin, "--version"], capture_output=True, text=True, timeout=5).stdout.strip()

    def argv(self, node, ip, seeds, data):
        a = [self.bin, "--node-name", node, "--bind", f"{ip}:{Net.PORT}", "--http",
             f"127.0.0.1:{self.api_port}", "--state-dir", data,
             "--log-level", "info,chronik_agent::members=debug"]
        if self.opt.probe_interval:
            a += ["--probe-interval", self.opt.probe_interval]
        return a + (["--join", ",".join(f"{s}:{Net.PORT}" for s in seeds)] if seeds else [])

    def client(self, sock):
        return ChronikClient(sock, self.api_port)

    def bench(self, sock):
        c = ChronikClient(sock, self.api_port)
        c.members()

        def size(buf):
            e = buf.find(b"\r\n\r\n")
            m = re.search(rb"(?i)content-length: *(\d+)", buf[:max(e, 0)])
            n = e + 4 + int(m[1]) if m else 0
            return n if m and len(buf) >= n else None
        return sock, c.REQUEST, size


class EquippedAdapter(ChronikAdapter):
    """Ours as in production: encrypted, scraped, and the first three drive a real etcd each. The others are observers."""

    name = "production"
    SERVERS = ("n0", "n1", "n2")

    def __init__(self, opt):
        super().__init__(opt)
        self.key = subprocess.run([self.bin, "keygen"], capture_output=True, check=True, timeout=5).stdout

    def argv(self, node, ip, seeds, data):
        with open(os.open(f"{data}.key", os.O_WRONLY | os.O_CREAT, 0o600), "wb") as f:
            f.write(self.key)
        role = ["--server", "etcd", "--bootstrap-expect", "3"] if node in self.SERVERS else ["--role", "observer"]
        return super().argv(node, ip, seeds, data) + ["--encrypt-key-file", f"{data}.key"] + role

    def server_argv(self, node, ip, data):
        if node in self.SERVERS:
            if not shutil.which("etcd"):
                sys.exit("--agent production: etcd is not in the PATH: install it")
            return [self.bin, "exec", "--http", f"127.0.0.1:{self.api_port}", "--", "etcd", "--data-dir", f"{data}.etcd",
                    "--listen-peer-urls", f"http://{ip}:2380"]

    def wait_servers(self, cluster):
        for name in self.SERVERS:
            if len(cluster.wait_status(range(cluster.n), name, {"up"}, 60, 0.1, "server")) < cluster.n:
                raise RuntimeError(f"the etcd of {name} is not up; log:\n" + cluster.tail(cluster.names.index(name)))

    def scrape(self, cluster):
        for i in range(cluster.n):
            if not cluster.ask(i, "get", "/metrics"):
                raise RuntimeError(f"{cluster.names[i]} shows no metrics; log:\n" + cluster.tail(i))
        members = json.loads(cluster.ask(cluster.n - 1, "get", "/v1/members"))["members"]
        if sum(m.get("server") == "up" for m in members) != len(self.SERVERS):
            raise RuntimeError("not every etcd is up; log:\n" + cluster.tail(0))
