"""The fleet_* scenarios: discovery alone, while a fleet grows and when most of it is lost."""

import statistics
import time

from agents import UP, EquippedAdapter
from cluster import Cluster
from noise import rnd
from scenarios import Bench

now = time.monotonic
SEEDS = range(3)
# The members, and how many start per second. Two cores cannot start 200 of either agent faster.
GROWTH = ((50, 10), (200, 2))
IDLE_S = 30
LOSS_SIZE = 60
LOSS_CAP_S = 30


class DiscoveryAdapter(EquippedAdapter):
    """Ours with encryption and a bootstrap, but without etcd, whose traffic would be counted."""

    def argv(self, node: str, ip: str, seeds: list[str], data: str) -> list[str]:
        return [word for word in super().argv(node, ip, seeds, data) if word not in ("--server", "etcd")]

    def server_argv(self, *_: str) -> None:
        return None

    def wait_servers(self, _: Cluster) -> None:
        return None


class FleetBench:
    def __init__(self, bench: Bench) -> None:
        self.bench = bench
        self.adapter = DiscoveryAdapter(bench.opt) if bench.ad.name == "production" else bench.ad

    def fleet_join(self) -> None:
        """Measures the join of agents that start at once, with no etcd on the same cores."""
        self.bench.join("fleet_join", self.adapter)

    def fleet_growth(self) -> None:
        """Measures the costs per member until one second after the last start, and then at rest."""
        for size, rate in GROWTH:
            noise = self.bench.noise()
            with Cluster(self.adapter, size) as cluster:
                grow(cluster, rate)
                time.sleep(1)
                joined = costs(cluster)
                cluster.converge()
                time.sleep(IDLE_S)
                before, began = costs(cluster), now()
                time.sleep(IDLE_S)
                sent, cpu = ((new - old) / (now() - began) for old, new in zip(before, costs(cluster), strict=True))
                self.bench.emit(
                    "fleet_growth",
                    size,
                    noise,
                    starts_per_s=rate,
                    join_bytes=round(joined[0]),
                    join_cpu_s=rnd(joined[1]),
                    idle_Bps=round(sent),
                    idle_cpu_s_per_min=rnd(cpu * 60),
                    private_dirty_kB=statistics.median(cluster.mem(host)[2] for host in range(size)),
                    false_failed=len(cluster.log_events([0] * size)[0]),
                )

    def fleet_loss(self) -> None:
        """Measures the time until the seeds list only each other, after all other members crash or fall silent."""
        noise = self.bench.noise()
        crash, silent = self._lose(is_silent=False), self._lose(is_silent=True)
        self.bench.emit("fleet_loss", LOSS_SIZE, noise, cap_s=LOSS_CAP_S, crash_s=crash, silent_s=silent)

    def _lose(self, *, is_silent: bool) -> float | None:
        lost = range(len(SEEDS), LOSS_SIZE)
        with Cluster(self.adapter, LOSS_SIZE) as cluster:
            grow(cluster, 10)
            cluster.converge()
            time.sleep(self.bench.opt.settle_short)
            began = now()
            if is_silent:
                cluster.net.rules(isolate=lost)
            for host in lost:
                cluster.procs[host].kill()
            while (took := now() - began) < LOSS_CAP_S:
                if all(active(cluster, host) == set(cluster.names[: len(SEEDS)]) for host in SEEDS):
                    return round(took, 3)
                time.sleep(0.05)
        return None


def grow(cluster: Cluster, rate: float) -> None:
    for host in range(cluster.n):
        started = cluster.start(host, [cluster.net.ip(seed) for seed in SEEDS if seed != host])
        time.sleep(max(0, started + 1 / rate - now()))


def costs(cluster: Cluster) -> tuple[float, float]:
    """Returns the bytes that the average member has sent, and its seconds of CPU time."""
    sent = statistics.fmean(counters[0] for counters in cluster.net.counters())
    return sent, statistics.fmean(cluster.cpu(host)[1] for host in range(cluster.n))


def active(cluster: Cluster, host: int) -> set[str]:
    return {name for name, status in (cluster.ask(host, "members") or {}).items() if status in UP}
