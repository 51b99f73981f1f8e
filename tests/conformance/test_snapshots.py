"""Snapshots of real servers: what a backup holds, and what a cluster restored from it or from a survivor has."""

import hashlib
import json
import re
import shutil

import pytest
from hosts import REPO, consistently, eventually
from test_recovery import RESTORE, advised_restore

nightly = pytest.mark.nightly
HOOKS = "/etc/chronik-agent/hooks"
SECRET = "/etc/chronik-agent/secret"


def backed_up(new_cluster, version="current", *, secure=False, size=3, interval="1h"):
    cluster = new_cluster("etcd", version, secure=secure)
    (cluster.dir / "backups").mkdir()
    cluster.size = size
    cluster.agent_flags = f"--voters {size} --backup {cluster.dir}/backups --backup-interval {interval}"
    return cluster


def add_hosts(cluster, layout):
    """Adds and starts hosts up to the cluster's size. `layout` changes each host's commands."""
    while len(cluster.hosts) < cluster.size:
        host = cluster.add_host()
        if cluster.size == 1:
            host.commands["agent"] = re.sub(r'--retry-join ".*?"', "", host.commands["agent"])
        layout(host)
    return [host.start() for host in cluster.hosts]


def back_up(host):
    eventually(lambda: host.check("chronik-agent backup now"))


def backups(host):
    listed = host.run("chronik-agent backup list --format json")
    # Exit code 2 means that there is none.
    assert listed.returncode in (0, 2), listed.text
    return json.loads(listed.stdout)["backups"]


def restore(cluster, layout):
    """Replaces the destroyed hosts, and restores the cluster from its most advanced copy."""
    hosts = add_hosts(cluster, layout)
    eventually(lambda: hosts[0].check(advised_restore(hosts[0])))
    cluster.wait_for_voters()
    eventually(cluster.kind.check_replicas)
    return hosts


def header(host):
    return json.loads(eventually(lambda: host.cluster.kind.etcdctl(host, "get x -w json")))["header"]


def applied(host):
    """Returns the numbers that the etcd on `host` has applied, with or without a quorum."""
    values = host.cluster.kind.etcdctl(host, "get --prefix key- --print-value-only --consistency s")
    return set(map(int, values.split()))


def scheme_from_listener(host):
    host.edit("server", "--set scheme=https", "")
    host.commands["server"] += " --bcrypt-cost 4"


def separate_log(host):
    """Puts the log on another file system, and sets variables that the restore tool would reject."""
    host.env |= {"ETCD_WAL_DIR": "/run/wal", "ETCDCTL_API": "2", "ETCDCTL_DATA_DIR": "/run/other"}


def unprivileged(host):
    host.check("install -d -o nobody -m 700 /var/lib/etcd /var/log/etcd")
    host.edit("server", "-- etcd", "-- setpriv --reuid=nobody etcd --wal-dir /var/log/etcd/wal")


def lagging_database(host):
    host.commands["server"] += " --backend-batch-interval 1h"


def old_etcd(host):
    """Puts the system's etcd 3.4 first in PATH, which still has the current etcdutl."""
    for name in ("etcd", "etcdctl"):
        (host.dir / "bin" / name).symlink_to(f"/usr/bin/{name}")


def password(secret):
    def layout(host):
        host.write(SECRET, secret, 0o600)
        host.commands["agent"] += f" --server-secret-file {SECRET}"

    return layout


def certificate_only(host):
    host.edit("agent", f"--server-secret-file {SECRET}", "")


def unchanged(host):
    pass


def wait_for_failed_restore(host, text, backup=""):
    def check():
        commands = f"{advised_restore(host)} {backup} --timeout 10s; chronik-agent status"
        assert text in " ".join(host.run(commands).text.split())

    eventually(check)


def documented_hooks(host):
    for hook in (REPO / "examples/etcd-hooks").iterdir():
        host.write(f"{HOOKS}/{hook.name}", hook.read_text(), 0o755)
    host.edit("agent", "--server etcd", f"--server hooks={HOOKS} --endpoint peer=:2380")
    host.edit("server", "exec --", "exec --template etcd --attest /var/lib/etcd --")


