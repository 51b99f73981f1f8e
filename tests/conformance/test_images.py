"""Hosts that start from an image: one with the state of a running founder, or a read-only one."""

import pytest
from aws_double import SPEC, Group, serve_aws
from hosts import consistently, eventually
from test_hosts_come_and_go import VOTE, form, terminate, wait_for_members, wait_for_quorum

STATE = "/var/lib/chronik-agent"


@pytest.fixture
def group(new_cluster):
    cluster = new_cluster("api")
    with serve_aws() as aws:
        yield Group(aws, cluster)


def test_copies_join_as_new_nodes_before_and_after_the_original_is_gone(group):
    original, *others = form(group, 3)
    ids = {original.api("/v1/self")["id"]}
    cluster_id = original.decision()["cluster_id"]
    take_image(original)

    for outgoing in ([original], others):
        for copy in [launch_copy(group) for _ in outgoing]:
            copy.wait_for_decision("join", cluster_id=cluster_id)
            copy.check(f"ls {STATE}/node.copy-*.json")
            ids.add(copy.api("/v1/self")["id"])
        wait_for_members(group)
        terminate(group, outgoing)
        wait_for_quorum(group)

    assert len(ids) == 4


def test_copy_waits_if_a_server_has_polled(group):
    original, *_ = form(group, 3)
    assert original.api("/v1/bootstrap")["decision"] == "bootstrap"
    take_image(original)

    copy = launch_copy(group)

    assert_held(copy, "move --state-dir and the server's data aside")
    copy.stop()
    copy.check(f"mv {STATE} {STATE}.old")
    copy.start().wait_for_decision("join")


def test_copy_waits_until_its_seeds_lead_to_its_cluster(group):
    original, *_ = form(group, 3)
    take_image(original)
    seeds = group.cluster.dir / "staging"
    seeds.write_text("10.0.0.4\n")

    copy = launch_copy(group, VOTE.replace(SPEC, f"provider=file path={seeds}"))

    assert_held(copy, "clone rejoin")
    seeds.write_text(f"{original.ip}\n")
    copy.wait_for_decision("join")


def test_copy_with_another_cluster_name_waits_for_rejoin(group):
    original, *_ = form(group, 3)
    take_image(original)

    copy = launch_copy(group, f"{VOTE} --cluster staging")

    assert_held(copy, "clone rejoin")
    copy.check("chronik-agent clone rejoin --yes")
    eventually(lambda: "join_only" in copy.reasons())


def test_moved_voter_keeps_its_identity(group):
    original, *_ = form(group, 3)
    node_id = original.api("/v1/self")["id"]
    original.stop()
    take_image(original)
    group.terminate(original)

    moved = launch_copy(group)

    moved.wait_for("/v1/self", id=node_id)
    eventually(
        lambda: {it["id"]: it["addr"] for it in moved.decision().get("voters", [])}.get(node_id) == f"{moved.ip}:7946"
    )


@pytest.mark.parametrize("prepare", ["true", f"mkdir -m 755 {STATE}"], ids=["missing", "open"])
def test_read_only_root_needs_a_volume(new_cluster, prepare):
    host = new_cluster("api").add_host()
    host.check(f"{prepare} && mount -o remount,bind,ro /var/lib")

    result = host.run(f"chronik-agent --retry-join {host.ip}")

    assert result.returncode == 1
    assert "mount a writable volume" in result.text
    assert "have been restricted" not in result.text


def take_image(host):
    # A temporary file may vanish during the copy.
    eventually(lambda: host.check(f"cp -aT {STATE} {host.cluster.dir}/image"))


def launch_copy(group, command=VOTE):
    host = group.launch()
    host.check(f"cp -aT {group.cluster.dir}/image {STATE}")
    host.commands = {"agent": command}
    return host.start()


def assert_held(host, advice):
    def check():
        reasons = host.decision()["reasons"]
        assert any(it.get("cause") == "state_copied" and advice in it["message"] for it in reasons), reasons

    eventually(check)
    consistently(check, 5)
