"""Backups of etcd to a directory, moto's S3 and SeaweedFS. test_recovery.py covers what is done with them."""

import hashlib
import json
import os
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from uuid import uuid4

import pytest
from aws_double import role_actions, s3_error
from hosts import AGENT, TIMEOUT, consistently, eventually, shell
from stores import BUCKET, FOLDER, etcd_with_store

NIGHTLY = pytest.mark.nightly
DAY_MS = 86_400_000
PART_BYTES = 5 * 2**20


@pytest.fixture
def new_store(new_cluster):
    with ExitStack() as cleanup:
        yield lambda kind: cleanup.enter_context(etcd_with_store(new_cluster, kind))


def add_host(cluster):
    host = cluster.add_host()
    if cluster.size == 1:
        host.edit("agent", f'--retry-join "provider=file path={cluster.dir}/seeds"', f"--advertise {host.ip}")
    return host


def start(cluster, store, size=1, flags="--backup-interval 1h"):
    """Bootstraps the cluster, waits for its first backup, and returns its hosts."""
    cluster.size, cluster.agent_flags = size, f"--backup '{store.url}' {flags}"
    hosts = [store.connect(add_host(cluster)) for _ in range(size)]
    cluster.bootstrap()
    eventually(lambda: bool(backups(hosts[0])))
    return hosts


def backups(host):
    return json.loads(eventually(lambda: host.check("chronik-agent backup list --format json")))["backups"]


def back_up(host):
    printed = eventually(lambda: host.check("chronik-agent backup now"))
    (backup,) = (it for it in backups(host) if it["id"] in printed.split())
    return backup


def name(backup, extension):
    return f"{backup['cluster_id']}.{backup['id']}.{extension}"


def read_snapshot(store, backup):
    stored = store.read(name(backup, "snapshot.zst"))
    return subprocess.run(["zstd", "-d"], input=stored, capture_output=True, check=True).stdout


def put(cluster, arguments):
    eventually(lambda: cluster.kind.etcdctl(cluster.hosts[0], f"put {arguments}"))


def grow(cluster, mebibytes=11):
    """Makes the database larger than two parts of an upload."""
    for number in range(mebibytes):
        (cluster.dir / "value").write_bytes(os.urandom(2**20))
        put(cluster, f"large-{number} < {cluster.dir}/value")


def wait_for_backup_of_a_write(cluster, store):
    value = uuid4().hex
    put(cluster, f"marker {value}")
    eventually(lambda: value.encode() in read_snapshot(store, backups(cluster.hosts[0])[-1]))


def wait_for_problem(host, code, text):
    def check():
        problems = host.problems()
        assert code in problems and text in problems[code]["message"], problems

    eventually(check)


def check_command(url):
    return f"chronik-agent --check --backup '{url}'"


def assert_check_fails(host, url, text, env=""):
    def check():
        result = host.run(f"{env} {check_command(url)}")
        assert not result.ok and "--backup" in result.text and text in result.text, result.text
        return result.text

    assert "s3cret" not in eventually(check)


@pytest.mark.smoke
def test_schedule_follows_changes_and_outlives_the_leader(new_store):
    cluster, store = new_store("directory")
    hosts = start(cluster, store, 3, "--backup-interval 1s")
    wait_for_backup_of_a_write(cluster, store)

    def is_idle():
        before = store.names()
        consistently(lambda: store.names() == before, 4)

    eventually(is_idle)
    latest = backups(hosts[0])[-1]
    eventually(lambda: all(host.api("/v1/status")["backup"]["latest"] == latest for host in hosts))
    eventually(lambda: hosts[0].metric("chronik_agent_backup_age_seconds") > 3)
    eventually(lambda: hosts[0].metric("chronik_agent_backup_overdue") == 0)
    assert latest["id"] in hosts[0].check("chronik-agent backup list")
    eventually(lambda: not hosts[0].check(f"find {store.url}/chronik -perm /077"))

    cluster.leader().destroy()
    wait_for_backup_of_a_write(cluster, store)
    snapshot = store.url / FOLDER / name(back_up(cluster.leader_first()[-1]), "snapshot.zst")
    cluster.hosts[0].check(f"zstd -d {snapshot} -o db && etcdutl snapshot restore db --data-dir /var/lib/by-hand")


