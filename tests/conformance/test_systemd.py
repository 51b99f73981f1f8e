"""The commands of a manual installation, on Debian hosts that run systemd."""

import shutil

import pytest
from booted_host import BootedHost
from cluster import documented
from hosts import AGENT, REPO, eventually
from installation import CONFIG, KEY, follow, guide, install, on_each, start_agent
from test_tls import CA, answers

pytestmark = pytest.mark.nightly

NOBODY = "runuser -u nobody --"
LOG_IN = ". /etc/chronik-agent/etcdctl.env"


def wait_for_status(host, *texts):
    def check():
        status = host.run("chronik-agent status").text
        assert all(text in status for text in texts), f"{host}: {status}"

    eventually(check)


def assert_restricted(host):
    refused = host.run(f"{NOBODY} chronik-agent voters remove host-3 --yes")
    assert not refused.ok and "needs the token" in refused.text, refused.text
    host.check(f"{NOBODY} curl -sSf http://127.0.0.1:7947/v1/members && {NOBODY} chronik-agent members")
    host.check("chronik-agent config reload")
    assert "api_unrestricted" not in host.problems()


@pytest.mark.parametrize("keeps_data", [False, True], ids=["empty", "keep"])
def test_new_installation_beside_debians_etcd(package, new_cluster, keeps_data):
    cluster = new_cluster("etcd")
    first, *others = hosts = [BootedHost(cluster) for _ in range(3)]
    follow(first, "## etcd")
    first.check("etcdctl put earlier value")
    on_each(hosts, lambda host: install(host, package))
    start_agent(first)
    wait_for_status(first, "standalone server")
    on_each(others, lambda host: (start_agent(host), follow(host, "## etcd")))
    for host in hosts:
        wait_for_status(host, "initial members are agreed", "standalone server")
    follow(first, "Create the CA")
    for host in hosts:
        host.write(CA, first.path(CA).read_text(), 0o600)
        follow(host, "pass the CA")
        follow(host, "Replace its unit")
        wait_for_status(host, "/var/lib/etcd/default holds the data")
        assert not host.check("find /var/lib/etcd/ -path '*/etcd/member/*' -type f")

    if keeps_data:
        follow(first, "## Adopt Debian's data")
        eventually(lambda: "server_disagrees" in first.run("chronik-agent bootstrap").text)
        first.check("set -e\n" + guide("adopt the data").replace("ID", first.api("/v1/self")["id"]))
    on_each(others if keeps_data else hosts, lambda host: follow(host, "To start empty"))
    cluster.wait_for_voters()
    for host in hosts:
        wait_for_status(host, "HEALTHY")
        value = eventually(lambda host=host: host.check(f"{LOG_IN}; etcdctl get earlier --print-value-only"))
        assert value == ("value\n" if keeps_data else "")
        assert not any(answers(host, port, flags) for port in (2379, 2380) for flags in (None, "-k"))
        assert "zone" not in host.api("/v1/self")["tags"]
        assert_restricted(host)
    if not keeps_data:
        restore_a_snapshot(cluster)
        replace_a_lost_token(first)


def restore_a_snapshot(cluster):
    first, *others = hosts = cluster.hosts
    save = documented("docs/how-to/backup.md", "## Take a snapshot by hand").replace("etcdutl", "etcdctl")
    restore = documented("docs/how-to/runbook.md", "## Restore a snapshot").replace("etcdutl", "etcdctl")
    first.check(f"set -e; cd /srv; {LOG_IN}; etcdctl put key saved\n{save}etcdctl put key later")
    for host in others:
        shutil.copy(first.path("/srv/backup.db"), host.path("/srv/backup.db"))
    on_each(hosts, lambda host: host.check("systemctl stop etcd"))
    for host in hosts:
        host.check("cd /srv\n" + restore.replace("host-1", host.name, 1).replace("10.0.0.1", host.ip, 1))
        host.check("test -f /var/lib/etcd/member.~1~/snap/db && systemctl start --no-block etcd")
    eventually(lambda: all("server_disagrees" in host.reasons() for host in hosts))
    first.check("chronik-agent bootstrap adopt --yes")
    cluster.wait_for_voters()
    eventually(lambda: first.check(f"{LOG_IN}; etcdctl get key --print-value-only") == "saved\n")
    assert not any(answers(host, 2380) for host in hosts)


def replace_a_lost_token(host):
    assert "run the command as root" in host.run(f"{NOBODY} chronik-agent config reload").text
    assert "is missing" in host.run("rm /etc/chronik-agent/token; chronik-agent config reload").text
    host.check("dpkg-reconfigure chronik-agent")
    eventually(lambda: assert_restricted(host))


