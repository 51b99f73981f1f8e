"""Redis and Valkey: failover, Sentinels, replication, credentials, and errors that must not look like a failure."""

import itertools
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from cluster import documented
from hosts import TIMEOUT, consistently, eventually
from kinds.redis import PASSWORD, SENTINEL, Server

VERSIONS = ["current", *(pytest.param(name, marks=pytest.mark.nightly) for name in ("valkey", "system"))]
TLS_FLAGS = " --server-ca-file /etc/redis/tls/ca.pem"
CLIENT_FLAGS = " --server-cert-file /etc/redis/tls/host.pem --server-key-file /etc/redis/tls/host.key"
SECRET = " --server-secret-file /etc/chronik-agent/secret"


@pytest.mark.parametrize("version", VERSIONS)
def test_new_cluster_needs_a_password_and_syncs(new_cluster, version):
    cluster = new_cluster("redis", version)
    first, *_ = hosts = [cluster.add_host() for _ in range(3)]
    first.edit("agent", SECRET, "")
    for host in hosts:
        host.start("agent")
    refusal = first.run(first.commands["server"])
    assert refusal.returncode == 64 and "--server-secret-file" in refusal.stderr, refusal.text

    first.stop("agent")
    first.commands["agent"] += SECRET
    for host in cluster.bootstrap():
        assert cluster.kind.call(host, "CONFIG", "GET", "appendfsync") == ["appendfsync", "always"]

    first.destroy()
    new = cluster.add_host()
    new.edit("agent", SECRET, "")
    eventually(lambda: "has a password; restart the agent" in new.start().log("server"))


def test_replacement_joins_a_cluster_without_a_password(new_cluster):
    cluster = new_cluster("redis")
    cluster.kind.has_password = False
    for host in [cluster.add_host() for _ in range(3)]:
        host.edit("agent", SECRET, "")
        host.edit("server", " -- ", " --set authentication=own -- ")
    cluster.bootstrap()
    writer = cluster.start_writer()
    cluster.leader().destroy()
    new = cluster.add_host()
    new.edit("agent", SECRET, "")
    new.start()
    cluster.wait_for_voters()
    writer.verify()


@pytest.mark.parametrize("version", VERSIONS)
def test_removing_the_master_keeps_writes_made_without_wait(new_cluster, record_property, version):
    cluster = new_cluster("redis", version)
    cluster.bootstrap()
    master = cluster.leader()
    others = [host for host in cluster.hosts if host is not master]
    program = "valkey-server" if version == "valkey" else "redis-server"
    assert f"v={master.api('/v1/self')['driver']['version']} " in master.check(f"{program} --version")
    acknowledged = set()

    def write_until_rejected():
        with suppress(*Server.errors), cluster.kind.connect(master, timeout=TIMEOUT) as call:
            for number in itertools.count():
                call("SADD", "numbers", number)
                acknowledged.add(number)

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write_until_rejected)
        try:
            eventually(lambda: len(acknowledged) > 100)
            assert not writer.done()
            others[0].check(f"chronik-agent voters remove {master.name} --yes")
            eventually(lambda: [master.services[name].process.poll() for name in ("server", "companion")] == [0, 0])
            assert "sentinel monitor" not in master.path("/var/lib/redis/sentinel/sentinel.conf").read_text()
        finally:
            master.kill()
    master.destroy()
    cluster.wait_for_voters()
    assert [len(acknowledged - cluster.kind.read(host)) for host in others] == [0, 0]
    record_property("writes lost", f"0 of {len(acknowledged)}")
    eventually(cluster.kind.check_replicas)


@pytest.mark.nightly
def test_a_refused_failover_resumes_writes(new_cluster):
    cluster = new_cluster("redis")
    for _ in range(3):
        cluster.add_host().commands["server"] += " --replica-priority 0"
    cluster.bootstrap()
    master = cluster.leader()
    eventually(
        lambda: "NOGOODSLAVE" in master.run(f"chronik-agent voters remove {master.name} --yes --timeout 3s").text
    )
    cluster.kind.write(master, 1)
    cluster.wait_for_voters()


def test_a_synchronising_replica_is_up_but_blocks_removals(new_cluster):
    cluster = new_cluster("redis")
    cluster.bootstrap()
    master, call = cluster.leader(), cluster.kind.call
    slow, other = (host for host in cluster.hosts if host is not master)
    # A new replication id forces a full synchronisation, which the master then postpones.
    call(master, "CONFIG", "SET", "repl-diskless-sync-delay", 3600)
    call(slow, "REPLICAOF", "NO", "ONE")
    call(slow, "REPLICAOF", master.ip, 6379)
    pending = f"replica {slow.ip}:6379 has not finished synchronising"
    eventually(lambda: pending in str(master.api("/v1/voters").get("replication_pending")))
    eventually(lambda: not slow.votes())
    removal = master.run(f"chronik-agent voters remove {other.name} --yes --timeout 5s")
    assert not removal.ok and pending in removal.text, removal.text
    assert [member["up"] for member in master.api("/v1/voters")["members"]] == [True] * 3
    call(master, "CONFIG", "SET", "repl-diskless-sync-delay", 0)
    cluster.wait_for_voters()


