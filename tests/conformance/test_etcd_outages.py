"""Repairs of etcd that must finish for the clients: logins, exchanged addresses, a full database and a hidden majority."""

import json

import pytest
from hosts import eventually
from test_etcd_membership import wait_for_members
from test_recovery import RESTORE, assert_recovered, back_up, store_flag
from test_space import QUOTA

pytestmark = pytest.mark.nightly


@pytest.mark.parametrize("version", ["current", "system"])
def test_token_from_before_a_restore_is_rejected_at_once(new_cluster, version):
    cluster = new_cluster("etcd", version)
    cluster.agent_flags = f"--voters 3 {store_flag(cluster)}"
    host, *_ = bootstrap_with_password(cluster)
    cluster.kind.write(host, 1)
    backup = back_up(cluster)

    for recoveries in (1, 2):
        token = eventually(lambda: log_in(host))
        host.check(f"{RESTORE} {backup}")
        assert_recovered(cluster, backup, recoveries)

        assert "invalid auth token" in post(host, "kv/range", {"key": "eA=="}, token)["message"]
        # A young cluster would soon reach the old index by itself.
        assert index_of(log_in(host)) > index_of(token) + 1_000_000

    assert cluster.kind.read(host) == {1}
    delete_old_data_as_advised(host)


@pytest.mark.parametrize(("size", "moved"), [(3, 2), (5, 3)])
def test_exchanged_addresses_are_registered(new_cluster, size, moved):
    cluster = new_cluster("etcd")
    cluster.agent_flags = f"--voters {size}"
    cluster.bootstrap()
    for _ in range(size - 3):
        cluster.add_host().start()
    cluster.wait_for_voters()
    hosts = cluster.hosts[-moved:]
    addresses = [host.ip for host in hosts]

    for host in hosts:
        host.kill()
        host.check("ip addr flush dev eth0")
    for host, address in zip(hosts, [*addresses[1:], addresses[0]], strict=True):
        host.change_address(address)
    for host in cluster.hosts:
        host.check("ip neigh flush all")

    wait_for_members(cluster)
    cluster.hosts[0].destroy()
    eventually(lambda: hosts[0].check("etcdctl put key 1"))


def test_address_that_cannot_be_registered_is_reported_on_every_host(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = "--voters 5 --replace-failed never"
    first, *_ = cluster.bootstrap()
    dead, moved = [cluster.add_host().start() for _ in range(2)]
    cluster.wait_for_voters()

    dead.destroy()
    moved.change_address(dead.ip)
    for host in cluster.hosts:
        host.check("ip neigh flush all")

    def check():
        for host in cluster.hosts:
            status = host.api("/v1/status")
            assert "Peer URLs already exists" in json.dumps(status["problems"]), status
            assert status["failures_tolerated"] == 0, status

    eventually(check)
    first.check(f"chronik-agent voters remove {dead} --yes")
    wait_for_members(cluster)
    eventually(lambda: first.api("/v1/status")["failures_tolerated"] == 1)


def test_full_database_accepts_writes_again_although_a_voter_is_down(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = "--voters 3 --auto-defrag"
    for _ in range(3):
        cluster.add_host().commands["server"] += f" --quota-backend-bytes {QUOTA}"
    host, _, down = cluster.bootstrap()

    def is_full():
        host.run("head -c 200000 /dev/urandom | etcdctl put filler")
        return "NOSPACE" in host.check("etcdctl alarm list")

    eventually(is_full)
    down.kill()
    revision = json.loads(eventually(lambda: host.check("etcdctl get none -w json")))["header"]["revision"]
    host.check(f"etcdctl compact --command-timeout=60s --physical {revision}")
    eventually(lambda: cluster.kind.write(host, 1))

    down.start()
    eventually(lambda: down.health() == "healthy")
    eventually(lambda: cluster.kind.write(down, 2))
    assert cluster.kind.read(down) == {1, 2}


def test_force_does_not_override_a_majority_that_needs_a_password(new_cluster):
    lone, *_ = bootstrap_with_password(new_cluster("etcd"))

    for side in ("sport", "dport"):
        lone.drop(f"meta l4proto {{ tcp, udp }} th {side} {{ 2380, 7946 }}")
    eventually(lambda: "without an agent" in " ".join(lone.run("chronik-agent status").text.split()))
    result = lone.run(f"chronik-agent voters recover --keep {lone} --i-will-lose-data --yes --force")

    assert not result.ok
    assert "would make a second cluster" in result.text


def delete_old_data_as_advised(host):
    def is_deleted():
        if note := host.problems().get("old_data_kept"):
            host.run(note["fix"].split("`")[1])
        return not note and not host.old_data()

    assert host.old_data()
    eventually(is_deleted)
    host.cluster.kind.write(host, 2)


def bootstrap_with_password(cluster):
    cluster.agent_flags += " --server-secret-file /etc/chronik-agent/secret"
    hosts = cluster.bootstrap()
    cluster.kind.enable_users()
    return hosts


def log_in(host):
    name, password = host.cluster.kind.secret.split(":", 1)
    response = post(host, "auth/authenticate", {"name": name, "password": password})
    assert "token" in response, response
    return response["token"]


def index_of(token):
    return int(token.split(".")[1])


def post(host, path, body, token=""):
    request = f"-H 'Authorization: {token}' -d '{json.dumps(body)}' 127.0.0.1:2379/v3/{path}"
    return json.loads(host.check(f"curl -sS -m 10 {request}"))
