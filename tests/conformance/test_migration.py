"""A host-by-host upgrade from release 9312a66, whose state is migrated, while a client writes to etcd."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest
from cluster import Cluster
from hosts import AGENT, Host, eventually

RELEASE = os.environ.get("CHRONIK_AGENT_9312A66", "")

# That release has neither --server nor the file provider.
COMMANDS = (
    "chronik-agent --endpoint peer=:2380 --bootstrap-expect 3 --join 10.0.0.2,10.0.0.3 "
    "--encrypt-key-file /etc/chronik-agent/key\n"
    "chronik-agent exec --template etcd --attest /var/lib/etcd -- etcd --data-dir /var/lib/etcd "
    "--listen-peer-urls http://0.0.0.0:2380 --listen-client-urls http://0.0.0.0:2379 "
    "--advertise-client-urls http://10.0.0.1:2379"
)


def serves(cluster: Cluster, host: Host) -> None:
    eventually(lambda: cluster.kind.read(host))


def restart(host: Host, *services: str) -> None:
    host.stop(*services)
    host.start()
    eventually(lambda: host.api("/v1/self"))


@pytest.mark.nightly
@pytest.mark.skipif(not RELEASE, reason="NOT TESTED: set CHRONIK_AGENT_9312A66 to the binary of that release")
@pytest.mark.parametrize("add_driver", [False, True], ids=["same-flags", "server-etcd"])
def test_upgrade_from_9312a66(
    new_cluster: Callable[[str], Cluster], record_property: Callable[[str, str], None], *, add_driver: bool
) -> None:
    cluster = new_cluster("etcd")
    driver_flags, cluster.agent_flags = cluster.agent_flags, ""
    hosts = [cluster.add_host(COMMANDS) for _ in range(3)]
    for host in hosts:
        host.install_agent(Path(RELEASE).resolve(strict=True))
        host.start()
    writer = cluster.start_writer()
    # The driver reports the cluster itself, so that case starts from one that nobody has reported.
    if not add_driver:
        hosts[0].check("chronik-agent bootstrap complete --config-index 1")
        eventually(lambda: all(host.api("/v1/bootstrap")["established"] for host in hosts))
    cluster_id = hosts[0].api("/v1/bootstrap")["cluster_id"]
    former_ids = [host.api("/v1/self")["id"] for host in hosts]

    for host, former_id in zip(hosts, former_ids, strict=True):
        serves(cluster, host)
        server = host.services["server"]
        starts = server.starts
        host.install_agent(AGENT)
        if add_driver:
            host.commands["agent"] += f" --server etcd {driver_flags}"
        restart(host, "agent")
        writer.wait_for_progress()
        assert server.starts == starts, "etcd was restarted"
        assert server.process.poll() is None, "etcd has stopped"
        assert host.api("/v1/self")["former_id"] == former_id
        assert host.api("/v1/bootstrap?look=true")["cluster_id"] == cluster_id
        # The server can be restarted while other hosts still run the old release.
        restart(host, "server")
        serves(cluster, host)

    for host in hosts:
        host.check("chronik-agent wait --for quorum")
        eventually(lambda host=host: host.api("/v1/quorum")["voters_alive"] == len(hosts))

    hosts[0].lose_disk()
    eventually(lambda: "server_state_lost" in hosts[0].reasons())
    if add_driver:
        eventually(lambda: hosts[1].check(f"chronik-agent voters replace --yes {former_ids[0]}"))
        cluster.wait_for_voters()
        hosts[1].destroy()
        cluster.agent_flags = driver_flags
        cluster.add_host().start()
        cluster.wait_for_voters()
        cluster.kind.check_replicas()
    else:
        hosts[0].destroy()
    writer.wait_for_progress()
    record_property("writes lost", f"0 of {writer.verify()}")
