"""`exec` with configuration files, variables and wrappers, as described in docs/servers/etcd.md."""

import json
import signal

import pytest
from cluster import documented
from hosts import eventually
from test_help import examples
from test_tls import answers
from test_volumes import bootstrap_with_volume

PAGE = "docs/servers/etcd.md"
ETCD_FILE = "/etc/etcd/etcd.yml"
ETCD_FLAGS = "--data-dir /var/lib/etcd --listen-peer-urls http://0.0.0.0:2380 --listen-client-urls http://0.0.0.0:2379"
VERSIONS = ["current", pytest.param("system", marks=pytest.mark.nightly)]


def add_hosts(cluster, command, count=3):
    hosts = [cluster.add_host() for _ in range(count)]
    for host in hosts:
        host.commands["server"] = command.strip()
        host.start("agent")
    return hosts


def assert_refused(host, cause, extra=""):
    result = host.run(f"{host.commands['server']} {extra}")
    assert result.returncode == 64 and cause in result.stderr, result.text


def restart(host):
    host.stop("server")
    host.start()
    eventually(lambda: host.cluster.kind.read(host), errors=host.cluster.kind.errors)
    host.cluster.wait_for_voters()


def assert_one_cluster(cluster):
    writer = cluster.start_writer()
    restart(cluster.hosts[-1])
    writer.verify()
    eventually(cluster.kind.check_replicas, errors=cluster.kind.errors)


def etcd_members(host):
    members = json.loads(host.check("etcdctl member list -w json"))["members"]
    return {member["name"]: member for member in members}


@pytest.mark.parametrize("version", VERSIONS)
def test_etcd_forms_one_cluster_from_files_variables_and_wrappers(new_cluster, version):
    cluster = new_cluster("etcd", version)
    by_flag, by_unit, by_shell = add_hosts(cluster, documented(PAGE, "### Configuration file"))
    # The other hosts have no TLS.
    plain = documented(PAGE, "### Configuration file", "yaml").partition("client-transport")[0].replace("https", "http")
    config = plain + "name: default\nproxy: 'off'\nenable-pprof: yes\nlog-outputs: [stderr]\n"
    by_unit.commands["server"] = "chronik-agent exec -- etcd"
    by_unit.env |= {
        "ETCD_NAME": by_unit.name,
        "ETCD_DATA_DIR": "/var/lib/etcd/default",
        "ETCD_LISTEN_PEER_URLS": "http://0.0.0.0:2380",
        "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
    }
    by_shell.commands["server"] = f"chronik-agent exec -- sh -c 'exec etcd {ETCD_FLAGS}'"
    assert_refused(by_shell, '"$@"')
    by_shell.edit("server", ETCD_FLAGS, ETCD_FLAGS + ' "$@"')
    by_flag.write(ETCD_FILE, config + "force-new-cluster: true\n")
    assert_refused(by_flag, f"`force-new-cluster` in {ETCD_FILE}")
    by_flag.write(ETCD_FILE, config)
    cluster.bootstrap()

    (joiner,) = add_hosts(cluster, "chronik-agent exec -- etcd", 1)
    joiner.env["ETCD_CONFIG_FILE"] = joiner.write(ETCD_FILE, config + "wal-dir: /var/lib/etcd-wal\n")
    joiner.start()
    cluster.wait_for_voters()
    assert_one_cluster(cluster)
    urls = {name: member["clientURLs"] for name, member in etcd_members(by_flag).items()}
    assert urls == {host.name: [f"http://{host.ip}:2379"] for host in cluster.hosts}
    assert by_flag.path(ETCD_FILE).read_text() == config
    by_flag.check("curl -sSf http://127.0.0.1:2379/debug/pprof/cmdline")


def test_documented_file_admits_no_one_without_a_certificate(new_cluster):
    cluster = new_cluster("etcd", secure=True)
    hosts = add_hosts(cluster, documented(PAGE, "### Configuration file"))
    for host in hosts:
        host.write(ETCD_FILE, documented(PAGE, "### Configuration file", "yaml"))
    cluster.bootstrap()
    assert_one_cluster(cluster)
    assert not any(answers(host, port, flags) for host in hosts for port in (2379, 2380) for flags in (None, "-k"))


