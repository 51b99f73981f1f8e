"""Scenarios for one cluster that spans three sites, each with one etcd.

A time that exceeds the row's `cap_s` is recorded as null.
"""

import collections
import contextlib
import copy
import http.client
import json
import random
import re
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from agents import UP, Adapter, EquippedAdapter
from cluster import Cluster, Watch
from noise import Noise, rnd
from scenarios import Bench
from serf import SerfAdapter
from sites import JITTER, LOSS_PERCENT, SITES, SiteNet, site_of

now = time.monotonic
# The first host of each site.
SERVERS = range(len(SITES))
ETCD_CLIENT_PORT, ETCD_PEER_PORT = 2379, 2380
BOOTSTRAP_CAP_S = 20
# Serf's `wan` profile suspects a member for at least 30 s.
CRASH_CAP_S = 90
HEAL_CAP_S = 30
# A partition has healed once no member has been listed as failed for this long.
STABLE_S = 10

Figures = dict[str, Any]


class DatacenterAdapter(EquippedAdapter):
    """The production configuration, with each agent's site as its datacenter."""

    def argv(self, node: str, ip: str, seeds: list[str], data: str) -> list[str]:
        return [*super().argv(node, ip, seeds, data), "--datacenter", site_of(int(node.removeprefix("n")))]


class WanBench:
    """Each `wan_*` method is a scenario."""

    def __init__(self, bench: Bench) -> None:
        self.bench = bench
        self.opt = bench.opt
        self.n = len(SITES) * self.opt.per_site
        self.has_etcd = isinstance(bench.ad, EquippedAdapter)
        if self.has_etcd:
            self.adapter: Adapter = DatacenterAdapter(self.opt)
        else:
            options = copy.copy(self.opt)
            options.serf_profile = "wan"
            self.adapter = SerfAdapter(options)

    def wan_bootstrap(self) -> None:
        """Starts all agents at once, with the first host of each site as seeds."""
        noise, reps = self.bench.noise(), []
        links: Figures = {}
        for _ in range(self.opt.reps_wan):
            with Cluster(self.adapter, self.n, SiteNet(self.n)) as cluster:
                reps.append(self._bootstrap(cluster))
                links = links or self._links(cluster)
        self._emit("wan_bootstrap", noise, cap_s=BOOTSTRAP_CAP_S, reps=reps, **links)

    def wan_crash(self) -> None:
        """Kills an agent."""
        self._crashes("wan_crash", host=False, sites=True)

    def wan_crash_host(self) -> None:
        """Drops all traffic of a host."""
        self._crashes("wan_crash_host", host=True, sites=True)

    def wan_baseline(self) -> None:
        """Runs `wan_crash` on a plain LAN."""
        self._crashes("wan_baseline", host=False, sites=False)

    def wan_baseline_host(self) -> None:
        """Runs `wan_crash_host` on a plain LAN."""
        self._crashes("wan_baseline_host", host=True, sites=False)

    def wan_partition(self) -> None:
        """Cuts off each site in turn."""
        noise = self.bench.noise()
        with self._settled() as cluster:
            reps = [self._partition(cluster, rep % len(SITES)) for rep in range(self.opt.reps_cut)]
            links = self._links(cluster)
        self._emit("wan_partition", noise, seconds=self.opt.cut_s, cap_s=HEAL_CAP_S, reps=reps, **links)

    def wan_soak(self) -> None:
        """Counts the false failures and the gossip traffic of an idle cluster."""
        noise = self.bench.noise()
        with self._settled() as cluster:
            watch, marks, before = Watch(cluster), cluster.log_marks(), cluster.net.gossip_bytes()
            watch.run(range(self.n), self.opt.soak_s, 0.5)
            sent = {name: count - before[name] for name, count in cluster.net.gossip_bytes().items()}
            failed, suspected = cluster.log_events(marks)
            if exited := [name for name, agent in zip(cluster.names, cluster.procs) if agent.poll() is not None]:
                raise RuntimeError(f"these agents exited: {exited}")
            links = self._links(cluster)
        self._emit(
            "wan_soak",
            noise,
            seconds=self.opt.soak_s,
            false_failed=max(len(failed), len(watch.events)),
            false_failed_log=len(failed),
            false_failed_polled=len(watch.events),
            suspicions_log=len(suspected),
            gossip_Bps_per_node=round(sent["total"] / self.n / self.opt.soak_s),
            cross_site_share=rnd(sent["crossing"] / sent["total"]),
            **links,
        )

    def _emit(self, scenario: str, noise: Noise, **figures: object) -> None:
        self.bench.emit(scenario, self.n, noise, **figures)

    def _links(self, cluster: Cluster) -> Figures:
        """Describes the links while the agents still run, because the delay grows with the load."""
        return {
            "rtt_ms": cluster.net.round_trips(),
            "jitter": JITTER,
            "loss_pct": LOSS_PERCENT,
        }

    @contextlib.contextmanager
    def _settled(self, *, sites: bool = True) -> Iterator[Cluster]:
        adapter, net = (self.adapter, SiteNet(self.n)) if sites else (self.bench.ad, None)
        with Cluster(adapter, self.n, net) as cluster:
            start_all(cluster)
            cluster.converge()
            time.sleep(self.opt.settle_short)
            yield cluster

    def _bootstrap(self, cluster: Cluster) -> Figures:
        start = start_all(cluster)
        deadline = start + BOOTSTRAP_CAP_S
        servers = SERVERS if self.has_etcd else range(0)
        joined: dict[int, float] = {}
        decided: dict[int, float] = {}
        with ThreadPoolExecutor() as pool:
            probes = {host: pool.submit(wait_healthy, cluster, host, deadline) for host in servers}
            while now() < deadline and (len(joined) < self.n or len(decided) < len(servers)):
                for host in servers:
                    if host not in decided and cluster.ask(host, "decision") not in (None, "wait"):
                        decided[host] = now()
                for host in range(self.n):
                    if host not in joined and cluster.ask(host, "alive_count") == self.n:
                        joined[host] = now()
                time.sleep(0.02)
        figures = {"join_s": slowest(joined, range(self.n), start)}
        if self.has_etcd:
            healthy = {host: moment for host, probe in probes.items() if (moment := probe.result())}
            figures |= {"decided_s": slowest(decided, servers, start), "etcd_s": slowest(healthy, servers, start)}
        return figures

    def _crashes(self, scenario: str, *, host: bool, sites: bool) -> None:
        noise = self.bench.noise()
        with self._settled(sites=sites) as cluster:
            reps = [self._crash(cluster, (rep + 1) % self.n, host=host) for rep in range(self.opt.reps)]
            links = self._links(cluster) if sites else {}
        self._emit(scenario, noise, cap_s=CRASH_CAP_S, reps=reps, **links)

    def _crash(self, cluster: Cluster, victim: int, *, host: bool) -> Figures:
        others = [other for other in range(self.n) if other != victim]
        neighbours = [other for other in others if site_of(other) == site_of(victim)]
        time.sleep(random.random())
        marks, start = cluster.log_marks(), now()
        if host:
            cluster.net.rules(isolate=[victim])
        cluster.kill(victim)
        name = cluster.names[victim]
        known = cluster.wait_status(others, name, {"failed"}, CRASH_CAP_S, quiet=cluster.ad.quiet_poll_s)
        failed, _ = cluster.log_events(marks)
        figures = {
            "victim": name,
            "all_s": slowest(known, others, start),
            "false_failed": sum(subject != name for _, subject in failed),
        }
        if neighbours:
            figures["local_s"] = slowest(known, neighbours, start)
        cluster.net.rules()
        cluster.start(victim, seeds_of(cluster, victim))
        cluster.converge()
        time.sleep(2)
        return figures

    def _partition(self, cluster: Cluster, server: int) -> Figures:
        site, survivor = site_of(server), (server + 1) % len(SITES)
        lost = [name for host, name in enumerate(cluster.names) if site_of(host) == site]
        before = etcd_members(cluster) if self.has_etcd else None
        marks = cluster.log_marks()
        cluster.net.cut_off(site)
        time.sleep(self.opt.cut_s)
        view = cluster.ask(survivor, "members")
        during = etcd_members(cluster) if self.has_etcd else None
        cluster.net.cut_off(None)
        healed, watch = now(), Watch(cluster)
        while now() - (watch.last_bad or healed) < STABLE_S and (watch.last_bad or healed) - healed < HEAL_CAP_S:
            watch.run(range(self.n), 0.05, 0.05)
        heal_s = (watch.last_bad or healed) - healed
        figures = {
            "site": site,
            "failed_at_heal": sum(view.get(name) not in UP for name in lost),
            "heal_s": rnd(heal_s) if heal_s < HEAL_CAP_S else None,
        }
        if self.has_etcd:
            events = notices(cluster, survivor, marks[survivor])
            figures |= {
                "events": dict(events),
                "notices": events.total(),
                "member_failed_notices": events["member-failed"],
                "etcd_members_changed": int(not before == during == etcd_members(cluster)),
            }
        cluster.converge()
        return figures


