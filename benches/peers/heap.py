"""The heap of one agent at rest, by the code that has allocated it. heaptrack sees only the system's allocator, so that the program
has to be built with `--cfg system_heap`, and with `-C strip=debuginfo`, which leaves the symbols with their whole paths."""
import collections
import glob
import re
import subprocess
import time

from agents import ChronikAdapter
from cluster import Cluster

# The innermost frame of our own code names the owner, by its module.
OWNER = re.compile(r"chronik_(?:core|agent(?:::host)?)::([a-z_]+)")


class Profiled(ChronikAdapter):
    def argv(self, node, ip, seeds, data):
        return (["heaptrack", "-o", f"{data}.heap"] if node == "n0" else []) + super().argv(node, ip, seeds, data)


def profile(opt, n):
    """{module: bytes}. The agent is killed, so that heaptrack takes all that it holds for leaked."""
    with Cluster(Profiled(opt), n) as cl:
        try:
            cl.up(timeout=120)
            time.sleep(opt.settle)
        finally:
            subprocess.run(["pkill", "-KILL", "-P", str(cl.procs[0].pid), "-f", f"^{cl.ad.bin}"])
        cl.procs[0].wait(60)
        subprocess.run(["heaptrack_print", *glob.glob(f"{cl.dir}/n0.heap.*"), "--flamegraph-cost-type", "leaked",
                        "--print-flamegraph", f"{cl.dir}/stacks"], stdout=subprocess.DEVNULL, check=True)
        found = collections.Counter()
        with open(f"{cl.dir}/stacks") as stacks:
            for frames, size in (line.rsplit(" ", 1) for line in stacks):
                found[["runtime", *OWNER.findall(frames)][-1]] += int(size)
    if not found["gossip"]:
        raise RuntimeError("heaptrack sees no heap: build --bin as benches/measure does")
    return dict((+found).most_common())
