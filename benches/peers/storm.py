"""The storm scenario: what growth, changes and outages cost a fleet with the default role."""

import os
import secrets
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from cluster import Cluster
from cpu_limit import limited
from fleet import SEEDS
from scenarios import Bench, log
from sidecars import HARNESS_PRIORITY, ChronikSidecar, SerfSidecar, web_servers
from usage import Usage, count_connections

now = time.monotonic
Figures = dict[str, float | None]
HostCheck = Callable[[int], bool]

# chronik-agent announces an event for five minutes, so that row comes last.
ROWS = ["growth", "restart", "tags", "host_blip", "blip", "partition", "starved", "event"]
BOOTSTRAP_S = 5
GROWTH_TAIL_S = 10
IDLE_S = 10
IDLE_ATTEMPTS = 4
# Serf idles at about 400 bytes/s, and chronik-agent at 950 if it probes every 0.3 s.
MAX_IDLE_BYTES_PER_S = 1200
RESTARTS = 8
EVENT_BYTES = 500
# The previous row may have overloaded the machine. Agents then stay slow for this long, and would overlook a blip.
SLOWDOWN_S = 15
HOST_BLIP_S = 2
BLIP_S = 3
# Long enough for both sides to declare each other failed, also with Serf's timeouts.
PARTITION_S = 30
PARTITION_CAP_S = 60
PARTITION_POLL_S = 0.2
LIMIT_MILLICORES = 10
# Traffic is normal if the average member exceeds its idle rate by less than this. Serf's state exchanges need the margin.
QUIET_MARGIN_BYTES_PER_S = 700
QUIET_S = 3
CAP_S = 30
STARVED_POLL_S = 2
STARVED_QUIET_S = 10
STARVED_CAP_S = 60


class StormBench:
    def __init__(self, bench: Bench) -> None:
        self.bench = bench
        self.is_serf = bench.opt.agent == "serf"
        self.incomplete: list[str] = []

    def storm(self) -> None:
        pending = [row for row in ROWS if row == "growth" or row in self.bench.opt.rows]
        os.nice(-HARNESS_PRIORITY)
        try:
            while pending:
                self._run_fleet(pending)
        finally:
            os.nice(HARNESS_PRIORITY)

        # Serf does not promise that a broadcast reaches everyone, so its misses are only reported.
        if self.incomplete and not self.is_serf:
            message = f"some members have missed a change in these rows: {', '.join(self.incomplete)}"
            raise RuntimeError(message)

    def _run_fleet(self, pending: list[str]) -> None:
        """Measures and removes the pending rows, up to one from which the fleet does not recover."""
        options = self.bench.opt
        adapter = SerfSidecar(options) if self.is_serf else ChronikSidecar(options)

        with Cluster(adapter, options.storm_size) as cluster, web_servers(cluster):
            fleet = StormFleet(cluster, adapter)
            if "growth" not in pending:
                fleet.growth()

            while pending:
                row = pending.pop(0)
                noise = self.bench.noise()
                figures = getattr(fleet, row)()
                log(row, figures)
                self.bench.emit(f"storm_{row}", cluster.n, noise, **figures)

                if figures.get("missed"):
                    self.incomplete.append(row)
                if pending and not fleet.recover():
                    log(f"the fleet has not recovered from {row}; starting another one")
                    return