@pytest.mark.parametrize("kind", ["directory", "moto", pytest.param("seaweedfs", marks=NIGHTLY)])
def test_retention_deletes_only_this_clusters_surplus(new_store, kind):
    cluster, store = new_store(kind)
    (host,) = start(cluster, store, flags="--backup-interval 1h --backup-retention 2h")
    first = back_up(host)
    snapshot, manifest = store.read(name(first, "snapshot.zst")), json.loads(store.read(name(first, "json")))
    host.stop("agent")

    def add_daily_backups(cluster_id):
        added = [{"cluster_id": cluster_id, "id": f"{day}-00000000"} for day in range(100, 120)]
        for day, backup in enumerate(added):
            store.write(name(backup, "snapshot.zst"), snapshot)
            store.write(
                name(backup, "json"), json.dumps(manifest | {"unix_ms": day * DAY_MS, "requested": False}).encode()
            )
        return added

    own, foreign = add_daily_backups(first["cluster_id"]), add_daily_backups(uuid4())
    store.write(name(own[0], "json"), b"damaged")
    store.write("notes.txt", b"an operator's own")
    # Two hours leave only the newest twelve scheduled ones, although the added ones are decades old.
    back_up(host.start())

    def check():
        new = [it for it in backups(host) if int(it["id"].split("-")[0]) >= 120]
        scheduled = own + [it for it in new if not it["requested"]]
        kept = [*scheduled[-12:], *new, own[0], *foreign]
        assert store.names() == {"notes.txt"} | {name(it, end) for it in kept for end in ("json", "snapshot.zst")}

    eventually(check)
    assert [it["id"] for it in backups(host) if it["corrupt"]] == [own[0]["id"]]


@NIGHTLY
def test_requested_backup_outlasts_later_scheduled_ones(new_store):
    cluster, store = new_store("directory")
    (host,) = start(cluster, store, flags="--backup-interval 1s")
    requested, seen = back_up(host), set()
    before = store.names()
    cluster.start_writer()

    def has_later_one_expired():
        names = store.names()
        seen.update(it for it in names - before if it.endswith(".json"))
        return bool(seen - names)

    eventually(has_later_one_expired)
    assert requested["requested"] and requested in backups(host)


@pytest.mark.parametrize("has_room", [True, pytest.param(False, marks=NIGHTLY)])
def test_stalled_store_does_not_hold_the_snapshot_open(new_store, has_room):
    cluster, store = new_store("moto")
    (host,) = start(cluster, store)
    # More than the buffers between etcd and the store hold.
    grow(cluster, 64)
    if not has_room:
        state = "/var/lib/chronik-agent"
        host.stop("agent")
        host.check(f"cp -a {state} saved && mount -t tmpfs -o size=16m tmpfs {state} && cp -a saved/. {state}")
        back_up(host.start())
    reached, released = threading.Event(), threading.Event()

    def stall(_, request):
        if "partNumber" in request.args:
            reached.set()
            released.wait(TIMEOUT)

    with store.fault(stall), ThreadPoolExecutor() as pool:
        backup = pool.submit(host.run, "chronik-agent backup now")
        assert reached.wait(TIMEOUT)
        host.check(f"etcdctl defrag --command-timeout {TIMEOUT}s")
        put(cluster, "still writable")
        assert not backup.done()
        released.set()
    assert ("took the backup" if has_room else "give --state-dir more disk space") in backup.result().text
    snapshot = read_snapshot(store, backups(host)[-1])
    assert len(snapshot) > 64 * 2**20 and hashlib.sha256(snapshot[:-32]).digest() == snapshot[-32:]
    assert "spool" not in host.check("ls -A /var/lib/chronik-agent")


def test_another_cluster_of_the_same_name_changes_nothing(new_store):
    cluster, store = new_store("directory")
    (owner,) = start(cluster, store)
    eventually(lambda: bool(owner.api("/v1/status")["backup"]["recorded_cluster_id"]))
    owner.destroy()

    def contents():
        return {path: path.read_bytes() for path in store.url.rglob("*") if path.is_file()}

    before = contents()
    cluster.key = shell(f"{AGENT} keygen")
    cluster.agent_flags = ""
    other = add_host(cluster)
    cluster.bootstrap()
    other.stop("agent")
    other.commands["agent"] += f" --backup {store.url} --backup-interval 1s --backup-retention 1s"
    wait_for_problem(other.start(), "backup_conflict", "another cluster")
    eventually(lambda: other.metric("chronik_agent_backup_conflict") == 1)
    put(cluster, "still writable")
    assert not other.run("chronik-agent backup now").ok
    consistently(lambda: contents() == before, 3)
    other.stop()
    checked = other.run(other.commands["agent"] + " --check")
    assert not checked.ok and "--backup" in checked.text and "another" in checked.text, checked.text
    assert contents() == before


