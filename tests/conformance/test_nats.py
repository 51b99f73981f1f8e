"""Regression cases for the NATS driver."""

import json
import signal
import time

import pytest
from hosts import consistently, eventually
from kinds.nats import connect

NIGHTLY = pytest.mark.nightly
ALL_VERSIONS = ["current", pytest.param("trixie", marks=NIGHTLY), pytest.param("system", marks=NIGHTLY)]
CONFIG = "/etc/nats/nats.conf"
SECRET = " --server-secret-file /etc/chronik-agent/secret"


def members(host):
    return {member["name"]: member["up"] for member in host.api("/v1/voters")["members"]}


def wait_for_state(host, state, text=""):
    def check():
        voters = host.api("/v1/voters")
        assert voters["state"] == state and text in " ".join(voters["troubles"]), voters

    eventually(check)


def wait_for_pending(host, text):
    def check():
        assert text in str(host.api("/v1/voters")["replication_pending"])

    eventually(check)
    assert not host.votes()


@pytest.mark.parametrize("version", ALL_VERSIONS)
def test_new_cluster_needs_a_password_and_syncs(new_cluster, version):
    cluster = new_cluster("nats", version)
    cluster.kind.secret = 'it\'s $a "p\\x41ss" #<ü>@\\'
    first, *_ = hosts = [cluster.add_host() for _ in range(3)]
    first.edit("agent", SECRET, "")
    for host in hosts:
        host.commands["server"] += " --http_port 8222"
        host.start("agent")
    refusal = first.run(first.commands["server"])
    assert refusal.returncode == 64 and "--server-secret-file" in refusal.stderr, refusal.text

    first.stop("agent")
    first.commands["agent"] += SECRET
    cluster.bootstrap()
    cluster.start_writer().verify()
    for host in hosts:
        with pytest.raises(AssertionError, match="Authorization Violation"), connect(host.ip) as request:
            request("$JS.API.STREAM.NAMES")
        assert '"auth_required":true' in host.check("head -n1 </dev/tcp/127.0.0.1/6222")
        config = json.loads(host.check("curl -sSf http://127.0.0.1:8222/jsz"))["config"]
        assert config.get("sync_always", False) == (version != "system"), config

    first.destroy()
    new = cluster.add_host()
    new.edit("agent", SECRET, "")
    eventually(lambda: "the NATS cluster has a password" in new.start().log("server"))


def test_cluster_without_a_password_keeps_its_clients(new_cluster):
    cluster = new_cluster("nats")
    first, second, _ = hosts = [cluster.add_host() for _ in range(3)]
    for host in hosts:
        cluster.kind.remove_password(host)
        host.edit("server", " -- ", " --set authentication=own -- ")
    cluster.bootstrap()
    writer = cluster.start_writer()

    first.stop()
    first.commands["agent"] += SECRET
    first.edit("server", "--set authentication=own", "")
    first.start()
    cluster.wait_for_voters()

    second.destroy()
    new = cluster.add_host().start()
    eventually(lambda: "created without a password" in new.log("server"))
    new.stop()
    cluster.kind.remove_password(new)
    new.start()
    cluster.wait_for_voters()
    writer.verify()


def test_killed_leader_is_replaced(new_cluster):
    cluster = new_cluster("nats")
    cluster.bootstrap()
    writer = cluster.start_writer()
    dead = cluster.leader()
    dead.network(up=False)
    dead.kill()
    leader = cluster.leader()
    (follower,) = set(cluster.hosts) - {leader, dead}
    consistently(lambda: not members(leader).get(dead.name), 3)
    assert not leader.run(f"chronik-agent voters remove {follower.name} --yes --timeout 5s").ok
    eventually(lambda: members(leader) == {dead.name: False, leader.name: True, follower.name: True})
    cluster.kind.request("$JS.API.CONSUMER.NAMES.S", host=leader)

    new = cluster.add_host().start()
    cluster.wait_for_voters([leader, follower, new])
    dead.network(up=True)
    dead.start().wait_until_data_is_moved_aside()
    dead.wait_for_reason("enough_voters")
    dead.destroy()
    writer.verify()


