"""Each restore of an etcd snapshot waits for its own `bootstrap adopt`, and then runs as one cluster."""

import pytest
from hosts import consistently, eventually
from test_resume import cluster_id, cluster_with_writes, restore

pytestmark = pytest.mark.nightly


def restore_and_adopt(cluster, reason, token="etcd-cluster", *, has_key=True):
    """Restores every host. Equal tokens give equal etcd cluster ids."""
    restore(cluster, cluster.hosts, token)

    def all_wait():
        return all(host.reasons() == [reason] for host in cluster.hosts)

    eventually(all_wait)
    consistently(all_wait, 3)
    for host in cluster.hosts[: 1 if has_key else None]:
        host.check("chronik-agent bootstrap adopt --yes")
        if host is cluster.hosts[1]:
            eventually(lambda: cluster.hosts[0].api("/v1/self")["server"]["up"])
    cluster.wait_for_voters()
    eventually(lambda: not any(host.reasons() for host in cluster.hosts))
    assert len({cluster_id(host) for host in cluster.hosts}) == 1
    cluster.start_writer().verify()


def test_confirmation_does_not_cover_the_next_restore(new_cluster):
    cluster, writer = cluster_with_writes(new_cluster)
    for reason in ("server_disagrees", "not_admitted", "not_admitted"):
        restore_and_adopt(cluster, reason)
    writer.verify()


def test_second_restore_does_not_revive_the_first_cluster(new_cluster):
    cluster, writer = cluster_with_writes(new_cluster)
    for token in ("first", "second"):
        restore_and_adopt(cluster, "server_disagrees", token)
    writer.verify()


def test_restores_without_a_gossip_key(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = ""
    cluster.kind.expect_users()
    for _ in range(3):
        cluster.add_host().edit("agent", "--encrypt-key-file /etc/chronik-agent/key", "")
    cluster.bootstrap()
    client = cluster.connect_client()
    for _ in range(5):
        client.check()
    writer = cluster.start_writer()
    writer.verify()
    for token in ("first", "second"):
        restore_and_adopt(cluster, "server_disagrees", token, has_key=False)
    writer.verify()

    # As the runbook says, a restore by hand needs a restart of the clients.
    with pytest.raises(AssertionError, match="the Raft index has gone back"):
        client.check()
