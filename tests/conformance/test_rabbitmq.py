"""RabbitMQ: an interrupted bootstrap, connection errors, small replica counts, and data that exists on only one node."""

import shlex

import pytest
from cluster import documented
from hosts import consistently, eventually


def founders(cluster):
    """Waits until the live hosts are the founders, and returns them in the order in which they start."""
    hosts = {host.name: host for host in cluster.hosts}

    def check(host):
        names = [founder["name"] for founder in host.decision().get("founders") or []]
        assert set(names) == set(hosts)
        return [hosts[name] for name in names]

    return eventually(lambda: [check(host) for host in cluster.hosts])[0]


def test_interrupted_bootstrap_completes(new_cluster):
    cluster = new_cluster("rabbitmq", "system")
    cluster.size, cluster.agent_flags = 4, ""
    for host in [cluster.add_host() for _ in range(4)]:
        host.start("agent")
    for host in cluster.hosts:
        host.wait_for_decision("bootstrap")

    # The others wait for the first founder, because two nodes that start at once may form two clusters.
    lost, waiting, *_ = founders(cluster)
    lost.kill()
    for host in set(cluster.hosts) - {lost}:
        host.start()
    advice = (f"no node runs at {lost.ip}:25672", "bootstrap override --founders")
    eventually(lambda: all(text in waiting.log("server") for text in advice))
    lost.destroy()
    ids = ",".join(host.api("/v1/self")["id"] for host in cluster.hosts)
    waiting.check(f"chronik-agent bootstrap override --founders {ids} --yes")

    # What a node writes before it joins must not be mistaken for the data of a removed member.
    crashed = founders(cluster)[-1]
    crashed.check(f"until test -e {cluster.kind.data_dir}/rabbit@{crashed.ip}; do sleep 0.05; done")
    crashed.kill("server")
    crashed.start()
    cluster.wait_for_voters()


@pytest.mark.parametrize("secure", [pytest.param(False, marks=pytest.mark.nightly), True], ids=["plain", "secure"])
def test_connection_errors_name_their_cause(new_cluster, secure):
    cluster = new_cluster("rabbitmq", secure=secure)
    cluster.size = 1
    host = cluster.add_host().start()
    cluster.wait_for_voters()
    wrong_cookie = host.write("/etc/chronik-agent/wrong", "wrong\n", 0o600)
    other_ca, *_ = cluster.certificate("other", authority="other-ca")
    cases = [
        ("/etc/chronik-agent/secret", wrong_cookie, "rejected the Erlang cookie"),
        ("--server-secret-file /etc/chronik-agent/secret", "", "must contain the Erlang cookie"),
    ]
    if secure:
        cases += [
            ("tls://", "", "requires inter-node TLS"),
            ("/etc/rabbitmq/ca.pem", other_ca, "UnknownIssuer"),
            ("--server-cert-file /etc/rabbitmq/node.pem --server-key-file /etc/rabbitmq/node.key", "", "TLS"),
        ]
    else:
        with_tls = f"--server rabbitmq=tls://127.0.0.1:25672 --server-ca-file {other_ca}"
        cases += [("--server rabbitmq", with_tls, "does not use inter-node TLS")]

    correct = host.commands["agent"]
    for old, new, cause in cases:
        host.stop("agent")
        host.commands["agent"] = correct
        host.edit("agent", old, new)
        host.start()

        def check(cause=cause):
            assert host.api("/v1/self")["driver"], "the agent has not polled yet"
            assert cause in host.troubles()

        eventually(check)
        assert "voters recover" not in host.run("chronik-agent voters").text


@pytest.mark.nightly
@pytest.mark.parametrize("version", ["current", "system"])
def test_small_queues_move_and_the_last_copy_is_kept(new_cluster, version):
    cluster = new_cluster("rabbitmq", version)
    rabbit = cluster.kind
    leader, dying, leaving = cluster.bootstrap()
    small = [(f"{queue_type}-{size}", queue_type, size) for queue_type in ("quorum", "stream") for size in (1, 2)]
    for name, queue_type, size in small:
        rabbit.declare(leaving, "/", name, queue_type, size)
        rabbit.publish(rabbit.channel(leaving), name, 7)
    rabbit.declare(leaving, "/", "local", "classic")

    def is_refused(host):
        result = leader.run(f"chronik-agent voters remove {host.name} --yes --timeout 10s")
        assert not result.ok and 'only current copy of classic queue "local"' in result.text, result.text

    eventually(lambda: is_refused(leaving))
    rabbit.channel(leaving).queue_delete("local")
    leader.check(f"chronik-agent voters remove {leaving.name} --yes")
    leaving.destroy()

    # The agent that removed the node is restarted before it can restore anything.
    leader.kill("agent")
    leader.start()
    cluster.add_host().start()
    cluster.wait_for_voters()
    eventually(rabbit.check_replicas)
    replicas = rabbit.replicas(leader)
    for name, queue_type, size in small:
        assert len(replicas[name]) == size, replicas
        holder = next(host for host in cluster.hosts if f"rabbit@{host.ip}" in replicas[name])
        assert rabbit.messages(holder, "/", name, queue_type) == {7}
        rabbit.channel(holder).queue_delete(name)

    rabbit.declare(dying, "/", "local", "classic")
    dying.destroy()
    cluster.add_host().start()
    eventually(lambda: is_refused(dying))
    consistently(lambda: dying.name in [member["name"] for member in leader.api("/v1/voters")["members"]], 15)
    leader.check(f"chronik-agent voters remove {dying.name} --i-will-lose-data --yes")
    cluster.wait_for_voters()
    eventually(rabbit.check_replicas)


@pytest.mark.nightly
def test_deposed_queue_leader_does_not_justify_a_removal(new_cluster):
    cluster = new_cluster("rabbitmq")
    cluster.agent_flags = "--voters 3 --replace-failed never"
    rabbit = cluster.kind
    deposed, lost, survivor = cluster.bootstrap()
    rabbit.publish(rabbit.channel(deposed), "numbers", 1)

    # The queue's leader is cut off, and never learns that the first step of its removal has been made.
    deposed.network(up=False)
    eventually(lambda: rabbit.publish(rabbit.channel(lost), "numbers", 2), errors=rabbit.errors)
    replica = f"{{'%2F_numbers', '{rabbit.node_name(deposed)}'}}"
    removal = f"{{ok, _, _}} = ra:remove_member({{'%2F_numbers', node()}}, {replica})."
    eventually(lambda: rabbit.ctl(survivor, "eval", removal))
    rabbit.publish(rabbit.channel(lost), "numbers", 3)
    lost.destroy()
    deposed.network(up=True)

    def is_refused():
        result = deposed.run(f"chronik-agent voters remove {lost.name} --yes --timeout 10s")
        assert not result.ok and 'only current copy of quorum queue "numbers"' in result.text, result.text

    eventually(lambda: (deposed.api("/v1/voters")["leader"] or {}).get("name") == deposed.name)
    eventually(is_refused)
    eventually(lambda: "data_unavailable" in [problem["code"] for problem in deposed.api("/v1/status")["problems"]])

    shrink = documented("docs/servers/rabbitmq.md", "### A queue without a majority")
    rabbit.ctl(survivor, *shlex.split(shrink)[-2:])
    eventually(lambda: deposed.check(f"chronik-agent voters remove {lost.name} --yes"))
    cluster.add_host().start()
    cluster.wait_for_voters()
    eventually(rabbit.check_replicas)
    assert rabbit.messages(deposed, "/", "numbers", "quorum") == {1, 2, 3}
