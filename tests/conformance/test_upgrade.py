"""A rolling upgrade from release b04e171 and a rollback to it, while a client writes to etcd."""

import os
from pathlib import Path

import pytest
from hosts import AGENT, eventually

RELEASE = os.environ.get("CHRONIK_AGENT_B04E171")


def identity(host):
    bootstrap = host.api("/v1/bootstrap?look=true")
    return host.api("/v1/self")["id"], bootstrap["cluster_id"], bootstrap["founders"]


def wait_until_healthy(cluster):
    """Like `Cluster.wait_for_voters`, but with only the commands that b04e171 has."""
    names = sorted(host.name for host in cluster.hosts)

    def check(host):
        assert sorted(member["name"] for member in host.api("/v1/members?status=alive")["members"]) == names
        voters = host.api("/v1/voters")
        members = sorted((member["name"], member["votes"], member["up"]) for member in voters["members"])
        assert members == [(name, True, True) for name in names] and voters["leader"], f"{host}: {voters}"
        host.check("chronik-agent health --for vote")
        host.check("chronik-agent wait --for quorum --timeout 5s")

    eventually(lambda: [check(host) for host in cluster.hosts])


@pytest.mark.nightly
@pytest.mark.skipif(not RELEASE, reason="NOT TESTED: set CHRONIK_AGENT_B04E171 to the binary of that release")
def test_rolling_upgrade_and_rollback(new_cluster, record_property):
    old, new = Path(RELEASE).resolve(strict=True), AGENT
    assert old.read_bytes() != new.read_bytes(), "CHRONIK_AGENT_B04E171 is the binary under test"
    cluster = new_cluster("etcd")

    def add_host(binary):
        host = cluster.add_host()
        host.install_agent(binary)
        return host

    def settle():
        wait_until_healthy(cluster)
        writer.wait_for_progress()

    def switch(host, binary):
        """Follows the upgrade guide, and then restarts etcd through the `exec` of the installed version."""
        before, server = identity(host), host.services["server"]
        starts = server.starts
        host.install_agent(binary)
        host.stop("agent")
        host.start()
        settle()
        assert identity(host) == before
        assert server.starts == starts and server.process.poll() is None, "etcd did not keep running"
        # etcd 3.5 can hang in a graceful shutdown under writes, after it has transferred leadership.
        host.kill("server")
        host.start()
        settle()

    def replace(host, binary, leader):
        """Replaces `host` by one that runs `binary`. The agent on `leader` changes the membership."""
        if (current := cluster.leader()) is not leader:
            members = cluster.kind.etcdctl(leader, "member list").splitlines()
            (member_id,) = (line.split(",")[0] for line in members if f" {leader.name}," in line)
            cluster.kind.etcdctl(current, f"move-leader {member_id}")
            eventually(lambda: cluster.leader() is leader)
        host.destroy()
        replacement = add_host(binary).start()
        settle()
        return replacement

    def restart_all():
        before = [identity(host) for host in cluster.hosts]
        for host in cluster.hosts:
            host.kill("server")
            host.stop("agent")
        for host in cluster.hosts:
            host.start()
        settle()
        assert [identity(host) for host in cluster.hosts] == before

    first, second, third = [add_host(old) for _ in range(3)]
    for host in cluster.hosts:
        host.start()
    wait_until_healthy(cluster)
    writer = cluster.start_writer()

    # Upgrade. An old agent admits a new one, whose state directory the old version has never written.
    switch(first, new)
    third = replace(third, new, leader=second)
    switch(second, new)
    restart_all()

    # Rollback. A new agent admits an old one.
    switch(third, old)
    second = replace(second, old, leader=first)
    switch(first, old)
    restart_all()

    record_property("writes lost", f"0 of {writer.verify()}")
    cluster.kind.check_replicas()