def test_operator_repairs_and_resizes_the_cluster(new_cluster):
    cluster = new_cluster("nats", "system")
    cluster.agent_flags = "--voters 5 --replace-failed 1h"
    # NATS 2.9.10 stalls a new consumer's replica if its leader is killed, so the data is created after the kills.
    create_data = cluster.kind.initialize
    cluster.kind.initialize = lambda: None
    # The current NATS elects no first leader while a founder is missing.
    first, wiped, third = hosts = cluster.bootstrap_with_port_conflict(4222)

    documented_command = third.commands["server"]
    third.kill("server")
    third.commands["server"] = "nats-server --user me --pass secret"
    third.start()
    eventually(lambda: "start NATS with `chronik-agent exec`" in third.troubles())
    third.kill("server")
    third.commands["server"] = documented_command
    third.start()
    cluster.wait_for_voters()
    eventually(lambda: not third.troubles())
    create_data()

    # After a full restart, the leader knows a server without its disk only by its id. The servers stop gracefully,
    # because NATS loses recent writes if all are killed at once.
    writer = cluster.start_writer()
    writer.verify()
    eventually(cluster.kind.check_replicas)
    for host in hosts:
        host.stop("server")
    wiped.lose_disk()
    first.start()
    third.start()
    wiped.wait_for_reason("server_state_lost")
    eventually(lambda: third.check(f"chronik-agent voters replace {wiped} --yes"))
    cluster.wait_for_voters()
    writer.verify()

    writer = cluster.start_writer()
    fourth, leaver = (cluster.add_host().start() for _ in range(2))
    cluster.wait_for_voters()

    fourth.kill()
    extra = cluster.add_host().start()
    extra.wait_for_reason("voter_to_replace", f"voter {fourth} is gone and not replaced yet")
    extra.destroy()
    fourth.start()
    cluster.wait_for_voters()

    assert leaver.check("chronik-agent leave --for-good") == "the agent has left and is stopping\n"
    leaver.destroy()
    cluster.wait_for_voters()
    writer.verify()


@NIGHTLY
def test_stalled_consumer_replica_is_reported(new_cluster):
    cluster = new_cluster("nats", "system")
    hosts, nats = cluster.bootstrap(), cluster.kind
    by_name = nats.hosts_by_server_name(hosts[0])

    def consumer():
        group = nats.request("$JS.API.CONSUMER.INFO.S.C", host=hosts[0])["cluster"]
        assert "leader" in group, group
        return group

    def stall_replica():
        """With NATS 2.9.10, the leader of a new consumer usually never catches up after a crash."""
        nats.request("$JS.API.CONSUMER.DELETE.S.C")
        nats.initialize()
        name = eventually(consumer)["leader"]
        by_name[name].kill("server")
        time.sleep(2)
        by_name[name].start()
        eventually(lambda: all(peer["active"] for peer in consumer()["replicas"]))
        consistently(lambda: any(peer.get("lag") for peer in consumer()["replicas"]), 8)
        return name

    stalled = eventually(stall_replica)
    for host in hosts:
        wait_for_pending(host, f"consumer C of stream S in account APP has 2 of 3 replicas; server {stalled} is behind")
    leader = by_name[consumer()["leader"]]
    removal = leader.run(f"chronik-agent voters remove {leader.name} --yes --timeout 5s")
    assert not removal.ok and "consumer C" in removal.text, removal.text

    nats.request("$JS.API.CONSUMER.LEADER.STEPDOWN.S.C")
    eventually(nats.check_replicas)
    cluster.wait_for_voters()


@pytest.mark.parametrize("version", ALL_VERSIONS)
def test_removal_moves_single_replica_streams(new_cluster, version):
    cluster = new_cluster("nats", version)
    cluster.bootstrap()
    nats = cluster.kind
    holder = nats.request("$JS.API.STREAM.CREATE.ONE", {"name": "ONE", "num_replicas": 1})["cluster"]["leader"]
    last = [nats.request("ONE", number)["seq"] for number in range(20)][-1]
    leaving, other, _ = sorted(cluster.hosts, key=lambda host: nats.server_name(host) != holder)
    other.check(f"chronik-agent voters remove {leaving.name} --yes")
    leaving.destroy()
    cluster.wait_for_voters()
    assert nats.request("$JS.API.STREAM.INFO.ONE")["state"]["messages"] == last