@pytest.mark.parametrize("version", VERSIONS)
def test_access_errors_are_unknown(new_cluster, version):
    cluster = new_cluster("redis", version)
    # A password that looks like a number must stay text.
    host = single_host(cluster, "00731337")
    agent, server = host.commands["agent"], host.commands["server"]

    with cluster.kind.connect(host) as redis, cluster.kind.connect(host, SENTINEL) as sentinel:
        for call, command in ((redis, "info"), (sentinel, "sentinel")):
            for rule, error in ((f"-{command}", "NOPERM"), ("resetpass", "WRONGPASS")):
                call("ACL", "SETUSER", "default", rule)
                wait_for_state(host, "unknown", error)
                call("ACL", "SETUSER", "default", "+@all", f">{cluster.kind.secret}")
                wait_for_state(host, "up")

    cluster.kind.install_certificate(host)
    for old, new, error in (
        ("--server-secret-file /etc/chronik-agent/secret", "", "NOAUTH"),
        ("--server redis", "--server redis=rediss://127.0.0.1:6379" + TLS_FLAGS, "does not use TLS"),
        ("--server redis", "--server redis=redis://127.0.0.1:26379", "`role` is missing"),
    ):
        restart(host, "agent", agent.replace(old, new))
        wait_for_state(host, "unknown", error)
    restart(host, "agent", agent)

    # Valkey checks for a login before it reports an unknown command.
    auth_error = "NOAUTH" if version == "valkey" else "unknown command 'AUTH'"
    for command, error in (("INFO", "unknown command 'INFO'"), ("AUTH", auth_error)):
        restart(host, "server", f"{server} --rename-command {command} HIDDEN")
        wait_for_state(host, "unknown", error)
    assert cluster.kind.secret not in host.troubles() + host.log("agent")
    host.stop("server")
    wait_for_state(host, "down")


@pytest.mark.parametrize("version", VERSIONS)
def test_tls_errors_are_unknown_and_a_frozen_server_is_down(new_cluster, version):
    cluster = new_cluster("redis", version, secure=True)
    host = single_host(cluster, PASSWORD)
    # Sentinel has rewritten its file, and must be able to read it back and log in.
    restart(host, "companion", host.commands["companion"])
    run_id = cluster.kind.call(host, "INFO").split("run_id:")[1].split()[0]
    eventually(lambda: run_id in cluster.kind.call(host, "SENTINEL", "MASTER", "chronik"), errors=Server.errors)

    host.services["server"].send_signal(signal.SIGSTOP)
    wait_for_state(host, "down")
    host.services["server"].send_signal(signal.SIGCONT)
    restart(host, "agent", host.commands["agent"].replace(CLIENT_FLAGS, ""))
    wait_for_state(host, "unknown", "CertificateRequired")
    restart(host, "agent", host.commands["agent"].replace(TLS_FLAGS, "").replace("rediss:", "redis:"))
    wait_for_state(host, "unknown", "requires TLS")


@pytest.mark.nightly
def test_a_member_that_rejects_the_acl_user_is_not_replaced(new_cluster):
    cluster = new_cluster("redis")
    cluster.kind.secret = "agent\npass\\word"
    for _ in range(3):
        host = cluster.add_host()
        acl = host.write("/etc/redis/users.acl", "user default off ~* +@all\nuser agent on >pass\\word ~* &* +@all\n")
        host.edit("server", " -- ", f" --set acl_file={acl} -- ")
    hosts = cluster.bootstrap()
    master = cluster.leader()
    locked = next(host for host in hosts if host is not master)
    with cluster.kind.connect(locked) as call:
        call("ACL", "SETUSER", "agent", "resetpass")
        call("CONFIG", "SET", "masterauth", "wrong")
        call("CLIENT", "KILL", "TYPE", "master")
    locked.kill("agent")
    cluster.add_host().start()
    eventually(lambda: "WRONGPASS" in str(master.api("/v1/voters").get("unknown")))
    names = {host.name for host in hosts}
    consistently(lambda: {member["name"] for member in master.api("/v1/voters")["members"]} == names, 30)


