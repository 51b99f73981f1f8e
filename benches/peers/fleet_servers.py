"""One chronik-agent, one Serf and one Consul, each of which lists the same number of mostly synthetic members.

They listen on fixed loopback ports, so they need a network namespace of their own.
"""

import contextlib
import http.client
import json
import os
import select
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any

from cluster import _pdeath
from cpu_costs import idle_millicores
from serf import SerfClient, mp_pack, mp_read

TIMEOUT_S = 120
MAX_SETTLE_S = 15
SETTLED_MILLICORES = 30
TAG = "release"
WEB_PORT = 8080
# As in benches/synthetic/fleet.rs.
ZONES = ["eu-central-1a", "eu-central-1b", "eu-central-1c"]
REAL_SERFS = 3
SERF_GOSSIP_PORT = 7957
SERF_RPC_PORT = 7373
# Fewer than fit into a socket's buffer.
SERF_BATCH = 100
CONSUL_DNS = ("127.0.0.1", 8653)


@dataclass(frozen=True)
class Host:
    """A web server like the synthetic members of chronik-agent."""

    number: int

    @property
    def ip(self) -> str:
        return f"127.0.{1 + self.number // 250}.{1 + self.number % 250}"

    @property
    def name(self) -> str:
        return f"ip-{self.ip.replace('.', '-')}.eu-central-1.compute.internal"

    @property
    def tags(self) -> dict[str, str]:
        zone = ZONES[self.number % len(ZONES)]
        instance = f"aws:i-{self.number:017x}"
        return {"zone": zone, "env": "production", TAG: "web-1.41.0", "instance": instance, "seeds": "5f3a9c1e"}


class HttpClient:
    """One connection, which is opened again if the server has closed it."""

    def __init__(self, addr: str) -> None:
        self.connection = http.client.HTTPConnection(addr, timeout=TIMEOUT_S)
        self.headers = http.client.HTTPMessage()

    def get(self, path: str, etag: str | None = None) -> bytes:
        if etag:
            return self.call("GET", path, None, {"If-None-Match": etag}, HTTPStatus.NOT_MODIFIED)
        return self.call("GET", path, None, {}, HTTPStatus.OK)

    def send(self, method: str, path: str, body: object) -> bytes:
        return self.call(method, path, json.dumps(body).encode(), {"Content-Type": "application/json"}, HTTPStatus.OK)

    def begin(self, path: str) -> None:
        """Sends a GET request, whose answer `finish` reads."""
        if self.connection.sock and is_readable(self.connection.sock):
            self.connection.close()
        self.connection.request("GET", path)

    def finish(self, path: str) -> bytes:
        try:
            return self._read(f"GET {path}", self.connection.getresponse(), HTTPStatus.OK)
        except ConnectionError:
            self.connection.close()
            return self.get(path)

    def call(self, method: str, path: str, body: bytes | None, headers: dict[str, str], expected: int) -> bytes:
        try:
            self.connection.request(method, path, body, headers)
            response = self.connection.getresponse()
        except ConnectionError:
            self.connection.close()
            self.connection.request(method, path, body, headers)
            response = self.connection.getresponse()
        return self._read(f"{method} {path}", response, expected)

    def _read(self, request: str, response: http.client.HTTPResponse, expected: int) -> bytes:
        self.headers = response.headers
        content = response.read()
        # After a costly request has stalled the agent, its health check fails. That answer takes the same work.
        is_unhealthy = response.status == HTTPStatus.SERVICE_UNAVAILABLE and request.startswith("GET /v1/health?for=")
        if response.status != expected and not is_unhealthy:
            message = f"{request} has status {response.status}: {content[:300]!r}"
            raise RuntimeError(message)
        return content


class Chronik:
    """A voter among the peers of `benches/synthetic --serve`."""

    name = "chronik-agent"

    def __init__(self, stack: contextlib.ExitStack, synthetic: str, binary: str, size: int) -> None:
        environment = os.environ | {"CHRONIK_AGENT": binary}
        words = [synthetic, f"--serve={size}"]
        fleet = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment)
        # This closes its input, so that it stops the agent.
        self.fleet = stack.enter_context(fleet)

        agent = self._read()
        self.pid: int = agent["pid"]
        self.addr: str = agent["http"]
        ip, port = agent["dns"].split(":")
        self.dns = (ip, int(port))
        self.http = HttpClient(self.addr)
        wait_until(lambda: len(json.loads(self.http.get("/v1/servers?endpoint=web"))["servers"]) == size, "the agent")
        self.settle()

    def settle(self) -> None:
        """Waits until the agent has finished gossiping about the members that have joined or failed."""
        deadline = time.monotonic() + MAX_SETTLE_S
        while idle_millicores(self.pid) > SETTLED_MILLICORES and time.monotonic() < deadline:
            pass

    def wait_for_quorum(self) -> None:
        """An agent that a costly request has stalled has none for a while, and some routes then fail."""
        wait_until(lambda: json.loads(self.http.get("/v1/quorum"))["has_quorum"], "the agent's quorum")

    def set_tag(self, value: str) -> None:
        self.http.send("POST", "/v1/config/set", {"tags": {TAG: value}})

    def lose_zone(self) -> int:
        """Silences a third of the members, and returns the number that the agent then lists as failed."""
        self._write("lose-zone")
        failed = self._read()["failed"]
        self.settle()
        return failed

    @contextlib.contextmanager
    def pinged(self, waits: list[float]) -> Iterator[None]:
        """Has a member ping the agent during the block, and appends its longest wait in seconds."""
        self._write("ping")
        try:
            yield
        finally:
            self._write("stop")
            waits.append(self._read()["longest_s"])

    def _write(self, line: str) -> None:
        print(line, file=self.fleet.stdin, flush=True)

    def _read(self) -> Any:
        line = self.fleet.stdout.readline() if self.fleet.stdout else ""
        if not line:
            message = "the synthetic fleet has stopped"
            raise RuntimeError(message)
        return json.loads(line)


