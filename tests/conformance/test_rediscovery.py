"""Discovery without a server, while its hosts come and go: replacements, a load balancer, DNS, checks and addresses."""

import json
import time

import pytest
from aws_double import SPEC, Group, serve_aws
from hosts import consistently, eventually

# The promise in docs/failure-detection.md.
PROMISE = 60


@pytest.fixture
def cluster(new_cluster):
    return new_cluster("etcd")


def start(cluster, flags):
    return cluster.add_host(f"chronik-agent {flags}").start()


def alive(host):
    return {member["name"] for member in host.api("/v1/members?status=alive")["members"]}


def wait_until_met(hosts, timeout=PROMISE):
    names = {host.name for host in hosts}

    def check():
        for host in hosts:
            assert alive(host) == names

    eventually(check, timeout)


def wait_for_voters(hosts, voters):
    def check():
        for host in hosts:
            status = host.api("/v1/status")
            assert {it["name"] for it in status["voters"] if it["available"]} == {it.name for it in voters}
            assert len(status["voters"]) == len(voters)

    eventually(check, PROMISE)


def start_balancer(balancer, ips):
    backends = "".join(f"  server {ip} {ip}:7946\n" for ip in ips)
    timeouts = "".join(f"  timeout {name} 10s\n" for name in ("connect", "client", "server"))
    config = f"listen gossip\n  mode tcp\n  bind :7946\n  balance roundrobin\n{timeouts}{backends}"
    balancer.commands = {"haproxy": f"haproxy -db -n 100 -f {balancer.write('/etc/haproxy.cfg', config)}"}
    balancer.start()


@pytest.mark.nightly
def test_every_host_is_replaced_twice_through_an_outage_of_ec2(cluster):
    with serve_aws() as aws:
        group = Group(aws, cluster)

        def launch(is_server):
            host = group.launch()
            if not is_server:
                group.ec2.delete_tags(Resources=[group.instance_ids[host]], Tags=[{"Key": "chronik"}])
            flags = "--bootstrap-expect 3 --replace-voters" if is_server else "--role observer"
            host.commands = {"agent": f"chronik-agent --retry-join '{SPEC}' {flags}"}
            return host.start()

        def replace(old, *, is_server, is_graceful):
            if is_graceful:
                old.stop()
            group.terminate(old)
            return launch(is_server)

        servers = [launch(True) for _ in range(3)]
        observers = [launch(False) for _ in range(27)]
        wait_until_met(servers + observers)
        wait_for_voters(servers + observers, servers)

        for is_graceful in (True, False):
            # The first server and a third of the observers are replaced while nobody can list instances.
            aws.throttled["DescribeInstances"] = 10**9
            servers[0] = replace(servers[0], is_server=True, is_graceful=is_graceful)
            observers[:9] = [replace(it, is_server=False, is_graceful=is_graceful) for it in observers[:9]]
            time.sleep(40)
            assert servers[1].api("/v1/quorum")["has_quorum"] and alive(servers[0]) == {servers[0].name}

            aws.throttled.clear()
            wait_until_met(servers + observers)
            wait_for_voters(servers, servers)
            for number in (1, 2):
                servers[number] = replace(servers[number], is_server=True, is_graceful=is_graceful)
                wait_for_voters(servers, servers)
            observers[9:] = [replace(it, is_server=False, is_graceful=is_graceful) for it in observers[9:]]
            wait_until_met(servers + observers)
            wait_for_voters(servers + observers, servers)

        assert all(host.api("/v1/quorum")["has_quorum"] for host in servers + observers)
        assert all(host.decision()["decision"] != "bootstrap" for host in servers)


@pytest.mark.smoke
@pytest.mark.parametrize("key", ["", "--encrypt-key-file /etc/chronik-agent/key"], ids=["plain", "encrypted"])
def test_round_robin_haproxy_as_the_only_seed(cluster, key):
    balancer = cluster.add_host("true")
    client, *servers = hosts = [cluster.add_host(f"chronik-agent --retry-join {balancer} {key}") for _ in range(4)]
    start_balancer(balancer, [host.ip for host in servers])

    client.start()
    # The client's first provider result becomes too old to introduce anyone.
    consistently(lambda: eventually(lambda: alive(client)) == {client.name}, 11)
    for host in servers:
        host.start()
    wait_until_met(hosts)