def test_sentinels_are_corrected_and_limit_the_tolerance(new_cluster):
    cluster, (master, a, b) = start(new_cluster)
    call = cluster.kind.call
    call(master, "SENTINEL", "SET", "chronik", "quorum", 3, "failover-timeout", 21000)
    call(a, "SENTINEL", "REMOVE", "chronik")
    eventually(lambda: [monitor(host)["quorum"] for host in cluster.hosts] == ["2"] * 3)
    assert monitor(a)["failover-timeout"] == "21000"
    wait_for_tolerance(cluster, 1)
    master.kill("companion")
    wait_for_tolerance(cluster, 0)
    assert f"the Sentinel of {master.ip}:6379 is not running" in b.problems()["replication_pending"]["message"]
    assert master.health() == "degraded"
    master.start()
    wait_for_tolerance(cluster, 1)

    # The corrected Sentinels fail over, and the replaced master stays out when it returns.
    writer = cluster.start_writer()
    master.kill()
    cluster.wait_for_voters([a, b, cluster.add_host().start()])
    master.start().wait_until_data_is_moved_aside()
    master.wait_for_reason("enough_voters")
    master.destroy()
    writer.verify()


def test_operator_repairs_a_lost_disk_and_a_lost_majority(new_cluster):
    cluster = new_cluster("redis", "system")
    cluster.agent_flags = "--replace-failed 1h"
    # The other founders wait for the first, which may be on the last host.
    cluster.bootstrap_with_port_conflict(6379, last_is_late=False)
    writer = cluster.start_writer()

    # If the master started empty, its replicas would discard their data.
    wiped, *replicas = cluster.leader_first()
    wiped.lose_disk()
    wiped.wait_for_reason("server_state_lost")
    eventually(lambda: cluster.leader() in replicas)
    eventually(lambda: replicas[0].check(f"chronik-agent voters replace {wiped} --yes"))
    cluster.wait_for_voters()
    writer.verify()

    master, kept, other = cluster.leader_first()
    other.kill()
    master.kill()
    kept.request_recovery()
    cluster.wait_for_voters([kept])
    for host in (master, other):
        host.start().wait_until_data_is_moved_aside()
    # A single server admits no other automatically, because it would be unavailable until the second one runs.
    eventually(lambda: kept.check(f"chronik-agent voters add {master} --yes"))
    cluster.wait_for_voters()
    writer.verify()
    assert kept.check(documented("docs/servers/redis.md", "## Recover from a lost majority")) == "OK\nOK\n"
    cluster.start_writer().verify()


@pytest.mark.nightly
def test_the_sentinel_of_a_replaced_host_votes_only_when_the_host_rejoins(new_cluster):
    cluster, (master, other, old) = start(new_cluster, secure=True)
    members = [master, other, cluster.add_spare()]
    old.kill()
    cluster.wait_for_voters(members)
    old.start()
    eventually(lambda: cluster.kind.call(old, "SENTINEL", "MASTERS") == [], errors=Server.errors)
    eventually(lambda: [monitor(host)["num-other-sentinels"] for host in members] == ["2"] * 3)
    cluster.wait_for_voters(members)
    master.destroy()
    assert_survives_the_master(cluster)


@pytest.mark.nightly
@pytest.mark.parametrize("version", VERSIONS)
def test_the_master_can_fail_during_a_reset(new_cluster, version):
    cluster, (master, lost, *rest) = start(new_cluster, version, size=5)
    cluster.add_spare()
    with cluster.kind.connect(rest[0], SENTINEL, TIMEOUT) as call:
        call("SUBSCRIBE", "+reset-master")
        lost.destroy()
        # An empty command has no reply, so this returns the event.
        call()
        master.destroy()
    assert_writable_with_data(cluster, rest)


@pytest.mark.nightly
def test_two_lost_disks_are_repaired_under_running_sentinels(new_cluster):
    cluster, hosts = start(new_cluster, size=5)
    for host in hosts[:2]:
        host.kill("server")
        eventually(lambda host=host: host.check("rm -r /var/lib/redis"))
        host.start()
    eventually(lambda: cluster.repairs("data_lost") == 2)
    assert_survives_the_master(cluster)


@pytest.mark.nightly
def test_members_keep_their_place_at_new_addresses(new_cluster):
    cluster, (master, replica, _) = start(new_cluster, flags="")
    for host, address in ((replica, "10.0.0.101"), (master, "10.0.0.102")):
        host.change_address(address)
        cluster.wait_for_voters()
    assert_survives_the_master(cluster)