def test_backup_with_tls_restores_users_and_keeps_revisions_rising(new_cluster):
    cluster = backed_up(new_cluster, secure=True)
    add_hosts(cluster, scheme_from_listener)
    first, *_ = cluster.bootstrap()
    etcd, writer = cluster.kind, cluster.start_writer()
    writer.verify()
    back_up(first)
    eventually(lambda: etcd.write(first, 9001))
    old = header(first)
    for host in cluster.hosts:
        host.destroy()

    *_, last = restore(cluster, scheme_from_listener)
    writer.verify()
    new = header(last)
    assert new["cluster_id"] != old["cluster_id"] and new["revision"] > old["revision"]
    assert "Status: true" in eventually(lambda: etcd.etcdctl(last, "auth status"))
    # A watcher that saw the lost write must start again.
    watch = f"watch --prefix key- --rev {old['revision'] + 1} 2>&1 || true"
    eventually(lambda: "required revision has been compacted" in etcd.etcdctl(last, watch))


@pytest.mark.parametrize(
    ("version", "layout"),
    [
        ("system", unprivileged),
        pytest.param("system", separate_log, marks=nightly),
        pytest.param("trixie", separate_log, marks=nightly),
    ],
)
def test_backup_of_a_full_database_restores_to_a_writable_one(new_cluster, version, layout):
    cluster = backed_up(new_cluster, version, size=1)
    (old,) = add_hosts(cluster, layout)
    writer = cluster.start_writer()
    writer.verify()
    alarm = json.dumps({"action": "ACTIVATE", "memberID": header(old)["member_id"], "alarm": "NOSPACE"})
    eventually(lambda: old.check(f"curl -sSf -d '{alarm}' http://127.0.0.1:2379/v3/maintenance/alarm"))
    back_up(old)
    old.destroy()
    (new,) = restore(cluster, layout)
    eventually(lambda: cluster.kind.write(new, 9001))
    writer.verify()


@nightly
@pytest.mark.parametrize("version", ["current", "system"])
def test_idle_cluster_is_backed_up_again_only_after_a_new_role(new_cluster, version):
    cluster = backed_up(new_cluster, version, interval="2s")
    first, *_ = cluster.bootstrap()
    eventually(lambda: bool(backups(first)))

    def settled():
        before = len(backups(first))
        consistently(lambda: len(backups(first)) == before, 10)
        return before

    before = eventually(settled)
    cluster.kind.etcdctl(first, "--command-timeout=60s role add reader")
    eventually(lambda: len(backups(first)) > before)


@pytest.mark.parametrize(
    ("version", "role"),
    [
        ("current", "spare"),
        pytest.param("current", "voter", marks=nightly),
        pytest.param("system", "spare", marks=nightly),
        pytest.param("system", "voter", marks=nightly),
    ],
)
def test_survivor_killed_under_load_keeps_all_that_it_applied(new_cluster, version, role):
    cluster = backed_up(new_cluster, version)
    add_hosts(cluster, lagging_database)
    survivor, *_ = cluster.bootstrap()
    back_up(survivor)
    if role == "spare":
        survivor = cluster.add_host()
        lagging_database(survivor)
        eventually(lambda: survivor.start().check("chronik-agent health --for caught-up"))
    writer = cluster.start_writer()
    eventually(lambda: len(applied(survivor)) >= 10)
    survivor.network(up=False)
    values = "etcdctl get --prefix key- --print-value-only --consistency s"
    stored = set(map(int, eventually(lambda: survivor.check(values)).split()))
    survivor.kill()
    writer.stopped.set()
    for host in set(cluster.hosts) - {survivor}:
        host.destroy()
    survivor.network(up=True)

    hosts = restore(cluster, lagging_database)
    eventually(lambda: all(stored <= cluster.kind.read(host) for host in hosts))
    survivor.check("ls /var/lib/etcd/.chronik-old-data/*/member/snap/db")