@pytest.mark.parametrize("kind", ["directory", "moto"])
def test_full_store_is_reported_and_keeps_its_backups(new_store, kind):
    cluster, store = new_store(kind)
    (host,) = start(cluster, store)
    grow(cluster)
    before = backups(host)
    with store.full():
        eventually(lambda: "the store is full" in host.run("chronik-agent backup now").stderr)
        wait_for_problem(host, "backup_failed", "the store is full")
        eventually(lambda: not store.unfinished())
        assert backups(host) == before
        put(cluster, "still writable")
        assert host.health() == "degraded"
        host.check("chronik-agent health --for caught-up")
    assert back_up(host)["bytes"] > 2 * PART_BYTES
    eventually(lambda: "backup_failed" not in host.problems())


@pytest.mark.parametrize("kind", ["directory", pytest.param("moto", marks=NIGHTLY)])
def test_unreachable_store_is_reported_and_does_not_affect_the_cluster(new_store, kind):
    cluster, store = new_store(kind)
    start(cluster, store, 3, "--backup-interval 1s")
    leader, _, follower = cluster.leader_first()
    with store.unreachable() as cause:
        put(cluster, "not saved")
        follower.kill()
        follower.start()
        for host in (leader, follower):
            wait_for_problem(host, "backup_failed", cause)
            eventually(lambda host=host: host.metric("chronik_agent_backup_store_up") == 0)
        cluster.wait_for_voters()
        put(cluster, "still writable")
        eventually(lambda: leader.metric("chronik_agent_backup_overdue") == 1)
        assert leader.health() == "degraded"
        eventually(lambda: leader.run("chronik-agent health --for caught-up").ok)
        assert leader.services["server"].starts == 1
    wait_for_backup_of_a_write(cluster, store)
    eventually(lambda: all(host.metric("chronik_agent_backup_store_up") == 1 for host in cluster.hosts))
    eventually(lambda: not any(code.startswith("backup") for host in cluster.hosts for code in host.problems()))


@NIGHTLY
def test_store_that_is_slow_with_records_allows_a_restore(new_store):
    cluster, store = new_store("moto")
    (host,) = start(cluster, store)
    put(cluster, "key-1 1")
    backup = back_up(host)
    put(cluster, "key-2 2")
    with store.fault(lambda _, request: "records" in request.url and time.sleep(6)):
        restored = host.run(f"chronik-agent backup restore {backup['id']} --i-will-lose-data --yes", 2 * TIMEOUT)
        assert restored.ok, restored.text
        eventually(lambda: cluster.kind.read(host) == {1})


UPLOAD_STEPS = {
    "part": lambda request: request.args.get("partNumber") == "2",
    "completion": lambda request: request.method == "POST" and "uploadId" in request.args,
    "cleanup": lambda request: request.method == "DELETE" and request.path.endswith(".partial"),
    "manifest": lambda request: request.method == "PUT" and FOLDER in request.path and request.path.endswith(".json"),
}


def kill_during_upload(host, store, is_step):
    reached, killed = threading.Event(), threading.Event()

    def hold(_, request):
        if not is_step(request):
            return None
        reached.set()
        killed.wait(TIMEOUT)
        return s3_error("RequestTimeout", 400)

    def request_backup():
        eventually(lambda: host.run("chronik-agent backup now").ok or reached.is_set())

    with store.fault(hold):
        client = threading.Thread(target=request_backup, daemon=True)
        client.start()
        assert reached.wait(TIMEOUT)
        host.kill("agent")
        killed.set()
        client.join()


def test_agent_killed_at_each_step_of_an_upload(new_store):
    cluster, store = new_store("moto")
    (host,) = start(cluster, store)
    grow(cluster)
    before = backups(host)
    for step, is_step in UPLOAD_STEPS.items():
        kill_during_upload(host, store, is_step)
        assert backups(host.start()) == before, step
    assert store.unfinished()

    def check():
        back_up(host)
        assert store.names() == {name(it, end) for it in backups(host) for end in ("json", "snapshot.zst")}
        assert not store.unfinished()

    eventually(check)
    assert store.aws.actions() == {action for action in role_actions() if action.startswith("s3:")}


