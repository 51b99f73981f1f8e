"""Stops, replacements and changes of size keep every acknowledged message, and a copy with a gap does not count.

`test_double_*` need the controls of the double. The others run the server in CHRONIK_SERVER, or else the double.
"""

import os
import signal
import time

import pytest
import test_chronik
from chronik_steps import exec_pid, node_id, runs, server_pid, wait_for_problem, wait_for_status
from hosts import TIMEOUT, consistently, eventually
from kinds.chronik import TOPIC, records
from test_chronik import HEALTHY, follow_advice

new_double = test_chronik.new_double
new_servers = test_chronik.new_servers

AUTOMATIC = "--auto-replace --replace-failed 5s"
# Chronik and the double log this when a stop begins that can lose messages.
GRACEFUL_STOP = "Received SIG"


@pytest.mark.smoke
def test_busy_cluster_replaces_a_host_by_itself_with_a_whole_copy(new_servers):
    servers = new_servers(AUTOMATIC)
    old, survivor, _ = servers.bootstrap()
    if servers.kind.version >= (2, 23, 10):
        assert not {"known_defects", "unsupported_version"} & survivor.problems().keys()

    replace_during_writes(servers, old)


def test_double_of_2_20_is_replaced_too_and_its_defects_are_named(new_double):
    double = new_double(version="2.20.7", flags=AUTOMATIC)
    old, *_ = double.bootstrap()

    new = replace_during_writes(double, old)

    assert "2.20.7" in wait_for_problem(new, "known_defects")["message"]
    assert new.health() == "healthy"


def replace_during_writes(servers, old):
    """The writes begin after the crash, because Chronik's own failover can lose the last ones."""
    old.destroy()
    writer = servers.cluster.start_writer()
    new = servers.cluster.add_host()
    new.change_address(old.ip)

    wait_for_status(new, HEALTHY, f"{new} up ")
    writer.wait_for_progress()
    writer.verify()
    servers.verify_copies()
    servers.verify(new)
    assert GRACEFUL_STOP not in new.log("server")
    return new


@pytest.mark.parametrize("has_wrapper", [pytest.param(False, marks=pytest.mark.smoke), True])
def test_no_stop_by_exec_loses_a_message(new_servers, has_wrapper):
    # No partition may fail over during a restart.
    servers = new_servers(period="30")
    host = servers.cluster.add_host()
    if has_wrapper:
        wrapper = host.write("/var/lib/wrapper", '#!/bin/sh\nchronik-server "$@"\nexit\n', 0o755)
        host.edit("server", "-- chronik-server", f"-- {wrapper}")
    servers.bootstrap()
    writer = servers.cluster.start_writer()

    for number in (signal.SIGTERM, signal.SIGINT):
        os.kill(exec_pid(host), number)
        assert host.services["server"].process.wait(TIMEOUT) == 0
        assert not runs(host)
        host.kill("server")
        host.start()
        servers.cluster.wait_for_voters()
        writer.wait_for_progress()

    host.check("chronik-agent maintenance restart")
    writer.wait_for_progress()

    writer.verify()
    servers.verify_copies()
    servers.wait_for_tolerance(host, 1)
    assert GRACEFUL_STOP not in host.log("server")


def test_running_server_is_safe_from_stop_signals_and_a_second_exec(new_servers):
    servers = new_servers()
    host, *_ = servers.bootstrap()
    writer = servers.cluster.start_writer()
    pid = server_pid(host)

    # Ctrl-C and some supervisors signal the server as well as `exec`.
    os.kill(pid, signal.SIGINT)
    os.kill(pid, signal.SIGTERM)
    second = host.run("chronik-agent exec --timeout 5s --attest /var/lib/chronik -- chronik-server start")

    assert not second.ok and "Chronik already runs on this host" in second.text
    assert server_pid(host) == pid and GRACEFUL_STOP not in host.log("server")
    servers.wait_for_tolerance(host, 1)
    writer.verify()


def test_turn_ends_before_a_failover_to_a_follower_that_lags(new_servers):
    servers = new_servers(period="30")
    hosts = servers.bootstrap()
    # An election would delay the failover.
    leader = servers.cluster.leader_first()[1]
    partition = next(it for it in partitions(leader) if it["leader"] == node_id(leader))
    heir = next(hosts[node - 1] for node in partition["replicas"] if node != node_id(leader))
    leader.check("chronik-agent maintenance acquire")

    heir.drop(f"ip saddr {leader.ip} tcp sport 9092")
    servers.write(leader, [partition["partition"]] * 3)
    leader.kill("server")
    heir.check("nft flush ruleset")
    time.sleep(15)
    leader.start()
    leader.check("chronik-agent maintenance release")

    servers.verify(leader)
    servers.verify_copies()


