"""Measures gossip agents side by side on one Linux machine; one line of JSON for each set of figures, on standard output.

Needs Python 3.11, root, iproute2 (`ip`), nftables (`nft`), etcd, and the agents to measure. The wan_* scenarios also
need `vde_switch` and `wirefilter`, and `interfaces` needs Consul, dnsmasq and the Python of tests/.venv.

Every agent is a real process in a network namespace of its own. The namespaces have no names: they vanish with this
process, even after SIGKILL. A veth joins each to a bridge in one more namespace, which leads nowhere. Neighbour tables
are static, and IPv6 and offloading are off, so that the counters of the veth hold the agents' IP packets and nothing
else. Loss and partitions are nft rules on the bridge; the agents' APIs are asked on the 127.0.0.1 of their namespaces.

    python3 benches/peers --agent serf
    python3 benches/peers --agent production --bin target/release/chronik-agent
    python3 benches/peers --agent bare --bin target/release/chronik-agent --scenarios join --sizes 3,10
"""
import argparse
import os
import signal
import sys

from agents import ChronikAdapter, EquippedAdapter
from fleet import DiscoveryAdapter, FleetBench
from interfaces import InterfaceBench
from scenarios import Bench, log
from seats import SeatBench
from serf import SerfAdapter
from storm import ROWS, StormBench
from wan import WanBench

ADAPTERS = {adapter.name: adapter for adapter in (ChronikAdapter, EquippedAdapter, SerfAdapter)}
ADAPTERS["discovery"] = DiscoveryAdapter
GROUPS = {"wan": WanBench, "fleet": FleetBench, "storm": StormBench, "seats": SeatBench, "interfaces": InterfaceBench}
ALL = ["start", "join", "crash", "crash_host", "crash_server", "leave", "steady", "api", "partition", "pause", "loss",
       "busy", "wan_bootstrap", "wan_crash", "wan_crash_host", "wan_baseline", "wan_baseline_host", "wan_partition",
       "wan_soak", "server_list", "fleet_join", "fleet_growth", "fleet_idle", "fleet_loss", "fleet_replacements",
       "storm", "seats", "interfaces"]
UNSUPPORTED = {"production": [],
               "serf": ["fleet_idle", "crash_server", "server_list", "seats", "interfaces"],
               "discovery": ["crash_server", "server_list", "steady", *(x for x in ALL if x.startswith("wan_"))],
               "bare": ["crash_server", "server_list", "storm", *(x for x in ALL if x.startswith("wan_"))]}


def ints(text):
    return [int(x) for x in text.split(",")]


