"""Repair keeps a member that may hold the only current copy of a stream or queue."""

import pytest
from hosts import consistently, eventually

NIGHTLY = pytest.mark.nightly
NUMBERS = set(range(20))
# Three times the suite's --replace-failed.
PAST_TIMEOUT = 15


def voters(host):
    return {voter["name"] for voter in host.api("/v1/status")["voters"]}


def wait_for_status(host, text):
    def check():
        assert text in host.run("chronik-agent status").text

    eventually(check)


def restart_agents(hosts):
    for host in hosts:
        host.kill("agent")
        host.start("agent")


@pytest.mark.parametrize(
    ("version", "listing"),
    [
        pytest.param(version, listing, marks=[] if (version, listing) == ("current", "imported") else NIGHTLY)
        for version in ("current", "trixie", "system")
        for listing in ("anonymous", "password", "imported", "watched")
        if (version, listing) != ("system", "imported")
    ],
)
def test_nats_host_with_the_only_copy_stays(new_cluster, version, listing):
    cluster = new_cluster("nats", version, secure=listing in ("imported", "watched"))
    for host in [cluster.add_host() for _ in range(3)]:
        if listing == "watched":
            cluster.kind.remove_import(host)
        elif listing == "anonymous":
            cluster.kind.remove_password(host)
            host.edit("server", " -- ", " --set authentication=own -- ")
    hosts = cluster.bootstrap()
    spare = cluster.add_spare()
    owner = cluster.kind.write_unreplicated(len(NUMBERS))
    owner.kill()
    others = [host for host in hosts if host is not owner]
    if listing != "watched":
        restart_agents(others)
    wait_for_status(spare, f"{owner} may hold the only current copy of stream ONE")
    refused = others[0].run(f"chronik-agent voters remove {owner} --yes")
    assert not refused.ok and "--i-will-lose-data" in refused.text, refused.text
    consistently(lambda: owner.name in voters(spare), PAST_TIMEOUT)
    if listing == "watched":
        restart_agents(others)
        wait_for_status(spare, "cannot list the streams of account APP")
        consistently(lambda: owner.name in voters(spare), PAST_TIMEOUT)
    owner.start()
    cluster.wait_for_voters(hosts)
    eventually(lambda: cluster.kind.read_unreplicated(owner) == NUMBERS, errors=cluster.kind.errors)
    wait_for_status(spare, f"{owner} holds the only copy of stream ONE")


@NIGHTLY
def test_nats_repairs_without_access_to_the_account(new_cluster):
    cluster = new_cluster("nats", secure=True)
    for _ in range(3):
        cluster.kind.remove_import(cluster.add_host())
    cluster.bootstrap()
    writer = cluster.start_writer()
    cluster.leader().destroy()
    cluster.add_host().start()
    cluster.wait_for_voters()
    writer.verify()


@NIGHTLY
def test_nats_stream_keeps_its_two_stopped_replicas(new_cluster):
    cluster = new_cluster("nats")
    cluster.size, cluster.kind.replica_count = 5, 3
    hosts, nats = cluster.bootstrap(), cluster.kind
    writer = cluster.start_writer()
    group = nats.request("$JS.API.STREAM.INFO.S")["cluster"]
    names = {group["leader"], *(peer["name"] for peer in group["replicas"])}
    behind, *current = (host for host in hosts if nats.server_name(host) in names)
    spare = cluster.add_spare()
    wait_for_status(spare, "the failure tolerance is limited by stream S")
    assert spare.api("/v1/status")["failures_tolerated"] == 1
    spare.kill()
    behind.stop("server")
    writer.wait_for_progress()
    for host in current:
        host.kill()
    behind.start()
    wait_for_status(spare.start(), "may hold the only current copy of stream S")
    consistently(lambda: voters(spare) == {host.name for host in hosts}, PAST_TIMEOUT)
    spare.destroy()
    for host in current:
        host.start()
    cluster.wait_for_voters()
    writer.verify()