class Serf:
    """Three real agents without a key. The other members never answer, which the profile `wan` tolerates for minutes."""

    name = "Serf"

    def __init__(self, stack: contextlib.ExitStack, size: int) -> None:
        self.pid = self._start(stack, Host(0))
        self.rpc = stack.enter_context(contextlib.closing(self.connect()))
        for number in range(1, REAL_SERFS):
            self._start(stack, Host(number))

        for first in range(REAL_SERFS, size, SERF_BATCH):
            end = min(first + SERF_BATCH, size)
            self._announce(range(first, end))
            self._wait_for(end)
        self._wait_for(size)

    def connect(self) -> SerfClient:
        client = SerfClient(socket.socket(), SERF_RPC_PORT)
        client.s.settimeout(TIMEOUT_S)
        return client

    def set_tag(self, value: str) -> None:
        # The response would come only after the broadcast.
        with contextlib.closing(self.connect()) as client:
            client.s.sendall(mp_pack({"Command": "tags", "Seq": 2}) + mp_pack({"Tags": {TAG: value}}))

    def listing(self, filters: dict) -> Callable[[], None]:
        """Returns a request for the members. It decodes no answer, which takes far longer than sending one."""
        request = mp_pack({"Command": "members", "Seq": 1})
        if filters:
            request = mp_pack({"Command": "members-filtered", "Seq": 1}) + mp_pack(filters)
        length = 0

        def count(size: int) -> bytes:
            nonlocal length
            length += size
            return self.rpc.rd(size)

        def send() -> None:
            self.rpc.s.sendall(request)
            self.rpc.rd(length)

        # An answer has a header and a body. Later ones are as long, while the members stay the same.
        self.rpc.s.sendall(request)
        mp_read(count)
        mp_read(count)
        return send

    def _start(self, stack: contextlib.ExitStack, host: Host) -> int:
        port = SERF_RPC_PORT + host.number
        words = ["serf", "agent", f"-node={host.name}", f"-bind={host.ip}:{SERF_GOSSIP_PORT}", "-profile=wan"]
        words += [f"-rpc-addr=127.0.0.1:{port}", *(f"-tag={key}={value}" for key, value in host.tags.items())]
        if host.number:
            words.append(f"-join={Host(0).ip}:{SERF_GOSSIP_PORT}")

        pid = spawn(stack, words)
        wait_until(lambda: is_listening(port), "Serf")
        return pid

    def _announce(self, numbers: range) -> None:
        """Sends memberlist's message `alive` for each host."""
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            for host in map(Host, numbers):
                fields = {
                    "Incarnation": 1,
                    "Node": host.name,
                    "Addr": socket.inet_aton(host.ip),
                    "Port": SERF_GOSSIP_PORT,
                    "Meta": b"\xff" + mp_pack(host.tags | {"web": f"{host.ip}:{WEB_PORT}"}),
                    "Vsn": bytes([1, 5, 2, 2, 5, 4]),
                }
                sender.sendto(b"\x04" + mp_pack(fields), (Host(0).ip, SERF_GOSSIP_PORT))

    def _wait_for(self, count: int) -> None:
        wait_until(lambda: self.rpc.alive_count() >= count, "Serf")


class Consul:
    """One server in development mode, whose catalog has each host with the service `web`."""

    name = "Consul"
    addr = "127.0.0.1:8500"

    def __init__(self, stack: contextlib.ExitStack, size: int) -> None:
        settings = ["disable_update_check=true", "connect{enabled=false}", "limits{http_max_conns_per_client=2000}"]
        words = ["consul", "agent", "-dev", "-log-level=err", "-bind=127.0.0.1", f"-dns-port={CONSUL_DNS[1]}"]
        self.pid = spawn(stack, [*words, *(f"-hcl={setting}" for setting in settings)])
        self.http = HttpClient(self.addr)
        wait_until(lambda: is_listening(8500) and json.loads(self.http.get("/v1/status/leader")), "Consul")

        for number in range(size):
            self._register(Host(number), {})
        wait_until(self._is_healthy, "Consul")

    def set_tag(self, value: str) -> None:
        self._register(Host(0), {TAG: value})

    def _register(self, host: Host, changed: dict[str, str]) -> None:
        service = {"Service": "web", "Port": WEB_PORT}
        node = {"Node": host.name.split(".")[0], "Address": host.ip, "NodeMeta": host.tags | changed}
        self.http.send("PUT", "/v1/catalog/register", node | {"Service": service})

    def _is_healthy(self) -> bool:
        with contextlib.suppress(RuntimeError):
            return json.loads(self.http.get("/v1/operator/autopilot/health"))["Healthy"]
        return False


def spawn(stack: contextlib.ExitStack, words: list[str]) -> int:
    """Runs a program until `stack` closes, and returns its pid."""
    process = subprocess.Popen(words, stdout=subprocess.DEVNULL, preexec_fn=_pdeath)  # noqa: PLW1509
    stack.enter_context(process)
    stack.callback(process.kill)
    return process.pid


def is_listening(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def is_readable(connection: socket.socket) -> bool:
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return bool(poll.poll(0))


def wait_until(check: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not check():
        if time.monotonic() > deadline:
            message = f"{what} is not ready after {TIMEOUT_S} s"
            raise RuntimeError(message)
        time.sleep(0.1)
