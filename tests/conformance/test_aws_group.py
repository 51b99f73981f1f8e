"""The agents and their Auto Scaling group: the launch hook, outages, and the health of instances."""

import pytest
from aws_double import REGION, etcd_group
from hosts import TIMEOUT, consistently, eventually
from test_recovery import RESTORE, record, wait_until_blocked, wait_until_recorded

pytestmark = pytest.mark.nightly

# Longer than the 30 s before a voter is reported, plus two checks.
REPORT_TIME = 55
# The time that a removed server gets to rejoin.
REJOIN_TIME = 300


@pytest.fixture
def group(new_cluster):
    with etcd_group(new_cluster) as group:
        yield group


def launch(group, zone=None):
    return group.wait_in_service(group.start(group.launch(zone)))


def retire(group, host, target="Terminated"):
    assert group.begin_termination(host, target).wait(2 * TIMEOUT)
    group.terminate(host)


def reported(group):
    return [host for host in group.cluster.hosts if group.member(host).health == "Unhealthy"]


def wait_for_log(group, text):
    eventually(lambda: any(text in host.log("agent") for host in group.cluster.hosts), timeout=REPORT_TIME + TIMEOUT)


def test_refresh_with_a_spare_then_zone_outage_then_spot_notices(group, record_property):
    cluster = group.cluster
    originals = [*group.bootstrap(), launch(group)]
    writer = cluster.start_writer()
    for old in originals:
        launch(group, group.member(old).zone)
        retire(group, old)
    writer.wait_for_progress()

    # The zone's instance stays `running` until its successor is in service.
    group.aws.failed_zone = REGION + "c"
    (lost,) = (host for host in cluster.hosts if group.member(host).zone == group.aws.failed_zone)
    lost.destroy()
    group.member(lost).health = "Unhealthy"
    launch(group, REGION + "b")
    group.terminate(lost)
    writer.wait_for_progress()

    leader = cluster.leader()
    interrupted = [leader, (cluster.kind.voters(leader) - {leader}).pop()]
    for host in interrupted:
        group.announce_spot_interruption(host)
    eventually(lambda: all(host.services["agent"].process.poll() == 0 for host in interrupted), timeout=120)
    for host in interrupted:
        group.terminate(host)
    launch(group, REGION + "a")
    cluster.wait_for_voters()
    writer.wait_for_progress()
    record_property("writes", writer.verify())
    assert "autoscaling:SetInstanceHealth" not in group.aws.actions()


def test_refresh_stops_at_a_broken_spare(group):
    first, *_ = group.bootstrap()
    spare = group.launch()
    spare.commands["server"] += " --no-such-flag"
    group.start(spare)
    eventually(lambda: "spare_not_ready" in first.problems())
    new = group.start(group.launch())
    eventually(lambda: "enough_voters" in new.reasons())
    consistently(lambda: {group.member(it).state for it in (spare, new)} == {"Pending:Wait"}, 20)


def test_launch_hook_survives_a_restart_and_throttling(group):
    for host in group.bootstrap():
        group.wait_in_service(host)
    new = group.launch()
    group.member(new).state = "Pending"
    group.start(new)
    eventually(lambda: any(it.caller == new.ip and "AutoScaling" in it.action for it in group.aws.calls))
    new.kill()
    group.aws.throttled["CompleteLifecycleAction"] = 4
    group.member(new).state = "Pending:Wait"
    group.wait_in_service(group.start(new))


def test_status_shows_a_launch_hook_until_it_is_completed(group):
    group.aws.throttled["CompleteLifecycleAction"] = 10_000
    host, *_ = group.bootstrap()

    eventually(lambda: "auto_scaling_failed" in host.problems())
    note = host.problems()["auto_scaling_failed"]
    assert "cannot complete the launch hook chronik-launch" in note["message"]

    group.aws.throttled.clear()
    group.wait_in_service(host)
    eventually(lambda: "auto_scaling_failed" not in host.problems())


def test_warm_pool(group):
    old, *_ = group.bootstrap()
    new = group.launch_successor(old)
    group.aws.metadata[new.ip]["autoscaling/target-lifecycle-state"] = "Warmed:Running"
    group.member(new).state = "Warmed:Pending:Wait"
    new.start("agent")
    eventually(lambda: group.member(new).state == "Warmed:Running")
    group.aws.metadata[new.ip]["autoscaling/target-lifecycle-state"] = "InService"
    group.member(new).state = "Pending:Wait"
    group.wait_in_service(group.start(new))
    retire(group, old, "Warmed:Stopped")
    group.cluster.wait_for_voters()


def test_impaired_instance_is_replaced_early_only_once_the_group_gives_it_up(group):
    first, _, old = group.bootstrap()
    writer = group.cluster.start_writer()
    old.destroy()
    eventually(lambda: "voter_failed" in first.problems())
    new = group.start(group.launch_successor(old))
    consistently(lambda: old in group.cluster.kind.voters(first), 45)
    group.member(old).health = "Unhealthy"
    group.wait_in_service(new)
    group.cluster.wait_for_voters()
    writer.verify()