@pytest.mark.parametrize("version", VERSIONS)
def test_etcd_changes_its_peer_scheme_only_after_a_member_update(new_cluster, version):
    cluster = new_cluster("etcd", version)
    hosts = add_hosts(cluster, f"chronik-agent exec -- etcd {ETCD_FLAGS}")
    # This member's URL is in a snapshot, the others' in the log.
    hosts[0].commands["server"] += " --snapshot-count 5"
    cluster.bootstrap()
    writer = cluster.start_writer()
    ids = {name: f"{member['ID']:x}" for name, member in etcd_members(hosts[0]).items()}
    update = documented(PAGE, "### Changing the peer scheme").strip()
    updates = {host: update.replace("ID", ids[host.name]).replace("10.0.0.1", host.ip) for host in hosts}
    for host in hosts:
        ca, cert, key = cluster.certificate("peer", host=host)
        host.commands["server"] += f" --peer-trusted-ca-file {ca} --peer-cert-file {cert} --peer-key-file {key}"
        host.stop("server")
        assert_refused(host, updates[host], "--listen-peer-urls https://0.0.0.0:2380")
        restart(host)
    for host in hosts:
        host.check(updates[host])
        host.stop("server")
        assert_refused(host, f"the other members connect to https://{host.ip}:2380")
        host.edit("server", "http://0.0.0.0:2380", "https://0.0.0.0:2380 --peer-client-cert-auth")
        restart(host)
        writer.wait_for_progress()
    writer.verify()


@pytest.mark.parametrize("has_key", [True, pytest.param(False, marks=pytest.mark.nightly)])
def test_help_example_is_refused_until_the_agents_get_their_server_flag(new_cluster, has_key):
    cluster = new_cluster("etcd")
    cluster.agent_flags = ""
    hosts = [cluster.add_host() for _ in range(3)]
    (example,) = [command for command in examples(hosts[0], "exec") if "-- etcd" in command]
    for host in hosts:
        host.commands["server"] = example
        host.edit("agent", "--server etcd", "")
        if not has_key:
            host.edit("agent", "--encrypt-key-file /etc/chronik-agent/key", "")
        host.start("agent")
    for host in hosts:
        assert_refused(host, "start the agents with --server etcd")
    for host in hosts:
        host.stop("agent")
        host.commands["agent"] += " --server etcd"
        host.start()
    cluster.wait_for_voters()


