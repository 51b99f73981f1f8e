"""Encrypted backups: the stock tools, wrong and missing keys, rotation, and changes of a store's format."""

import json
import shutil

import pytest
from cluster import documented
from hosts import FIND_ETCD, consistently, eventually, shell
from stores import FOLDER, etcd_with_store
from test_backup import back_up, backups, grow, name, put, start, wait_for_problem
from test_restore_from import RESTORE, assert_fails

GUIDE = "docs/how-to/backup.md"
KEY_FILE = "/etc/chronik-agent/backup.key"
FLAG = f"--backup-key-file {KEY_FILE}"


class Key:
    def __init__(self):
        self.text = shell("age-keygen 2>/dev/null") + "\n"
        self.id = self.text.split("public key: ")[1][:16]


def give(host, *keys):
    host.write(KEY_FILE, "other secrets\n" + "".join(key.text for key in keys), 0o600)
    return host


def restart(host, old, new):
    host.stop("agent")
    host.edit("agent", old, new)
    return host.start()


@pytest.fixture
def keyed(new_cluster):
    """A cluster, its store, and the key in the file of each new host."""
    with etcd_with_store(new_cluster, "directory") as (cluster, store):
        key = Key()
        store.connect = lambda host: give(host, key)
        yield cluster, store, key


def test_backup_is_read_only_with_its_key(keyed):
    cluster, store, key = keyed
    (host,) = start(cluster, store, flags=FLAG)
    grow(cluster, 6)
    put(cluster, "key-1 1")
    backup = back_up(host)
    put(cluster, "key-2 2")
    assert {it["key"] for it in backups(host)} == {key.id}
    stem = str(store.url / FOLDER / name(backup, ""))
    host.check(documented(GUIDE, "out of a secrets file").replace("SECRETS_FILE", KEY_FILE))
    assert backup["sha256"] in host.check(documented(GUIDE, "### Read a backup").replace("CLUSTER_ID.ID.", stem))
    host.check("etcdutl snapshot restore backup.db --data-dir by-hand && chronik-agent backup verify")

    server, before = host.check(FIND_ETCD), store.names()
    wait_for_problem(give(host, Key()), "backup_failed", key.id)
    verify, single = "chronik-agent backup verify", f"--from {stem}snapshot.zst.age"
    for command in ("chronik-agent backup now", verify, f"{RESTORE} {backup['id']}", f"{RESTORE} --from {store.url}"):
        assert_fails(host, command, key.id)
    assert_fails(host, f"{verify} {single}", "no key in --backup-key-file")
    check = host.commands["agent"] + " --check"
    source = check.replace(f"'{store.url}'", f"/var/log --restore-from {store.url}") + " --state-dir /run/new"
    for command in (check, check.replace(FLAG, ""), source):
        result = host.run(command)
        assert not result.ok and key.id in result.text, result.text
    host.check(f"rm {KEY_FILE}")
    wait_for_problem(host, "backup_failed", f"cannot use {FLAG}")
    host.check(f"{verify} {single} --backup-key-file backup.key")
    assert host.check(FIND_ETCD) == server and store.names() == before

    new = Key()
    give(host, new, key)
    eventually(lambda: back_up(host)["key"] == new.id)
    host.check(f"{RESTORE} --from {store.url} {backup['id']}")
    eventually(lambda: cluster.kind.read(host) == {1})
    assert all(it["key"] for it in backups(host)) and "AGE-SECRET" not in host.log("agent")


def test_automatic_recovery_waits_for_the_key(keyed):
    cluster, store, key = keyed
    hosts = start(cluster, store, 3, "--auto-recover")
    leader, *others = cluster.leader_first()
    for host in others:
        restart(host, "--auto-recover", f"--auto-recover {FLAG}")
    wait_for_problem(others[0], "recovery_unprepared", f"{leader.name} is not ready for a recovery: it lacks")
    assert_fails(leader, "chronik-agent backup now", key.id)
    put(cluster, "key-1 1")
    latest = back_up(others[0])
    for host in others:
        wait_for_problem(give(host, Key()), "backup_failed", key.id)
    for host in hosts:
        host.kill("server")
    for host in hosts:
        shutil.rmtree(host.path("/var/lib/etcd"))
        host.start()
    wait_for_problem(leader, "recovery_blocked", f"{latest['id']} needs the backup key {key.id}")
    consistently(lambda: not leader.api("/v1/status")["backup"]["recovering"], 2)
    give(others[1], key)
    eventually(lambda: cluster.kind.read(others[1]) == {1})


def test_format_changes_only_on_request(keyed):
    cluster, store, _ = keyed
    (host,) = start(cluster, store, flags="--backup-compression none")

    def stored(root):
        (path,) = (root / FOLDER).glob(name(back_up(host), "snapshot*"))
        record = max(root.glob("*/records/*.json"))
        return path.suffix, json.loads(record.read_text())["version"]

    restart(host, "--backup-compression none", "--backup-interval 2h")
    back_up(host)
    consistently(lambda: stored(store.url) == (".snapshot", 1), 2)
    restart(host, "--backup-interval 2h", "--backup-compression zstd")
    eventually(lambda: stored(store.url) == (".zst", 2))
    restart(host, "--backup-compression zstd", FLAG)
    assert stored(store.url) == (".age", 2)
    wait_for_problem(restart(host, FLAG, "--backup-compression none"), "backup_failed", "lacks")
    (store.share / "other").mkdir()
    restart(host, str(store.url), f"{store.share}/other")
    assert stored(store.share / "other") == (".snapshot", 1)