def test_backup_by_a_newer_member_spares_the_older_ones_and_is_restored_by_them(new_cluster):
    cluster = backed_up(new_cluster)
    newer = cluster.add_host()
    add_hosts(cluster, old_etcd)
    cluster.bootstrap()
    writer = cluster.start_writer()
    back_up(newer)
    writer.wait_for_progress()
    writer.verify()
    back_up(newer)
    for host in cluster.hosts:
        assert "panic:" not in host.log("server")
        host.destroy()
    restore(cluster, old_etcd)
    writer.verify()


@nightly
def test_password_is_not_set_through_a_newer_member(new_cluster):
    cluster = new_cluster("etcd")
    newer = cluster.add_host()
    _, *older = add_hosts(cluster, old_etcd)
    cluster.bootstrap()
    password("root:new")(newer)
    newer.commands["agent"] += " --etcd-enable-auth"
    newer.stop("agent")
    eventually(lambda: "another member runs etcd 3.4" in newer.start().log("agent"))
    assert not cluster.kind.etcdctl(newer, "user list").strip()
    for host in older:
        (host.dir / "bin/etcd").unlink()
        host.kill("server")
        host.start()
    eventually(lambda: all("true" in cluster.kind.etcdctl(host, "--user root:new auth status") for host in older))


def with_users(new_cluster, version, root="root:old"):
    """Returns a backed-up single voter with the key 1, whose agent logs in as `admin`."""
    cluster = backed_up(new_cluster, version, size=1)
    (host,) = add_hosts(cluster, password("admin:old"))
    eventually(lambda: cluster.kind.write(host, 1))
    users = (f"user add {root}", "user add admin:old", "user add guest:old", "user grant-role admin root")
    for command in (*users, "auth enable"):
        cluster.kind.etcdctl(host, f"--command-timeout=60s {command}")
    back_up(host)
    return cluster, host


@pytest.mark.parametrize(
    ("version", "root", "user"),
    [
        ("current", "root:old", "root"),
        pytest.param("current", "root:old", "unknown", marks=nightly),
        pytest.param("current", "root --no-password", "root", marks=nightly),
        pytest.param("system", "root:old", "guest", marks=nightly),
        pytest.param("system", "root --no-password", "root", marks=nightly),
    ],
)
def test_restore_sets_the_agents_current_password(new_cluster, version, root, user):
    cluster, old = with_users(new_cluster, version, root)
    old.destroy()
    etcd = cluster.kind
    etcd.client_flags = f"--user '{user}:new: one'"
    cluster.size, cluster.agent_flags = 3, cluster.agent_flags.replace("--voters 1", "--voters 3")
    hosts = restore(cluster, password(f"{user}:new: one"))
    eventually(lambda: all(etcd.read(host) == {1} for host in hosts))
    eventually(lambda: [host.check("etcdctl --user admin:old user list") for host in hosts])
    eventually(lambda: "authentication failed" in hosts[0].run(f"etcdctl --user {user}:old user list").text)


@nightly
def test_restore_creates_the_user_of_the_agents_certificate(new_cluster):
    cluster = backed_up(new_cluster, secure=True, size=1)
    (old,) = add_hosts(cluster, unchanged)
    cluster.bootstrap()
    back_up(old)
    old.destroy()
    (new,) = restore(cluster, certificate_only)
    back_up(new)
    assert "Roles: root" in eventually(lambda: cluster.kind.etcdctl(new, "user get agent"))


@nightly
def test_restore_of_users_needs_a_credential(new_cluster):
    cluster, old = with_users(new_cluster, "current")
    old.destroy()
    (new,) = add_hosts(cluster, unchanged)
    wait_for_failed_restore(new, "the agent has no credential")


@nightly
@pytest.mark.parametrize(
    ("damage", "error"), [("truncated", "not a complete etcd snapshot"), ("invalid key", "does not start on a copy")]
)
def test_snapshot_on_which_etcd_would_not_start_is_not_installed(new_cluster, damage, error):
    cluster = backed_up(new_cluster, size=1)
    cluster.agent_flags += " --backup-compression none"
    (old,) = add_hosts(cluster, unchanged)
    eventually(lambda: cluster.kind.write(old, 1))
    back_up(old)
    old.destroy()
    for path in cluster.dir.glob("backups/*/backups/*.snapshot"):
        data = path.read_bytes()[:-32]
        data = data[:8192] if damage == "truncated" else data.replace(b"\x0a\x05key-1", b"\x0f\x05key-1")
        data += hashlib.sha256(data).digest()
        path.write_bytes(data)
        manifest, fields = path.with_suffix(".json"), {"bytes": len(data), "sha256": hashlib.sha256(data).hexdigest()}
        manifest.write_text(json.dumps(json.loads(manifest.read_text()) | fields))
    (new,) = add_hosts(cluster, unchanged)
    wait_for_failed_restore(new, error)
    assert not new.path("/var/lib/etcd/member/snap/db").exists()


