"""Redis and Valkey: planned failover, replication state, credentials, and errors that must not look like a failure."""

import itertools
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from hosts import TIMEOUT, consistently, eventually
from kinds.redis import PASSWORD, SENTINEL, Server

VERSIONS = ["current", *(pytest.param(name, marks=pytest.mark.nightly) for name in ("valkey", "system"))]
TLS_FLAGS = " --server-ca-file /etc/redis/tls/ca.pem"
CLIENT_FLAGS = " --server-cert-file /etc/redis/tls/host.pem --server-key-file /etc/redis/tls/host.key"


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
