"""Hand-configured clusters are adopted as in docs/how-to/eject.md, and then lose their original hosts."""

import shutil
import tomllib

import pytest
from chronik_steps import install_double
from cluster import documented
from hosts import eventually

PAGE = "docs/how-to/eject.md"
ADOPT = documented(PAGE, "## 3. Adopt").strip() + " --yes"
NIGHTLY = pytest.mark.nightly
# The template would number the hosts 1, 2 and 3.
NUMBERS = {"host-1": 7, "host-2": 3, "host-3": 12}


def nats(host):
    host.start("agent")
    user = eventually(lambda: (host.api("/v1/self")["driver"] or {}).get("user", False))
    routes = ", ".join(f"nats://{it.ip}:6333" for it in host.cluster.hosts)
    text = f"""
        server_name: old-{host}
        max_payload: 2MB
        jetstream {{ store_dir: /var/lib/nats, domain: hub }}
        cluster {{ name: production, port: 6333, routes: [{routes}] }}
    """
    text += documented(PAGE, "## 2. Prepare", "text").replace("UAGENT…", user)
    return f"nats-server -c {host.write('/etc/own.conf', text)}"


def etcd(host):
    members = ",".join(f"old-{it}=http://{it}:2380" for it in host.cluster.hosts)
    return (
        f"etcd --name old-{host} --data-dir /var/lib/etcd --initial-cluster {members} --initial-cluster-token old "
        f"--listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://{host}:2380 "
        f"--listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://{host.ip}:2379"
    )


def zookeeper(host):
    digest = host.check(documented(PAGE, "## 2. Prepare")).strip()
    text = documented(PAGE, "## 2. Prepare", "ini").replace("DIGEST", digest)
    text += "dataDir=/var/lib/zookeeper\ndataLogDir=/var/lib/log\nclientPort=2181\nadmin.enableServer=false\n"
    text += "tickTime=1000\ninitLimit=15\nsyncLimit=6\n"
    text += "".join(f"server.{NUMBERS[it.name]}={it.ip}:2888:3999\n" for it in host.cluster.hosts)
    host.write("/var/lib/zookeeper/myid", str(NUMBERS[host.name]))
    return f"{host.commands['server'].split(' -- ')[1]} {host.write('/etc/own/zoo.cfg', text)}"


def rabbitmq(host):
    host.cluster.kind.node_name = lambda host: f"mq@{host}"
    text = "cluster_name = production\n"
    wait = "true"
    if host.name != "host-1":
        text += "cluster_formation.peer_discovery_backend = classic_config\n"
        text += "cluster_formation.classic_config.nodes.1 = mq@host-1\n"
        wait = f"until (: </dev/tcp/host-{int(host.name[-1]) - 1}/5672) 2>/dev/null; do sleep 1; done"
    start = (
        f"{wait}\nRABBITMQ_NODENAME=mq@{host} RABBITMQ_MNESIA_BASE=/var/lib/rabbitmq/mnesia "
        f"RABBITMQ_ERLANG_COOKIE={host.cluster.kind.secret} RABBITMQ_CONFIG_FILE={host.write('/etc/own.conf', text)}"
    )
    return f"{start} exec rabbitmq-server"


def redis(host):
    kind = host.cluster.kind
    kind.master_name, kind.has_sentinel_password = "production", False
    text = (
        f"protected-mode no\nsentinel monitor production 10.0.0.1 6379 2\nsentinel auth-pass production {kind.secret}\n"
    )
    text += "sentinel down-after-milliseconds production 4000\nsentinel failover-timeout production 15000\n"
    host.commands["companion"] = f"redis-sentinel {host.write('/etc/own-sentinel.conf', text)}"
    text = (
        f"dir /var/lib/redis\nrequirepass {kind.secret}\nmasterauth {kind.secret}\ndatabases 32\nmaxmemory 50000000\n"
    )
    text += "replicaof 10.0.0.1 6379\n" * (host.name != "host-1")
    host.check("mkdir -p /var/lib/redis")
    return f"redis-server {host.write('/etc/own.conf', text)}"


def chronik(host):
    text = f"enabled = true\nnode_id = {NUMBERS[host.name]}\ndata_dir = '/var/lib/chronik'\n"
    text += "replication_factor = 3\nmin_insync_replicas = 2\n"
    for peer in host.cluster.hosts:
        text += f"[[peers]]\nid = {NUMBERS[peer.name]}\n"
        text += f"kafka = '{peer.ip}:9092'\nwal = '{peer.ip}:9291'\nraft = '{peer.ip}:5001'\n"
    host.env |= {"CHRONIK_UNIFIED_API_PORT": "6092", "CHRONIK_ADMIN_API_KEY": host.cluster.kind.secret}
    return f"chronik-server start --config {host.write('/etc/own.toml', text)}"


