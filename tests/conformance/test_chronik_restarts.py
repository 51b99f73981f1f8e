"""Restarts of Chronik in turns, mostly after a server has got a new address. They run on the double."""

import re

import pytest
from chronik_steps import install_double, leaders, node_id, runs, wait_for_problem, wait_for_status
from hosts import consistently, eventually
from test_chronik import HEALTHY, Double, follow_advice

pytestmark = pytest.mark.nightly


@pytest.fixture
def double(new_cluster, tmp_path, monkeypatch):
    install_double(tmp_path, monkeypatch)
    return Double(new_cluster("chronik"), tmp_path)


def test_advice_waits_for_the_copy_and_outlasts_the_agents(double):
    old, *survivors = double.bootstrap()
    double.set("1.lag")
    new = replace(double, old, survivors[0])

    wait_for_status(new, "running for now, because")
    consistently(lambda: "maintenance restart" not in wait_for_status(new), 40)
    assert not survivors[0].run("chronik-agent maintenance restart --wait 8s").ok

    restart_agents([new, *survivors])
    for host in (new, *survivors):
        wait_for_status(host, *(f"{stale} still connects to {old.ip}:5001" for stale in survivors))

    (double.dir / "1.lag").unlink()
    for host in survivors:
        status = wait_for_status(new, f"maintenance restart` on {host}")
        host.check(re.search(rf"`([^`]*)` on {host}", status)[1])

    wait_for_status(new, HEALTHY)
    double.verify(new)


def test_automatic_restarts_wait_for_faults_and_outlast_returned_leaderships(double):
    old, second, third = double.bootstrap()
    new = replace(double, old, second)
    eventually(lambda: 1 in leaders(second).values())
    wait_for_status(new, "has 1 of 3 replicas in sync")
    before = launches([second, third])

    new.check("chronik-agent maintenance on --for 30m")
    restart_agents([second, third], " --auto-replace")
    wait_for_status(new, "does not restart it, because maintenance mode is on")
    consistently(lambda: launches([second, third]) == before, 10)

    new.kill("agent")
    wait_for_status(second, f"the server or agent of {new} is not known to work")
    second.check("chronik-agent maintenance off")
    consistently(lambda: launches([second, third]) == before, 10)

    new.start()
    for host in (second, third):
        eventually(lambda host=host: launches([host]).isdisjoint(before))
    wait_for_status(new, HEALTHY)
    after = launches([new, second, third])
    consistently(lambda: launches([new, second, third]) == after, 10)
    double.verify(new)


def test_newer_version_whose_copy_cannot_be_compared_is_not_restarted_automatically(double):
    old, second, third = double.bootstrap()
    new = replace(double, old, second)
    wait_for_status(new, f"maintenance restart` on {third}")
    before = launches([second])

    double.set("3.version", "2.99.0")
    double.set("3.sasl")
    third.check("chronik-agent maintenance restart")
    wait_for_problem(second, "unsupported_version")
    restart_agents([second], " --auto-replace")

    wait_for_status(new, "because it does not apply to every server's version")
    consistently(lambda: launches([second]) == before, 10)


def test_only_the_first_start_waits_for_a_reassignment(double):
    double.cluster.agent_flags = "--auto-replace --replace-failed 5s"
    old, *survivors = double.bootstrap()
    before = launches(survivors)

    old.stop()
    old.destroy()
    new = double.cluster.add_host().start()
    eventually(lambda: double.lines("changes") == ["-1", "1"])
    consistently(lambda: not runs(new), 25)

    eventually(lambda: "must restart once" in new.log("server"))
    eventually(lambda: launches(survivors) != before, 33)
    wait_for_status(new, HEALTHY)
    double.verify(new)


def test_second_failure_needs_a_restart_first(double):
    first, second, third = double.bootstrap()
    replace(double, first, third)
    wait_for_status(third, f"maintenance restart` on {third}", "has 1 of 3 replicas in sync")

    second.destroy()
    fifth = double.cluster.add_host().start()
    status = wait_for_status(third, f"{third} is not confirmed in sync")
    assert "--i-will-lose-data" not in status

    third.stop("server")
    third.start()
    follow_advice(third, "replace", second)
    for host in double.cluster.hosts[:-1]:
        wait_for_status(fifth, f"maintenance restart` on {host}")
        host.check("chronik-agent maintenance restart")

    wait_for_status(fifth, HEALTHY)
    double.verify(fifth)


def test_second_replacement_before_the_restarts(double):
    first, second, third = double.bootstrap()
    fourth = replace(double, first, third)
    wait_for_status(third, f"maintenance restart` on {third}")

    # The last old server cannot follow the new one, so the status does not advise this command.
    second.destroy()
    fifth = double.cluster.add_host().start()
    wait_for_status(third, f"{third} is not confirmed in sync")
    eventually(lambda: third.check(f"chronik-agent voters replace {second} --i-will-lose-data --yes --timeout 2m"))

    wait_for_status(fifth, f"{third} still connects to {first.ip}", f"{third} still connects to {second.ip}")
    before = launches([third, fourth])
    restart_agents([third, fourth], " --auto-replace")

    for host in (third, fourth):
        eventually(lambda host=host: launches([host]).isdisjoint(before))
    wait_for_status(fifth, HEALTHY)
    double.verify(fifth)


def test_founder_that_moves_with_its_disk(double):
    moved, *others = double.bootstrap()

    moved.stop()
    moved.change_address(moved.ip.rsplit(".", 1)[0] + ".99")
    wait_for_status(others[0], "A server that moves with its disk")

    for host in (moved, *others):
        host.stop("server")
    for host in (moved, *others):
        host.start()

    wait_for_status(moved, HEALTHY)
    double.verify(moved)


def test_server_whose_raft_has_stopped_restarts_in_a_turn(double):
    double.bootstrap()
    leader, _, victim = double.cluster.leader_first()
    number = node_id(victim)
    double.set(f"{number}.fail")
    eventually(lambda: "failed over" in " ".join(double.lines("events")))
    (double.dir / f"{number}.fail").unlink()

    victim.check("chronik-agent maintenance restart --wait 90s")

    wait_for_status(leader, HEALTHY)
    double.verify(victim)


def replace(double, old, survivor):
    old.destroy()
    new = double.cluster.add_host().start()
    follow_advice(survivor, "replace", old)
    return new


def restart_agents(hosts, flags=""):
    for host in hosts:
        host.kill("agent")
        host.commands["agent"] += flags
    for host in hosts:
        host.start()


def launches(hosts):
    return {eventually(lambda host=host: host.api("/v1/maintenance/turn").get("launch", False)) for host in hosts}
