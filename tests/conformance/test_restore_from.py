"""Rehearsals and restores from elsewhere: --from, --restore-from and `backup verify`."""

import json
import re
from contextlib import contextmanager

import pytest
from aws_double import s3_error
from cluster import Cluster
from connected_client import COMPACTED
from hosts import FIND_ETCD, consistently, eventually
from stores import BUCKET, FOLDER, PREFIX, etcd_with_store
from test_backup import add_host, back_up, backups, grow, name, put, start

RESTORE = "chronik-agent backup restore --i-will-lose-data --yes"
READS = {"s3:ListBucket", "s3:GetObject"}


@pytest.fixture
def directory(new_cluster, request):
    version = getattr(request, "param", "current")
    with etcd_with_store(lambda kind: new_cluster(kind, version), "directory") as both:
        yield both


@pytest.fixture
def bucket(new_cluster):
    with etcd_with_store(new_cluster, "moto") as both:
        yield both


class Staging(Cluster):
    """A second deployment on production's network, with its own seeds and gossip key."""

    def __init__(self, production):
        (production.dir / "staging/store").mkdir(parents=True)
        super().__init__(production.dir / "staging", production.name, production.version, production.secure)
        # Host numbers continue after production's.
        self.all_hosts = list(production.all_hosts)

    @property
    def hosts(self):
        return [host for host in super().hosts if host.cluster is self]


@contextmanager
def rehearsal(production, store, flags, size=1):
    """Yields staging, not yet started, and the backed-up numbers. Asserts that production notices nothing."""
    hosts = start(production, store)
    writer = production.start_writer()
    saved = set(writer.acknowledged)
    cluster_id = back_up(hosts[0])["cluster_id"]
    staging = Staging(production)
    staging.size, staging.agent_flags = size, flags.format(own=staging.dir / "store")
    try:
        for _ in range(size):
            host = store.connect(add_host(staging))
            # The logs of a failed test are collected from there.
            (production.dir / host.name).symlink_to(host.dir)
        writer.last_error = None
        yield staging, saved
    finally:
        staging.close()
    writer.wait_for_progress()
    writer.verify()
    assert writer.last_error is None
    assert {call.action for call in store.aws.calls if call.caller != hosts[0].ip} == READS
    assert all(it.startswith(cluster_id) for it in store.names())
    assert hosts[0].api("/v1/status")["backup"]["recorded_cluster_id"] == cluster_id


def read_only(store, hosts):
    addresses = {host.ip for host in hosts}
    return store.fault(
        lambda action, request: (
            request.remote_addr in addresses and action not in READS and s3_error("AccessDenied", 403)
        )
    )


def assert_fails(host, command, text):
    result = host.run(command)
    assert result.returncode == 1 and text in result.stderr and "s3cret" not in result.text, result.text


def test_rehearsal_with_read_only_credentials(bucket):
    production, store = bucket
    with rehearsal(production, store, "--backup {own}") as (staging, saved), read_only(store, staging.hosts):
        (host,) = staging.bootstrap()
        back_up(host)
        before = backups(host)
        assert_fails(host, f"chronik-agent backup restore --from {store.url}", "nothing was changed")
        assert backups(host) == before
        host.check(f"{RESTORE} --from {store.url}")
        eventually(lambda: saved <= staging.kind.read(host))
        assert back_up(host)["cluster_id"] != backups(production.hosts[0])[-1]["cluster_id"]


def test_rehearsal_that_was_given_productions_url(bucket):
    production, store = bucket
    with rehearsal(production, store, f"--backup {store.url}") as (staging, _):
        host, latest = staging.hosts[0].start(), backups(production.hosts[0])[-1]
        for source in ("", latest["id"], f"--from {store.url}"):
            command, fix = f"{RESTORE} {source}", f"--replace {latest['cluster_id']}"
            eventually(lambda command=command, fix=fix: assert_fails(host, command, fix))
        consistently(lambda: host.decision()["decision"] == "wait", 3)


@pytest.mark.nightly
def test_blank_hosts_start_from_a_source_only_once(bucket):
    production, store = bucket
    flags = f"--backup {{own}} --restore-from {store.url}"
    with rehearsal(production, store, flags, 3) as (staging, saved), read_only(store, staging.hosts):
        hosts = staging.bootstrap()
        eventually(lambda: all(saved <= staging.kind.read(host) for host in hosts))
        put(staging, "key-own 1000000")
        for host in hosts:
            host.kill()
        staging.bootstrap()
        eventually(lambda: all(saved | {1000000} <= staging.kind.read(host) for host in hosts))