def ignore_conditions(_, request):
    request.environ.pop("HTTP_IF_NONE_MATCH", None)


def test_check_names_what_is_wrong(new_store):
    cluster, store = new_store("moto")
    host = store.connect(cluster.add_host())
    host.check("mkdir /run/empty /run/read-only && mount -t tmpfs -o ro tmpfs /run/read-only")
    for url in (store.url, "file:///run/empty"):
        assert url in eventually(lambda url=url: host.check(check_command(url)))
    for url, text in {
        "bucket": "is not a store",
        "relative/path": "the directory does not exist",
        "s3://": "bucket name",
        f"s3://id:s3cret@{BUCKET}": "credentials",
        f"s3://{BUCKET}?secret_access_key=s3cret": "region=NAME",
        "s3://missing": "the bucket does not exist",
        f"s3://{BUCKET}?endpoint=http://{host.ip}:9000": "Connection refused",
        "/run/missing": "the directory does not exist",
        "/run/read-only": "use a writable directory",
    }.items():
        assert_check_fails(host, url, text)
    assert_check_fails(host, store.url, "no credentials", "AWS_EC2_METADATA_DISABLED=true")
    with store.fault(ignore_conditions):
        assert_check_fails(host, store.url, "conditional writes")
    assert not store.keys() and not host.check("ls -A /run/empty")
    for denied in ("s3:ListBucket", "s3:PutObject", "s3:GetObject", "s3:DeleteObject"):
        with store.fault(lambda action, _, denied=denied: action == denied and s3_error("AccessDenied", 403)):
            assert_check_fails(host, store.url, f"grant {denied}")


def test_check_names_refusals_that_no_permission_fixes(new_store):
    cluster, store = new_store("moto")
    host = store.connect(cluster.add_host())
    for code, message, text in [
        ("AccessDenied", "Provided scope(s) are not authorized", "access scopes"),
        ("AccessDenied", "with an explicit deny in a resource-based policy", "no grant overrides"),
        ("AccessDenied", "because no VPC endpoint policy allows it", "by a VPC endpoint policy"),
        ("AuthorizationFailure", "", "network rules"),
    ]:
        with store.fault(lambda *_, error=(code, 403, f"{message} s3cret"): s3_error(*error)):
            assert_check_fails(host, store.url, text)
    with store.fault(lambda _, request: "uploads" in request.args and s3_error("NotImplemented", 501)):
        assert "lacks multipart uploads" in host.check(check_command(store.url) + " 2>&1")
    host.write("/etc/gcs.json", '{"type": "external_account"}')
    env = f"GOOGLE_APPLICATION_CREDENTIALS=/etc/gcs.json GCE_METADATA_HOST={host.ip} GCE_METADATA_IP={host.ip}"
    assert_check_fails(host, f"gs://{BUCKET}?endpoint=http://{host.ip}", "not external_account", env)


def test_upload_outlasts_throttling_and_meets_object_lock(new_store):
    cluster, store = new_store("moto")
    (host,) = start(cluster, store)
    grow(cluster)
    algorithms, attempts = [], []

    def refuse(_, request):
        if "uploads" in request.args:
            algorithms.append(request.headers.get("x-amz-checksum-algorithm"))
        if request.method == "PUT" and "x-amz-checksum-sha256" not in request.headers:
            return s3_error("InvalidRequest", 400, "Content-MD5 OR x-amz-checksum- HTTP header is required")
        if request.args.get("partNumber") != "2":
            return None
        attempts.append(time.monotonic())
        return attempts[-1] < attempts[0] + 4 and s3_error("SlowDown", 503)

    with store.fault(refuse):
        host.check("chronik-agent backup now")
    assert algorithms == [None, "SHA256"] and len(attempts) > 4 and not store.unfinished()
    assert len(read_snapshot(store, backups(host)[-1])) > 2 * PART_BYTES


def test_retention_policy_only_delays_the_expiry(new_store):
    cluster, store = new_store("moto")
    (host,) = start(cluster, store, flags="--backup-interval 1h --backup-retention 1s")
    (first,) = backups(host)
    copies = [first | {"id": f"{number}-00000000"} for number in range(2, 17)]
    for copy in copies:
        for end in ("snapshot.zst", "json"):
            store.write(name(copy, end), store.read(name(first, end)))

    def protect(action, request):
        is_protected = action == "s3:DeleteObject" and copies[0]["id"] not in request.path
        return is_protected and s3_error("RetentionPolicyNotMet", 403)

    with store.fault(protect):
        assert "retention policy" in host.check(check_command(store.url + "/other") + " 2>&1")
        back_up(host)
        eventually(lambda: name(copies[0], "snapshot.zst") not in store.names())
        consistently(lambda: "backup_failed" not in host.problems() and first in backups(host), 2)
    back_up(host)
    eventually(lambda: first not in backups(host))


