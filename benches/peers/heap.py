"""The heap of one agent at rest, by the code that has allocated it. Valgrind's massif sees only the system's allocator, so that the
program has to be built with `--cfg system_heap`, and with its symbols."""
import collections
import re
import time

from agents import ChronikAdapter
from cluster import Cluster

# The innermost frame of our own code names the owner, by its module.
OWNER = re.compile(r"chronik_(?:core|agent(?:::host)?)::([a-z_]+)")


class Profiled(ChronikAdapter):
    def argv(self, node, ip, seeds, data):
        massif = ["valgrind", "--tool=massif", "--time-unit=ms", "--detailed-freq=1", "--threshold=0", "--depth=60",
                  f"--massif-out-file={data}.massif"]
        return (massif if node == "n0" else []) + super().argv(node, ip, seeds, data)


def profile(opt, n):
    """{module: bytes} in the last snapshot before the agent is stopped."""
    with Cluster(Profiled(opt), n) as cl:
        began = time.monotonic()
        cl.up(timeout=120)
        time.sleep(opt.settle)
        rested_ms = (time.monotonic() - began - 2) * 1000
        cl.procs[0].terminate()
        cl.procs[0].wait(60)
        with open(f"{cl.dir}/n0.massif") as f:
            snapshots = f.read().split("\ntime=")[1:]
    found = owners([s for s in snapshots if int(s.split()[0]) < rested_ms][-1])
    if "gossip" not in found:
        raise RuntimeError("massif sees no heap: build --bin by `cargo rustc --bin chronik-agent -- --cfg system_heap`")
    return dict(found.most_common())


def owners(snapshot):
    """Sums the leaves of massif's tree, in which callers stand below what they call."""
    found, path = collections.Counter(), []
    for indent, callers, size, frame in re.findall(r"^( *)n(\d+): (\d+) (.*)", snapshot, re.M):
        path[len(indent):] = [OWNER.search(frame)]
        if callers == "0":
            found[next((owner[1] for owner in path if owner), "runtime")] += int(size)
    return +found
