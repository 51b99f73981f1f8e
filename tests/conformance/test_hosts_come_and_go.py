"""A group without a server on EC2 keeps its members and its quorum through ordinary events, with no operator."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from aws_double import SPEC, Group, serve_aws
from hosts import consistently, eventually

pytestmark = pytest.mark.nightly

DISCOVER = f'chronik-agent --retry-join "{SPEC}"'
VOTE = f"{DISCOVER} --bootstrap-expect 3 --replace-voters"
VOTERS = 3


@pytest.fixture
def group(new_cluster):
    cluster = new_cluster("etcd")
    with serve_aws() as aws:
        yield Group(aws, cluster)


@pytest.mark.parametrize("order", ["launch-first", "terminate-first", "no-warm-up"])
@pytest.mark.parametrize(("size", "batch"), [(3, 1), (4, 2)], ids=["one", "half"])
def test_instance_refresh(group, size, batch, order):
    old = form(group, size)

    for first in range(0, size, batch):
        outgoing = old[first : first + batch]
        if order == "terminate-first":
            terminate(group, outgoing)
            launch(group, batch)
            wait_for_members(group)
        elif order == "launch-first":
            launch(group, batch)
            wait_for_members(group)
            terminate(group, outgoing)
        else:
            launch(group, batch)
            terminate(group, outgoing)

    wait_until_whole(group)


def test_blue_green(group):
    blue = form(group, 3)
    cluster_id = blue[0].decision()["cluster_id"]
    green = launch(group, 3)
    wait_for_members(group)

    terminate(group, blue)

    wait_until_whole(group)
    assert green[0].decision()["cluster_id"] == cluster_id


def test_scale_in_from_ten_to_three(group):
    hosts = form(group, 10)

    terminate(group, hosts[:7])

    wait_until_whole(group)


@pytest.mark.parametrize("remaining", [1, 0])
def test_night(group, remaining):
    hosts = form(group, 3)
    client = group.launch()
    group.ec2.delete_tags(Resources=[group.instance_ids[client]], Tags=[{"Key": "chronik"}])
    client.commands = {"agent": f"{DISCOVER} --role observer"}
    client.start()
    wait_until_whole(group)

    terminate(group, hosts[remaining:])
    eventually(lambda: not any(map(has_quorum, group.cluster.hosts)))
    consistently(lambda: not any(map(has_quorum, group.cluster.hosts)), 30)
    launch(group, 3 - remaining)

    wait_until_whole(group)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=["sigterm", "power-off"])
def test_spot_interruption_of_two_hosts(group, number):
    hosts = form(group, 3)

    terminate(group, hosts[:2], number)
    launch(group, 2)

    wait_until_whole(group)


@pytest.mark.parametrize("size", [4, 8])
def test_rollout_of_containers_with_the_old_names_and_addresses(group, size):
    hosts = form(group, size)
    quarter = size // 4

    for first in range(0, size, quarter):
        batch = hosts[first : first + quarter]
        stop(batch)
        for host in batch:
            host.check("rm -r /var/lib/chronik-agent")
            host.start()
        wait_for_members(group)

    # The instances still run, so the agents that have left them stay listed.
    wait_for_quorum(group)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=["reboot", "power-cut"])
def test_all_hosts_restart(group, number):
    hosts = form(group, 4)
    first, second, third, waiting = hosts
    cluster_id = first.decision()["cluster_id"]

    stop(hosts, number)
    waiting.start()
    group.change_address(third, "10.0.0.33")
    first.start()
    group.change_address(second, "10.0.0.32")

    wait_until_whole(group)
    assert first.decision()["cluster_id"] == cluster_id


def form(group, size):
    """Returns the hosts of a new group, oldest first. The three oldest are its voters."""
    founders = launch(group, VOTERS)
    wait_until_whole(group)
    others = launch(group, size - VOTERS)
    wait_until_whole(group)
    return founders + others


def launch(group, count):
    hosts = [group.launch() for _ in range(count)]
    for host in hosts:
        host.commands = {"agent": VOTE}
        host.start()
    return hosts


def stop(hosts, number=signal.SIGTERM):
    """Stops the agents at the same time."""
    with ThreadPoolExecutor(len(hosts)) as pool:
        list(pool.map(lambda host: host.stop(number=number), hosts))


def terminate(group, hosts, number=signal.SIGTERM):
    stop(hosts, number)
    for host in hosts:
        group.terminate(host)


def has_quorum(host):
    return host.api("/v1/quorum")["has_quorum"]


def wait_for_members(group, query="?status=alive"):
    expected = sorted((host.name, f"{host.ip}:7946") for host in group.cluster.hosts)

    def check():
        for host in group.cluster.hosts:
            members = host.api(f"/v1/members{query}")["members"]
            assert sorted((it["name"], it["addr"]) for it in members) == expected, host

    eventually(check)


def wait_for_quorum(group):
    """Waits until every host is healthy, and names the same three running voters."""

    def check():
        lists = set()
        for host in group.cluster.hosts:
            status = host.api("/v1/status")
            assert has_quorum(host), host.run("chronik-agent status").text
            assert status["health"] == "healthy", host.run("chronik-agent status").text
            lists.add(frozenset(voter["name"] for voter in status["voters"]))

        assert len(lists) == 1
        (voters,) = lists
        assert len(voters) == VOTERS
        assert voters <= {host.name for host in group.cluster.hosts}

    eventually(check)


def wait_until_whole(group):
    """Waits for the quorum, and until the running hosts are the only ones listed."""
    wait_for_members(group)
    wait_for_quorum(group)
    wait_for_members(group, query="")
