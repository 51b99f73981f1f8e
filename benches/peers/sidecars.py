"""Both agents as sidecars of a web server, with the operations that the storm scenario needs."""

import contextlib
import http.client
import json
import selectors
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from agents import UP
from cluster import Cluster
from fleet import DiscoveryAdapter
from serf import SerfAdapter, mp_pack

WEB_PORT = 8080
TAG = "release"
EVENT = "deploy"
TIMEOUT_S = 30
# The harness runs this many nice levels above the agents, so that it keeps its schedule while they saturate the machine.
HARNESS_PRIORITY = 15
AT_NORMAL_PRIORITY = ["nice", "-n", str(HARNESS_PRIORITY)]


class ChronikSidecar(DiscoveryAdapter):
    """Ours with the default role and log level. The three seeds bootstrap."""

    start_tag: str | None = None

    def argv(self, node: str, ip: str, seeds: list[str], data: str) -> list[str]:
        key = Path(f"{data}.key")
        key.touch(0o600)
        key.write_bytes(self.key)

        words = [self.bin, f"--node-name={node}", f"--bind={ip}", f"--http=127.0.0.1:{self.api_port}"]
        words += [f"--state-dir={data}", f"--retry-join={','.join(seeds)}", f"--encrypt-key-file={key}"]
        words += [f"--endpoint=web=:{WEB_PORT}"]
        if node in self.SERVERS:
            words += ["--bootstrap-expect=3", "--replace-voters"]
        if self.start_tag:
            words += [f"--tag={TAG}={self.start_tag}"]
        return AT_NORMAL_PRIORITY + words

    def is_bootstrapped(self, cluster: Cluster, host: int) -> bool:
        return self._call(cluster, host, "/v1/quorum")["has_quorum"]

    def set_tag(self, cluster: Cluster, host: int, value: str) -> None:
        self._call(cluster, host, "/v1/config/set", {"tags": {TAG: value}})

    def count_tagged(self, cluster: Cluster, host: int, value: str) -> int:
        members = self._call(cluster, host, f"/v1/members?tag={TAG}={value}")["members"]
        return sum(member["status"] in UP for member in members)

    def send_event(self, cluster: Cluster, host: int, payload: str) -> None:
        self._call(cluster, host, "/v1/events", {"name": EVENT, "payload": payload})

    def has_event(self, cluster: Cluster, host: int) -> bool:
        return any(notice["event"] == "user" for notice in self._call(cluster, host, "/v1/notices")["notices"])

    def _call(self, cluster: Cluster, host: int, path: str, body: dict | None = None) -> Any:
        connection = http.client.HTTPConnection("127.0.0.1", self.api_port, timeout=TIMEOUT_S)
        with cluster.net.inside(cluster.net.ns[host]), contextlib.closing(connection):
            if body:
                connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
            else:
                connection.request("GET", path)
            response = connection.getresponse()
            text = response.read().decode()

        if response.status >= http.client.BAD_REQUEST:
            message = f"{path} on {cluster.names[host]}: {text}"
            raise RuntimeError(message)
        return json.loads(text)


class SerfSidecar(SerfAdapter):
    start_tag: str | None = None

    def argv(self, node: str, ip: str, seeds: list[str], data: str) -> list[str]:
        # The default limit of 512 bytes includes the event's name and encoding.
        config = Path(f"{data}.json")
        tags = {TAG: self.start_tag} if self.start_tag else {}
        config.write_text(json.dumps({"user_event_size_limit": 1024, "tags": tags}))
        return [*AT_NORMAL_PRIORITY, *super().argv(node, ip, seeds, data), f"-config-file={config}"]

    def is_bootstrapped(self, _cluster: Cluster, _host: int) -> bool:
        return True

    def set_tag(self, cluster: Cluster, host: int, value: str) -> None:
        # The response would come only after the broadcast.
        with contextlib.closing(self.client(cluster.net.socket(host))) as client:
            client.s.sendall(mp_pack({"Command": "tags", "Seq": 2}) + mp_pack({"Tags": {TAG: value}}))

    def count_tagged(self, cluster: Cluster, host: int, value: str) -> int:
        query = {"Tags": {TAG: value}, "Status": "alive", "Name": ""}
        response = cluster.ask(host, "call", "members-filtered", query, True) or {}
        return len(response.get("Members") or [])

    def send_event(self, cluster: Cluster, host: int, payload: str) -> None:
        cluster.client(host).call("event", {"Name": EVENT, "Payload": payload, "Coalesce": False})

    def has_event(self, cluster: Cluster, host: int) -> bool:
        return f"Received event: user-event: {EVENT}" in Path(cluster.logfile(host)).read_text()


@contextlib.contextmanager
def web_servers(cluster: Cluster) -> Iterator[None]:
    """Accepts connections to every host's endpoint, which chronik-agent checks."""
    stopped = threading.Event()

    def accept(selector: selectors.BaseSelector) -> None:
        while not stopped.is_set():
            for key, _ in selector.select(0.2):
                with contextlib.suppress(OSError):
                    key.data.accept()[0].close()

    with contextlib.ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        for namespace in cluster.net.ns:
            with cluster.net.inside(namespace):
                listener = stack.enter_context(socket.create_server(("", WEB_PORT)))
            listener.setblocking(False)
            selector.register(listener, selectors.EVENT_READ, listener)

        thread = threading.Thread(target=accept, args=[selector])
        thread.start()
        stack.callback(thread.join)
        stack.callback(stopped.set)
        yield
