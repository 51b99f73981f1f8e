"""A network of three sites: a bridge for each site, and a delayed, lossy link between each pair of sites.

The links use wirefilter, which runs in user space and so works on kernels without netem. Each link is a pair of tap
devices. The taps are isolated bridge ports, so a site never forwards between the other two.
"""

import contextlib
import json
import os
import socket
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from cluster import _pdeath
from network import Net
from noise import mmm

SITES = ("a", "b", "c")
ROUND_TRIPS_MS = {("a", "b"): 80, ("b", "c"): 140, ("a", "c"): 200}
# Both apply to each direction of a link. The jitter is uniform, as a share of the delay.
JITTER = 0.1
LOSS_PERCENT = 1


def site_of(host: int) -> str:
    """Hosts take turns, so that each site gets one of the first three, which run etcd."""
    return SITES[host % len(SITES)]


class SiteNet(Net):
    """A `Net` whose hosts are spread over `SITES`."""

    def __init__(self, n: int) -> None:
        self.cleanup = contextlib.ExitStack()
        super().__init__(n)
        try:
            folder = self.cleanup.enter_context(tempfile.TemporaryDirectory(prefix="peers-links-"))
            commands = [f"link add br-{site} up type bridge mcast_snooping 0 stp_state 0" for site in SITES]
            commands += [f"link set p{host} master br-{site_of(host)}" for host in range(n)]
            self._ip(self.hub, commands)
            for (near, far), round_trip_ms in ROUND_TRIPS_MS.items():
                self._link(near, far, round_trip_ms / 2, folder)
            self._count_gossip()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        self.cleanup.close()
        super().close()

    def cut_off(self, site: str | None) -> None:
        """Drops all traffic between `site` and the other sites. `None` restores it."""
        rules = f'iifname "tap-{site}*" drop; oifname "tap-{site}*" drop;' if site else ""
        self._replace_table("cut", f"chain links {{ type filter hook forward priority 0; {rules} }}")

    def gossip_bytes(self) -> dict[str, int]:
        """Returns the IP bytes sent so far on the gossip port: `total`, and `crossing` for those to another site."""
        with self.inside(self.hub):
            listing = subprocess.check_output(["nft", "-j", "list", "counters", "table", "bridge", "gossip"])
        counters = [item["counter"] for item in json.loads(listing)["nftables"] if "counter" in item]
        return {counter["name"]: counter["bytes"] for counter in counters}

    def round_trips(self, count: int = 10) -> dict[str, dict[str, float] | None]:
        """Measures the round trip of each link, in milliseconds."""
        with ThreadPoolExecutor() as pool:
            samples = {"-".join(pair): pool.submit(self._ping, *pair, count) for pair in ROUND_TRIPS_MS}
        return {link: mmm(future.result(), 1) for link, future in samples.items()}

    def _ping(self, near: str, far: str, count: int) -> list[float]:
        samples = []
        for _ in range(count):
            # New sockets for each sample, so that a late reply cannot count for the next one.
            with self._udp(near) as client, self._udp(far) as server, contextlib.suppress(TimeoutError):
                start = time.monotonic()
                client.sendto(b"ping", server.getsockname())
                server.sendto(*server.recvfrom(16))
                client.recv(16)
                samples.append((time.monotonic() - start) * 1000)
        return samples

    def _udp(self, site: str) -> socket.socket:
        host = SITES.index(site)
        with self.inside(self.ns[host]):
            udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        udp.bind((self.ip(host), 0))
        udp.settimeout(1)
        return udp

    def _link(self, near: str, far: str, delay_ms: float, folder: str) -> None:
        taps = {near: f"tap-{near}{far}", far: f"tap-{far}{near}"}
        for site, tap in taps.items():
            commands = [f"tuntap add {tap} mode tap", f"link set {tap} master br-{site} up"]
            self._ip(self.hub, [*commands, f"link set {tap} type bridge_slave isolated on"])
        switch = f"{folder}/{near}{far}"
        self._spawn(["vde_switch", "--hub", "--tap", taps[near], "--sock", switch])
        deadline = time.monotonic() + 20
        while not os.path.exists(f"{switch}/ctl"):
            if time.monotonic() > deadline:
                raise RuntimeError("vde_switch did not create its socket")
            time.sleep(0.01)
        delay = f"{delay_ms:g}+{delay_ms * JITTER:g}"
        self._spawn(["wirefilter", "-v", f"{switch}:tap://{taps[far]}", "-d", delay, "-l", str(LOSS_PERCENT)])
        while not self._ping(near, far, 1):
            if time.monotonic() > deadline:
                raise RuntimeError(f"the link between sites {near} and {far} carries no traffic")

    def _spawn(self, argv: list[str]) -> None:
        # Both programs exit when their standard input closes, so it is a pipe that stays open.
        with self.inside(self.hub):
            process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, preexec_fn=_pdeath)  # noqa: PLW1509
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)

    def _count_gossip(self) -> None:
        ports = ("udp dport", "tcp dport", "tcp sport")
        select = "".join(f'iifname "p*" {port} {self.PORT} jump tally; ' for port in ports)
        tally = 'counter name "total"; '
        for site in SITES:
            hosts = ", ".join(self.ip(host) for host in range(self.n) if site_of(host) == site)
            tally += f'ip saddr {{ {hosts} }} ip daddr != {{ {hosts} }} counter name "crossing"; '
        self._replace_table(
            "gossip",
            f"counter total {{}}\ncounter crossing {{}}\nchain tally {{ {tally} }}\n"
            f"chain sent {{ type filter hook prerouting priority 0; {select} }}",
        )

    def _replace_table(self, name: str, body: str) -> None:
        table = f"table bridge {name}"
        self._run(self.hub, ["nft", "-f", "-"], f"{table}\ndelete {table}\n{table} {{\n{body}\n}}\n")