@pytest.mark.smoke
def test_voters_replace_by_hand(cluster):
    flags = "--retry-join host-1,host-2,host-3 --bootstrap-expect 3"
    first, second, gone = founders = [start(cluster, flags) for _ in range(3)]
    wait_for_voters(founders, founders)
    assert "is alive" in first.run(f"chronik-agent voters replace {gone} --yes --timeout 1s").text

    gone.stop()
    successor = start(cluster, flags)
    wait_until_met([first, second, successor])
    fix = first.problems()["voter_failed"]["fix"]
    assert f"voters replace {gone}" in fix and "takes its place by itself" in fix

    voters = " ".join(f"--voter {host.api('/v1/members')['self']}" for host in (first, second, successor))
    refused = successor.run(f"chronik-agent bootstrap complete {voters}")
    assert not refused.ok and "the voters have not changed" in refused.text
    successor.check("chronik-agent bootstrap retract")

    second.check(f"chronik-agent voters replace {gone} --yes")
    live = [first, second, successor]
    wait_for_voters(live, live)
    first.check(f"chronik-agent forget {gone} --yes")

    # The list survives a restart of all agents, and reaches the founder that was away.
    for host in live:
        host.kill()
    for host in (second, successor, gone):
        host.start()
    eventually(lambda: [it["name"] for it in gone.api("/v1/quorum")["missing"]] == [first.name], PROMISE)
    assert gone.api("/v1/quorum")["has_quorum"]


def test_damaged_record_of_the_voters_revives_no_old_quorum(cluster):
    flags = "--retry-join host-1,host-2,host-3 --bootstrap-expect 3 --replace-voters"
    first, second, gone = founders = [start(cluster, flags) for _ in range(3)]
    wait_for_voters(founders, founders)
    gone.stop()
    successor = start(cluster, flags)
    wait_for_voters([first, second, successor], [first, second, successor])

    for host in (first, second, successor):
        host.kill()
    first.write("/var/lib/chronik-agent/succession.json", "", 0o600)
    first.start()
    gone.start()
    wait_until_met([first, gone])
    assert not first.api("/v1/quorum")["has_quorum"] and not gone.api("/v1/quorum")["has_quorum"]
    assert "succession.json is unreadable" in first.run("chronik-agent bootstrap").text

    first.check("chronik-agent bootstrap reset --yes")
    second.start()
    successor.start()
    eventually(lambda: second.api("/v1/quorum")["voters_alive"] == 3, PROMISE)
    assert "succession.json" not in first.run("chronik-agent bootstrap").text


def test_interrupted_replacement_is_finished_by_hand(cluster):
    flags = "--retry-join host-1,host-2,host-3 --bootstrap-expect 3"
    first, second, gone = founders = [start(cluster, flags) for _ in range(3)]
    wait_for_voters(founders, founders)

    # The voters had agreed to the removal when the successor was lost.
    record = {"version": 1, "cluster_id": first.api("/v1/status")["cluster_id"], "was_voter": True}
    ids = [host.api("/v1/members")["self"] for host in (first, second)]
    record |= {"node": ids[0], "list": {"index": 1, "voters": ids}, "promised": None, "accepted": None}
    gone.destroy()
    first.stop()
    first.write("/var/lib/chronik-agent/succession.json", json.dumps(record), 0o600)
    first.start()

    successor = start(cluster, flags)
    eventually(lambda: f"voters add {successor}" in second.problems().get("below_target", {}).get("fix", ""), PROMISE)
    second.check(f"chronik-agent voters add {successor} --yes")
    wait_for_voters([first, second, successor], [first, second, successor])


@pytest.mark.smoke
def test_dns_checks_and_events_without_a_server(cluster):
    flags = "--retry-join host-1 --endpoint web=:8080 --endpoint kafka=:9092 --tag env=Prod --dns 127.0.0.1:8600"
    hooks = " ".join(f"--on 'member-{event}=cat >>/run/{event}'" for event in ("updated", "removed"))
    first = start(cluster, f"{flags} {hooks}")
    second = start(cluster, f"{flags} --endpoint-check web=http:/")
    wait_until_met([first, second])

    def dig(name, kind="A"):
        return sorted(first.check(f"dig +short @127.0.0.1 -p 8600 {name}chronik.internal {kind}").splitlines())

    def checks():
        return [it.get("checks") for it in first.api("/v1/members")["members"] if it["name"] == second.name]

    assert checks() == [{"web": "failing"}]
    assert dig("members.") == dig("prod.env.tag.") == dig("") == [first.ip]
    assert dig(f"{second}.node.") == dig("10-0-0-2.ip.") == [second.ip]
    assert [len(dig(f"_{name}._tcp.env.tag.", "SRV")) for name in ("web", "kafka")] == [1, 2]
    assert "NXDOMAIN" in first.check("dig @127.0.0.1 -p 8600 test.env.tag.chronik.internal")

    second.commands["web"] = "python3 -m http.server 8080 --directory /run"
    second.start("web")
    eventually(lambda: checks() == [{"web": "passing"}], PROMISE)
    assert dig("members.") == [first.ip, second.ip] and len(dig("_web._tcp.", "SRV")) == 2
    second.kill("web")
    eventually(lambda: len(dig("_web._tcp.members.", "SRV")) == 1, 15)

    eventually(lambda: first.run("test -s /run/updated").ok)
    second.stop()
    eventually(lambda: first.run(f"chronik-agent forget {second} --yes").ok)
    eventually(lambda: json.loads(first.check("cat /run/removed"))["members"][0]["name"] == second.name)