def test_host_without_data_sends_no_requests_and_knows_the_latest_backup(new_store):
    cluster, store = new_store("moto")
    hosts = start(cluster, store, 3, "--backup-interval 1s")
    idle = store.connect(cluster.add_host()).start("agent")

    def is_silent():
        store.aws.calls.clear()
        latest = back_up(hosts[0])
        eventually(lambda: idle.api("/v1/status")["backup"]["latest"] == latest)
        consistently(lambda: all(call.caller != idle.ip for call in store.aws.calls), 17)

    eventually(is_silent)
    with store.fault(lambda _, request: request.remote_addr != idle.ip and s3_error("AccessDenied", 403)):
        eventually(lambda: any(call.caller == idle.ip for call in store.aws.calls))


def reject_conditions(_, request):
    return "If-None-Match" in request.headers and s3_error("NotImplemented", 501)


@pytest.mark.parametrize("fault", [ignore_conditions, reject_conditions])
def test_store_without_conditions_gets_backups_but_no_record(new_store, fault):
    cluster, store = new_store("moto")
    with store.fault(fault):
        (host,) = start(cluster, store)
        wait_for_problem(host, "backup_failed", "conditional writes")
        assert "/records/" not in str(store.keys())
    eventually(lambda: "/records/" in str(store.keys()))


def test_restore_from_seaweedfs_with_a_corrupt_latest_backup(new_store):
    cluster, store = new_store("seaweedfs")
    (host,) = start(cluster, store)
    keys = "AWS_ACCESS_KEY_ID=reader AWS_SECRET_ACCESS_KEY="
    assert_check_fails(host, store.url, "grant s3:PutObject", keys + store.secret)
    assert_check_fails(host, store.url, "rejects the credentials", keys + "wrong-s3cret")
    assert_check_fails(host, store.url, "certificate", "AWS_CA_BUNDLE=")
    assert_check_fails(host, store.url.replace(BUCKET, "missing"), "the bucket does not exist")

    grow(cluster)
    put(cluster, "key-1 1")
    good = back_up(host)
    snapshot = read_snapshot(store, good)
    assert len(snapshot) > 2 * PART_BYTES and hashlib.sha256(snapshot).hexdigest() == good["sha256"]
    put(cluster, "key-2 2")
    bad = back_up(host)
    store.write(name(bad, "snapshot.zst"), store.read(name(bad, "snapshot.zst"))[::-1])

    restore = "chronik-agent backup restore --i-will-lose-data --yes"
    eventually(lambda: not host.run(f"{restore} {bad['id']}").ok and name(bad, "corrupt") in store.names())
    eventually(lambda: cluster.kind.read(host) == {1, 2})
    assert good["id"] in eventually(lambda: host.check(f"{restore} {good['id']}"))
    eventually(lambda: cluster.kind.read(host) == {1})
    assert back_up(host)["cluster_id"] != good["cluster_id"]
    assert store.secret not in host.log("agent") + json.dumps(host.api("/v1/status"))


@NIGHTLY
@pytest.mark.parametrize("kind", ["directory", "moto"])
def test_backups_from_before_a_restore_are_deleted_as_advised(new_store, kind):
    aws = shutil.which("aws")
    if kind == "moto" and not aws:
        pytest.skip("NOT TESTED: the AWS CLI is not installed")
    cluster, store = new_store(kind)
    (host,) = start(cluster, store, flags="--backup-interval 2s")
    old = back_up(host)
    assert "old_backups_kept" not in host.problems()

    host.check(f"chronik-agent backup restore {old['id']} --i-will-lose-data --yes")
    note = eventually(lambda: host.problems().get("old_backups_kept", False))
    assert "1 MiB" in note["message"]
    kept = back_up(host)
    assert name(old, "json") in store.names()

    host.check(note["fix"].split("`")[1].replace("aws s3 ", f"{aws} s3 "))
    assert {it.split(".")[0] for it in store.names()} == {kept["cluster_id"]}
    assert kept in backups(host)
    eventually(lambda: "old_backups_kept" not in host.problems())
