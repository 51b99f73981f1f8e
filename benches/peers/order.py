"""Writes deploy/link/order.ld anew, from the functions that real agents enter. As root, with etcd in the PATH:

    cargo rustc --release --no-default-features --bin chronik-agent -- -C strip=none
    python3 -B benches/peers/order.py target/release/chronik-agent
"""
import argparse
import pathlib
import re
import shutil
import signal
import sys
import time

import tracer
from agents import ChronikAdapter, EquippedAdapter
from cluster import Cluster

ORDER = pathlib.Path(__file__).resolve().parents[2] / "deploy/link/order.ld"
HEAD = """\
/* Written by benches/peers/order.py. A name that is stale or missing here costs resident memory, and nothing else. */
SECTIONS { .text.used : {
"""
TAIL = """\
/* Seldom run, but few; and what is not written in Rust */
*(.text.unlikely.* .text.main) *crt*.o(.text) *libcompiler_builtins*(.text .text.*)
} } INSERT AFTER .text;
"""
MEMBERS, TRACED, CRASHED = 60, (0, 1, 30), 5
SETTLE_S = 60   # longer than the slowest timer of the gossip
REST_S = 3      # some probes, and seldom a comparison


def pattern(symbol):
    """The symbol without what differs from build to build: its hash, those of crates in it, the number of a copy."""
    stem = re.sub(r"((?<=17h)[0-9a-f]{16}E)?(\.\d+)?$", "", symbol)
    return re.sub(r"(?<=Cs)[0-9A-Za-z]{9,11}(?=_)", "*", stem) + "*"


def entered(adapter, opt, paths=()):
    """Patterns of the functions that agents of this kind enter, if they are asked for these paths too: those at rest, and all."""
    class Traced(adapter):
        def argv(self, node, ip, seeds, data):
            before = [sys.executable, tracer.__file__, f"{data}.entered"] if int(node[1:]) in TRACED else []
            return before + super().argv(node, ip, seeds, data)

    with Cluster(Traced(opt), MEMBERS) as cl:
        def patterns():
            return [set(map(pattern, pathlib.Path(f"{cl.dir}/n{i}.entered").read_text().split())) for i in TRACED]
        cl.up()
        cl.kill(CRASHED)
        cl.wait_status(TRACED, cl.names[CRASHED], {"failed"}, 30)
        cl.start(CRASHED)
        time.sleep(SETTLE_S)
        for path in ("/v1/bootstrap", "/v1/quorum", "/v1/self", *paths):
            # The first answer has hundreds of breakpoints to pass, and may come too late.
            if not any(cl.ask(TRACED[0], "get", path) for _ in range(10)):
                sys.exit(f"no answer to {path}; log:\n{cl.tail(TRACED[0])}")
        used = set.union(*patterns())
        for i in TRACED:
            cl.procs[i].send_signal(signal.SIGUSR1)
        time.sleep(REST_S)
        return set.intersection(*patterns()), used


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("bin", help="the agent's program, with its symbols")
    parser.set_defaults(keep=False)
    opt = parser.parse_args()
    if not shutil.which(opt.bin) or not tracer.functions(opt.bin):
        parser.error(f"{opt.bin} is no program with symbols: build it as --help says")
    resting, plain = entered(ChronikAdapter, opt)
    _, equipped = entered(EquippedAdapter, opt, ["/metrics"])
    groups = {"Keys, metrics, a server": equipped - plain - resting, "Start, join, failures, API": plain - resting, "At rest": resting}
    lists = (f"/* {title} */\n*(\n" + "".join(f".text.{name}\n" for name in sorted(group)) + ")\n" for title, group in groups.items())
    ORDER.write_text(HEAD + "".join(lists) + TAIL)


if __name__ == "__main__":
    main()
