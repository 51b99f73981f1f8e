"""The safe defaults must not keep the user out, and must tell a host that they do keep out."""

import json

import pytest
from aws_double import SPEC, Group, serve_aws
from hosts import eventually

pytestmark = pytest.mark.smoke

AGENT = f"chronik-agent --retry-join '{SPEC}'"
WEB = "--endpoint web=:8080"
PEERS = "chronik-agent peers --data-dir /var/lib/server --timeout 3s"


@pytest.fixture
def cluster(new_cluster):
    return new_cluster("etcd")


@pytest.fixture
def group(cluster):
    with serve_aws() as aws:
        yield Group(aws, cluster)


def start(host, flags):
    host.commands = {"agent": f"{AGENT} {flags}"}
    return host.start()


def untagged(group, flags):
    return start(group.aws.connect(group.cluster.add_host()), flags)


def wait_until_offered(client, hosts):
    def check():
        servers = client.api("/v1/servers?endpoint=web")["servers"]
        assert {server["name"] for server in servers} == {host.name for host in hosts}

    eventually(check, 90)


def single_seat(cluster):
    host = cluster.add_host("chronik-agent --bootstrap-expect 1").start()
    host.check("install -d -o 65534 /var/lib/server")
    eventually(lambda: host.run(PEERS).ok)
    return host


def test_clients_follow_a_group_whose_servers_are_all_replaced(group):
    old = [start(group.launch(), f"{WEB} --bootstrap-expect 3") for _ in range(3)]
    clients = [untagged(group, flags) for flags in ("--role observer", "")]
    for client in clients:
        client.wait_for("/v1/quorum", has_quorum=True)

    for host in old:
        group.terminate(host)
    new = [start(group.launch(), f"{WEB} --bootstrap-expect 3") for _ in range(3)]

    for host in clients + new:
        wait_until_offered(host, new)
        host.wait_for("/v1/quorum", has_quorum=True)


def test_untagged_host_is_told_the_setting_that_admits_it(group):
    tagged = start(group.launch(), WEB)
    other = untagged(group, WEB)
    setting = f"--trust-network {other.ip}/32"

    for host in (tagged, other):
        host.wait_for("/v1/status", health="degraded")
        assert setting in host.problems()["member_unlisted"]["fix"]
    refused = other.run("chronik-agent event deploy")
    assert not refused.ok and setting in refused.text, refused.text
    wait_until_offered(other, [tagged])

    tagged.stop()
    start(tagged, f"{WEB} {setting}")

    for host in (tagged, other):
        wait_until_offered(host, [tagged, other])
        host.wait_for("/v1/status", health="healthy")
    other.check("chronik-agent event deploy")


def test_peers_waits_for_the_network_even_across_restarts(cluster):
    host = single_seat(cluster)
    host.check("touch /var/lib/server/data && ip addr flush dev eth0")

    for _ in range(2):
        host.stop()
        host.start()
        eventually(lambda: "about to give up its address 127.0.0.1" in host.run(PEERS).text)

    host.check(f"ip addr add {host.ip}/24 dev eth0")
    eventually(lambda: host.run(PEERS).ok)
    assert json.loads(host.check(PEERS))["peers"][0]["host"] == host.ip


def test_trial_by_root_admits_only_the_owner_of_the_data(cluster):
    host = single_seat(cluster)
    report = (
        "curl -s -o /dev/null -w '%{http_code}' -H 'Content-Type: application/json' -d '{}' 127.0.0.1:7947/v1/peers"
    )

    statuses = [host.check(f"setpriv --reuid {uid} {report}") for uid in (65533, 65534)]

    assert [status == "403" for status in statuses] == [True, False], statuses


def test_read_by_another_user_than_the_servers_only_looks(cluster):
    host = cluster.add_host("chronik-agent --bootstrap-expect 1").start()
    host.wait_for("/v1/quorum", has_quorum=True)
    report = """-X PUT -H 'Content-Type: application/json' -d '{"has_state":false}' 127.0.0.1:7947/v1/server"""
    host.check(f"setpriv --reuid 65534 curl -fsS {report}")

    def creates(uid):
        return json.loads(host.check(f"setpriv --reuid {uid} curl -fsS 127.0.0.1:7947/v1/peers"))["create"]

    assert [creates(uid) for uid in (65533, 65533, 65534)] == [False, False, True]