@nightly
def test_tool_that_does_not_fit_is_reported_until_it_is_replaced(new_cluster):
    def without_etcdutl(host):
        (host.dir / "bin/etcd").symlink_to(shutil.which("etcd", path=host.env["PATH"]))
        host.commands["server"] = f"env PATH={host.dir}/bin:/usr/bin {host.commands['server']}"

    def status():
        return " ".join(host.run("chronik-agent status").text.split())

    (host,) = add_hosts(backed_up(new_cluster, size=1), without_etcdutl)
    eventually(lambda: "etcdctl has the version 3.4: install etcdutl 3." in status())
    script = host.dir / "etcdctl"
    script.write_text("#!/bin/sh\necho etcdctl version: 3.6.13\n")
    script.chmod(0o755)
    script.rename(host.dir / "bin/etcdctl")
    eventually(lambda: "cannot restore since 3.6: install etcdutl" in status())
    (host.dir / "bin/etcdutl").symlink_to(shutil.which("etcdutl", path=host.env["PATH"]))
    eventually(lambda: "etcdutl" not in status())


@pytest.mark.parametrize(
    ("size", "survivors"), [(1, 0), pytest.param(3, 0, marks=nightly), pytest.param(3, 1, marks=nightly)]
)
def test_documented_hooks_restore_etcd(new_cluster, size, survivors):
    cluster = backed_up(new_cluster, "system", size=size)
    add_hosts(cluster, documented_hooks)
    first, *_ = cluster.bootstrap()
    cluster.start_writer().verify()
    back_up(first)
    if survivors:
        cluster.start_writer().verify()
    for host in cluster.hosts[survivors:]:
        host.destroy()
    hosts = add_hosts(cluster, documented_hooks)
    eventually(lambda: hosts[0].check(advised_restore(hosts[0])))
    leader, *others = cluster.leader_first()
    cluster.wait_for_voters([leader])
    eventually(lambda: all(set(writer.acknowledged) <= cluster.kind.read(leader) for writer in cluster.writers))
    eventually(lambda: cluster.kind.write(leader, 9001))
    # These hooks have no learners, so the agents do not add a second voter by themselves.
    eventually(lambda: all("the cluster has one voter" in host.log("server") for host in others))
    if others:
        advice = eventually(
            lambda: re.search(r"`(.* add host-.)`", others[-1].run("chronik-agent status").text) or False
        )
        eventually(lambda: leader.check(f"{advice[1]} --yes"))
        cluster.wait_for_voters()
        eventually(cluster.kind.check_replicas)


def hooks_with_index(host):
    documented_hooks(host)
    host.check(f"mv {HOOKS}/members {HOOKS}/list")
    script = f'index=$(date +%s%3N) && report=$({HOOKS}/list) && echo "{{\\"index\\":$index,${{report#?}}"'
    host.write(f"{HOOKS}/members", f"#!/bin/sh\n{script}\n", 0o755)


def single_voter(new_cluster, after_admit="", hooks=documented_hooks):
    """Returns a voter and a waiting host. The `admit` hook returns only after etcd has stepped down."""
    cluster = new_cluster("etcd", "system")
    cluster.size, cluster.agent_flags = 1, "--voters 1 --server-timeout 60s"
    (first,) = add_hosts(cluster, hooks)
    first.wait_for_decision("resume", established=True)
    eventually(lambda: cluster.kind.write(first, 1))
    admit = first.check(f"cat {HOOKS}/admit").rstrip()
    step_down = "until curl -s 127.0.0.1:2379/metrics | grep -q '^etcd_server_has_leader 0'; do sleep 0.2; done"
    first.write(f"{HOOKS}/admit", f"{admit} || exit\n{step_down}\n{after_admit}\n", 0o755)
    second = cluster.add_host()
    hooks(second)
    second.edit("agent", "--bootstrap-expect 1", "")
    second.start().wait_for_reason("enough_voters")
    return first, second