@pytest.mark.parametrize("directory", ["current", "system"], indirect=True)
def test_garbage_stops_nothing_and_a_plain_snapshot_can_be_undone(directory):
    cluster, store = directory
    cluster.kind.expect_users()
    (host,) = start(cluster, store)
    client = cluster.connect_client()
    put(cluster, "key-1 1")
    host.check(f"etcdctl {cluster.kind.client_flags} snapshot save plain.db")
    host.check("head -c 100000 /dev/urandom > garbage.db")
    put(cluster, "key-2 2")
    client.check()
    server = host.check(FIND_ETCD)
    assert_fails(host, f"{RESTORE} --from garbage.db", "uploaded it")
    assert host.check(FIND_ETCD) == server and not host.api("/v1/status")["backup"]["recovering"]

    printed = host.check(f"{RESTORE} --from plain.db 2>&1")
    eventually(lambda: cluster.kind.read(host) == {1})
    assert COMPACTED in client.check()

    host.check(re.search("undo.*`(.*)`", printed)[1] + " --yes")
    eventually(lambda: cluster.kind.read(host) == {1, 2})
    assert COMPACTED in client.check()


@pytest.mark.nightly
def test_failed_import_names_its_cause_and_leaves_no_backup(directory):
    cluster, store = directory
    (host,) = start(cluster, store)
    grow(cluster)
    snapshot, before = f"copy/{FOLDER}/{name(back_up(host), 'snapshot.zst')}", backups(host)
    host.check(
        f"cp -r {store.url} copy && echo damage | dd of={snapshot} conv=notrunc && head -c 20M /dev/urandom >large.db"
    )
    assert_fails(host, f"{RESTORE} --from copy", "it is corrupt")
    with store.full():
        assert_fails(host, f"{RESTORE} --from large.db", "the store is full")
    assert backups(host) == before


def test_verify_and_list_only_read(bucket):
    cluster, store = bucket
    (host,) = start(cluster, store)
    good, bad = back_up(host), back_up(host)
    verify = "TMPDIR=/run/verify chronik-agent backup verify"
    assert bad["id"] in host.check(f"mkdir /run/verify && {verify}")
    listed = backups(host)
    host.check("etcdctl snapshot save plain.db && head -c 8192 plain.db > cut.db && touch empty.db")
    host.kill()
    store.aws.calls.clear()

    assert json.loads(host.check(f"chronik-agent backup list --from {store.url} --format json"))["backups"] == listed
    store.write(name(bad, "snapshot.zst"), store.read(name(bad, "snapshot.zst"))[::-1])
    single = f"s3://{BUCKET}/{PREFIX}/{FOLDER}/{name(good, 'snapshot.zst')}"
    for source in ("plain.db", single, f"{store.url} {good['id']}", f"{store.url}/chronik/ {good['id']}"):
        assert "is intact" in host.check(f"{verify} --from {source}")
    for source, text in {
        store.url: "it is corrupt",
        f"{store.url} 9-00000000": "has no intact backup 9-00000000",
        f"{store.url}/typo": "append that cluster's name",
        f"s3://id:s3cret@{BUCKET}": "credentials",
        "cut.db": "cannot restore",
        "empty.db": "is empty",
        "missing.db": "No such file",
        f"plain.db {good['id']}": "leave out the id",
    }.items():
        assert_fails(host, f"{verify} --from {source}", text)

    manifest = json.loads(store.read(name(good, "json")))
    store.write(name(good, "json"), json.dumps(manifest | {"unix_ms": 2 * manifest["unix_ms"]}).encode())
    assert re.search(f"{good['id']}.*requested.*future", host.check(f"chronik-agent backup list --from {store.url}"))

    # A tool that is still writing when the user presses Ctrl-C.
    host.write(
        "/run/tools/etcdutl",
        '#!/bin/sh\n[ "$3" = --name=verify ] || exec etcdctl "$@"\nkill -INT $PPID; sleep 1; mkdir -p "$PWD/late"\n',
        0o755,
    )
    host.check("ln -s $(which etcd) /run/tools/")
    assert host.run(f"PATH=/run/tools:$PATH {verify} --from plain.db").returncode == 143
    assert not host.check("ls -A /run/verify") and store.aws.actions() == READS
