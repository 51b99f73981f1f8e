"""The agent verifies the server that it finds, and does not mistake a failed check for a failed server."""

import json
import shutil

import pytest
from cluster import documented
from hosts import consistently, eventually
from test_tls import CA, install_ca, move_client, wait_until_secure


def state(host):
    return host.api("/v1/voters")["state"]


def test_readme_example(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = ""
    commands = documented("docs/tutorial.md", "### Start each host")
    first, *others = (cluster.add_host(commands) for _ in range(3))
    first.check("rm -r /etc/chronik-agent")
    first.check(documented("docs/tutorial.md", "## Create a key"))
    cluster.key = first.path("/etc/chronik-agent/key").read_text()
    shutil.copy(first.path(CA), cluster.dir)
    for host in others:
        install_ca(host).write("/etc/chronik-agent/key", cluster.key, 0o600)
    etcdctl = f"etcdctl {move_client(cluster)} --endpoints"
    cluster.bootstrap()
    wait_until_secure(cluster)
    first.check("chronik-agent keys list")

    fourth = install_ca(cluster.add_host(commands))
    fourth.check(f"{etcdctl} https://host-1:2379 put greeting hello")
    writer = cluster.start_writer()
    fourth.start()
    cluster.wait_for_voters()
    eventually(cluster.kind.check_replicas)
    eventually(lambda: fourth.wait_for_decision("resume", reasons=[])["me"]["voter"] is True)
    assert "must first be added" not in fourth.log("server")
    writer.verify()
    assert fourth.check(f"{etcdctl} https://localhost:2379 get greeting --print-value-only") == "hello\n"
    fourth.check(f"{etcdctl} https://localhost:2379 endpoint health --cluster")


@pytest.mark.parametrize("announced", [True, pytest.param(False, marks=pytest.mark.nightly)])
def test_server_in_a_cluster_of_its_own(new_cluster, announced):
    cluster = new_cluster("etcd")
    first, _, stray = cluster.bootstrap()
    original = stray.commands["server"]
    stray.stop("server")
    peer = f"http://{stray.ip if announced else 'localhost'}:2380"
    stray.commands["server"] = (
        "etcd --data-dir /var/lib/other --listen-peer-urls http://0.0.0.0:2380 "
        f"--initial-advertise-peer-urls {peer} --initial-cluster default={peer}"
    )
    stray.start()
    eventually(lambda: state(stray) == "wrong_cluster")
    health = stray.run("chronik-agent health --for vote")
    assert health.returncode == 1
    problem = "is in the wrong cluster" if announced else "is a standalone server"
    assert problem in health.text
    eventually(lambda: all(text in stray.troubles() for text in (problem, "http://127.0.0.1:2379")))
    if announced:
        stray.wait_for_reason("server_disagrees")
        stray.wait_for_decision("wait")
    assert len(first.wait_for_decision("resume", established=True, reasons=[])["voters"]) == 3
    eventually(lambda: first.api("/v1/quorum")["voters_alive"] == 2)
    consistently(lambda: first.api("/v1/quorum")["voters_alive"] == 2, 6)

    stray.stop("server")
    stray.commands["server"] = original
    stray.start()
    cluster.wait_for_voters()


def test_failed_check_is_not_a_lost_quorum(new_cluster):
    cluster = new_cluster("etcd")
    hosts = cluster.bootstrap()
    for host in hosts:
        host.write("/etc/hooks/members", "#!/bin/sh\necho permission denied >&2\nexit 77\n", 0o755)
        host.stop("agent")
        host.edit("agent", "--server etcd", "--server hooks=/etc/hooks --endpoint peer=:2380")
        host.start()
    first = hosts[0]
    eventually(lambda: "permission denied" in first.troubles() and first.api("/v1/quorum")["status"] == "quorate")
    consistently(lambda: state(first) == "unknown" and first.api("/v1/quorum")["status"] == "quorate", 10)
    assert "permission denied" in first.run("chronik-agent health --for vote").stderr

    first.write("/etc/hooks/members", "#!/bin/sh\nexit 1\n", 0o755)
    eventually(lambda: state(first) == "down" and first.api("/v1/quorum")["voters_alive"] == 2)
    first.path("/etc/hooks/members").unlink()
    eventually(lambda: state(first) == "unknown" and first.api("/v1/quorum")["voters_alive"] == 3)


def test_voter_without_a_leader_is_not_healthy(new_cluster):
    cluster = new_cluster("etcd")
    host, *_ = cluster.bootstrap()
    host.network(up=False)
    eventually(lambda: "the server has no leader" in host.run("chronik-agent health --for vote").stderr)
    host.network(up=True)
    cluster.wait_for_voters()


def test_remove_hook_gets_the_member_id_that_the_server_reported(new_cluster):
    cluster = new_cluster("etcd")
    leader, _, leaver = hosts = [cluster.add_host() for _ in range(3)]
    members = [{"member": f"{host}/db", "address": f"{host.ip}:4002", "up": True} for host in hosts]
    for host in hosts:
        reply = json.dumps({"member": f"{host}/db", "leader": f"{leader}/db", "index": 1, "members": members})
        hooks = {"members": f"test -e /var/lib/db/log && echo '{reply}'", "admit": "true", "remove": "cat >/run/input"}
        for name, script in hooks.items():
            host.write(f"/etc/hooks/{name}", f"#!/bin/sh\n{script}\n", 0o755)
        host.edit("agent", "--server etcd", "--server hooks=/etc/hooks --endpoint raft=:4002")
        host.commands["server"] = "chronik-agent exec --attest /var/lib/db -- touch /var/lib/db/log"
    cluster.bootstrap()

    def remove():
        leader.run(f"chronik-agent voters remove {leaver} --yes --timeout 2s")
        return json.loads(leader.check("grep member /run/input"))

    assert eventually(remove)["member"] == f"{leaver}/db"
