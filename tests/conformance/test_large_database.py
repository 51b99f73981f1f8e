"""A large database behind throttled links: a lost disk, a new host, a backup and a restore.

LARGE_MB is the size of the database, and LARGE_MBIT the speed of the links. `tests/run --nightly large` sets both.
"""

import json
import math
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from hosts import TIMEOUT, eventually, shell
from stores import etcd_with_store
from test_backup_speed import count_objects, fill, on_disk

# A much smaller one compresses to a single part, whose upload cannot be watched.
MEGABYTES = int(os.environ.get("LARGE_MB", "100"))
MBIT = float(os.environ.get("LARGE_MBIT", "10"))
# The time for one copy over a link. The log and the database may both be sent.
COPY_SECONDS = MEGABYTES * 8 / MBIT
LIMIT = math.ceil(TIMEOUT + 4 * COPY_SECONDS + MEGABYTES)

pytestmark = pytest.mark.nightly


def throttle(host):
    """Limits the traffic that reaches `host`."""
    shell(f"tc qdisc replace dev {host.link} root tbf rate {MBIT}mbit burst 64kb latency 100ms")
    return host


def add_host(cluster, store, disk):
    host = on_disk(store.connect(cluster.add_host()), disk)
    # A newcomer gets a snapshot once the log has been compacted, and otherwise replays it.
    host.commands["server"] += " --quota-backend-bytes 8589934592 --snapshot-count 1000"
    return host


def wait_until_all_vote(cluster):
    eventually(lambda: all(host.votes() for host in cluster.hosts), LIMIT)
    cluster.wait_for_voters()


def run(host, command):
    result = host.run(command, LIMIT)
    assert result.ok, f"{host}: `{command}`: {result.text}"
    return result.stdout


def assert_equal_data(cluster, count):
    def check():
        replies = [
            cluster.kind.etcdctl(host, "--command-timeout=55s endpoint hashkv -w json") for host in cluster.hosts
        ]
        hashes = [json.loads(reply)[0]["HashKV"] for reply in replies]
        assert len({(it["header"]["revision"], it["hash"]) for it in hashes}) == 1, hashes

    eventually(check)
    assert [count_objects(host) for host in cluster.hosts] == [count] * 3


@contextmanager
def forbid_overlapping_uploads(store):
    most, stopped = [], threading.Event()

    def watch():
        while not stopped.wait(0.5):
            most[:] = max(most, store.unfinished(), key=len)

    with ThreadPoolExecutor() as pool:
        watcher = pool.submit(watch)
        try:
            yield
        finally:
            stopped.set()
        watcher.result()
    assert len(most) == 1, most


def test_lost_disk_new_host_backup_and_restore(disk, new_cluster, record_property):
    @contextmanager
    def step(name):
        start = time.monotonic()
        yield
        record_property(f"{name}_s", round(time.monotonic() - start))

    with etcd_with_store(new_cluster, "seaweedfs", disk) as (cluster, store):
        shell(f"age-keygen -o {cluster.dir}/backup.key")
        cluster.agent_flags = f"--backup '{store.url}' --backup-interval 24h --backup-key-file {cluster.dir}/backup.key"
        cluster.agent_flags += " --replace-failed 30s"
        for _ in range(3):
            add_host(cluster, store, disk)
        with step("fill"):
            count = count_objects(fill(cluster, MEGABYTES))
        writer = cluster.start_writer()

        with step("lost_disk"):
            wiped = throttle(cluster.leader_first()[1])
            wiped.lose_disk()
            eventually(lambda: cluster.repairs("data_lost") > 0)
            wait_until_all_vote(cluster)
        shell(f"tc qdisc del dev {wiped.link} root")

        with step("new_host"):
            cluster.leader_first()[1].destroy()
            # The one that waits must not displace the one that copies.
            newcomers = [throttle(add_host(cluster, store, disk)).start() for _ in range(2)]
            eventually(lambda: any(host.votes() for host in newcomers), LIMIT)
            next(host for host in newcomers if not host.votes()).destroy()
            eventually(lambda: len(cluster.kind.members(cluster.leader())) == 3)
            wait_until_all_vote(cluster)
        writer.verify()
        assert_equal_data(cluster, count)

        throttle(store.host)
        leader, follower, _ = cluster.leader_first()
        with step("two_backups"), forbid_overlapping_uploads(store), ThreadPoolExecutor() as pool:
            first = pool.submit(run, leader, "chronik-agent backup now")
            eventually(lambda: bool(store.unfinished()) or first.done())
            time.sleep(5)
            backup = run(follower, "chronik-agent backup now").split()[3]
            first.result()

        with step("restore"):
            for host in cluster.hosts:
                throttle(host)
            run(leader, f"chronik-agent backup restore {backup} --i-will-lose-data --yes --timeout {LIMIT}s")
            later = cluster.start_writer()
            wait_until_all_vote(cluster)
        record_property("writes", writer.verify() + later.verify())
        assert_equal_data(cluster, count)
        logs = [host.log("agent") for host in cluster.all_hosts]
        assert not any("the backup failed" in log for log in logs)
        evicted = [
            line for log in logs for line in log.splitlines() if "automatic repair" in line and "not_ready" in line
        ]
        # The second newcomer may have been added just before it was destroyed.
        assert len(evicted) <= 1 and all(host.name not in line for host in cluster.hosts for line in evicted), evicted
