"""The MongoDB example, run with the commands of its page. Every test checks that no majority write is lost."""

import pytest
from cluster import documented
from hosts import consistently, eventually
from pymongo import MongoClient
from pymongo.errors import OperationFailure

pytestmark = pytest.mark.nightly


@pytest.fixture
def cluster(new_cluster):
    return new_cluster("mongodb")


def verify(cluster, writer):
    cluster.wait_for_voters()
    eventually(cluster.kind.check_replicas, errors=cluster.kind.errors)
    writer.wait_for_progress()
    writer.verify()


def test_dead_primary_and_lost_disk_are_replaced(cluster):
    cluster.bootstrap()
    writer = cluster.start_writer()
    cluster.leader().destroy()
    cluster.add_host().start()
    cluster.wait_for_voters()
    writer.wait_for_progress()

    leader, emptied, _ = cluster.leader_first()
    emptied.lose_disk()
    eventually(lambda: cluster.repairs("data_lost") > 0)
    verify(cluster, writer)
    actions = {notice.get("action") for notice in leader.api("/v1/notices")["notices"]}
    assert {"add_learner", "promote"} <= actions and "add_voter" not in actions


def test_only_the_primarys_host_creates_the_first_user(cluster):
    cluster.bootstrap()
    leader = cluster.leader()
    with (
        MongoClient(leader.ip, directConnection=True) as client,
        pytest.raises(OperationFailure, match="requires auth"),
    ):
        client.test.numbers.insert_one({})

    create = 'MongoClient(directConnection=True).admin.command("createUser", "app", pwd="pw", roles=["root"])'
    leader.check(f"python3 -c 'from pymongo import MongoClient; {create}'")
    with MongoClient(leader.ip, directConnection=True, username="app", password="pw") as client:
        assert client.test.numbers.insert_one({}).acknowledged
    cluster.wait_for_voters()


def test_primary_leaves_for_good(cluster):
    cluster.bootstrap()
    writer = cluster.start_writer()
    cluster.add_spare()
    leader = cluster.leader()
    leader.check("chronik-agent leave --for-good")
    leader.destroy()
    verify(cluster, writer)


def test_locked_secondary_is_not_caught_up(cluster):
    cluster.agent_flags = ""
    cluster.bootstrap()
    writer = cluster.start_writer()
    leader, locked, _ = cluster.leader_first()
    cluster.kind.command(locked, "fsync", lock=True)
    eventually(lambda: any("stalled" in code for code in leader.problems()))
    eventually(lambda: not locked.votes() and not locked.run("chronik-agent health --for caught-up").ok)
    writer.wait_for_progress()
    cluster.kind.command(locked, "fsyncUnlock")
    verify(cluster, writer)


@pytest.mark.parametrize("returns", [True, False], ids=["returns", "is-overridden"])
def test_first_founder_dies_before_initialisation(cluster, returns):
    hosts = {host.name: host.start("agent") for host in [cluster.add_host() for _ in range(3)]}
    founders = eventually(lambda: hosts["host-1"].api("/v1/bootstrap?look=true").get("founders") or False)
    first, *others = (hosts[founder["name"]] for founder in founders)
    eventually(lambda: all(host.api("/v1/bootstrap?look=true").get("founders") for host in hosts.values()))
    first.kill()
    for host in others:
        host.start()
    eventually(lambda: all(f"waiting for {first}" in host.run("chronik-agent status").text for host in others))
    consistently(lambda: all("setName" not in cluster.kind.command(host, "hello") for host in others), 3)

    if returns:
        first.start()
    else:
        first.destroy()
        cluster.add_host().start()
        ids = eventually(lambda: ",".join(host.api("/v1/self")["id"] for host in cluster.hosts))
        override = documented("examples/mongodb/README.md", "## If a founder dies").replace("ID,ID,ID", ids)
        eventually(lambda: others[0].check(override))
        for host in others:
            host.lose_disk()
    verify(cluster, cluster.start_writer())
