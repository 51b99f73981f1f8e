"""The bootstrap decision: snapshot rollbacks, shared seed lists, and servers outside the initial configuration."""

import json
import shlex

import pytest
from cluster import DOCUMENTED_SEEDS
from hosts import AGENT, consistently, eventually, shell

KEY = "--encrypt-key-file /etc/chronik-agent/key"


def add_agents(cluster, count, flags="--bootstrap-expect 3"):
    """Adds hosts without a driver. The test plays their servers through the API."""
    cluster.agent_flags = ""
    command = f"chronik-agent --retry-join '{DOCUMENTED_SEEDS}' --endpoint raft=:5001 {flags}"
    return [cluster.add_host(command) for _ in range(count)]


def decision(host):
    return host.api("/v1/bootstrap?look=true")


def wait_for(expected, *hosts):
    def check():
        answers = [decision(host) for host in hosts]
        assert all(answer["decision"] == expected for answer in answers), answers
        return answers[0]

    return eventually(check)


def attest(host, **report):
    body = shlex.quote(json.dumps({"server_id": host.name, **report}))
    command = f"curl -sSf -X PUT -H 'Content-Type: application/json' -d {body} 127.0.0.1:7947/v1/server"
    return json.loads(eventually(lambda: host.check(command)))


def snapshot(host):
    eventually(lambda: host.check("rm -rf ~/snapshot && cp -a /var/lib ~/snapshot"))


def revert_without_network(host):
    host.kill()
    host.network(up=False)
    host.check("rm -rf /var/lib/* && cp -a ~/snapshot/. /var/lib")
    host.start()


def let_progress_replicate(*hosts):
    consistently(lambda: all(decision(host)["decision"] != "conflict" for host in hosts), 5)


@pytest.mark.parametrize(
    "kind",
    ["etcd", *(pytest.param(kind, marks=pytest.mark.nightly) for kind in ("nats", "rabbitmq", "redis"))],
)
def test_reverted_host_is_held_back(new_cluster, kind):
    cluster = new_cluster(kind)
    cluster.agent_flags = "--replace-failed never"
    first, second, reverted = cluster.bootstrap()
    snapshot(reverted)
    cluster.start_writer().verify()
    # A restart advances and replicates the counter even if only starts are counted.
    reverted.stop()
    reverted.start()
    cluster.wait_for_voters()
    let_progress_replicate(first, second)

    for _ in range(2):
        revert_without_network(reverted)
        eventually(lambda: reverted.api("/v1/self").get("server") is not None)
        consistently(lambda: reverted.reasons() == ["not_admitted"], 6)
        message = decision(reverted)["reasons"][0]["message"]
        assert first.name in message and second.name in message
        reverted.network(up=True)
        eventually(lambda: reverted.reasons() == ["server_state_old"])
        assert not reverted.votes()


def stalled_bootstrap_fix(host):
    problems = host.api("/v1/status")["problems"]
    return next((problem["fix"] for problem in problems if problem["code"] == "bootstrap_stalled"), "")


@pytest.mark.parametrize(
    "kind",
    ["etcd", *(pytest.param(kind, marks=pytest.mark.nightly) for kind in ("nats", "rabbitmq", "redis", "zookeeper"))],
)
def test_status_advice_restarts_a_stalled_bootstrap(new_cluster, kind):
    cluster = new_cluster(kind)
    survivor, wiped, destroyed = hosts = [cluster.add_host() for _ in range(3)]
    wait_for("bootstrap", *(host.start("agent") for host in hosts))
    destroyed.destroy()
    survivor.start()
    eventually(lambda: "voter_failed" in str(survivor.api("/v1/status")))
    assert not stalled_bootstrap_fix(survivor), "a majority can still start"

    wiped.kill()
    wiped.check("rm -rf /var/lib/chronik-agent")
    wiped.start()
    eventually(lambda: "start new hosts" in stalled_bootstrap_fix(survivor))
    cluster.add_host().start()
    eventually(lambda: "`" in stalled_bootstrap_fix(survivor))
    survivor.check(stalled_bootstrap_fix(survivor).split("`")[1] + " --yes")
    survivor.stop(*(name for name in survivor.commands if name != "agent"))
    survivor.check(f"mv {cluster.kind.data_dir} {cluster.kind.data_dir}.old")
    survivor.start()
    cluster.wait_for_voters()
    cluster.kind.initialize()
    cluster.start_writer().verify()
    assert not stalled_bootstrap_fix(survivor)