def test_hung_majority_is_left_to_the_operator_and_keeps_its_volumes(group):
    group.aws.client("s3").create_bucket(Bucket="backups")
    group.agent_flags = "--backup s3://backups --auto-recover"
    survivor, *hung = hosts = [group.wait_in_service(host) for host in group.bootstrap()]
    wait_until_recorded(hosts, "volumes")
    eventually(lambda: group.cluster.kind.write(survivor, 7))
    for host in hung:
        host.network(up=False)
        host.kill()
        group.member(host).health = "Unhealthy"
    group.agent_flags += " --join-only"
    successors = [group.start(group.launch_successor(host)) for host in hung]
    wait_until_blocked(survivor, "is running")
    eventually(lambda: "snapshot its volumes" in survivor.run("chronik-agent status").text)
    consistently(lambda: {group.member(host).state for host in successors} == {"Pending:Wait"}, 30)

    group.ec2.stop_instances(InstanceIds=[group.instance_ids[host] for host in hung])
    wait_until_blocked(survivor, "is stopped")
    assert not {"ec2:TerminateInstances", "autoscaling:SetInstanceHealth"} & group.aws.actions()
    eventually(lambda: survivor.check(RESTORE), timeout=2 * TIMEOUT)
    for host in successors:
        group.wait_in_service(host)
    assert group.cluster.kind.read(successors[0]) == {7}

    # It is no member of the new cluster, but its data may be newer.
    old = hung[0]
    old.network(up=True)
    old.start("agent")
    eventually(lambda: len(record(old)["generations"]) == 2)
    completed = group.begin_termination(old)
    wait_for_log(group, "its data is not known to be this cluster's")
    assert not completed.wait(10)


def test_spare_with_the_last_copy_holds_its_termination_hook(group):
    voters, spare = group.bootstrap(), launch(group)
    for host in voters:
        group.terminate(host)
    completed = group.begin_termination(spare)
    wait_for_log(group, "waiting for the leader's agent")
    assert not completed.wait(10)


def test_termination_is_confirmed_while_another_zone_is_down(group):
    old, *_ = group.bootstrap()
    group.aws.failed_zone = REGION + "c"
    group.terminate(old)
    wait_for_log(group, "the cloud confirms that the instance is terminated")


def test_broken_server_is_reported_but_its_successor_is_not(group):
    group.agent_flags = "--replace-failed 20s"
    for host in group.bootstrap():
        group.wait_in_service(host)
    writer = group.cluster.start_writer()
    leader, other, broken = group.cluster.leader_first()
    leader.check("chronik-agent maintenance on --for 1h")
    broken.kill("server")
    consistently(lambda: not reported(group), REPORT_TIME)
    group.member(other).state = "Standby"
    leader.check("chronik-agent maintenance off")
    wait_for_log(group, "the group is changing its instances")
    assert not reported(group)
    group.aws.has_zonal_shift = True
    group.member(other).state = "InService"
    wait_for_log(group, "the group has zonal shift enabled")
    group.aws.suspended_processes = ["Terminate"]
    group.aws.has_zonal_shift = False
    wait_for_log(group, "the group has suspended")
    assert not reported(group)
    group.aws.suspended_processes = []
    eventually(lambda: reported(group) == [broken])
    new = launch(group, group.member(broken).zone)
    retire(group, broken)
    group.cluster.wait_for_voters()
    writer.verify()
    new.kill("server")
    wait_for_log(group, "another server failed within a day")
    assert not reported(group)


def test_stopped_instance_is_not_reported(group):
    group.agent_flags = "--replace-failed 20s"
    for host in group.bootstrap():
        group.wait_in_service(host)
    stopped = group.cluster.leader_first()[2]
    stopped.kill()
    group.ec2.stop_instances(InstanceIds=[group.instance_ids[stopped]])
    wait_for_log(group, "the instance may be stopped or only cut off")
    group.start(stopped)
    group.cluster.wait_for_voters()
    assert not reported(group)


@pytest.mark.parametrize("flags", ["--replace-failed 20s", "--aws-report-unhealthy --replace-failed never"])
def test_broken_server_is_reported_only_by_choice(group, flags):
    hosts = [group.launch() for _ in range(3)]
    for host in hosts:
        host.edit("agent", "--aws-report-unhealthy", flags)
        group.start(host)
    for host in hosts:
        group.wait_in_service(host)
    group.cluster.leader_first()[2].kill("server")
    consistently(lambda: not reported(group), REPORT_TIME)


def test_replaced_voter_that_stays_broken_is_reported(group):
    group.agent_flags = "--replace-failed 20s"
    broken = group.wait_in_service(group.bootstrap()[0])
    launch(group)
    broken.kill("server")
    eventually(lambda: reported(group) == [broken], timeout=REJOIN_TIME + 2 * TIMEOUT)
    retire(group, broken)
    group.cluster.wait_for_voters()