def options():
    p = argparse.ArgumentParser(prog="benches/peers", description=__doc__,
                                formatter_class=argparse.RawDescriptionHelpFormatter)
    p.add_argument("--agent", required=True, choices=sorted(ADAPTERS),
                   help="production has a key, a bootstrap and etcd; discovery lacks etcd, and bare all three")
    p.add_argument("--bin", help="the agent's program; from the PATH otherwise")
    p.add_argument("--label", help="the agent's name in the results; that of --agent otherwise")
    p.add_argument("--probe-interval", help="passed to chronik-agent")
    p.add_argument("--baseline", help="another build, which server_list and fleet_idle also measure")
    p.add_argument("--synthetic", help="the program that is built from benches/synthetic.rs, for interfaces")
    p.add_argument("--scenarios", type=lambda s: s.split(","), help=",".join(ALL))
    p.add_argument("--sizes", type=ints, default=[60], help="members, for join")
    p.add_argument("--crash-sizes", type=ints, default=[60], help="members, for crash* and server_list")
    p.add_argument("--steady-sizes", type=ints, default=[60], help="members, for steady")
    p.add_argument("--api-size", type=int, default=60, help="members, for api")
    p.add_argument("--busy-size", type=int, default=60, help="members, for busy")
    p.add_argument("--storm-size", type=int, default=100, help="members, for storm")
    # Each synthetic member needs two file descriptors, connections need more, and a common limit is 20,000.
    p.add_argument("--interface-sizes", type=ints, default=[3, 1000, 9000], help="members, for interfaces")
    p.add_argument("--starts-per-s", type=float, default=5, help="the rate of growth, for storm")
    p.add_argument("--event-s", type=float, default=15, help="seconds for which storm counts the costs of an event")
    p.add_argument("--rows", nargs="+", choices=ROWS, default=ROWS, help="for storm; growth always runs")
    p.add_argument("--reps", type=int, default=16, help="repetitions of every kind of crash, and of leave")
    p.add_argument("--reps-api", type=int, default=3)
    p.add_argument("--reps-join", type=int, default=16)
    p.add_argument("--reps-pause", type=int, default=3)
    p.add_argument("--reps-seats", type=int, default=8)
    p.add_argument("--reps-start", type=int, default=15)
    p.add_argument("--settle", type=float, default=40, help="seconds before steady")
    p.add_argument("--settle-short", type=float, default=12, help="seconds before the other scenarios")
    p.add_argument("--steady-s", type=float, default=60, help="seconds of steady and of busy")
    p.add_argument("--api-s", type=float, default=2, help="seconds of api, each way")
    p.add_argument("--loss-s", type=float, default=180, help="seconds of loss, each rate")
    p.add_argument("--partitions", default="10:30,10:90", help="members:seconds",
                   type=lambda s: [tuple(map(int, x.split(":"))) for x in s.split(",")])
    p.add_argument("--phase", type=float, default=30, help="seconds of random wait before a partition, at most")
    p.add_argument("--pauses", type=lambda s: [float(x) for x in s.split(",")], default=[0.5, 1, 5, 20],
                   help="seconds")
    p.add_argument("--losses", type=ints, default=[10, 25, 40, 50], help="per cent")
    p.add_argument("--pause-tail", type=float, default=30, help="seconds of watching after a pause")
    p.add_argument("--cap-join-s", type=float, default=10, help="a longer join or leave is recorded as null")
    p.add_argument("--cap-crash-s", type=float, default=30, help="likewise for a crash")
    p.add_argument("--cap-heal-s", type=float, default=60, help="likewise for the recovery from a partition or loss")
    p.add_argument("--per-site", type=int, default=3, help="members in each of the three sites, for wan_*")
    p.add_argument("--reps-wan", type=int, default=8, help="repetitions of wan_bootstrap")
    p.add_argument("--reps-cut", type=int, default=5, help="repetitions of wan_partition")
    p.add_argument("--cut-s", type=float, default=20, help="seconds for which wan_partition cuts off a site")
    p.add_argument("--soak-s", type=float, default=180, help="seconds of wan_soak")
    p.add_argument("--max-load", type=float, default=3.0, help="wait, for 90 s at most, until the load is below")
    p.add_argument("--max-minutes", type=float, default=120, help="the whole run ends then")
    p.add_argument("--keep", action="store_true", help="keep the agents' logs in the folder for temporary files")
    p.add_argument("--serf-profile", default="lan", help="wan_* always uses wan between sites")
    opt = p.parse_args()
    opt.scenarios = opt.scenarios or [x for x in ALL if x not in UNSUPPORTED[opt.agent] and x != "interfaces"]
    for x in opt.scenarios:
        if x in UNSUPPORTED[opt.agent]:
            p.error(f"--scenarios: {x} does not apply to --agent {opt.agent}")
        if x not in ALL:
            p.error(f"--scenarios: there is no scenario {x!r}; these there are: {', '.join(ALL)}")
    if os.geteuid():
        sys.exit("only root may make network namespaces: run this as root")
    return opt


def main():
    opt = options()

    def stop(sig, _):
        raise SystemExit("--max-minutes are over" if sig == signal.SIGALRM else f"signal {sig}")
    for s in (signal.SIGTERM, signal.SIGHUP, signal.SIGALRM):
        signal.signal(s, stop)
    signal.setitimer(signal.ITIMER_REAL, opt.max_minutes * 60)
    bench = Bench(opt, ADAPTERS[opt.agent](opt))
    failed = []
    for x in opt.scenarios:
        log(f"{opt.agent}: {x} (load {os.getloadavg()[0]:.2f})")
        try:
            group = GROUPS.get(x.split("_")[0])
            getattr(group(bench) if group else bench, x)()
        except Exception as e:
            failed.append(x)
            log(f"scenario {x} failed: {type(e).__name__}: {e}")
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