def test_other_server_gets_the_token(package, new_cluster):
    cluster = new_cluster("nats")
    hosts = [BootedHost(cluster) for _ in range(3)]
    on_each(hosts, lambda host: (install(host, package), start_agent(host, "nats")))
    on_each(hosts, lambda host: host.check("apt install nats-server"))
    wait_for_status(hosts[0], "initial members are agreed", "local server: ")
    on_each(hosts, lambda host: host.check(f"echo {cluster.kind.secret} >secret"))
    on_each(hosts, lambda host: follow(host, "## Other servers"))
    cluster.wait_for_voters()
    assert_restricted(hosts[0])


def host_with_tarball(cluster):
    """The tarball's layout, which the AWS template uses too."""
    host = BootedHost(cluster)
    shutil.copy(AGENT, host.path("/usr/local/bin/chronik-agent"))
    shutil.copytree(REPO / "deploy/systemd", host.path("/usr/local/share/doc/chronik-agent/examples"))
    host.check("cp /usr/local/share/doc/chronik-agent/examples/*.service /etc/systemd/system/")
    host.check("dpkg-deb --fsys-tarfile /srv/debs/etcd-server_*.deb | tar -x -C / ./usr/bin/etcd")
    return host


def test_dynamic_users_get_the_token_as_a_credential(package, new_cluster):
    cluster = new_cluster("etcd")
    host = host_with_tarball(cluster)
    host.write(CONFIG, 'server = "etcd"\nbootstrap-expect = 1\n')
    host.check("systemctl daemon-reload && systemctl start chronik-agent")
    eventually(lambda: host.check("chronik-agent config reload"))
    assert "user 65534 may not make this change" in host.run(f"{NOBODY} chronik-agent config reload").text
    assert "api_unrestricted" not in host.problems()
    follow(host, "With the tarball")
    host.check("systemctl start etcd")
    cluster.wait_for_voters()
    assert_restricted(host)


def test_exec_as_the_servers_parent(package, new_cluster):
    cluster = new_cluster("etcd")
    host = host_with_tarball(cluster)
    host.check("dpkg-deb --fsys-tarfile /srv/debs/etcd-client_*.deb | tar -x -C / ./usr/bin/etcdctl")
    host.check("set -e\n" + documented("docs/how-to/install.md", "### Back up to a directory"))
    host.write(KEY, cluster.key)
    host.check(f"chown chronik-agent {KEY} && chmod 600 {KEY}")
    settings = f'backup = "/mnt/shared/backups"\nencrypt-key-file = "{KEY}"\n'
    host.write(CONFIG, f'server = "etcd"\nbootstrap-expect = 1\n{settings}')
    follow(host, "With the tarball")

    def unit(name):
        return host.check(f"systemctl show --value --property {name} etcd").strip()

    def server():
        (child,) = host.check(f"grep -ls '^PPid:.{unit('MainPID')}$' /proc/[0-9]*/status || true").split()
        return child.split("/")[2]

    # systemctl waits for etcd's own notification.
    for verb in ("start", "restart"):
        host.check(f"systemctl {verb} etcd && curl -sSf http://127.0.0.1:2379/version")
        assert host.check(f"cat /proc/{server()}/comm") == "etcd\n"
    eventually(lambda: host.check("etcdctl put key saved && chronik-agent backup now"))

    host.check(f"kill -KILL {server()}")
    eventually(lambda: (unit("NRestarts"), unit("ActiveState")) == ("1", "active"))
    eventually(lambda: "code=killed, status=9" in host.check("journalctl --unit etcd"))

    stopped = server()
    host.check(f"systemctl stop etcd && test ! -e /proc/{stopped}")
    assert (unit("ActiveState"), unit("Result")) == ("inactive", "success")

    host.check("rm -r /var/lib/etcd/member && systemctl start --no-block etcd")
    eventually(lambda: host.check("chronik-agent backup restore --i-will-lose-data --yes"))
    eventually(lambda: unit("ActiveState") == "active")
    eventually(lambda: host.check("etcdctl get key --print-value-only") == "saved\n")

    host.write("/etc/systemd/system/etcd.service.d/bad.conf", "[Service]\nRestart=no\nEnvironment=ETCD_MAX_WALS=x\n")
    assert not host.run("systemctl daemon-reload && systemctl restart etcd").ok
    assert unit("ExecMainStatus") == str(host.run("ETCD_MAX_WALS=x etcd").returncode)