@NIGHTLY
def test_nats_rebuilds_two_lost_disks_of_five(new_cluster):
    cluster = new_cluster("nats")
    cluster.size = 5
    cluster.bootstrap()
    writer = cluster.start_writer()
    for host in cluster.leader_first()[:2]:
        host.lose_disk()
    eventually(lambda: cluster.repairs("data_lost") == 2)
    cluster.wait_for_voters()
    writer.verify()


@NIGHTLY
def test_nats_server_without_a_leader_does_not_speak_for_the_cluster(new_cluster):
    cluster = new_cluster("nats")
    cluster.bootstrap()
    *kept, removed = cluster.leader_first()
    kept.append(cluster.add_spare())
    kept[0].check(f"chronik-agent voters replace {removed} --yes")
    cluster.wait_for_voters(kept)
    restart_agents([removed])
    consistently(lambda: all(host.health() != "unavailable" for host in kept), 20)


@NIGHTLY
def test_nats_only_copy_is_restored_from_a_snapshot(new_cluster):
    cluster = new_cluster("nats")
    cluster.bootstrap()
    owner = cluster.kind.write_unreplicated(len(NUMBERS))
    owner.stop("server")
    owner.check("cp -a /var/lib/nats /var/lib/snapshot")
    eventually(lambda: not owner.votes())
    eventually(owner.start().votes)
    owner.stop("server")
    owner.check("rm -r /var/lib/nats && mv /var/lib/snapshot /var/lib/nats")
    eventually(lambda: "the old data stays" in owner.start().log("server"))
    owner.check("rm /var/lib/nats/.chronik-server-starts")
    cluster.wait_for_voters()
    eventually(lambda: cluster.kind.read_unreplicated(owner) == NUMBERS, errors=cluster.kind.errors)


def has_messages(host):
    return bool(host.check("find /var/lib/nats -path '*/ONE/*' -name '*.blk' -size +0"))


@NIGHTLY
def test_nats_server_that_was_removed_unawares_keeps_its_files(new_cluster):
    cluster = new_cluster("nats")
    hosts = cluster.bootstrap()
    owner = cluster.kind.write_unreplicated(len(NUMBERS))
    others = [*(host for host in hosts if host is not owner), cluster.add_spare()]
    owner.stop("server")
    owner.network(up=False)
    command = f"chronik-agent voters remove {owner} --i-will-lose-data"
    wait_for_status(others[0], command)
    result = others[0].run(f"{command} --yes")
    assert result.ok and "This may lose stream ONE" in result.text, result.text
    cluster.wait_for_voters(others)
    wait_for_status(owner.start(), "whether this server has been removed")
    owner.network(up=True)
    eventually(lambda: "moved the old data" in owner.log("server"))
    assert has_messages(owner)


@NIGHTLY
def test_nats_is_not_started_on_a_volume_that_returns_after_the_repair(new_cluster):
    cluster = new_cluster("nats")
    cluster.bootstrap()
    owner = cluster.kind.write_unreplicated(len(NUMBERS))
    owner.stop("server")
    owner.check("mv /var/lib/nats /var/lib/old")
    owner.start()
    eventually(lambda: cluster.repairs("data_lost") == 1)
    cluster.wait_for_voters()
    owner.stop("server")
    owner.check("mount --bind /var/lib/old /var/lib/nats")
    wait_for_status(owner.start(), "which has been replaced")
    assert has_messages(owner)
    owner.check("umount /var/lib/nats")
    cluster.wait_for_voters()


@NIGHTLY
@pytest.mark.parametrize("version", ["current", "system"])
def test_rabbitmq_queues_on_a_lost_disk_do_not_block_its_repair(new_cluster, version):
    cluster = new_cluster("rabbitmq", version)
    cluster.bootstrap()
    owner = cluster.kind.write_unreplicated(1)
    writer = cluster.start_writer()
    owner.lose_disk()
    eventually(lambda: cluster.repairs("data_lost") == 1)
    cluster.wait_for_voters()
    writer.verify()
