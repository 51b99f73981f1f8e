"""Servers whose agents advertise IPv6 addresses, with a client on IPv4."""

import pytest
from cluster import documented
from hosts import eventually, shell

pytestmark = pytest.mark.nightly


def add_host(cluster):
    host = cluster.add_host()
    (cluster.dir / "seeds").write_text("fd00::1\nfd00::2\n")
    address = f"fd00::{host.ip.rsplit('.', 1)[1]}"
    host.check(f"ip addr add {address}/64 dev eth0 nodad")
    host.commands["agent"] += f" --bind :: --advertise {address}"
    return host


@pytest.mark.parametrize("kind", ["etcd", "nats", "redis", "zookeeper"])
def test_cluster_forms_and_repairs_over_ipv6(new_cluster, kind):
    cluster = new_cluster(kind, "system")
    hosts = [add_host(cluster) for _ in range(3)]
    cluster.bootstrap()
    for host in hosts:
        assert all(it.startswith("[fd00::") for it in host.api("/v1/self")["endpoints"].values())
    writer = cluster.start_writer()
    hosts[-1].destroy()
    add_host(cluster).start()
    cluster.wait_for_voters()
    writer.verify()


def test_chronik_forms_and_takes_messages_over_ipv6(new_cluster):
    cluster = new_cluster("chronik")
    # A Kafka client goes on to the advertised addresses.
    shell("ip addr add fd00::fe/64 dev br0 nodad")
    first, *_ = [add_host(cluster).start() for _ in range(3)]
    cluster.wait_for_voters()
    assert all(it["address"].startswith("[fd00::") for it in first.api("/v1/voters")["members"])
    eventually(lambda: cluster.kind.write(first, 0), errors=cluster.kind.errors)
    eventually(lambda: cluster.kind.read(first) == {0})


def test_rabbitmq_forms_with_names_that_have_only_ipv6_addresses(new_cluster):
    cluster = new_cluster("rabbitmq", "system")
    for host in [add_host(cluster) for _ in range(3)]:
        host.write("/etc/hosts", "127.0.0.1 localhost\n" + "".join(f"fd00::{n} host-{n}\n" for n in (1, 2, 3)))
        host.write("/etc/rabbitmq/inetrc", "{inet6, true}.\n")
        host.write("/etc/rabbitmq/rabbitmq-env.conf", documented("docs/servers/rabbitmq.md", "## IPv6", "ini"))
        host.commands["agent"] += f" --endpoint rabbitmq={host}:25672"
        host.start()
    cluster.wait_for_voters()
    host.check(f"rabbitmqctl --erlang-cookie {cluster.kind.secret} --node rabbit@host-1 await_online_nodes 3")
