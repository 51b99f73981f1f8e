"""Two deployments with the same cluster name, in a network that gives the address of one's host to the other."""

import pytest
from hosts import AGENT, consistently, eventually
from test_upgrade import released_agent


def alive(host):
    return {member["name"] for member in host.api("/v1/members?status=alive")["members"]}


def assert_apart(*deployments):
    for hosts in deployments:
        for host in hosts:
            assert alive(host) == {it.name for it in hosts}, host


def publish(cluster, name, hosts):
    (cluster.dir / "new").write_text("".join(f"{host.ip}\n" for host in hosts))
    (cluster.dir / "new").replace(cluster.dir / name)


def add_agent(cluster, name, binary):
    host = cluster.add_host(f"chronik-agent --retry-join 'provider=file path={cluster.dir}/{name}'")
    host.install_agent(binary)
    return host


def take_over(cluster, old, name, binary):
    """Destroys `old`, and returns a new host with its address."""
    old.destroy()
    new = add_agent(cluster, name, binary)
    new.check(f"ip link set eth0 down && ip addr flush dev eth0 && ip addr add {old.ip}/24 dev eth0")
    new.check("ip link set eth0 up")
    new.ip = old.ip
    for host in cluster.hosts:
        host.check("ip neigh flush all")
    return new


@pytest.mark.nightly
@pytest.mark.parametrize("older", ["production", "staging"])
def test_deployment_with_older_agents_stays_apart(new_cluster, older):
    cluster = new_cluster("etcd")
    cluster.agent_flags = ""
    binaries = {"production": AGENT, "staging": AGENT, older: released_agent()}
    production = [add_agent(cluster, "production", binaries["production"]) for _ in range(3)]
    staging = [add_agent(cluster, "staging", binaries["staging"]) for _ in range(2)]

    def settle():
        publish(cluster, "production", production)
        publish(cluster, "staging", staging)
        for host in cluster.hosts:
            host.start()
        eventually(lambda: assert_apart(production, staging))

    settle()
    staging.append(take_over(cluster, production.pop(), "staging", binaries["staging"]))
    settle()
    consistently(lambda: assert_apart(production, staging), 10)

    # Production becomes mixed: the other version replaces a host at its address. A partition and a restart still heal.
    while staging:
        staging.pop().destroy()
    production.append(take_over(cluster, production.pop(), "production", binaries["staging"]))
    settle()
    production[1].network(up=False)
    eventually(lambda: [assert_apart([host]) for host in production])
    production[1].network(up=True)
    settle()
    for host in production:
        host.kill()
    settle()


@pytest.mark.smoke
def test_runbook_separates_merged_etcd_clusters(new_cluster):
    cluster = new_cluster("etcd")
    sides = {name: [cluster.add_host() for _ in range(3)] for name in ("production", "staging")}
    production, staging = sides.values()
    for name, hosts in sides.items():
        publish(cluster, name, hosts)
        for host in hosts:
            host.edit("agent", f"{cluster.dir}/seeds", f"{cluster.dir}/{name}")
            host.start()
    for number, hosts in enumerate(sides.values()):
        cluster.wait_for_voters(hosts)
        eventually(lambda hosts=hosts, number=number: cluster.kind.write(hosts[0], number))
    ids = [hosts[0].decision()["cluster_id"] for hosts in sides.values()]
    starts = [host.services["server"].starts for host in cluster.hosts]

    for name in sides:
        publish(cluster, name, production + staging)
    eventually(lambda: assert_apart(production + staging))
    eventually(lambda: "two_clusters" in production[0].check("curl -s localhost:7947/v1/bootstrap?look=true"))

    for name, hosts in sides.items():
        publish(cluster, name, hosts)
    key = staging[0].check("chronik-agent keygen")
    for host in staging:
        host.write("/etc/chronik-agent/key", key, 0o600)
        host.stop("agent")
        host.start()
    eventually(lambda: assert_apart(production, staging))
    for hosts, cluster_id in zip(sides.values(), ids, strict=True):
        hosts[0].check(f"chronik-agent bootstrap resolve --keep {cluster_id} --yes")
    for hosts, others in ((production, staging), (staging, production)):
        for other in others:
            if other.name in hosts[0].check("chronik-agent members"):
                hosts[0].check(f"chronik-agent forget {other.name} --yes")

    for number, hosts in enumerate(sides.values()):
        cluster.wait_for_voters(hosts)
        eventually(lambda hosts=hosts: all(host.health() == "healthy" for host in hosts))
        assert cluster.kind.read(hosts[0]) == {number}
    assert [host.services["server"].starts for host in cluster.hosts] == starts
