"""Replacements after what real clients cause: snapshots, and topics with one replica. They run on the double."""

import json

import pytest
import test_chronik_replacement
from chronik_clients import ENTRIES_PER_SNAPSHOT
from chronik_steps import node_id, runs, wait_for_status
from hosts import eventually
from test_chronik import follow_advice
from test_chronik_replacement import TAKEOVER, expect_replacement, expect_wait, start_at_address_of

pytestmark = pytest.mark.nightly

new_double = test_chronik_replacement.new_double

SNAPSHOT = "/var/lib/chronik/catalog-raft/stored-snapshot"


def test_topic_with_one_replica_is_protected_until_it_is_deleted(new_double):
    double = new_double()
    old, second, _ = double.bootstrap()

    assert double.post(old, "topics", {"names": ["single"], "replication_factor": 1})
    wait_for_status(second, f"{old} holds the only copy of partition", "A topic with one replica")
    assert "--i-will-lose-data" in old.run("chronik-agent maintenance acquire").text
    new = start_at_address_of(double, old)
    expect_wait(double, second, "of topic single does not have 3 replicas")

    assert double.post(second, "delete", {"topic": "single"})
    expect_replacement(double, new)


def test_turn_beside_a_topic_with_one_replica_needs_consent(new_double):
    double = new_double()
    host, other, _ = double.bootstrap()
    assert double.post(host, "topics", {"names": ["single"], "replication_factor": 1})
    wait_for_status(other, f"{host} holds the only copy of partition")

    refused = host.run("chronik-agent maintenance acquire")
    assert not refused.ok and "--i-will-lose-data" in refused.text
    host.check("chronik-agent maintenance acquire --i-will-lose-data")
    host.check("chronik-agent maintenance release")

    lock = """curl -fsS -H 'fleet-lock-protocol: true' -d '{"client_params":{"id":"a","group":"%s"}}' localhost:7947"""
    assert "409" in host.run(lock % "default" + "/v1/pre-reboot").text
    eventually(lambda: host.check(lock % "i-will-lose-data" + "/v1/pre-reboot"))


def test_leader_that_has_moved_since_the_last_snapshot_admits_a_new_server(new_double):
    double = new_double()
    first, second, third = double.bootstrap()

    first = refresh(double, first)
    assert double.post(third, "commit", {"count": ENTRIES_PER_SNAPSHOT})
    first = refresh(double, first)
    elect(double, first)
    second = refresh(double, second)

    double.verify(second)
    assert double.lines("changes") == [*TAKEOVER, *TAKEOVER, "-2", "2"]


def test_server_that_was_replaced_by_hand_stores_its_address(new_double):
    double = new_double(flags="")
    old, second, _ = double.bootstrap()
    new = start_at_address_of(double, old)

    follow_advice(second, "replace", old)
    eventually(lambda: "must restart once" in new.log("server"))
    expect_replacement(double, new)

    snapshot = new.check(f"cat {SNAPSHOT}")
    assert json.loads(snapshot)[1]["addresses"] == {"1": f"{new.ip}:5001"}
    assert double.post(new, "commit", {"count": 1})
    assert new.check(f"cat {SNAPSHOT}") == snapshot


def test_stale_snapshot_of_an_earlier_release_is_named_and_can_be_replaced(new_double):
    double = new_double()
    old, *survivors = double.bootstrap()
    for host in survivors:
        stamp, catalog = json.loads(host.check(f"cat {SNAPSHOT}"))
        catalog["addresses"] = {node_id(host): "10.0.0.101:5001"}
        host.write(SNAPSHOT, json.dumps([stamp, catalog]))
        host.check("chronik-agent maintenance restart")

    new = start_at_address_of(double, old)
    eventually(lambda: runs(new))
    for host in double.cluster.hosts:
        wait_for_status(host, "replies to its leader at 10.0.0.101:5001", "A stale snapshot")

    new.stop("server")
    for host in survivors:
        host.stop("server")
        host.edit("server", " exec ", " exec --env CHRONIK_CATALOG_SNAPSHOT_EVERY=1 ")
        host.start()
        eventually(lambda host=host: runs(host))
    new.lose_disk()

    expect_replacement(double, new, TAKEOVER * 2)


def refresh(double, old):
    """Shuts a host down, and returns its successor at a new address."""
    old.stop()
    old.destroy()
    new = double.cluster.add_host().start()

    eventually(lambda: runs(new))
    for host in double.cluster.hosts:
        double.wait_for_tolerance(host, 1)

    # The last restart's turn ends just after that. A host that shuts down in its turn is expected back.
    for host in double.cluster.hosts:
        eventually(lambda host=host: host.api("/v1/maintenance/turn")["holder"] is None)
    return new


def elect(double, host):
    def is_elected():
        double.set(f"{node_id(host)}.campaign")
        return double.cluster.kind.admin(host, "health")["is_leader"]

    eventually(is_elected)
