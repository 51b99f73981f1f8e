"""Random overlapping faults against real servers, with a client that keeps writing.

A run must converge, lose no write that the same faults keep with repair off, and then survive the loss of as many hosts
as `status` claims. FAULT_SEEDS=FIRST..END selects other seeds.
"""

import os
import random
import re
import signal
import time
from contextlib import suppress

import pytest
from hosts import eventually

SEEDS = {"api": 30, "nats": 30, "redis": 30, "rabbitmq": 10, "zookeeper": 10}
TEMPORARY = ["power cut", "power cut", "shutdown", "server crash", "server pause", "partition", "agent crash"]
PERMANENT = ["lost disk", "lost host"]
UNREPLICATED_WRITES = 20

pytestmark = pytest.mark.nightly


def seeds(kind):
    return range(*map(int, os.environ.get("FAULT_SEEDS", f"0..{SEEDS[kind]}").split("..")))


def scenario(kind, seed):
    """Returns the size, and faults as (start, end, name, host). Each starts during the one before it."""
    rng = random.Random(f"{kind} {seed}")
    size = rng.choice([3, 5]) if kind in ("api", "nats", "redis") else 3
    names = rng.choices(TEMPORARY + ["sentinel crash"] * (kind == "redis"), k=rng.randint(2, 3))
    # Three replicas survive only one permanent loss.
    if rng.random() < 0.6:
        names[rng.randrange(len(names))] = rng.choice(PERMANENT)
    faults, start = [], 0
    for name, host in zip(names, rng.sample(range(size + 1), len(names)), strict=True):
        length = rng.randint(8, 45)
        faults.append((start, start + length, name, host))
        start += rng.randrange(length)
    return size, faults


def begin(fault, host):
    match fault:
        case "power cut":
            host.network(up=False)
            host.kill()
        case "shutdown":
            host.stop()
        case "server crash" | "agent crash":
            host.kill(fault.split()[0])
        case "sentinel crash":
            host.kill("companion")
        case "server pause":
            host.services["server"].send_signal(signal.SIGSTOP)
        case "partition":
            host.network(up=False)
        case "lost disk":
            host.lose_disk()
        case "lost host":
            host.destroy()


def end(host):
    if host.alive:
        host.network(up=True)
        host.start().services["server"].send_signal(signal.SIGCONT)
    else:
        host.cluster.add_host().start()


def inject(faults, hosts):
    events = [(at, at == stop, name, index) for start, stop, name, index in faults for at in (start, stop)]
    origin = time.monotonic()
    for at, is_end, name, index in sorted(events):
        time.sleep(max(0, origin + at - time.monotonic()))
        print(time.strftime("%X"), "end of" if is_end else "start of", name, "on", hosts[index])
        if is_end:
            end(hosts[index])
        else:
            begin(name, hosts[index])


def converge(cluster, owner):
    """Waits for a healthy cluster of full size. Returns its voters, leader first, and the failures that it tolerates."""

    def check():
        leader = cluster.leader()
        status = leader.api("/v1/status")
        fixes = " ".join(problem["fix"] or "" for problem in status["problems"])
        # The only command that a run may need: the host with the only copy will not return.
        if owner and not owner.alive and (found := re.search(f"`([^`]* remove {owner} --i-will-lose-data)`", fixes)):
            leader.run(f"{found[1]} --yes --timeout 20s")
        names = {voter["name"] for voter in status["voters"]}
        voters = [host for host in cluster.hosts if host.name in names]
        assert status["health"] == "healthy" and len(voters) == cluster.size, leader.run("chronik-agent status").text
        assert status["failures_tolerated"] >= 1, status
        return sorted(voters, key=lambda host: host is not leader), status["failures_tolerated"]

    return eventually(check)


def lost_writes(cluster, writer, hosts):
    """Stops the writer, and returns the acknowledged writes that stay unreadable through all of `hosts`."""
    writer.stopped.set()
    writer.thread.join()
    missing = set(writer.acknowledged)

    def check():
        for host in hosts:
            with suppress(*cluster.kind.errors):
                missing.difference_update(cluster.kind.read(host) if missing else ())
        return not missing

    with suppress(AssertionError):
        eventually(check, timeout=60)
    return missing


def run_faults(new_cluster, kind, seed, replace_failed):
    """Returns the cluster after the faults, its writer, the host with the unreplicated data, and whether that survived."""
    cluster = new_cluster(kind)
    cluster.size, faults = scenario(kind, seed)
    cluster.agent_flags = f"--voters {cluster.size} --replace-failed {replace_failed}"
    cluster.restart_always, cluster.kind.replica_count = kind != "redis", 3
    cluster.bootstrap()
    hosts = [*cluster.leader_first(), cluster.add_spare()]
    writer = cluster.start_writer()
    owner = cluster.kind.write_unreplicated(UNREPLICATED_WRITES)
    inject(faults, hosts)
    return cluster, writer, owner, not any(hosts[index] is owner and name in PERMANENT for *_, name, index in faults)


@pytest.mark.parametrize(("kind", "seed"), [(kind, seed) for kind in SEEDS for seed in seeds(kind)])
def test_overlapping_faults(new_cluster, record_property, kind, seed):
    cluster, writer, owner, has_its_disk = run_faults(new_cluster, kind, seed, "10s")
    converge(cluster, owner)
    writer.wait_for_progress()
    if owner and has_its_disk:
        kept = set(range(UNREPLICATED_WRITES))
        eventually(lambda: cluster.kind.read_unreplicated(owner) >= kept, errors=cluster.kind.errors)
        record_property("unreplicated", len(kept))

    voters, tolerated = converge(cluster, owner)
    logs = [host.log("agent") for host in cluster.all_hosts]
    record_property("repairs", sum(log.count("automatic repair") for log in logs))
    # The claim must hold without any further repair.
    for host in set(cluster.hosts) - set(voters):
        host.kill("agent")
    for host in voters[:tolerated]:
        host.destroy()
    writer.wait_for_progress()
    lost = lost_writes(cluster, writer, voters[tolerated:])
    record_property("writes", len(writer.acknowledged))
    record_property("lost", len(lost))

    if lost:
        cluster.close()
        control, writer, *_ = run_faults(new_cluster, kind, seed, "never")
        writer.wait_for_progress()
        assert lost_writes(control, writer, control.hosts), f"lost only with repair on: {sorted(lost)}"
