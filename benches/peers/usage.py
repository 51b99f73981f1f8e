"""Counts a cluster's traffic, connections and CPU time from outside, at no cost to its agents."""

import ctypes
import json
import statistics
import subprocess
import time
from dataclasses import dataclass

from cluster import Cluster

libc = ctypes.CDLL(None)
# The priority puts this after the rules that drop packets.
CONNECTION_COUNTER = """table bridge usage {
    counter connections {}
    chain passing { type filter hook forward priority 10; tcp flags & (syn | ack) == syn counter name connections; }
}
"""


@dataclass(frozen=True)
class Usage:
    """The counters at one moment, or the difference between two such readings."""

    seconds: float
    bytes_by_host: list[int]
    cpu_by_pid: dict[int, float]
    connections: int

    @classmethod
    def read(cls, cluster: Cluster) -> "Usage":
        running = [process.pid for process in cluster.procs if process and process.poll() is None]
        listed = json.loads(nft(cluster, "--json", "list counter bridge usage connections"))
        return cls(
            seconds=time.monotonic(),
            bytes_by_host=[sent for sent, *_ in cluster.net.counters()],
            cpu_by_pid={pid: cpu_seconds(pid) for pid in running},
            connections=listed["nftables"][-1]["counter"]["packets"],
        )

    def __sub__(self, earlier: "Usage") -> "Usage":
        """Leaves out the CPU time of processes that have started or ended in between."""
        pids = self.cpu_by_pid.keys() & earlier.cpu_by_pid.keys()
        return Usage(
            seconds=self.seconds - earlier.seconds,
            bytes_by_host=[new - old for new, old in zip(self.bytes_by_host, earlier.bytes_by_host, strict=True)],
            cpu_by_pid={pid: self.cpu_by_pid[pid] - earlier.cpu_by_pid[pid] for pid in pids},
            connections=self.connections - earlier.connections,
        )

    @property
    def mean_bytes(self) -> float:
        return statistics.fmean(self.bytes_by_host)

    @property
    def mean_cpu_ms(self) -> float:
        return statistics.fmean(self.cpu_by_pid.values()) * 1000

    @property
    def bytes_per_s(self) -> float:
        return self.mean_bytes / self.seconds

    @property
    def millicores(self) -> float:
        return self.mean_cpu_ms / self.seconds


def count_connections(cluster: Cluster) -> None:
    """Starts counting the TCP connection attempts that reach another host."""
    nft(cluster, "--file", "-", rules=CONNECTION_COUNTER)


def nft(cluster: Cluster, *words: str, rules: str = "") -> str:
    with cluster.net.inside(cluster.net.hub):
        return subprocess.check_output(["nft", *words], input=rules, text=True)


def cpu_seconds(pid: int) -> float:
    """Unlike /proc, a process's clock is both exact and includes the threads that have ended."""
    clock = ctypes.c_int()
    if libc.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise ProcessLookupError(pid)
    return time.clock_gettime(clock.value)