class StormFleet:
    """Has a method for each row. `growth` must come first."""

    idle: Usage

    def __init__(self, cluster: Cluster, adapter: ChronikSidecar | SerfSidecar) -> None:
        self.cluster = cluster
        self.adapter = adapter
        self.hosts = range(cluster.n)
        count_connections(cluster)

    def growth(self) -> Figures:
        """Starts the seeds and then the others, on the same schedule for either agent."""
        rate = self.adapter.opt.starts_per_s
        starts = [self._start(host) for host in SEEDS]
        time.sleep(BOOTSTRAP_S)
        if not self.adapter.is_bootstrapped(self.cluster, SEEDS[0]):
            message = f"the seeds have not bootstrapped within {BOOTSTRAP_S} s"
            raise RuntimeError(message)

        began = now()
        for number, host in enumerate(self.hosts[len(SEEDS) :]):
            time.sleep(max(0, began + number / rate - now()))
            starts.append(self._start(host))
        time.sleep(GROWTH_TAIL_S)
        total = self._usage()
        missed = self._count_failing(
            lambda host: self._lists_all(host) and self.adapter.is_bootstrapped(self.cluster, host)
        )

        self.idle = self._idle_usage()
        mean_uptime = total.seconds - statistics.fmean(starts)
        return {
            "starts_per_s": rate,
            "seconds": round(total.seconds - starts[0], 1),
            "gross_bytes": round(total.mean_bytes),
            "bytes": round(total.mean_bytes - self.idle.bytes_per_s * mean_uptime),
            "connections": total.connections,
            "gross_cpu_ms": round(total.mean_cpu_ms),
            "cpu_ms": round(total.mean_cpu_ms - self.idle.millicores * mean_uptime),
            "idle_Bps": round(self.idle.bytes_per_s),
            "idle_millicores": round(self.idle.millicores, 2),
            "missed": missed,
        }

    def restart(self) -> Figures:
        """Stops one member per second, and starts each with a new tag once it has exited. Costs are per restart."""
        hosts = self.hosts[len(SEEDS) :][:RESTARTS]
        self.adapter.start_tag = "v1"
        before = self._usage()

        stop_times = {host: now() + number for number, host in enumerate(hosts)}
        pending = set(hosts)
        while pending:
            if now() > before.seconds + len(hosts) + CAP_S:
                message = f"these hosts have not stopped: {sorted(pending)}"
                raise RuntimeError(message)
            for host in sorted(pending):
                if host in stop_times and now() >= stop_times[host]:
                    self.adapter.leave(self.cluster, host)
                    del stop_times[host]
                if self.cluster.procs[host].poll() is not None:
                    self._start(host)
                    pending.remove(host)
            time.sleep(0.05)

        return self._costs_since(before, self._lists_tag("v1", len(hosts)), changes=len(hosts))

    def tags(self) -> Figures:
        """Changes a tag on all members at once."""
        before = self._usage()
        with ThreadPoolExecutor(len(self.hosts)) as pool:
            list(pool.map(lambda host: self.adapter.set_tag(self.cluster, host, "v2"), self.hosts))
        return self._costs_since(before, self._lists_tag("v2", len(self.hosts)))

    def host_blip(self) -> Figures:
        before = self._usage()
        self._cut_off(self.hosts[-2:-1], HOST_BLIP_S)
        return self._costs_since(before, self._lists_all)

    def blip(self) -> Figures:
        time.sleep(SLOWDOWN_S)
        before = self._usage()
        self._cut_off_zone()
        return self._costs_since(before, self._lists_all)

    def partition(self) -> Figures:
        """Measures the time from the end of a partition until every member has listed all others as alive."""
        time.sleep(SLOWDOWN_S)
        self._cut_off_zone(PARTITION_S)

        healed = now()
        late = list(self.hosts)
        while late and now() < healed + PARTITION_CAP_S:
            time.sleep(PARTITION_POLL_S)
            # Queries take CPU time from the agents, so they stop at the first member that is late.
            while late and self._lists_all(late[-1]):
                late.pop()

        return {"cap_s": PARTITION_CAP_S, "agreed_s": None if late else round(now() - healed, 1)}

    def event(self) -> Figures:
        before = self._usage()
        # The payload is random, because Serf compresses its packets.
        self.adapter.send_event(self.cluster, self.hosts[-1], secrets.token_urlsafe(EVENT_BYTES)[:EVENT_BYTES])
        # The window is fixed, because the traffic is normal between the renewals of the announcement.
        time.sleep(max(0, before.seconds + self.adapter.opt.event_s - now()))
        used = self._usage() - before

        missed = self._count_failing(lambda host: self.adapter.has_event(self.cluster, host))
        return self._net_costs(used) | {"missed": missed}

    def starved(self) -> Figures:
        """Measures the time from the end of a blip until traffic stays normal and every member lists all others."""
        time.sleep(SLOWDOWN_S)
        with limited(self.cluster.procs, LIMIT_MILLICORES):
            before_blip = self._usage_over(QUIET_S)
            self._cut_off_zone()

            previous = self._usage()
            healed = calm_since = previous.seconds
            while now() < calm_since + STARVED_QUIET_S and calm_since < healed + STARVED_CAP_S:
                time.sleep(STARVED_POLL_S)
                current = self._usage()
                latest = current - previous
                previous = current
                # Queries count against the limit, so they wait until the traffic is normal.
                if not self._is_quiet(latest) or self._count_failing(self._lists_all):
                    calm_since = now()

            seconds = calm_since - healed
            return {
                "cap_s": STARVED_CAP_S,
                "settled_s": round(seconds) if seconds < STARVED_CAP_S else None,
                "exited": sum(process.poll() is not None for process in self.cluster.procs),
                "initial_Bps": round(before_blip.bytes_per_s),
                "final_Bps": round(latest.bytes_per_s),
                "final_millicores": round(latest.millicores, 1),
                "final_incomplete": self._count_failing(self._lists_all),
            }

    def recover(self) -> bool:
        """Waits until the fleet is quiet and complete. Returns false if an agent has exited, or on a timeout."""
        deadline = now() + CAP_S
        while now() < deadline and all(process.poll() is None for process in self.cluster.procs):
            if not self._is_quiet(self._usage_over(1)):
                continue
            late = self._failing(self._lists_all)
            if not late:
                return True
            # More state exchanges at once could overload the fleet again.
            self.cluster.ask(late[0], "sync", self.cluster.net.ip(0 if late[0] else 1))
        return False

    def _idle_usage(self) -> Usage:
        for _ in range(IDLE_ATTEMPTS):
            used = self._usage_over(IDLE_S)
            if used.bytes_per_s < MAX_IDLE_BYTES_PER_S:
                return used
        message = f"the fleet has not come to rest: each member sends {used.bytes_per_s:.0f} bytes/s"
        raise RuntimeError(message)

    def _costs_since(self, before: Usage, has_arrived: HostCheck, changes: int = 1) -> Figures:
        """Waits until the traffic is normal and the change has arrived everywhere. Returns the costs beyond idle."""
        deadline = now() + CAP_S
        query_cpu_ms = 0.0
        while True:
            self._wait_until_quiet(deadline)
            after = self._usage()
            missed = self._count_failing(has_arrived)
            if not missed or now() > deadline:
                break
            query_cpu_ms += self._net_cpu_ms(self._usage() - after)

        return self._net_costs(after - before, changes, query_cpu_ms) | {"missed": missed}

    def _net_costs(self, used: Usage, changes: int = 1, query_cpu_ms: float = 0) -> Figures:
        idle_bytes = self.idle.bytes_per_s * used.seconds
        idle_connections = self.idle.connections / self.idle.seconds * used.seconds
        return {
            "seconds": round(used.seconds, 1),
            "bytes": round((used.mean_bytes - idle_bytes) / changes),
            "busiest_bytes": round((max(used.bytes_by_host) - idle_bytes) / changes),
            "connections": round((used.connections - idle_connections) / changes),
            "cpu_ms": round((self._net_cpu_ms(used) - query_cpu_ms) / changes, 1),
        }

    def _net_cpu_ms(self, used: Usage) -> float:
        return used.mean_cpu_ms - self.idle.millicores * used.seconds

    def _wait_until_quiet(self, deadline: float) -> None:
        quiet_since = now()
        while now() < min(quiet_since + QUIET_S, deadline):
            if not self._is_quiet(self._usage_over(1)):
                quiet_since = now()

    def _is_quiet(self, used: Usage) -> bool:
        return used.bytes_per_s < self.idle.bytes_per_s + QUIET_MARGIN_BYTES_PER_S

    def _cut_off_zone(self, seconds: float = BLIP_S) -> None:
        """Separates every third host, including one seed, from the others."""
        self._cut_off(self.hosts[2::3], seconds)

    def _cut_off(self, side: range, seconds: float) -> None:
        self.cluster.net.rules(cut=(side, [host for host in self.hosts if host not in side]))
        time.sleep(seconds)
        self.cluster.net.rules()

    def _start(self, host: int) -> float:
        return self.cluster.start(host, [self.cluster.net.ip(seed) for seed in SEEDS if seed != host])

    def _lists_all(self, host: int) -> bool:
        return self.cluster.ask(host, "alive_count") == len(self.hosts)

    def _lists_tag(self, value: str, count: int) -> HostCheck:
        return lambda host: self.adapter.count_tagged(self.cluster, host, value) == count

    def _count_failing(self, check: HostCheck) -> int:
        return len(self._failing(check))

    def _failing(self, check: HostCheck) -> list[int]:
        with ThreadPoolExecutor(16) as pool:
            return [host for host, passed in enumerate(pool.map(check, self.hosts)) if not passed]

    def _usage(self) -> Usage:
        return Usage.read(self.cluster)

    def _usage_over(self, seconds: float) -> Usage:
        before = self._usage()
        time.sleep(seconds)
        return self._usage() - before
