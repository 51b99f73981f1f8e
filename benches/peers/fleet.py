"""The fleet_* scenarios: discovery alone, while a fleet grows, is replaced, or loses most of its hosts."""

import contextlib
import copy
import statistics
import time
from collections.abc import Sequence

from agents import UP, Adapter, EquippedAdapter
from cluster import Cluster
from noise import rnd
from scenarios import Bench
from serf import SerfAdapter

now = time.monotonic
SEEDS = range(3)
STARTS_PER_S = 10
SMALL_SIZE = 50
SMALL_RUNS = 5
LARGE_SIZE = 200
# At this rate, two cores are not the limit for either agent.
LARGE_STARTS_PER_S = 2
UNMEASURED_STARTS_PER_S = 4
REPLACED_SIZE = 20
REPLACEMENTS = 300
REPLACEMENTS_PER_S = 2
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
        """Measures the costs per member until one second after the last start."""
        self._grow_small_fleet()
        self._grow_large_fleet()

    def _grow_small_fleet(self) -> None:
        noise = self.bench.noise()
        hosts = range(SMALL_SIZE)

        runs = []
        for _ in range(SMALL_RUNS):
            with Cluster(self.adapter, SMALL_SIZE) as cluster:
                runs.append(growth_costs(cluster, hosts, STARTS_PER_S))
                cluster.converge()

        self.bench.emit("fleet_growth", SMALL_SIZE, noise, starts_per_s=STARTS_PER_S, reps=runs)

    def _grow_large_fleet(self) -> None:
        noise = self.bench.noise()
        hosts = range(LARGE_SIZE)

        with Cluster(self.adapter, LARGE_SIZE) as cluster:
            figures = growth_costs(cluster, hosts, LARGE_STARTS_PER_S)
            cluster.converge()
            figures["false_failed"] = len(cluster.log_events([0] * LARGE_SIZE)[0])

        self.bench.emit("fleet_growth", LARGE_SIZE, noise, starts_per_s=LARGE_STARTS_PER_S, **figures)

    def fleet_idle(self) -> None:
        """Measures Serf and ours at rest over the same seconds, because a machine's speed drifts within minutes."""
        options = copy.copy(self.bench.opt)
        options.bin = None
        adapters: dict[str, Adapter] = {"serf": SerfAdapter(options)}
        if options.baseline:
            options.bin = options.baseline
            adapters["installed"] = DiscoveryAdapter(options)
        adapters[self.adapter.name] = self.adapter

        noise = self.bench.noise()
        hosts = range(LARGE_SIZE)
        with contextlib.ExitStack() as stack:
            # Fleets that grow together would overload the machine.
            clusters = []
            for adapter in adapters.values():
                cluster = stack.enter_context(Cluster(adapter, LARGE_SIZE))
                grow(cluster, hosts, UNMEASURED_STARTS_PER_S)
                cluster.converge()
                clusters.append(cluster)

            results = idle_costs(clusters, hosts)

        for (name, adapter), figures in zip(adapters.items(), results, strict=True):
            self.bench.emit("fleet_idle", LARGE_SIZE, noise, agent=name, version=adapter.version(), **figures)

    def fleet_replacements(self) -> None:
        """Measures the costs at rest before and after many members have left for successors at new addresses."""
        noise = self.bench.noise()
        hosts = list(range(REPLACED_SIZE))

        with Cluster(self.adapter, REPLACED_SIZE + REPLACEMENTS) as cluster:
            grow(cluster, hosts, STARTS_PER_S)
            [before] = idle_costs([cluster], hosts)

            for successor in range(REPLACED_SIZE, cluster.n):
                oldest = hosts.pop(len(SEEDS))
                self.adapter.leave(cluster, oldest)
                grow(cluster, [successor], REPLACEMENTS_PER_S)
                hosts.append(successor)

            [after] = idle_costs([cluster], hosts)
            listed = active(cluster, SEEDS[0])
            if listed != {cluster.names[host] for host in hosts}:
                message = f"after the replacements, the first seed lists {sorted(listed)}"
                raise RuntimeError(message)

        self.bench.emit("fleet_replacements", REPLACED_SIZE, noise, before=before, after=after)

    def fleet_loss(self) -> None:
        """Measures the time until the seeds list only each other, after all other members crash or fall silent."""
        noise = self.bench.noise()
        crash, silent = self._lose(is_silent=False), self._lose(is_silent=True)
        self.bench.emit("fleet_loss", LOSS_SIZE, noise, cap_s=LOSS_CAP_S, crash_s=crash, silent_s=silent)

    def _lose(self, *, is_silent: bool) -> float | None:
        lost = range(len(SEEDS), LOSS_SIZE)
        with Cluster(self.adapter, LOSS_SIZE) as cluster:
            grow(cluster, range(LOSS_SIZE), STARTS_PER_S)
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


def grow(cluster: Cluster, hosts: Sequence[int], rate: float) -> None:
    for host in hosts:
        started = cluster.start(host, [cluster.net.ip(seed) for seed in SEEDS if seed != host])
        time.sleep(max(0, started + 1 / rate - now()))


def growth_costs(cluster: Cluster, hosts: Sequence[int], rate: float) -> dict[str, float]:
    grow(cluster, hosts, rate)
    time.sleep(1)

    sent, cpu = costs(cluster, hosts)
    return {"join_bytes": round(sent), "join_cpu_s": rnd(cpu)}


def idle_costs(clusters: list[Cluster], hosts: Sequence[int]) -> list[dict[str, float]]:
    """Lets the members settle, and then measures each cluster at rest."""
    time.sleep(IDLE_S)
    starts = [(now(), *costs(cluster, hosts)) for cluster in clusters]
    time.sleep(IDLE_S)

    results = []
    for cluster, (began, sent_before, cpu_before) in zip(clusters, starts, strict=True):
        seconds = now() - began
        sent, cpu = costs(cluster, hosts)
        figures = {
            "idle_Bps": round((sent - sent_before) / seconds),
            "idle_cpu_s_per_min": rnd((cpu - cpu_before) / seconds * 60, 4),
            "private_dirty_kB": statistics.median(cluster.mem(host)[2] for host in hosts),
        }
        results.append(figures)
    return results


def costs(cluster: Cluster, hosts: Sequence[int]) -> tuple[float, float]:
    """Returns the bytes that the average member has sent, and its seconds of CPU time."""
    counters = cluster.net.counters()
    sent = statistics.fmean(counters[host][0] for host in hosts)
    return sent, statistics.fmean(cluster.cpu(host)[1] for host in hosts)


def active(cluster: Cluster, host: int) -> set[str]:
    return {name for name, status in (cluster.ask(host, "members") or {}).items() if status in UP}
