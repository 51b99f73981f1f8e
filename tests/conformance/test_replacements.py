"""An etcd cluster whose hosts are replaced until the reports of the first ones have expired, while a client writes."""

import pytest
from hosts import eventually
from test_upgrade import released_agent

pytestmark = pytest.mark.nightly

STATE = "/var/lib/chronik-agent/node.json"
# The reports of the three founders and of 16 former voters are kept.
REPLACEMENTS_BEFORE_EXPIRY = 19


def start_cluster(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags += " --voters 3"
    cluster.bootstrap()
    return cluster


def replace_oldest(cluster, voters, count):
    for _ in range(count):
        voters.pop(0).destroy()
        voters.append(cluster.add_host().start())
        cluster.wait_for_voters(voters)


def state_size(host):
    return host.path(STATE).stat().st_size


def test_state_stays_level_and_an_expired_voter_returns_as_a_new_member(new_cluster, record_property):
    cluster = start_cluster(new_cluster)
    writer = cluster.start_writer()
    voters = cluster.hosts
    replace_oldest(cluster, voters, 3)

    absent = voters.pop(0)
    absent_id = absent.api("/v1/self")["id"]
    absent.kill()
    voters.append(cluster.add_host().start())
    cluster.wait_for_voters(voters)

    replace_oldest(cluster, voters, 17)
    after_21 = state_size(voters[0])
    replace_oldest(cluster, voters, 5)
    after_26 = state_size(voters[0])

    record_property("bytes of state after 21 and 26 replacements", f"{after_21}, {after_26}")
    assert after_26 < 1.05 * after_21
    assert absent_id not in voters[0].path(STATE).read_text()

    absent.start()
    absent.wait_until_data_is_moved_aside()
    eventually(lambda: "enough_voters" in absent.reasons())
    voters[0].destroy()
    cluster.wait_for_voters()

    writer.wait_for_progress()
    record_property("writes lost", f"0 of {writer.verify()}")


def test_earlier_release_works_in_a_cluster_whose_reports_have_expired(new_cluster, record_property):
    earlier_release = released_agent("9e4033fc")
    cluster = start_cluster(new_cluster)
    writer = cluster.start_writer()
    replace_oldest(cluster, cluster.hosts, REPLACEMENTS_BEFORE_EXPIRY + 5)

    cluster.hosts[0].destroy()
    newcomer = cluster.add_host()
    newcomer.install_agent(earlier_release)
    newcomer.start()
    cluster.wait_for_voters()

    for host in cluster.hosts:
        host.kill()
        host.install_agent(earlier_release)
    for host in cluster.hosts:
        host.start()
    cluster.wait_for_voters()

    writer.wait_for_progress()
    record_property("writes lost", f"0 of {writer.verify()}")