def test_agent_restart_and_majority_restart(new_cluster):
    cluster = new_cluster("etcd")
    first, second, third = cluster.bootstrap()
    writer = cluster.start_writer()
    for host in cluster.hosts:
        host.kill("agent")
    first.start("agent")
    wait_for("resume", first)
    writer.wait_for_progress()

    third.destroy()
    first.kill()
    second.kill()
    first.start()
    eventually(lambda: first.reasons() == ["not_admitted"])
    second.start()
    writer.wait_for_progress()
    writer.verify()


@pytest.mark.parametrize(
    ("report", "reason"),
    [
        ({"has_state": True, "starts": 10}, "server_state_old"),
        pytest.param({"has_state": False}, "server_state_lost", marks=pytest.mark.nightly),
    ],
    ids=["with-data", "empty"],
)
def test_reverted_polling_server_is_held_back(new_cluster, report, reason):
    *peers, reverted = hosts = [host.start() for host in add_agents(new_cluster("etcd"), 3)]
    wait_for("bootstrap", *hosts)
    attest(reverted, **report)
    snapshot(reverted)
    attest(reverted, has_state=True, starts=20, once=True)
    let_progress_replicate(*peers)

    revert_without_network(reverted)
    assert attest(reverted, **report)["decision"] == "wait"
    reverted.network(up=True)
    eventually(lambda: reverted.reasons() == [reason])


def test_reverted_agent_asks_its_server_to_report(new_cluster):
    *peers, reverted = hosts = [host.start() for host in add_agents(new_cluster("etcd"), 3)]
    wait_for("bootstrap", *hosts)
    attest(reverted, has_state=True, starts=10)
    snapshot(reverted)
    attest(reverted, has_state=True, starts=20, once=True)
    let_progress_replicate(*peers)

    revert_without_network(reverted)
    reverted.network(up=True)
    eventually(lambda: "its data status with PUT /v1/server" in str(decision(reverted)["reasons"]))
    attest(reverted, has_state=True, starts=20)
    wait_for("bootstrap", reverted)


@pytest.mark.parametrize(
    "keys", [*(pytest.param(keys, marks=pytest.mark.nightly) for keys in ("none", "same")), "different"]
)
def test_two_clusters_share_a_seed_list(new_cluster, keys):
    cluster = new_cluster("etcd")
    flags = f"--bootstrap-expect 3 {'' if keys == 'none' else KEY}"
    blue = add_agents(cluster, 3, f"--cluster blue {flags}")
    if keys == "different":
        cluster.key = shell(f"{AGENT} keygen")
    green = add_agents(cluster, 3, f"--cluster green {flags}")
    for host in cluster.hosts:
        host.start()

    if keys == "different":
        eventually(lambda: all("different gossip key" in str(decision(host)) for host in cluster.hosts))
        consistently(lambda: "too_many_servers" in blue[0].reasons(), 3)
        for ours, theirs in ((blue, green), (green, blue)):
            for other in theirs:
                ours[0].check(f"chronik-agent bootstrap vouch --gone {other.ip}:7946 --yes")
    for hosts in (blue, green):
        founders = wait_for("bootstrap", *hosts)["founders"]
        assert {founder["name"] for founder in founders} == {host.name for host in hosts}


@pytest.mark.parametrize("key", [pytest.param("", marks=pytest.mark.nightly), KEY], ids=["plain", "encrypted"])
def test_outsider_cannot_override_or_join_with_unknown_data(new_cluster, key):
    cluster = new_cluster("etcd")
    founders = add_agents(cluster, 3, f"--bootstrap-expect 3 {key}")
    (outsider,) = add_agents(cluster, 1, f"--join-only {key}")
    for host in cluster.hosts:
        host.start()
    cluster_id = wait_for("bootstrap", *founders)["cluster_id"]
    wait_for("join", outsider)

    result = outsider.run(f"chronik-agent bootstrap override --yes --founders {outsider.api('/v1/self')['id']}")
    assert not result.ok and "--join-only" in result.text, result.text
    assert wait_for("bootstrap", *founders)["cluster_id"] == cluster_id

    assert attest(outsider, has_state=True)["decision"] == "wait"
    assert outsider.reasons() == ["server_holds_data"]
    attest(outsider, has_state=False)
    wait_for("join", outsider)
    assert attest(outsider, has_state=True)["decision"] == "join"
