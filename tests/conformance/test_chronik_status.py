"""What `status` and `exec` say about a failed server of Chronik, which is the double."""

import re

import pytest
from chronik_steps import install_double, node_id, wait_for_status
from hosts import eventually
from test_chronik import Double, follow_advice, restart_in_turn

pytestmark = pytest.mark.nightly

WITHOUT_CONSENT = re.compile(r".*`chronik-agent voters replace \S+`.*")


@pytest.fixture
def double(new_cluster, tmp_path, monkeypatch):
    install_double(tmp_path, monkeypatch)
    return Double(new_cluster("chronik"), tmp_path)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_server_whose_raft_stops_after_a_storage_error_is_named(double, role):
    double.bootstrap()
    leader, observer, follower = double.cluster.leader_first()
    victim = leader if role == "leader" else follower
    fault = double.dir / f"{node_id(victim)}.fail"

    fault.touch()

    wait_for_status(observer, "DEGRADED: 2 of 3 voters are alive", f"the server of {victim}", "its Raft has stopped")
    wait_for_status(victim, "its Raft has stopped")

    fault.unlink()
    restart_in_turn(victim)

    double.wait_for_tolerance(victim, 1)
    double.verify(victim)


@pytest.mark.parametrize("where", ["same host", "same address", "new address"])
def test_advice_has_its_consent_flag_from_the_start(double, where):
    double.bootstrap()
    leader, _, old = double.cluster.leader_first()
    statuses = []

    def is_advised():
        for host in (new, leader):
            statuses.append(" ".join(host.run("chronik-agent status").text.split()))
        return f"voters replace {old} --i-will-lose-data" in statuses[-1]

    if where == "same host":
        new = old
        old.lose_disk()
    else:
        new = double.cluster.add_host()
        old.destroy()
        if where == "same address":
            new.change_address(old.ip)
        else:
            new.start()
    eventually(is_advised)
    follow_advice(leader, "replace", old)

    assert WITHOUT_CONSENT.findall("\n".join([new.log("server"), *statuses])) == []


def test_server_that_exec_is_starting_needs_no_start(double):
    double.cluster.agent_flags = "--auto-replace --replace-failed 5s"
    old, *_ = double.bootstrap()
    advice = []

    def is_replaced():
        statuses = [host.api("/v1/status") for host in double.cluster.hosts]
        fixes = [problem["fix"] or "" for status in statuses for problem in status["problems"]]
        advice.extend(fix for fix in fixes if f"start the server on {new}" in fix)
        return all(status["health"] == "healthy" for status in statuses)

    old.stop()
    old.destroy()
    new = double.cluster.add_host().start()
    # The survivors learn of the new voter before its agent can say anything about it.
    for host in double.cluster.hosts:
        wait_for_status(host, f"the server of {new} may not start yet")

    eventually(is_replaced)
    assert advice == []

    new.stop("server")
    for host in double.cluster.hosts:
        wait_for_status(host, f"start the server on {new}")


def test_turn_of_a_dead_host_does_not_hide_its_replacement(double):
    dead, survivor, _ = double.bootstrap()
    dead.check("chronik-agent maintenance acquire --timeout 1h")

    dead.destroy()
    double.cluster.add_host().change_address(dead.ip)

    follow_advice(survivor, "replace", dead)
    survivor.check("chronik-agent maintenance acquire --wait 3m")
    double.verify(survivor)


def test_turn_of_a_dead_host_ends_with_its_automatic_replacement(double):
    double.cluster.agent_flags = "--auto-replace"
    dead, survivor, _ = double.bootstrap()
    dead.check("chronik-agent maintenance acquire --timeout 1h")

    dead.destroy()
    new = double.cluster.add_host()
    new.change_address(dead.ip)

    wait_for_status(survivor, "HEALTHY: 3 of 3 voters are alive", f"{new} up ")
    survivor.check("chronik-agent maintenance acquire --wait 1m")
    double.verify(new)
