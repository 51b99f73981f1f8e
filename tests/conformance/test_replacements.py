"""Clusters whose hosts are replaced until the reports of the first ones have expired."""

import pytest
from cluster import DOCUMENTED_SEEDS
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
    earlier_release = released_agent()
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


KEYLESS_COMMANDS = f"""
chronik-agent --bootstrap-expect 3 --endpoint raft=:5001 --retry-join "{DOCUMENTED_SEEDS}"
chronik-agent exec --attest /var/lib/data -- sh -c 'touch /var/lib/data/log; exec sleep 3600'
"""


def wait_until_started(host):
    eventually(lambda: host.run("pgrep -fx 'sleep 3600'").ok)


def report_voters(voters):
    flags = " ".join(f"--voter {host.api('/v1/self')['id']}" for host in voters)
    for host in voters:
        wait_until_started(host)
        host.check(f"chronik-agent bootstrap complete {flags}")


def test_expired_voter_without_a_key_waits_until_it_is_reset(new_cluster):
    cluster = new_cluster("api")
    cluster.agent_flags = ""
    voters = [cluster.add_host(KEYLESS_COMMANDS).start() for _ in range(3)]
    for host in voters:
        wait_until_started(host)
    report_voters(voters)

    for _ in range(REPLACEMENTS_BEFORE_EXPIRY + 9):
        voters.append(cluster.add_host(KEYLESS_COMMANDS).start())
        wait_until_started(voters[-1])
        voters.pop(0).stop()
        report_voters(voters)

    # No seed vouches for the current voters.
    returning = cluster.hosts[4]
    (cluster.dir / "old-seeds").write_text(f"{cluster.hosts[5].ip}\n")
    returning.edit("agent", "/seeds", "/old-seeds")
    returning.start()
    eventually(lambda: voters[0].check(f"chronik-agent join {returning.ip}"))
    eventually(
        lambda: "bootstrap reset --i-will-lose-data" in " ".join(returning.run("chronik-agent status").text.split())
    )
    assert returning.decision()["reasons"][0]["cause"] == "removal_unverified"

    returning.check("mv /var/lib/data /var/lib/data.old")
    returning.check("chronik-agent bootstrap reset --i-will-lose-data --yes")

    wait_until_started(returning)
    assert returning.decision()["decision"] == "join"
    assert {voter["name"] for voter in returning.decision()["voters"]} == {host.name for host in voters}
