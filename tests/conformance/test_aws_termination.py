"""Confirmed termination: a voter is replaced early only if EC2 reports its instance as terminated."""

import time

import pytest
from aws_double import etcd_group
from hosts import consistently, eventually

pytestmark = pytest.mark.nightly

CONFIRMED = "the cloud confirms that the instance is terminated"
# Longer than the 5 s after which a terminated voter is replaced, plus the 10 s between two requests to EC2.
EARLY = 30


@pytest.fixture
def group(new_cluster):
    with etcd_group(new_cluster) as group:
        yield group


def states(host):
    return {member["name"]: member["status"] for member in host.api("/v1/members")["members"]}


def is_confirmed(group):
    return any(CONFIRMED in host.log("agent") for host in group.cluster.hosts)


def start_waiting_host(group, failed):
    """Starts a host that cannot even become a learner, because the voter `failed` is down."""
    eventually(lambda: all(states(host)[failed.name] == "failed" for host in group.cluster.hosts))
    new = group.start(group.launch_successor(failed))
    eventually(lambda: "voter_to_replace" in new.reasons())
    return new


def assert_replaced(group, old, writer, record_property):
    writer.wait_for_progress()
    record_property("writes", writer.verify())
    group.cluster.kind.check_replicas()
    eventually(lambda: all(old.name not in states(host) for host in group.cluster.hosts))
    assert is_confirmed(group)


@pytest.mark.parametrize("successor", ["spare", "waiting", "late"])
def test_terminated_leader_is_replaced(group, record_property, successor):
    group.bootstrap()
    writer = group.cluster.start_writer()
    old = group.cluster.leader()
    if successor == "spare":
        new = group.start(group.launch_successor(old))
        eventually(lambda: new.run("chronik-agent health --for caught-up").ok)
    began = time.monotonic()
    old.destroy()
    if successor == "waiting":
        start_waiting_host(group, old)
    group.terminate(old)
    if successor == "late":
        eventually(lambda: is_confirmed(group))
        group.start(group.launch_successor(old))
    group.cluster.wait_for_voters()
    record_property("power_off_to_three_voters_s", round(time.monotonic() - began))
    assert_replaced(group, old, writer, record_property)
    # A spare replaces any failed voter just as soon, so the cause depends on which evidence comes first.
    assert group.cluster.repairs("" if successor == "spare" else "instance_terminated") == 1


@pytest.mark.parametrize("change", ["stopped", "untagged"])
def test_instance_that_still_exists_is_not_replaced_early(group, record_property, change):
    hosts = group.bootstrap()
    writer = group.cluster.start_writer()
    voters, old = group.voters(hosts[0]), hosts[2]
    old.destroy()
    if change == "stopped":
        group.ec2.stop_instances(InstanceIds=[group.instance_ids[old]])
    else:
        group.ec2.delete_tags(Resources=[group.instance_ids[old]], Tags=[{"Key": "chronik"}])
    start_waiting_host(group, old)
    eventually(lambda: len(group.inquiries(old)) > 0)
    consistently(lambda: group.voters(hosts[0]) == voters and not is_confirmed(group), EARLY)
    assert states(hosts[0])[old.name] == "failed"

    # The same host replaces it as soon as the instance is terminated.
    began = time.monotonic()
    group.terminate(old)
    group.cluster.wait_for_voters()
    record_property("termination_to_three_voters_s", round(time.monotonic() - began))
    assert_replaced(group, old, writer, record_property)
    assert group.cluster.repairs("instance_terminated") == 1


def test_only_one_agent_asks_about_a_failed_member(group):
    hosts = group.bootstrap()
    assert not any(group.inquiries(host) for host in hosts)
    hosts[0].destroy()
    eventually(lambda: len(group.inquiries(hosts[0])) >= 3)
    assert len(set(group.inquiries(hosts[0]))) == 1
    assert not any(group.inquiries(host) for host in hosts[1:])