@pytest.mark.nightly
def test_status_names_what_keeps_the_server_down(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = "--replace-failed never"
    host = bootstrap_with_volume(cluster, "/var/lib/etcd", size="300m")
    command = host.commands["server"]

    def assert_named(cause, changed=command):
        host.commands["server"] = changed
        host.start()
        eventually(lambda: cause in host.run("chronik-agent status --format json").text)
        host.kill("server")

    host.kill("server")
    assert_named("it exits after each start", f"{command} --misspelt")
    assert_named("`leader` is not defined", command + " '{{ leader }}'")
    assert_named('cannot start \\"/missing/etcd', command.replace("-- etcd", "-- /missing/etcd"))
    with host.occupy(2380):
        assert_named(f"another process listens on {host.ip}:2380")
    host.check("mount -o remount,bind,ro /var/lib/etcd")
    assert_named("Read-only file system")
    host.check("mount -o remount,bind,rw /var/lib/etcd && chown -R nobody /var/lib/etcd/member")
    assert_named("correct its permissions", f"setpriv --bounding-set=-dac_override,-dac_read_search {command}")
    host.run("cat /dev/zero >/var/lib/etcd/filler")
    assert_named("less than 64 MiB of free space", f"{command} --misspelt")
    host.check("cd /var/lib/etcd && rm filler && dd if=/dev/zero of=$(echo member/wal/*.wal) count=8 conv=notrunc")
    assert_named("cannot read the data in /var/lib/etcd/member/wal/0")


@pytest.mark.nightly
def test_adopted_etcd_resumes_and_recovers_with_its_original_file(new_cluster):
    cluster = new_cluster("etcd")
    hosts = [cluster.add_host() for _ in range(3)]
    members = ",".join(f"old-{host}=http://{host.ip}:2380" for host in hosts)
    for host in hosts:
        own = (
            f"name: old-{host}\ninitial-cluster: {members}\ninitial-cluster-state: new\ninitial-cluster-token: old\n"
            f"initial-advertise-peer-urls: http://{host.ip}:2380\nadvertise-client-urls: http://{host.ip}:2379\n"
        )
        host.write(ETCD_FILE, documented(PAGE, "### Configuration file", "yaml") + own)
        host.commands["server"] = f"etcd --config-file {ETCD_FILE}"
        host.edit("agent", "--bootstrap-expect 3", "--join-only")
        host.start()
    writer = cluster.start_writer()
    eventually(lambda: hosts[0].check("chronik-agent bootstrap adopt --yes"))
    cluster.wait_for_voters()
    for host in hosts:
        host.commands["server"] = documented(PAGE, "### Configuration file").strip()
        restart(host)
    writer.verify()
    for host in hosts[1:]:
        host.destroy()
    recover = "chronik-agent voters recover --keep host-1 --i-will-lose-data --yes --timeout 1s"
    eventually(lambda: hosts[0].run(recover).returncode in (0, 3))
    restart(hosts[0])
    writer.verify()


@pytest.mark.parametrize("version", VERSIONS)
def test_nats_merges_and_reloads_the_packaged_file(new_cluster, version):
    cluster = new_cluster("nats", version)
    hosts = add_hosts(cluster, "chronik-agent exec --attest /var/lib/nats -- nats-server -c /etc/nats-server.conf")
    assert_refused(hosts[0], "`host` in /etc/nats-server.conf")
    for host in hosts:
        host.check("sed -i 's/^host:.*/http_port: 8222/' /etc/nats-server.conf")
    cluster.bootstrap()
    assert_one_cluster(cluster)
    hosts[0].check("echo 'max_payload: 4321' >> /etc/nats-server.conf")
    hosts[0].services["server"].send_signal(signal.SIGHUP)
    eventually(lambda: json.loads(hosts[0].check("curl -sSf http://127.0.0.1:8222/varz"))["max_payload"] == 4321)


@pytest.mark.nightly
@pytest.mark.parametrize("version", VERSIONS)
def test_redis_merges_the_packaged_file(new_cluster, version):
    cluster = new_cluster("redis", version)
    command = "chronik-agent exec --attest /var/lib/redis -- redis-server /etc/redis/redis.conf --daemonize no"
    hosts = add_hosts(cluster, command)
    original = hosts[0].path("/etc/redis/redis.conf").read_text()
    assert_refused(hosts[0], "--replicaof", "--replicaof 10.0.0.9 6379")
    for host in hosts:
        host.check("mkdir -p /var/log/redis")
    cluster.bootstrap()
    hosts[-1].check(f"redis-cli -e -a {cluster.kind.secret} config rewrite")
    assert_one_cluster(cluster)
    for host in hosts:
        assert host.path("/etc/redis/redis.conf").read_text() == original
        assert host.path("/var/log/redis/redis-server.log").exists()


@pytest.mark.nightly
def test_zookeeper_merges_the_packaged_file(new_cluster):
    cluster = new_cluster("zookeeper", "system")
    script = "/usr/share/zookeeper/bin/zkServer.sh start-foreground zoo.cfg"
    hosts = add_hosts(cluster, f"chronik-agent exec --attest /var/lib/zookeeper -- {script}")
    hosts[0].check("echo dataDir=/var/lib/other >> /etc/zookeeper/conf/zoo.cfg")
    assert_refused(hosts[0], "`dataDir` in /etc/zookeeper/conf/zoo.cfg")
    for host in hosts:
        host.check(r"printf 'dataDir=/var/lib/zookeeper\nmaxClientCnxns=77\n' >> /etc/zookeeper/conf/zoo.cfg")
    cluster.bootstrap()
    assert_one_cluster(cluster)
    assert "maxClientCnxns=77" in hosts[-1].check("exec 3<>/dev/tcp/127.0.0.1/2181; printf conf >&3; cat <&3")


@pytest.mark.nightly
def test_rabbitmq_merges_its_main_file_behind_the_packaged_wrapper(new_cluster):
    cluster = new_cluster("rabbitmq", "system")
    cluster.size = 2
    hosts = add_hosts(cluster, "chronik-agent exec --attest /var/lib/rabbitmq/mnesia -- /usr/sbin/rabbitmq-server", 2)
    for host in hosts:
        host.check("install -d -o rabbitmq -g rabbitmq /var/lib/rabbitmq /var/log/rabbitmq")
        host.write("/etc/rabbitmq/rabbitmq.conf", "listeners.tcp.1 = 5672\nlisteners.tcp.2 = 5999\n")
        host.write("/etc/rabbitmq/rabbitmq-env.conf", "RABBITMQ_NODENAME=rabbit@localhost\n")
        host.start()
    # Only the first founder gets this far; the other waits for it.
    eventually(lambda: any("`RABBITMQ_NODENAME` in /etc/rabbitmq" in host.log("server") for host in hosts))
    for host in hosts:
        host.write("/etc/rabbitmq/rabbitmq-env.conf", "NODENAME=rabbit@localhost\n")
    cluster.wait_for_voters()
    eventually(lambda: [host.check("exec 3<>/dev/tcp/127.0.0.1/5999") for host in hosts])
