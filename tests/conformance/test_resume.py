"""Clusters that continue from their servers' data, after the agents' state or the majority is lost."""

import shutil

import pytest
from hosts import eventually


def lose_agent_state(*hosts):
    for host in hosts:
        host.kill()
        shutil.rmtree(host.path("/var/lib/chronik-agent"))


def cluster_id(host):
    return host.api("/v1/bootstrap?look=true")["cluster_id"]


def etcd_with_writes(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = ""
    cluster.bootstrap()
    writer = cluster.start_writer()
    writer.verify()
    return cluster, writer


def test_cluster_resumes_when_all_agents_lose_their_state(new_cluster):
    cluster, writer = etcd_with_writes(new_cluster)
    lose_agent_state(*cluster.hosts)
    for host in cluster.hosts:
        host.start()
    cluster.wait_for_voters()
    writer.verify()


@pytest.mark.nightly
def test_majority_resumes_and_returns_to_the_original_id(new_cluster):
    cluster, writer = etcd_with_writes(new_cluster)
    late, *majority = cluster.hosts
    original = cluster_id(late)
    late.kill()
    lose_agent_state(*majority)
    for host in majority:
        host.start()
    eventually(lambda: cluster.kind.write(majority[0], 0))
    late.start()
    eventually(lambda: all(cluster_id(host) == original and not host.reasons() for host in cluster.hosts))
    cluster.wait_for_voters()
    writer.verify()