def request_admission(first, second, is_made):
    eventually(lambda: first.run(f"chronik-agent voters add {second} --yes --timeout 1s") and is_made())


def test_second_voter_starts_after_the_first_has_stepped_down(new_cluster):
    first, second = single_voter(new_cluster)
    eventually(lambda: first.check(f"chronik-agent voters add {second} --yes"))
    eventually(lambda: first.cluster.kind.read(second) == {1})


@nightly
@pytest.mark.parametrize("hooks", [documented_hooks, hooks_with_index])
def test_second_voter_starts_after_agent_restarts_and_as_a_former_voter(new_cluster, hooks):
    first, second = single_voter(new_cluster, hooks=hooks)
    etcd = first.cluster.kind
    second.stop("server")
    request_admission(first, second, lambda: len(first.decision()["voters"]) == 2)
    first.kill("agent")
    second.kill("agent")
    first.start("agent")
    second.start()
    eventually(lambda: etcd.read(second) == {1})

    eventually(lambda: first.check(f"chronik-agent voters remove {second} --yes"))
    second.kill("server")
    second.check("find /var/lib/etcd -mindepth 1 -delete")
    second.start("server").wait_for_reason("enough_voters")
    eventually(lambda: first.check(f"chronik-agent voters add {second} --yes"))
    eventually(lambda: etcd.read(second) == {1})


@nightly
@pytest.mark.parametrize("needs_leader", [False, True])
def test_second_voter_starts_after_the_agent_dies_during_admit(new_cluster, needs_leader):
    first, second = single_voter(new_cluster, "touch /run/added; while [ -e /run/added ]; do sleep 1; done")
    request_admission(first, second, lambda: first.run("test -e /run/added").ok)
    first.kill("agent")
    first.check("rm /run/added")
    if not needs_leader:
        members = first.check(f"cat {HOOKS}/members").replace(" || !leader", "").rstrip()
        first.write(f"{HOOKS}/members", members + """ | sed 's/"leader":""/"leader":null/'\n""", 0o755)
    first.start("agent")
    if needs_leader:
        voters = eventually(lambda: " ".join(f"--voter {host.api('/v1/self')['id']}" for host in (first, second)))
        eventually(lambda: first.check(f"chronik-agent bootstrap complete {voters}"))
    eventually(lambda: first.cluster.kind.read(second) == {1})


@nightly
def test_stored_index_hook_selects_the_survivor(new_cluster):
    cluster = backed_up(new_cluster, "system")
    add_hosts(cluster, documented_hooks)
    hosts = cluster.bootstrap()
    writer = cluster.start_writer()
    writer.verify()
    back_up(hosts[0])
    for host, index in zip(hosts, (7, 9, "null"), strict=True):
        host.write(f"{HOOKS}/stored-index", f"#!/bin/sh\ngrep -q /var/lib/etcd && echo {index}\n", 0o755)
        host.drop("tcp dport 2380")
    eventually(lambda: hosts[0].run(f"{RESTORE} --timeout 1s").returncode in (0, 3))
    eventually(lambda: "installed the restored data" in hosts[1].log("server"))
    eventually(lambda: set(writer.acknowledged) <= cluster.kind.read(hosts[1]))


def test_incomplete_and_failing_hooks_are_reported(new_cluster):
    def failing_hook(host):
        documented_hooks(host)
        host.write(f"{HOOKS}/snapshot", "#!/bin/sh\necho half; echo disk is full >&2; exit 1\n", 0o755)

    (host,) = add_hosts(backed_up(new_cluster, "system", size=1), failing_hook)
    eventually(lambda: "disk is full" in host.run("chronik-agent backup now").stderr)
    assert not backups(host)
    host.stop()
    result = host.run(f"rm {HOOKS}/restore && {host.commands['agent']} --check")
    assert not result.ok and f"add {HOOKS}/restore" in result.text, result.text
