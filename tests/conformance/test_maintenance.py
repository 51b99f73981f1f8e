"""Maintenance turns and maintenance mode with real servers."""

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import documented
from hosts import consistently, eventually
from test_lifecycle import KINDS

RUN = "chronik-agent maintenance run"
HANDS_OVER = {"etcd", "nats", "redis"}


def follow_advice(host, code):
    eventually(lambda: code in host.problems())
    host.check(re.search("`(.*)`", host.problems()[code]["fix"])[1])
    eventually(lambda: code not in host.problems())


@pytest.mark.parametrize("kind", [pytest.param(it, marks=() if it == "etcd" else pytest.mark.nightly) for it in KINDS])
def test_all_hosts_ask_to_reboot_at_once(new_cluster, kind):
    cluster = new_cluster(kind)
    hosts = cluster.bootstrap()
    writer = cluster.start_writer()
    down = []

    def reboot(host):
        result = host.run(f"{RUN} --reboot -- true", timeout=400)
        assert result.ok, result.text
        down.append(host)
        assert down == [host]
        if kind in HANDS_OVER:
            assert not host.run("chronik-agent health --for leader").ok
            assert host.name not in [it["name"] for it in host.api("/v1/servers")["servers"]]
        host.stop()
        writer.wait_for_progress()
        assert down.pop() is host
        host.start()

    with ThreadPoolExecutor() as pool:
        list(pool.map(reboot, hosts))
    for host in hosts:
        host.wait_for("/v1/maintenance/turn", state="idle", holder=None)
        assert not host.old_data()
    writer.verify()


@pytest.mark.nightly
def test_host_that_does_not_come_back_stops_the_rollout(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags += " --voters 3"
    lost, host, _ = cluster.bootstrap()
    spare = cluster.add_spare()
    lost.check(f"{RUN} --timeout 45s --reboot -- true")
    lost.destroy()
    consistently(lambda: not spare.votes(), 25)
    assert host.problems()["voter_failed"]["cause"] == "maintenance_turn"
    cluster.wait_for_voters()

    result = host.run(f"{RUN} --wait 15s -- echo ran")
    assert (result.returncode, result.stdout) == (1, "")
    assert f"{lost.name} has not come back" in result.stderr
    assert "has no open turn" in host.run("chronik-agent maintenance release --node other").text
    follow_advice(host, "turn_overdue")
    assert host.run(f"{RUN} -- sh -c 'exit 7'").returncode == 7
    assert host.check(f"{RUN} -- echo ran") == "ran\n"


@pytest.mark.nightly
def test_fleet_lock_is_held_until_its_owner_releases_it(new_cluster):
    cluster = new_cluster("etcd")
    first, second, _ = hosts = cluster.bootstrap()
    lock, unlock = documented("docs/how-to/maintenance.md", "## Over HTTP").strip().splitlines()
    first.check(unlock)
    assert json.loads(first.run(lock.replace("true", "false")).stdout)["kind"] == "invalid_request"
    eventually(lambda: first.check(lock))
    for host in hosts:
        host.kill("agent")
    for host in hosts:
        host.start()
    eventually(lambda: first.check(lock))
    first.check(unlock.replace("patching", "other"))
    eventually(lambda: f"it is the turn of {first.name}" in second.run(lock).stdout)
    assert json.loads(first.run(lock.replace("patching", "other")).stdout)["kind"] == "turn_waiting"
    first.check(unlock)

    second.check("chronik-agent maintenance acquire --timeout 5s")
    follow_advice(second, "turn_overdue")


@pytest.mark.nightly
def test_fleet_lock_drains_first_and_is_checked_again_when_repeated(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = "--drain-time 26s"
    cluster.bootstrap()
    _, host, other = cluster.leader_first()
    lock, _ = documented("docs/how-to/maintenance.md", "## Over HTTP").strip().splitlines()
    eventually(lambda: host.health() == "healthy")
    began = time.monotonic()
    host.check(lock)
    assert time.monotonic() - began > 26
    other.kill()
    eventually(lambda: "may now depend on its server" in host.run(lock).stdout)
    other.start()
    eventually(lambda: host.check(lock))


def test_failed_update_cancels_the_queued_commands(new_cluster):
    cluster = new_cluster("etcd")
    cluster.bootstrap()
    _, host, other = cluster.leader_first()
    with ThreadPoolExecutor() as pool:
        update = pool.submit(host.run, f"{RUN} -- sh -c 'until [ -e /var/lib/done ]; do sleep .2; done; false'")
        host.wait_for("/v1/maintenance/turn", state="granted")
        queued = pool.submit(other.run, f"{RUN} -- echo ran")
        other.wait_for("/v1/maintenance/turn", state="waiting")
        host.stop("server")
        host.check("touch /var/lib/done")
        assert (update.result().returncode, queued.result().returncode, queued.result().stdout) == (1, 1, "")
    assert f"{host.name} has failed in its turn" in queued.result().stderr
    host.start()
    eventually(lambda: other.check("chronik-agent maintenance acquire") == "")


@pytest.mark.nightly
def test_next_request_on_the_host_does_not_hide_a_server_that_stays_down(new_cluster):
    host, *_ = new_cluster("etcd").bootstrap()
    host.check("chronik-agent maintenance acquire")
    host.stop("server")
    with ThreadPoolExecutor() as pool:
        following = pool.submit(host.run, f"{RUN} --timeout 5s -- true")
        assert host.run("chronik-agent maintenance release").returncode == 1
        assert "has not come back" in following.result().stderr
    host.start()
    eventually(lambda: host.health() == "healthy")


@pytest.mark.nightly
def test_interrupted_command_keeps_the_turn_until_its_children_end(new_cluster):
    host, *_ = new_cluster("etcd").bootstrap()
    update = "sleep 4; curl -s localhost:7947/v1/maintenance/turn"
    result = host.run(f"{RUN} -- sh -c '({update}) & sleep 1; kill $PPID; wait'")
    assert (result.returncode, json.loads(result.stdout)["state"]) == (143, "granted")
    host.wait_for("/v1/maintenance/turn", state="idle")


@pytest.mark.nightly
def test_command_does_not_start_if_another_voter_fails_while_clients_leave(new_cluster):
    cluster = new_cluster("etcd")
    cluster.bootstrap()
    _, host, other = cluster.leader_first()
    with ThreadPoolExecutor() as pool:
        command = pool.submit(host.run, f"{RUN} --wait 30s -- echo ran")
        eventually(lambda: "this host has the maintenance turn" in host.log("agent"))
        other.kill("server")
        assert (command.result().returncode, command.result().stdout) == (3, "")


@pytest.mark.nightly
def test_voter_of_two_is_refused_a_turn(new_cluster):
    cluster = new_cluster("etcd")
    cluster.bootstrap()
    host, _, removed = cluster.leader_first()
    eventually(lambda: host.check(f"chronik-agent voters remove {removed.name} --yes"))
    result = host.run(f"{RUN} -- echo ran")
    assert (result.returncode, result.stdout) == (1, "")
    assert "would have no quorum without it" in result.stderr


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