@pytest.mark.nightly
def test_a_replica_without_agent_or_sentinel_is_not_a_member(new_cluster):
    cluster, hosts = start(new_cluster)
    extra = cluster.add_host()
    flags = f"--replicaof {hosts[0].ip} 6379 --masterauth {cluster.kind.secret} --replica-priority 0"
    extra.commands = {"server": f"redis-server --dir /var/lib {flags}"}
    extra.start()
    eventually(lambda: [monitor(host)["num-slaves"] for host in hosts] == ["3"] * 3)
    cluster.wait_for_voters(hosts)
    extra.kill()
    extra.destroy()
    hosts[1].lose_disk()
    eventually(lambda: cluster.repairs("data_lost") > 0)
    assert_survives_the_master(cluster)


@pytest.mark.nightly
@pytest.mark.parametrize(("appendonly", "has_snapshot"), [("yes", True), ("no", True), ("no", False)])
def test_a_master_without_its_append_only_file_waits_for_the_failover(new_cluster, appendonly, has_snapshot):
    cluster, (master, *_) = start(new_cluster, flags="", server_flags=f' --appendonly {appendonly} --save ""')
    if has_snapshot:
        cluster.kind.call(master, "SAVE")
    writer = cluster.start_writer()
    writer.verify()
    master.kill("server")
    master.check("rm -rf /var/lib/redis/appendonlydir")
    master.start()
    eventually(lambda: monitor(master)["ip"] != master.ip)
    cluster.wait_for_voters()
    writer.verify()


@pytest.mark.nightly
def test_a_replica_that_has_no_data_yet_is_not_promoted(new_cluster):
    cluster, (master, intact, new) = start(new_cluster)
    cluster.kind.call(master, "CONFIG", "SET", "repl-diskless-sync-delay", 3600)
    new.lose_disk()
    eventually(
        lambda: [monitor(host)["num-other-sentinels"] for host in (new, intact)] == ["2"] * 2, errors=Server.errors
    )
    eventually(lambda: [monitor(host)["num-slaves"] for host in (new, intact)] == ["2"] * 2)
    intact.kill("server")
    master.destroy()
    eventually(lambda: "no-good-slave" in new.log("companion") + intact.log("companion"))
    intact.start()
    assert_writable_with_data(cluster, [intact, new])


def start(new_cluster, version="current", *, size=3, secure=False, flags="--replace-failed 5s", server_flags=""):
    """Returns a cluster that holds the number -1, and its hosts with the master first."""
    cluster = new_cluster("redis", version, secure=secure)
    cluster.size, cluster.agent_flags = size, flags
    for _ in range(size):
        cluster.add_host().commands["server"] += server_flags
    cluster.bootstrap()
    cluster.kind.write(cluster.leader(), -1)
    return cluster, cluster.leader_first()


def monitor(host):
    fields = host.cluster.kind.call(host, "SENTINEL", "MASTER", "chronik")
    return dict(zip(fields[::2], fields[1::2], strict=True))


def wait_for_tolerance(cluster, failures):
    eventually(lambda: all(host.api("/v1/status")["failures_tolerated"] == failures for host in cluster.hosts))


def assert_survives_the_master(cluster):
    """Waits for the full tolerance, and destroys that many hosts, starting with the master."""
    cluster.wait_for_voters()
    eventually(cluster.kind.check_replicas, errors=Server.errors)
    wait_for_tolerance(cluster, cluster.size // 2)
    for host in cluster.leader_first()[: cluster.size // 2]:
        host.destroy()
    assert_writable_with_data(cluster, cluster.hosts)


def assert_writable_with_data(cluster, hosts):
    cluster.start_writer()
    eventually(lambda: all(-1 in cluster.kind.read(host) for host in hosts), errors=Server.errors)


def single_host(cluster, secret):
    cluster.size, cluster.kind.secret = 1, secret
    cluster.add_host(re.sub('--retry-join ".*?"', "", cluster.kind.commands()))
    return cluster.bootstrap()[0]


def restart(host, service, command):
    host.stop(service)
    host.commands[service] = command
    host.start(service)


def wait_for_state(host, state, error=""):
    def check():
        voters = host.api("/v1/voters")
        assert voters["state"] == state and error in host.troubles(), voters

    eventually(check)


@pytest.mark.nightly
def test_master_without_its_log_waits_for_restarted_replicas(new_cluster):
    cluster = new_cluster("redis")
    cluster.bootstrap()
    writer = cluster.start_writer()
    master, *replicas = cluster.leader_first()
    writer.verify()
    for host in cluster.hosts:
        host.stop("companion", "server")
    master.check(
        "rm -r /var/lib/redis/appendonlydir && rm -f /var/lib/redis/dump.rdb && touch /var/lib/redis/temp-1.rdb"
    )
    master.start()
    eventually(lambda: "has no append-only file" in master.log("server"))
    for host in replicas:
        host.start()
    cluster.wait_for_voters()
    writer.verify()