def test_data_volume_resumes_once_its_instance_is_terminated(group):
    hosts = group.bootstrap()
    writer = group.cluster.start_writer()
    voters, old = group.voters(hosts[0]), hosts[2]
    new = group.launch_successor(old)
    old.move_data_to(new)
    group.start(new)
    new.wait_for_reason("not_admitted", "nothing shows that its former host has stopped")

    group.terminate(old)

    group.cluster.wait_for_voters()
    voters[new.ip] = voters.pop(old.ip)
    eventually(lambda: group.voters(hosts[0]) == voters)
    writer.verify()
    assert not new.old_data() and group.cluster.repairs("") == 0


def test_moved_volume_resumes(group, record_property):
    hosts = group.bootstrap()
    writer = group.cluster.start_writer()
    voters, old = group.voters(hosts[0]), hosts[2]
    group.terminate(old)
    eventually(lambda: is_confirmed(group))
    consistently(lambda: group.voters(hosts[0]) == voters, EARLY)

    new = group.launch_successor(old)
    for folder in ("var/lib/chronik-agent", "var/lib/etcd"):
        (old.dir / folder).rename(new.dir / folder)
    began = time.monotonic()
    group.start(new)
    group.cluster.wait_for_voters()
    record_property("start_to_three_voters_s", round(time.monotonic() - began))
    voters[new.ip] = voters.pop(old.ip)
    eventually(lambda: group.voters(hosts[0]) == voters)
    writer.wait_for_progress()
    record_property("writes", writer.verify())

    # The old instance's termination says nothing about a later failure of the new one.
    new.destroy()
    start_waiting_host(group, new)
    eventually(lambda: len(group.inquiries(new)) > 0)
    consistently(lambda: group.voters(hosts[0]) == voters, EARLY)
    assert group.cluster.repairs("") == 0


def test_termination_during_a_restart_of_all_hosts_is_confirmed(group):
    *survivors, old = hosts = group.bootstrap()
    eventually(lambda: all(stores_instance(group, host, old) for host in survivors))
    for host in hosts:
        host.stop()
    group.terminate(old)

    # This agent has run longest, and so has the first turn to ask, but has never met the voters.
    new = group.start(group.launch_successor(old))
    eventually(lambda: states(new))
    for host in survivors:
        group.start(host)

    group.cluster.wait_for_voters()
    assert group.cluster.repairs("instance_terminated") == 1
    eventually(lambda: not any(stores_instance(group, host, old) for host in survivors))


def test_agent_that_restarts_while_unlisted_keeps_its_instance(group):
    survivor, _, old = group.bootstrap()
    old.stop("agent")
    unlist(group, old)
    group.start(old)
    wait_until_alive_without_instance(survivor, old)

    old.stop()
    group.terminate(old)
    group.start(group.launch_successor(old))

    group.cluster.wait_for_voters()
    assert group.cluster.repairs("instance_terminated") == 1


def test_voter_that_moves_to_an_unlisted_instance_does_not_stand_for_the_old_one(group):
    *survivors, old = group.bootstrap()
    voters = group.voters(survivors[0])
    old.destroy()
    new = group.launch_successor(old)
    unlist(group, new)
    for folder in ("var/lib/chronik-agent", "var/lib/etcd"):
        (old.dir / folder).rename(new.dir / folder)
    group.start(new)
    voters[new.ip] = voters.pop(old.ip)
    eventually(lambda: group.voters(survivors[0]) == voters)
    wait_until_alive_without_instance(survivors[0], new)

    group.terminate(old)
    eventually(lambda: not any(stores_instance(group, host, old) for host in survivors))

    new.destroy()
    group.start(group.launch_successor(new))
    consistently(lambda: group.voters(survivors[0]) == voters, EARLY)


def stores_instance(group, host, voter):
    return group.instance_ids[voter] in host.path("/var/lib/chronik-agent/voter-hosts.json").read_text()


def unlist(group, host):
    """Takes an instance out of the agents' listings, as the state `shutting-down` does."""
    group.ec2.delete_tags(Resources=[group.instance_ids[host]], Tags=[{"Key": "chronik"}])


def wait_until_alive_without_instance(observer, host):
    node = eventually(lambda: host.api("/v1/self")["id"])

    def check():
        (member,) = (it for it in observer.api("/v1/members")["members"] if it["id"] == node)
        assert member["status"] == "alive" and "chronik.instance" not in member["tags"], member

    eventually(check)
