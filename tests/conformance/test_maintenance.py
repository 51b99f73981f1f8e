"""Maintenance mode with real servers."""

import pytest
from hosts import consistently, eventually
from test_lifecycle import KINDS


@pytest.mark.nightly
@pytest.mark.parametrize("kind", KINDS)
def test_maintenance_outlives_the_leader_and_expires(new_cluster, kind):
    cluster = new_cluster(kind)
    cluster.agent_flags += " --voters 3"
    cluster.bootstrap()
    writer = cluster.start_writer()
    leader = cluster.leader()
    others = [host for host in cluster.hosts if host is not leader]
    cluster.add_host().start()

    leader.check("chronik-agent maintenance on --for 1h")
    leader.destroy()
    # Each remaining voter's agent forgets the window, and must learn it again.
    for host in others:
        host.kill("agent")
        host.start()
        eventually(lambda host=host: host.api("/v1/maintenance")["active"])

    def is_listed():
        return all(len([it for it in host.api("/v1/voters")["members"] if it["votes"]]) == 3 for host in others)

    def is_kept():
        return is_listed() and not cluster.hosts[-1].votes()

    eventually(is_kept)
    consistently(is_kept, 20)
    others[0].check("chronik-agent maintenance on --for 3s")
    cluster.wait_for_voters()
    assert others[1].check("chronik-agent maintenance") == "maintenance mode is off\n"
    writer.verify()