# Each function configures a host by hand and returns its server's command.
BY_HAND = {it.__name__: it for it in (nats, etcd, zookeeper, rabbitmq, redis, chronik)}
# The endpoint that the agents must be told, and the refusal without it.
ENDPOINTS = {
    "nats": ("nats-route=:6333", "--endpoint nats-route=:6333"),
    "etcd": ("peer={host}:2380", "has the peer address host-3:2380"),
    "zookeeper": ("election=:3999", "--endpoint election=:3999"),
    "rabbitmq": ("rabbitmq={host}:25672", "has the peer address host-3:25672"),
}


def add_host(cluster):
    host = cluster.add_host()
    host.edit("agent", "--bootstrap-expect 3", "--join-only")
    if cluster.name == "nats":
        cluster.kind.remove_password(host)
    host.plain_agent, host.plain_server = host.commands["agent"], host.commands["server"]
    if cluster.name in ENDPOINTS:
        host.commands["agent"] += " --endpoint " + ENDPOINTS[cluster.name][0].format(host=host)
    return host


def configure_by_hand(cluster):
    cluster.agent_flags = "--replace-failed 10m --voters 3"
    for host in [add_host(cluster) for _ in range(3)]:
        host.commands["server"] = BY_HAND[cluster.name](host)
    return cluster.hosts


def restart(host, service, command=None):
    host.stop(service)
    host.commands[service] = command or host.commands[service]
    host.start()


def expect_refusal(cluster, text):
    def check():
        # Without --yes, an attempt that comes before the problem is known adopts nothing.
        result = cluster.hosts[0].run(ADOPT.removesuffix(" --yes"))
        assert "cannot adopt" in result.text and text in result.text, result.text

    eventually(check)
    result = cluster.hosts[0].run(ADOPT)
    print(result.text)
    assert result.returncode == 1 and not cluster.hosts[0].api("/v1/bootstrap?look=true").get("cluster_id")


def adopt(cluster):
    first = cluster.hosts[0]
    eventually(lambda: sum("shared" in str(it["tags"]) for it in first.api("/v1/members")["members"]) == 3)
    print(eventually(lambda: first.check(f"{ADOPT} 2>&1")))
    cluster.wait_for_voters()


def with_own_file(host):
    return f"{host.plain_server.split(' -- ')[0]} -- {host.commands['server']}"


def expect_no_start(host, command, text):
    result = host.run(command)
    assert result.returncode == 64 and text in result.text, result.text


def replace(cluster, old):
    old.destroy()
    add_host(cluster).start()
    eventually(lambda: cluster.hosts[0].check(f"chronik-agent voters replace {old} --yes"))
    cluster.wait_for_voters()


def reboot(cluster, meanwhile=lambda host: None):
    for host in cluster.hosts:
        host.stop()
        meanwhile(host)
    for host in cluster.hosts:
        host.start()


def check_settings(cluster):
    for host in cluster.hosts:
        if cluster.name == "nats":
            info = host.check("head -n1 </dev/tcp/127.0.0.1/4222")
            assert all(it in info for it in ('"production"', '"domain":"hub"', '"max_payload":2097152')), info
            assert (f'"old-{host}"' in info) == (host.name in NUMBERS), info
        elif cluster.name == "etcd":
            assert cluster.kind.members(host)[host.name]["name"] == "old-" * (host.name in NUMBERS) + host.name
        elif cluster.name == "zookeeper":
            reply = host.check("exec 3<>/dev/tcp/127.0.0.1/2181; printf conf >&3; cat <&3").split()
            assert {"tickTime=1000", "initLimit=15", "syncLimit=6"} <= set(reply), reply
        elif cluster.name == "redis":
            for setting in (["databases", "32"], ["maxmemory", "50000000"], ["appendonly", "no"]):
                assert cluster.kind.call(host, "CONFIG", "GET", setting[0]) == setting
            assert {"4000", "15000"} <= set(cluster.kind.call(host, "SENTINEL", "MASTER", "production"))
        elif cluster.name == "rabbitmq":
            assert "production" in cluster.kind.ctl(host, "eval", "rabbit_nodes:cluster_name().")


@pytest.mark.parametrize(
    ("kind", "replaced"),
    [("nats", 1), *(pytest.param(kind, 3, marks=NIGHTLY) for kind in BY_HAND if kind != "chronik")],
)
def test_adopted_cluster_keeps_its_names_and_writes(new_cluster, kind, replaced):
    cluster = new_cluster(kind)
    first, second, third = originals = configure_by_hand(cluster)
    first.start(), second.start()
    complete = third.commands["agent"]
    if kind in ENDPOINTS:
        restart(third, "agent", third.plain_agent)
        expect_refusal(cluster, ENDPOINTS[kind][1])
    restart(third, "agent", complete)
    adopt(cluster)
    cluster.kind.initialize()
    writer = cluster.start_writer()

    # The agents restart too, so they must have stored what the servers told them.
    for host in originals:
        keeps_file = kind in ("zookeeper", "redis") or (host is third and kind != "rabbitmq")
        host.commands["server"] = with_own_file(host) if keeps_file else host.plain_server
    reboot(cluster)
    cluster.wait_for_voters()
    check_settings(cluster)

    for old in originals[:replaced]:
        replace(cluster, old)
        writer.wait_for_progress()
    if replaced == len(originals):
        reboot(cluster)
        cluster.wait_for_voters()
        writer.wait_for_progress()
    check_settings(cluster)
    writer.verify()
    eventually(cluster.kind.check_replicas)