def test_long_poll_from_before_a_restart_returns_at_once(cluster):
    host = start(cluster, "")
    paths = ["/v1/members", "/v1/quorum", "/v1/discovery", "/v1/notices", "/v1/self", "/v1/status", "/v1/servers"]
    before = eventually(lambda: {path: host.api(path)["index"] for path in paths})
    host.stop()
    host.start()
    assert all(eventually(lambda path=path: host.api(path)["index"]) > before[path] for path in paths)


def test_listed_address_is_advertised_and_kept(cluster):
    hosts = [cluster.add_host("chronik-agent --join 192.168.56.1,192.168.56.2") for _ in range(3)]
    for number, host in enumerate(hosts, 1):
        host.check(f"ip addr add 192.168.56.{number}/24 dev eth0")
        host.start()

    def addresses():
        return sorted(it["addr"] for it in hosts[0].api("/v1/members?status=alive")["members"])

    # The third host is not listed, and follows its route to the others.
    expected = [f"192.168.56.{number}:7946" for number in (1, 2, 3)]
    eventually(lambda: addresses() == expected, PROMISE)
    hosts[2].stop()
    hosts[2].start()
    eventually(lambda: addresses() == expected, PROMISE)
    assert hosts[2].log("agent").count("the agent is moving") == 1


def connect_to_second_network(host, address):
    """Leaves the host a private address that no other host reaches, and a default route from there."""
    host.check(f"ip addr flush dev eth0 && ip addr add {address} dev eth0 && ip route add 100.64.0.0/10 dev eth0")
    host.check("ip link add lan0 up type veth peer name lan1 && ip link set lan1 up")
    host.check(f"ip addr add {host.ip}/24 dev lan0 && ip route add default dev lan0")


@pytest.mark.parametrize("seeds", ["vpn", "one-vpn-host", "balancer"])
def test_address_on_the_shared_network_is_advertised(cluster, seeds):
    ips = ["100.70.0.1", "100.70.0.2", "100.70.0.3"]
    listed = {"vpn": ",".join(ips), "one-vpn-host": ips[0], "balancer": "100.70.0.100"}[seeds]
    hosts = [cluster.add_host(f"chronik-agent --retry-join {listed} --bootstrap-expect 3") for _ in ips]
    for host, ip in zip(hosts, ips, strict=True):
        connect_to_second_network(host, f"{ip}/24" if seeds == "balancer" else f"{ip}/32")
    if seeds == "balancer":
        balancer = cluster.add_host("true")
        connect_to_second_network(balancer, f"{listed}/24")
        start_balancer(balancer, ips)

    for host in hosts:
        host.start()

    wait_for_voters(hosts, hosts)
    advertised = sorted(member["addr"] for member in hosts[0].api("/v1/members")["members"])
    assert advertised == [f"{ip}:7946" for ip in ips]


def test_voter_returns_to_an_address_that_appears_late(cluster):
    command = "chronik-agent --join 192.168.56.1,192.168.56.2 --bootstrap-expect 2"
    host, other = voters = [cluster.add_host(command) for _ in range(2)]
    for number, voter in enumerate(voters, 1):
        voter.check(f"ip addr add 192.168.56.{number}/24 dev eth0")
        voter.start()

    def address():
        return next(it["addr"] for it in host.api("/v1/members")["members"] if it["name"] == host.name)

    wait_for_voters(voters, voters)
    assert address() == "192.168.56.1:7946"
    host.stop()
    host.check("ip addr del 192.168.56.1/24 dev eth0")
    host.start()
    eventually(lambda: address() == f"{host.ip}:7946")
    host.check("ip addr add 192.168.56.1/24 dev eth0")
    eventually(lambda: address() == "192.168.56.1:7946", PROMISE)
    wait_for_voters([host, other], voters)
