"""The comparison of the data of etcd's members."""

import json
import re

import pytest
from hosts import consistently, eventually
from packages import SYSTEM
from stores import Directory, require_backup
from test_versions import install, restart_with

NIGHTLY = pytest.mark.nightly
VALUE = "the-original-value"


def comparisons(cluster):
    """Returns the revision, the number of members and the number of versions of each logged comparison."""
    pattern = r"compared the members' data.*revision\D+(\d+).*members\D+(\d+).*versions\D+(\d+)"
    return [tuple(map(int, it)) for host in cluster.hosts for it in re.findall(pattern, host.log("agent"))]


def compare_again(cluster):
    """Restarts all agents, which keep a comparison only in memory."""
    for host in cluster.hosts:
        host.stop("agent")
    for host in cluster.hosts:
        host.start("agent")


def damage(cluster, host, value):
    """Changes a value in the database of a stopped server."""
    host.stop("server")
    database = host.path("/var/lib/etcd/member/snap/db")
    content = database.read_bytes()
    assert VALUE.encode() in content
    database.write_bytes(content.replace(VALUE.encode(), value.ljust(len(VALUE), "-").encode()))
    host.start()
    eventually(lambda: cluster.kind.etcdctl(host, "get probe --print-value-only").startswith(value))


def start(cluster):
    cluster.agent_flags += " --voters 3"
    cluster.bootstrap()
    cluster.kind.etcdctl(cluster.hosts[0], f"put probe {VALUE}")
    for host in cluster.hosts:
        eventually(lambda host=host: VALUE in cluster.kind.etcdctl(host, "get probe"))
    return cluster.hosts


def difference(cluster, node):
    """Waits until every host reports the difference, and returns the problem."""

    def check(host):
        problem = host.problems().get("data_differs")
        assert problem and problem["node"] == node and host.health() == "degraded", host.api("/v1/status")
        return problem

    return eventually(lambda: [check(host) for host in cluster.hosts])[0]


def lead(cluster, host):
    status = json.loads(cluster.kind.etcdctl(host, "endpoint status -w json"))[0]["Status"]
    move = f"move-leader {status['header']['member_id']:x}"
    eventually(lambda: cluster.leader() is host or not cluster.kind.etcdctl(cluster.leader(), move))


@pytest.mark.parametrize(
    ("version", "secure"),
    [
        ("system", False),
        pytest.param("system", True, marks=NIGHTLY),
        pytest.param("current", False, marks=NIGHTLY),
        pytest.param("current", True, marks=NIGHTLY),
    ],
)
def test_odd_voter_is_named_until_it_is_replaced(new_cluster, version, secure):
    cluster = new_cluster("etcd", version, secure=secure)
    odd, *others = start(cluster)
    damage(cluster, odd, "changed")
    writer = cluster.start_writer()
    compare_again(cluster)
    problem = difference(cluster, odd.name)
    assert problem["message"] == "the data of host-1 differs from that of the majority (host-2, host-3)"
    writer.wait_for_progress()
    eventually(lambda: "stop the server on host-1, move its data" in others[0].problems()["data_differs"]["fix"])

    odd.stop("server")
    odd.check("mv /var/lib/etcd /var/lib/etcd.odd")
    odd.start()
    eventually(lambda: VALUE in cluster.kind.etcdctl(odd, "get probe"))
    cluster.wait_for_voters()
    eventually(lambda: all(host.health() == "healthy" for host in cluster.hosts))
    writer.verify()


@NIGHTLY
def test_odd_leader_is_neither_copied_nor_backed_up(new_cluster):
    require_backup()
    cluster = new_cluster("etcd")
    store = Directory(cluster)
    cluster.agent_flags += f" --backup {store.url} --backup-interval 10s"
    odd, second, _ = start(cluster)
    damage(cluster, odd, "changed")
    lead(cluster, second)
    compare_again(cluster)
    difference(cluster, odd.name)
    lead(cluster, odd)
    consistently(lambda: "data_differs" in odd.problems(), 5)
    cluster.kind.etcdctl(odd, "put later 1")
    taken = cluster.kind.calls(odd, "Snapshot"), sum(cluster.kind.calls(it, "Snapshot") for it in cluster.hosts)
    eventually(lambda: sum(cluster.kind.calls(it, "Snapshot") for it in cluster.hosts) > taken[1])
    assert cluster.kind.calls(odd, "Snapshot") == taken[0]

    turn = second.run("chronik-agent maintenance run --timeout 8s -- true")
    assert not turn.ok and "host-1, whose data differs" in turn.text, turn.text
    spare = cluster.add_host().start()
    eventually(lambda: "the members hold different data" in str(spare.decision().get("reasons")))
    assert spare.ip not in cluster.kind.members(odd)
    lead(cluster, second)
    eventually(lambda: VALUE in cluster.kind.etcdctl(spare, "get probe --consistency=s"))
    eventually(lambda: any(it[1:] == (4, 2) for it in comparisons(cluster)))
    difference(cluster, odd.name)


@NIGHTLY
def test_without_a_majority_no_member_is_named(new_cluster):
    cluster = new_cluster("etcd", "system")
    first, second, _ = start(cluster)
    damage(cluster, first, "one")
    damage(cluster, second, "two")
    compare_again(cluster)
    problem = difference(cluster, None)
    assert problem["message"].endswith("no majority of the voters agrees: host-1 / host-2 / host-3")
    assert problem["fix"].startswith("keep the data of every host")
    cluster.start_writer()


@NIGHTLY
def test_mixed_versions_agree_after_a_compaction_and_a_restore(new_cluster):
    require_backup()
    cluster = new_cluster("etcd")
    cluster.agent_flags += f" --backup {Directory(cluster).url}"
    old = install(cluster.add_host(), SYSTEM)
    start(cluster)

    def assert_equal_at_latest_revision():
        def check():
            revision = json.loads(cluster.kind.etcdctl(old, "get probe -w json"))["header"]["revision"]
            assert (revision, 3, 1) in comparisons(cluster)

        eventually(check)
        assert all(versions == 1 for _, _, versions in comparisons(cluster))

    # Only the later version keeps a deletion at the revision of the compaction.
    cluster.kind.etcdctl(old, "put deleted 1")
    revision = json.loads(cluster.kind.etcdctl(old, "del deleted -w json"))["header"]["revision"]
    cluster.kind.etcdctl(old, f"compact --physical {revision}")
    compare_again(cluster)
    assert_equal_at_latest_revision()

    # Only the later version advances the revision in a restore, and marks it as compacted.
    restart_with(old, cluster.version)
    cluster.wait_for_voters()
    printed = eventually(lambda: cluster.leader().check("chronik-agent backup now"))
    backup = re.search(r"\b\d+-[0-9a-f]{8}\b", printed)[0]
    old.check(f"chronik-agent backup restore {backup} --yes --i-will-lose-data")
    cluster.wait_for_voters()
    assert json.loads(cluster.kind.etcdctl(old, "get probe -w json"))["header"]["revision"] > revision
    assert_equal_at_latest_revision()
