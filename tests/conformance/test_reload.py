"""Reloading the membership policy of a running cluster."""

import pytest
from hosts import consistently, eventually

CONFIG = "/etc/chronik-agent/agent.toml"


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ["etcd", "nats"])
def test_cluster_follows_reloaded_policy(new_cluster, kind):
    cluster = new_cluster(kind)
    cluster.agent_flags = f"--config {CONFIG}"

    def add_host():
        host = cluster.add_host()
        host.write(CONFIG, "voters = 3\nreplace-failed = 'never'\n")
        return host

    def reload(text):
        for host in cluster.hosts:
            host.write(CONFIG, text)
            assert "restart" not in host.check("chronik-agent config reload")

    def voters():
        return sorted(member["name"] for member in first.api("/v1/voters")["members"] if member["votes"])

    first, _, third = (add_host() for _ in range(3))
    cluster.bootstrap()
    add_host().start()
    third.destroy()
    consistently(lambda: "host-4" not in voters(), 12)
    reload("voters = 3\nreplace-failed = '2s'\n")
    cluster.wait_for_voters()

    spares = [add_host().start() for _ in range(2)]
    eventually(lambda: any("enough_voters" in spare.reasons() for spare in spares))
    reload("voters = 5\n")
    cluster.wait_for_voters()