@NIGHTLY
def test_removal_waits_for_replicas(new_cluster):
    cluster = new_cluster("nats", secure=True)
    first, second, dead = cluster.bootstrap()
    writer = cluster.start_writer()
    dead.destroy()
    # The new server votes in the meta group, but cannot hold the application's stream.
    new = cluster.add_host()
    config = new.path(CONFIG).read_text()
    new.write(CONFIG, config.replace("APP", "OTHER"))
    new.start()
    eventually(lambda: members(first) == {host.name: True for host in cluster.hosts})
    wait_for_pending(first, "stream S in account APP")
    result = first.run(f"chronik-agent voters remove {second.name} --yes --timeout 10s")
    assert not result.ok and "stream S in account APP" in result.text, result.text

    new.stop("server")
    new.write(CONFIG, config)
    new.start()
    cluster.wait_for_voters()
    writer.verify()
    eventually(cluster.kind.check_replicas)


@NIGHTLY
def test_replica_left_on_a_removed_server_is_reported(new_cluster):
    cluster = new_cluster("nats", "trixie", secure=True)
    for host in [cluster.add_host() for _ in range(3)]:
        admin = "$CHRONIK_AGENT_USER }, { user: admin, password: $NATS_APP_PASSWORD }"
        host.write(CONFIG, host.path(CONFIG).read_text().replace("$CHRONIK_AGENT_USER }", admin))
    cluster.bootstrap()
    nats, writer, leader = cluster.kind, cluster.start_writer(), cluster.leader()
    other = next(host for host in cluster.hosts if host is not leader)
    name = nats.server_name(leader)
    # Removes the leader without a step-down, as an operator or an older agent might.
    with nats.connect(other, "admin") as request:
        request("$JS.API.SERVER.REMOVE", {"peer": name})
    eventually(lambda: len(members(other)) == 2)
    leader.destroy()
    cluster.add_host().start()
    eventually(lambda: members(other) == {host.name: True for host in cluster.hosts})
    wait_for_pending(other, f"on the removed server {name}")
    nats.request("$JS.API.STREAM.PEER.REMOVE.S", {"peer": name})
    cluster.wait_for_voters()
    writer.verify()
    eventually(nats.check_replicas)


@pytest.mark.parametrize("version", ALL_VERSIONS[:2])
def test_connection_errors_are_unknown(new_cluster, version):
    cluster = new_cluster("nats", version, secure=True)
    cluster.bootstrap()
    leader = cluster.leader()
    host = next(host for host in cluster.hosts if host is not leader)
    agent, config = host.commands["agent"], host.path(CONFIG).read_text()

    def restart_server(text):
        host.stop("server")
        host.write(CONFIG, text)
        host.start()

    def restart_agent(command):
        host.stop("agent")
        host.commands["agent"] = command
        host.start()

    for text, error in (
        (config.replace("nkey: $CHRONIK_AGENT_USER", "user: admin, password: other"), "Authorization Violation"),
        (config.replace("$SYS", "OTHER"), "no responders"),
        ('include "cluster.conf"\n', "use nats://"),
    ):
        restart_server(text)
        wait_for_state(host, "unknown", error)

    for text in (config, config.replace("verify: true", "verify: true, handshake_first: true")):
        restart_server(text)
        wait_for_state(host, "up")
        for old, new, error in (
            ("tls://", "nats://", "use tls://"),
            ("client-ca", "route-ca", "UnknownIssuer"),
            ("nats/agent.", "nats/route.", "TLS"),
        ):
            restart_agent(agent.replace(old, new))
            wait_for_state(host, "unknown", error)
        restart_agent(agent)
    cluster.wait_for_voters()

    # A stalled server also sends no INFO, but is down.
    host.services["server"].send_signal(signal.SIGSTOP)
    wait_for_state(host, "down")


@NIGHTLY
@pytest.mark.parametrize("side", ["clients", "routes"])
def test_tls_on_one_side(new_cluster, side):
    cluster = new_cluster("nats", secure=True)
    for host in [cluster.add_host() for _ in range(3)]:
        if side == "clients":
            host.edit("server", "--set cluster_include=routes.conf", "")
            host.commands["agent"] += SECRET
        else:
            config = host.path(CONFIG).read_text()
            host.write(CONFIG, config[: config.index("tls {")] + config[config.index("accounts {") :])
            host.edit("agent", "tls://", "nats://")
    first, *_ = cluster.bootstrap()
    cluster.start_writer().verify()

    # Switching the routes of a single server isolates it, which stops a rolling change at the first host.
    first.stop("server")
    if side == "clients":
        first.edit("server", "--template", "--set cluster_include=routes.conf --template")
    else:
        first.edit("server", "--set cluster_include=routes.conf", "")
    wait_for_state(first, "down")
    first.start()
    eventually(lambda: "no leader" in first.troubles())
    consistently(lambda: not first.votes(), 5)