def seeds_of(cluster: Cluster, host: int) -> list[str]:
    return [cluster.net.ip(server) for server in SERVERS if server != host]


def start_all(cluster: Cluster) -> float:
    """Starts every agent and returns the moment of the last start."""
    return max(cluster.start(host, seeds_of(cluster, host)) for host in range(cluster.n))


def slowest(moments: dict[int, float], hosts: Sequence[int], start: float) -> float | None:
    """Returns the seconds from `start` to the last moment of `hosts`, or None if one of them has none."""
    if not all(host in moments for host in hosts):
        return None
    return rnd(max(moments[host] for host in hosts) - start)


def notices(cluster: Cluster, host: int, offset: int) -> collections.Counter[str]:
    """Counts the notices in a host's log after `offset`, by event."""
    with open(cluster.logfile(host), "rb") as log:
        log.seek(offset)
        return collections.Counter(re.findall(r'\bevent="([\w-]+)"', log.read().decode(errors="replace")))


def etcd_get(cluster: Cluster, host: int, address: tuple[str, int], path: str) -> Any:
    """Returns the JSON reply of the etcd on `host`."""
    with contextlib.closing(http.client.HTTPConnection(*address)) as connection:
        connection.sock = cluster.net.socket(host)
        connection.sock.settimeout(5)
        connection.sock.connect(address)
        connection.request("GET", path)
        return json.load(connection.getresponse())


def etcd_members(cluster: Cluster) -> list[list[tuple[int, bool]]]:
    """Returns the member list of each etcd, as ids with their learner flags. The peer port answers without a quorum."""
    lists = [etcd_get(cluster, host, (cluster.net.ip(host), ETCD_PEER_PORT), "/members") for host in SERVERS]
    return [sorted((member["id"], member.get("isLearner", False)) for member in members) for members in lists]


def wait_healthy(cluster: Cluster, host: int, deadline: float) -> float | None:
    """Returns the moment at which the etcd on `host` first passes its health check, which needs a quorum."""
    while now() < deadline:
        with contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            if etcd_get(cluster, host, ("127.0.0.1", ETCD_CLIENT_PORT), "/health").get("health") == "true":
                return now()
        time.sleep(0.05)
    return None