@pytest.mark.parametrize("has_earlier_log", [False, True])
def test_copy_with_a_gap_does_not_count_until_it_is_replaced(new_servers, has_earlier_log):
    servers = new_servers(AUTOMATIC, period="30")
    other, _, host = servers.bootstrap()
    partition = next(it["partition"] for it in partitions(host) if it["leader"] != node_id(host))
    if has_earlier_log:
        host.check("chronik-agent maintenance restart")

    def delete_a_message():
        """Chronik's shutdown leaves its gap before a log."""
        servers.write(other, [partition] * 3)
        servers.verify_copies()
        host.kill("server")
        try:
            # Chronik may just have begun another log.
            log = servers.kind.logs(host, partition)[-1]
            _, second, *later = (record for _, record in records(log.read_bytes()))
            log.write_bytes(b"".join([second, *later]))
        finally:
            servers.wait_for_tolerance(other, 0, "degraded")
            host.start()

    eventually(delete_a_message, errors=(IndexError, ValueError))

    assert f"partition {partition} of topic {TOPIC}" in expect_gap(servers, host, other)

    host.lose_disk()
    eventually(lambda: "must restart once" in host.log("server"))
    servers.wait_for_tolerance(other, 1)
    servers.verify_copies()
    other.check("chronik-agent maintenance acquire")


def test_double_gap_from_a_sigterm_to_the_server_itself_is_found(new_double):
    double = new_double()
    double.set("period", "30")
    host = double.cluster.add_host()
    # The wrapper unblocks the signal.
    host.edit("server", "-- chronik-server", "-- env --default-signal chronik-server")
    other = next(it for it in double.bootstrap() if it is not host)
    partition = next(it["partition"] for it in partitions(host) if it["leader"] != node_id(host))
    writer = double.cluster.start_writer()

    os.kill(server_pid(host), signal.SIGTERM)
    double.write(other, [partition])
    eventually(lambda: not runs(host))
    writer.stopped.set()
    host.kill("server")
    double.wait_for_tolerance(other, 0, "degraded")
    host.start()

    expect_gap(double, host, other)

    # The gap does not end with the reports about it.
    host.drop("tcp dport 7946")
    host.drop("tcp sport 7946")
    consistently(lambda: other.health() != "healthy", 20)


@pytest.mark.nightly
def test_double_gap_that_appears_in_a_running_server_is_found(new_double):
    double = new_double()
    other, _, host = double.bootstrap()
    partition = next(it["partition"] for it in partitions(host) if it["leader"] != node_id(host))
    double.write(other, [partition] * 12)
    double.verify_copies()
    # This spans a comparison, to which the archived messages must not look like a gap.
    consistently(lambda: "copy_incomplete" not in other.problems(), 70)

    double.kind.segments(host, partition)[0].unlink()

    wait_for_problem(other, "copy_incomplete")
    assert f"partition {partition} of topic {TOPIC}" in expect_gap(double, host, other)


def expect_gap(servers, host, other):
    """Returns the message about the gap in the copy on `host`, which Chronik itself does not notice."""

    def is_reported():
        if other.health() == "healthy":
            pytest.fail("the copy counts before it has been compared")
        return other.problems().get("copy_incomplete", False)

    message = eventually(is_reported)["message"]
    assert host.name in message

    def is_in_sync():
        return all(len(it["isr"]) == 3 for it in partitions(other))

    eventually(is_in_sync)
    servers.wait_for_tolerance(other, 0, "degraded")
    assert other.run("chronik-agent maintenance acquire --wait 40s").returncode == 3
    return message


def test_growth_to_five_and_the_way_back_keep_every_message(new_servers):
    servers = new_servers("--voters 5")
    if servers.kind.version < (2, 23, 7):
        pytest.skip("needs Chronik 2.23.7 or later, which can reassign partitions")
    first, *_ = servers.bootstrap()

    # Each change moves partitions to servers that lack the messages written since the change before.
    for _ in range(2):
        new = servers.cluster.add_host().start()
        follow_advice(first, "add", new)
        wait_for_new_replicas(servers)
        servers.verify(first)

    for _ in range(2):
        leader, *_, leaving = servers.cluster.leader_first()
        leader.check(f"chronik-agent voters remove {leaving} --yes --i-will-lose-data --timeout 4m")
        leaving.destroy()
        wait_for_new_replicas(servers)
        servers.verify(leader)


def wait_for_new_replicas(servers):
    """Waits until Chronik's rebalancer has given each partition three replicas, from its own position on."""
    servers.cluster.wait_for_voters()
    voters = sorted(map(node_id, servers.cluster.hosts))

    def check():
        for it in partitions(servers.cluster.hosts[0]):
            assert it["replicas"] == [voters[(it["partition"] + step) % len(voters)] for step in range(3)], it

    eventually(check)
    servers.cluster.wait_for_voters()


def partitions(host):
    return [it for it in host.cluster.kind.admin(host, "status")["partitions"] if it["topic"] == TOPIC]
