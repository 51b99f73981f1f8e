"""--aws-lifecycle-hook: instances that know of their termination hand over their vote first."""

import time

import pytest
from aws_double import HOOK, etcd_group
from cluster import documented
from hosts import TIMEOUT, consistently, eventually

CAUGHT_UP = documented("docs/how-to/autoscaling.md", "The launch hook passes once")
# Seconds for a handover after a spot notice. EC2 terminates the instance after 120.
SPOT_HANDOVER = 100


@pytest.fixture
def group(new_cluster):
    with etcd_group(new_cluster) as group:
        yield group


def start_successor(group, old):
    new = group.start(group.launch_successor(old))
    new.check(CAUGHT_UP)
    return new


def assert_handed_over(group, old):
    """Asserts that all the other hosts vote, that `old` does not, and that its agent exits without an error."""
    others = [host for host in group.cluster.hosts if host is not old]
    assert set(group.voters(others[0])) == {host.ip for host in others}
    assert_exits(old)


def assert_exits(host):
    agent = host.services["agent"]
    assert (agent.process.wait(TIMEOUT), agent.starts) == (0, 1)


def finish(group, writer, record_property):
    group.cluster.wait_for_voters()
    writer.wait_for_progress()
    record_property("writes", writer.verify())
    group.cluster.kind.check_replicas()
    assert group.cluster.repairs("") == 0


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.nightly)], ids=["leader", "all"])
def test_refresh(group, record_property, count):
    originals = group.bootstrap()
    writer = group.cluster.start_writer()
    leader = group.cluster.leader()
    began, handovers = time.monotonic(), []
    for old in sorted(originals, key=lambda host: host is not leader)[:count]:
        start_successor(group, old)
        notified = time.monotonic()
        assert group.begin_termination(old).wait(TIMEOUT)
        handovers.append(round(time.monotonic() - notified))
        assert_handed_over(group, old)
        group.terminate(old)
    record_property("refresh_s", round(time.monotonic() - began))
    record_property("notice_to_completed_hook_s", handovers)
    finish(group, writer, record_property)


@pytest.mark.nightly
def test_all_instances_terminate_at_once(group, record_property):
    originals = group.bootstrap()
    writer = group.cluster.start_writer()
    successors = [group.start(group.launch_successor(old)) for old in originals]
    # etcd allows one learner at a time, so the other successors wait.
    eventually(lambda: any(new.run("chronik-agent health --for caught-up").ok for new in successors))
    began = time.monotonic()
    pending = {old: group.begin_termination(old) for old in originals}
    while pending:
        eventually(lambda: any(action.is_set() for action in pending.values()))
        old = next(old for old, action in pending.items() if action.is_set())
        del pending[old]
        group.terminate(old)
    record_property("notice_to_last_hook_s", round(time.monotonic() - began))
    finish(group, writer, record_property)


@pytest.mark.nightly
@pytest.mark.parametrize("successor", ["running", "late"])
def test_spot_interruption_of_the_leader(group, record_property, successor):
    group.bootstrap()
    writer = group.cluster.start_writer()
    old = group.cluster.leader()
    if successor == "running":
        start_successor(group, old)
    began = time.monotonic()
    # The group has started no lifecycle action, so it rejects the agent's attempt to complete one.
    group.announce_spot_interruption(old)
    assert_exits(old)
    record_property("notice_to_exit_s", round(time.monotonic() - began))
    others = [host for host in group.cluster.hosts if host is not old]
    assert set(group.voters(others[0])) == {host.ip for host in others}
    group.terminate(old)
    if successor == "late":
        writer.wait_for_progress()
        start_successor(group, old)
    finish(group, writer, record_property)


@pytest.mark.nightly
def test_spot_interruption_after_a_termination_keeps_the_quorum(group, record_property):
    survivor, interrupted, terminated = group.bootstrap()
    writer = group.cluster.start_writer()
    group.terminate(terminated)
    eventually(lambda: any("instance is terminated" in host.log("agent") for host in group.cluster.hosts))
    group.announce_spot_interruption(interrupted)
    eventually(lambda: set(group.voters(survivor)) == {survivor.ip}, timeout=SPOT_HANDOVER)
    group.terminate(interrupted)
    writer.wait_for_progress()
    for old in (interrupted, terminated):
        group.start(group.launch_successor(old))
    group.cluster.wait_for_voters()
    record_property("writes", writer.verify())


@pytest.mark.nightly
def test_spot_interruptions_do_not_wait_for_a_broken_spare(group, record_property):
    survivor, *interrupted = group.bootstrap()
    writer = group.cluster.start_writer()
    spare = group.launch()
    spare.commands["server"] += " --no-such-flag"
    group.start(spare)
    eventually(lambda: spare.ip in group.cluster.kind.members(survivor))
    for host in interrupted:
        group.announce_spot_interruption(host)
    eventually(lambda: set(group.voters(survivor)) == {survivor.ip}, timeout=SPOT_HANDOVER)
    for host in (*interrupted, spare):
        group.terminate(host)
    writer.wait_for_progress()
    record_property("writes", writer.verify())


@pytest.mark.nightly
def test_spot_instance_that_will_only_stop_keeps_its_vote(group):
    hosts = group.bootstrap()
    voters = group.voters(hosts[0])
    group.announce_spot_interruption(hosts[1], "stop")
    consistently(lambda: group.voters(hosts[0]) == voters, 20)
    assert "spot/instance-action" in group.aws.metadata_reads
    assert hosts[1].services["agent"].process.poll() is None


@pytest.mark.nightly
def test_hook_waits_while_the_server_cannot_leave(group, record_property):
    hosts = group.bootstrap()
    writer = group.cluster.start_writer()
    leader = group.cluster.leader()
    old, down = (host for host in hosts if host is not leader)
    down.stop("server")
    eventually(lambda: not all(member["up"] for member in leader.api("/v1/voters")["members"]))
    completed = group.begin_termination(old)
    assert not completed.wait(25)
    assert old.ip in group.voters(leader)
    group.start(down)
    assert completed.wait(TIMEOUT)
    assert_handed_over(group, old)
    group.terminate(old)
    start_successor(group, old)
    finish(group, writer, record_property)


@pytest.mark.nightly
def test_hook_that_starts_after_the_notice_is_completed(group):
    old = group.bootstrap()[0]
    start_successor(group, old)
    # The target state changes first, and the hook starts once the load balancers have drained the instance.
    group.aws.metadata[old.ip]["autoscaling/target-lifecycle-state"] = "Terminated"
    eventually(lambda: sum(call.parameters.get("LifecycleHookName") == HOOK for call in group.aws.calls) >= 2)
    assert group.begin_termination(old).wait(TIMEOUT)
    assert_handed_over(group, old)
