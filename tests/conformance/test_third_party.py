"""Debian's Consul and dqlite, which have no driver and report through the HTTP API."""

import pytest
from hosts import consistently, eventually
from test_lifecycle import remove_and_replace_leader, replace_one_of

pytestmark = pytest.mark.nightly


@pytest.fixture(params=["consul", "dqlite"])
def cluster(request, new_cluster):
    """A cluster that is written to throughout the test."""
    cluster = new_cluster(request.param)
    cluster.agent_flags = "--voters 3 --replace-failed 10s"
    cluster.bootstrap()
    cluster.start_writer()
    return cluster


def wait_for_three_voters(cluster):
    """Waits until the server itself and the agents have the same three live voters, and returns them."""

    def check():
        voters = [host for host in cluster.hosts if host.votes()]
        assert len(voters) == 3, voters
        for host in voters:
            assert sorted(it.split(":")[0] for it in cluster.kind.voters(host)) == sorted(it.ip for it in voters)
            assert host.health() == "healthy", host.problems()
        return voters

    voters = eventually(check, errors=cluster.kind.errors)
    cluster.writers[0].wait_for_progress()
    return voters


def test_restart_lost_disk_and_every_host_replaced(cluster, record_property):
    originals, (writer,) = cluster.hosts, cluster.writers
    for host in originals:
        host.kill()
    for host in originals:
        host.start()
    wait_for_three_voters(cluster)

    cluster.leader().lose_disk()
    eventually(lambda: cluster.repairs("data_lost") > 0)
    wait_for_three_voters(cluster)

    remove_and_replace_leader(cluster, writer)
    while remaining := [host for host in originals if host.alive]:
        replace_one_of(cluster, writer, remaining)
    wait_for_three_voters(cluster)
    record_property("writes lost", f"0 of {writer.verify()}")


def test_servers_that_leave_stop_and_stay_out(cluster):
    for position in (0, 1):
        leaver = cluster.leader_first()[position]
        cluster.add_spare()
        leaver.check("chronik-agent leave --for-good")
        eventually(lambda leaver=leaver: not leaver.check("ss -Hltn 'sport = 5000 or sport = 8300'"))
        assert leaver not in wait_for_three_voters(cluster)
        leaver.destroy()
    cluster.writers[0].verify()


@pytest.mark.parametrize("cluster", ["consul"], indirect=True)
def test_consuls_api_stays_on_loopback(cluster):
    first, second, _ = cluster.hosts
    first.check("curl -sSf -m 20 127.0.0.1:8500/v1/status/leader")
    assert not second.run(f"curl -sSf -m 20 {first.ip}:8500/v1/status/leader").ok


@pytest.mark.parametrize("cluster", ["consul"], indirect=True)
def test_status_is_true_after_all_hosts_move_and_while_a_newcomer_fails(cluster):
    for host in cluster.hosts:
        host.kill()
    for number, host in enumerate(cluster.hosts):
        host.change_address(f"10.0.0.{100 + number}")
    cluster.wait_for_voters()
    cluster.writers[0].wait_for_progress()
    leader, _, lost = cluster.leader_first()
    lost.destroy()
    late = cluster.add_host()
    with late.occupy(8300):
        late.start()
        eventually(lambda: leader.problems().get("admitted_not_up", {}).get("node") == late.name)
    cluster.wait_for_voters()
    assert f'who="{late}" cause="external"' not in leader.log("agent")
    cluster.writers[0].verify()


def test_new_address(cluster):
    for position, address in enumerate(["10.0.0.100", "10.0.0.101"]):
        cluster.leader_first()[position].change_address(address)
        wait_for_three_voters(cluster)
    cluster.writers[0].verify()


@pytest.mark.parametrize("fault", ["power cut", "peer port"])
def test_one_of_two_spares_replaces_a_voter_that_later_returns(cluster, fault):
    *others, failed = cluster.leader_first()
    spares = [cluster.add_spare() for _ in range(2)]
    if fault == "power cut":
        failed.kill()
    else:
        failed.drop("tcp dport { 5000, 8300 }")
        failed.drop("tcp dport { 5000, 8300 }", "output")
    eventually(lambda: any(spare.votes() for spare in spares))
    consistently(lambda: sum(spare.votes() for spare in spares) < 2, 25)
    failed.run("nft flush ruleset")
    failed.start()
    eventually(lambda: failed.votes() or "enough_voters" in failed.reasons())
    voters = wait_for_three_voters(cluster)
    for host in {*others, *spares, failed} - set(voters):
        host.destroy()
    cluster.writers[0].verify()