@NIGHTLY
def test_nats_settings_are_checked_and_outlive_the_agents_state(new_cluster):
    cluster = new_cluster("nats")
    *_, last = hosts = configure_by_hand(cluster)
    extra = "APP { jetstream: enabled, users: [ { user: app, password: app } ] }"
    for host in hosts:
        host.check(f"sed -i 's/^accounts {{/no_auth_user: app\\n& {extra}/' /etc/own.conf")
    last.check("sed -i s/2MB/3MB/ /etc/own.conf")
    for host in hosts:
        host.start()
    expect_refusal(cluster, "`max_payload` is")
    last.check("sed -i s/3MB/2MB/ /etc/own.conf")
    restart(last, "server")
    adopt(cluster)
    cluster.kind.initialize()
    writer = cluster.start_writer()

    last.stop("server")
    expect_no_start(last, last.plain_server, "the adopted cluster has `accounts.APP`")
    common = f"no_auth_user: app\naccounts {{ {extra}, SYS {{ users: [ {{ nkey: $CHRONIK_AGENT_USER }} ] }} }}\n"
    for host in reversed(hosts):
        host.write("/var/lib/common.conf", 'include "nats/nats.conf"\n' + common)
        restart(host, "server", f"{host.plain_server} -c /var/lib/common.conf")
        cluster.wait_for_voters()

    state_dirs = {host: host.path(host.api("/v1/info")["config"]["state_dir"]) for host in hosts}
    reboot(cluster, lambda host: shutil.rmtree(state_dirs[host]))
    eventually(lambda: len(last.api("/v1/members")["members"]) == 3 and bool(last.api("/v1/self")["server"]))
    last.check(ADOPT)
    cluster.wait_for_voters()
    check_settings(cluster)
    writer.verify()


@NIGHTLY
def test_zookeeper_needs_reconfiguration_and_its_own_file(new_cluster):
    cluster = new_cluster("zookeeper")
    *_, last = hosts = configure_by_hand(cluster)
    for host in hosts:
        host.check("sed -i /reconfigEnabled/s/true/false/ /etc/own/zoo.cfg")
        host.start()
    expect_refusal(cluster, "set `reconfigEnabled=true`")
    last.write("/etc/chronik-agent/secret", "wrong\n", 0o600)
    reboot(cluster, lambda host: host.check("sed -i /reconfigEnabled/s/false/true/ /etc/own/zoo.cfg"))
    expect_refusal(cluster, "matches superDigest")
    last.write("/etc/chronik-agent/secret", cluster.kind.secret, 0o600)
    adopt(cluster)
    last.stop("server")
    expect_no_start(last, last.plain_server, "own zoo.cfg")


@NIGHTLY
def test_chronik_double_keeps_its_node_ids_and_gets_the_current_peers(new_cluster, tmp_path, monkeypatch):
    install_double(tmp_path, monkeypatch)
    cluster = new_cluster("chronik")
    first, second, third = configure_by_hand(cluster)
    first.start(), second.start(), third.start("agent")
    expect_refusal(cluster, "host-3: its node id is not known yet")
    third.start()
    adopt(cluster)
    third.destroy()
    add_host(cluster).start()
    eventually(lambda: first.check(f"chronik-agent voters replace {third} --yes --i-will-lose-data"))
    first.commands["server"], second.commands["server"] = with_own_file(first), second.plain_server
    reboot(cluster)
    cluster.wait_for_voters()
    for host, number in zip(cluster.hosts, (7, 3, 12), strict=True):
        config = tomllib.loads(host.path("/var/lib/chronik/cluster.toml").read_text())
        assert (config["node_id"], [peer["id"] for peer in config["peers"]]) == (number, [3, 7, 12])


@NIGHTLY
def test_old_majority_with_a_wrong_key_finds_the_survivor_under_its_own_name(new_cluster):
    cluster = new_cluster("etcd")
    survivor, *old = (host.start() for host in configure_by_hand(cluster))
    adopt(cluster)
    for host in cluster.hosts:
        restart(host, "server", host.plain_server)
        cluster.wait_for_voters()
    key = survivor.check("chronik-agent keygen")
    for host in old:
        host.kill()
    survivor.request_recovery()
    cluster.wait_for_voters([survivor])
    for host in old:
        host.write("/etc/chronik-agent/key", key, 0o600)
        host.start()
    eventually(lambda: all("could cause a split brain" in host.log("server") for host in old))
