"""Measures what one tag change costs a server that has many blocking queries or event streams."""

import contextlib
import itertools
import selectors
import socket
import statistics
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from cpu_costs import cpu_ms, idle_millicores
from fleet_servers import TIMEOUT_S, Chronik, Consul, HttpClient, Serf

now = time.monotonic

WATCHERS = 500
STREAMS = 100
CHANGES = 3
# Time for a server to read the blocking queries.
PARKING_S = 0.3
# A change has ended once its streams have been quiet for this long.
QUIET_S = 0.5
# chronik-agent may gather changes for a second before it shows them.
GATHERING_S = 1.1
TAG_VALUES = (f"changed-{number:04}" for number in itertools.count())


@dataclass(frozen=True)
class StreamCost:
    cpu_ms: float
    bytes_per_client: float


def watch_cpu_ms(server: Chronik | Consul, path: str, changes: int = CHANGES) -> float:
    """Returns the CPU time of one cycle: all clients send their query, a tag changes, and all read their answer."""
    header = "X-Chronik-Index" if isinstance(server, Chronik) else "X-Consul-Index"
    separator = "&" if "?" in path else "?"
    clients = [HttpClient(server.addr) for _ in range(WATCHERS)]

    def cycle(index: str) -> None:
        query = f"{path}{separator}index={index}&wait=1m"
        for client in clients:
            client.begin(query)
        time.sleep(PARKING_S)
        server.set_tag(next(TAG_VALUES))

        for client in clients:
            client.finish(query)
            if client.headers[header] == index:
                message = f"a watcher of {path} has seen no change"
                raise RuntimeError(message)

    samples = []
    with contextlib.ExitStack() as stack:
        for client in clients:
            stack.callback(client.connection.close)
        for _ in range(changes):
            server.http.get(path)
            samples.append(cpu_ms(server.pid, partial(cycle, server.http.headers[header])))
    return statistics.median(samples)


def stream_cost(server: Chronik | Serf) -> StreamCost:
    """Returns the costs of one change, beyond idle."""
    with contextlib.ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        for _ in range(STREAMS):
            selector.register(stream := open_stream(stack, server), selectors.EVENT_READ, stream)

        # The first change also reads the streams' initial state.
        follow_change(server, selector)
        idle = idle_millicores(server.pid)

        received: list[int] = []
        samples = [
            net_cpu_ms(server.pid, idle, lambda: received.append(follow_change(server, selector)))
            for _ in range(CHANGES)
        ]
    return StreamCost(statistics.median(samples), statistics.median(received) / STREAMS)


def change_tag(agent: Chronik) -> None:
    """Changes a tag, and waits until answers show it. Asking for one would fill the agent's caches."""
    agent.set_tag(next(TAG_VALUES))
    time.sleep(GATHERING_S)


def net_cpu_ms(pid: int, idle: float, action: Callable[[], None]) -> float:
    """Returns the CPU time during `action`, less the `idle` millicores."""
    began = now()
    used = cpu_ms(pid, action)
    return max(0, used - idle * (now() - began))


def open_stream(stack: contextlib.ExitStack, server: Chronik | Serf) -> socket.socket:
    if isinstance(server, Serf):
        client = stack.enter_context(contextlib.closing(server.connect()))
        client.call("stream", {"Type": "*"})
        return client.s

    ip, port = server.addr.split(":")
    stream = stack.enter_context(socket.create_connection((ip, int(port))))
    stream.sendall(b"GET /v1/events HTTP/1.1\r\nHost: localhost\r\n\r\n")
    return stream


def follow_change(server: Chronik | Serf, selector: selectors.BaseSelector) -> int:
    """Changes a tag, reads until every stream has shown it and is quiet, and returns the bytes of all streams."""
    value = next(TAG_VALUES).encode()
    server.set_tag(value.decode())

    # The last bytes of each stream that has not shown the value, which two reads may split.
    tails = {key.fd: b"" for key in selector.get_map().values()}
    received = 0
    deadline = now() + TIMEOUT_S
    while (ready := selector.select(QUIET_S)) or tails:
        for key, _ in ready:
            data = key.data.recv(1 << 18)
            if not data:
                message = f"{server.name} has closed a stream"
                raise RuntimeError(message)
            received += len(data)

            if key.fd in tails:
                text = tails.pop(key.fd) + data
                if value not in text:
                    tails[key.fd] = text[-len(value) :]

        if now() > deadline:
            message = f"{len(tails)} streams of {server.name} have not shown a change"
            raise RuntimeError(message)
    return received
