"""`eject` and the removal of the package, with the commands of their page, on Debian hosts that run systemd."""

import json
import shutil

import pytest
from cluster import documented
from hosts import AGENT, consistently, eventually, shell
from installation import CONFIG, KEY, follow, on_each
from stores import require_backup
from test_systemd import host_with_tarball
from test_systemd_setup import ALONE, SECRETS, assert_refused, blank_host, guide, install, state, wait_until_healthy

pytestmark = pytest.mark.nightly

DIR, DROP_INS = "/etc/etcd-plain", "/etc/systemd/system/etcd.service.d"
ETCDCTL = f". {DIR}/etcdctl.env && etcdctl"


def page(heading):
    return "set -e; umask 077; cd /srv\n" + documented("docs/how-to/eject.md", heading).strip()


EJECT = page("## Eject the hosts")


@pytest.fixture
def cluster(package, new_cluster):
    """Has secrets and a client, but no hosts. The client knows only the CA from before a rotation."""
    require_backup()
    cluster = new_cluster("etcd")
    here = cluster.dir
    shell(f"cd {here} && mkdir share && {AGENT} secrets create secrets && {AGENT} tls issue app --ca-file secrets")
    shell(f"{AGENT} tls rotate --ca-file {here}/secrets")
    cluster.kind.scheme = "https"
    cluster.kind.client_flags = f"--cacert={here}/ca.crt --cert={here}/app.crt --key={here}/app.key"
    return cluster


def add_hosts(cluster, package, count, flags="", command=None):
    def set_up(host):
        install(host).write(SECRETS, (cluster.dir / "secrets").read_text(), 0o600)
        host.check(guide("A shared directory"))
        setup = guide("## Set up each host").replace("s3://backups/etcd", "/mnt/shared/backups")
        status = host.run(f"{command or setup} {flags}; chronik-agent status").text
        assert f"as seen by {host}" in status, status

    hosts = [blank_host(cluster, package, {"/mnt/shared": cluster.dir / "share"}) for _ in range(count)]
    on_each(hosts, set_up)
    for host in hosts:
        eventually(lambda host=host: host.check("chronik-agent health --for caught-up"))
    return hosts


def main_pid(host):
    return host.check("systemctl show --value --property MainPID etcd").strip()


def is_plain(host):
    return host.check(f"systemctl -q is-active etcd && cat /proc/{main_pid(host)}/cmdline") == "/usr/bin/etcd\0"


def members(host):
    listed = json.loads(eventually(lambda: host.cluster.kind.etcdctl(host, "member list -w json")))["members"]
    return {it.get("name"): (it["ID"], not it.get("isLearner")) for it in listed}


def restart(host):
    eventually(lambda: host.check(page("## Restart etcd")))
    assert is_plain(host) and not host.run("systemctl is-active chronik-agent").ok


def reboot(host):
    boot = host.boot_id()
    host.run("systemctl reboot")
    eventually(lambda: host.boot_id() != boot and is_plain(host))


def break_agent(host):
    host.run(f"echo 'votres = 3' >>{CONFIG}; systemctl restart chronik-agent")
    status = host.run("chronik-agent status").text
    assert "exited with status 64" in status, status
    for advised in status.split("`")[1::2]:
        eventually(lambda advised=advised: "votres" in host.run(advised).text)


def assert_empty_host_stays_down(host):
    host.check("systemctl stop etcd && mv /var/lib/etcd/member /srv/member && systemctl start --no-block etcd")
    eventually(lambda: host.check("journalctl -u etcd | grep 'cannot fetch cluster info from peer urls'"))
    host.check("test ! -e /var/lib/etcd/member/wal")


def renew_certificates(host):
    def serial():
        client = f"openssl s_client -connect 127.0.0.1:2379 -cert {DIR}/root.crt -key {DIR}/root.key"
        return host.check(f"{client} | openssl x509 -noout -serial")

    if not host.run("command -v openssl").ok:
        shutil.copy("/usr/bin/openssl", host.path("/usr/bin"))
        host.write("/usr/lib/ssl/openssl.cnf", shell("cat /etc/ssl/openssl.cnf"))
    before = serial()
    for heading in ("## Certificates", "### Extend the CA", "### Renew a server's", "### Issue a client"):
        host.check(page(heading))
    assert serial() != before
    host.check(f"openssl x509 -in {DIR}/ca.crt -noout -checkend {19 * 365 * 86400}")
    assert host.check(f"stat -c %a {DIR}/issuer.pem") == "600\n"
    client = f"etcdctl --cacert {DIR}/ca.crt --cert /srv/app.crt --key /srv/app.key"
    eventually(lambda: host.check(f"{client} --endpoints https://host-1:2379,https://host-3:2379 endpoint health"))


def test_agents_are_removed_and_all_hosts_rebooted_under_writes(cluster, package, record_property):
    first, second, third = add_hosts(cluster, package, 3)
    wait_until_healthy(cluster)
    (spare,) = add_hosts(cluster, package, 1)
    hosts, writer, before = cluster.hosts, cluster.start_writer(), members(first)
    eventually(lambda: first.check("chronik-agent backup now"))
    assert_refused(first, page("## Remove the package"), "could not start again: etcd.service")
    break_agent(second)

    pids = on_each(hosts, main_pid)
    on_each(hosts, lambda host: host.check(EJECT))
    writer.wait_for_progress()
    assert on_each(hosts, main_pid) == pids
    # The others first use their new settings at the reboot.
    restart(spare)
    restart(first)
    assert "warning: etcd" not in "".join(on_each(hosts, lambda it: it.check(page("## Remove the package") + " 2>&1")))
    first.check("grep /mnt/shared/backups /etc/chronik-agent/purged.toml")
    backup = max((cluster.dir / "share").rglob("*.age"))
    shell(f"age -d -i {first.path('/etc/chronik-agent/backup.key')} {backup} | zstd -t")
    for host in hosts:
        host.check("rm -r /etc/chronik-agent /var/lib/chronik-agent /var/lib/etcd/.chronik-*")
        host.check("userdel chronik-agent && groupdel chronik-agent-api && groupdel chronik-agent-ca")
    on_each(hosts, reboot)
    writer.wait_for_progress()
    assert members(first) == before
    assert not first.run(f"curl -f -m 5 --cacert {DIR}/ca.crt https://127.0.0.1:2379/version").ok

    for host in (first, second):
        renew_certificates(host)
        restart(host)
    first.check(page("### Issue a server's"))
    first.check(f"for it in crt key; do install -m 640 -g etcd-plain /srv/new.$it {DIR}/server.$it; done")
    assert_empty_host_stays_down(first)
    # etcd accepts a new member only when the others have been connected for five seconds.
    consistently(lambda: members(second) == before, 6)
    settings = first.check(f"cat {DIR}/etcd.env")
    first.check(page("## Replace a member"))
    assert first.check(f"cat {DIR}/etcd.env") == settings
    eventually(lambda: third.check(f"{ETCDCTL} member promote {before[spare.name][0]:x}"))
    writer.wait_for_progress()
    record_property("writes", writer.verify())


def test_other_agents_keep_ejected_members_and_go_on_repairing(cluster, package):
    add_hosts(cluster, package, 3, "--replace-failed 20s")
    leader, kept, lost = cluster.leader_first()
    (spare,) = add_hosts(cluster, package, 1, "--replace-failed 20s")
    writer, before = cluster.start_writer(), members(kept)
    for host in (leader, spare):
        host.check(EJECT)
    consistently(lambda: members(kept) == before, 30)
    restart(leader)
    restart(spare)
    consistently(lambda: members(kept) == before, 10)

    spare.check(page("## Return to the agents"))
    lost.destroy()
    eventually(lambda: members(kept) == {it.name: (before[it.name][0], True) for it in cluster.hosts})
    leader.check(page("## Return to the agents"))
    wait_until_healthy(cluster)
    writer.verify()


@pytest.mark.parametrize("recovery", ["backup restore", "voters recover --keep host-1"])
def test_ejected_majority_blocks_a_recovery_and_keeps_its_data(cluster, package, recovery):
    kept, *ejected = add_hosts(cluster, package, 3)
    wait_until_healthy(cluster)
    on_each(ejected, lambda host: host.check(f"{EJECT}; systemctl stop etcd"))
    recover = f"chronik-agent {recovery} --i-will-lose-data --yes"
    kept.check("systemctl restart chronik-agent")
    eventually(lambda: "host-2 is ejected" in kept.run("chronik-agent status").text)
    assert "most voters are ejected" in kept.run(recover).text

    for host in ejected:
        kept.check(f"chronik-agent forget {host} --yes")
    eventually(lambda: kept.check(recover))
    for host in ejected:
        host.check(page("## Return to the agents").replace("restart", "restart --no-block"))
        eventually(lambda host=host: "etcd/.chronik-ejected" in host.run("chronik-agent status").text)
        host.check("test ! -e /var/lib/etcd/.chronik-old-data && rm /var/lib/etcd/.chronik-ejected")
    wait_until_healthy(cluster)


def test_interruption_repetition_and_a_waiting_server(cluster, package):
    (host,) = add_hosts(cluster, package, 1, command=ALONE)
    host.check(guide("## Use the cluster") + "\nchronik-agent secrets create other")
    eventually(lambda: "defrag_risky" in host.problems())
    assert_refused(host, "chronik-agent eject", "pass --yes")
    assert_refused(host, f"{EJECT} --ca-file other", "not the CA that etcd trusts")
    assert_refused(host, "runuser -u nobody -- chronik-agent eject --yes", "run it as root")
    for obstacle in (f"{DIR}/.server.key.chronik-agent", f"{DROP_INS}/.zz-plain.conf.chronik-agent"):
        assert "run eject again" in host.run(f"mkdir -p {obstacle}; systemctl daemon-reload; {EJECT}").text
        eventually(host.votes)
        host.check(f"rmdir {obstacle} && systemctl daemon-reload && systemctl restart etcd")

    break_agent(host)
    host.check("systemctl stop etcd && rm -f /var/lib/etcd/.chronik-resume.json")
    assert_refused(host, EJECT, "etcd.service is stopped")
    host.check("systemctl start --no-block etcd")
    eventually(lambda: "add --start" in host.run(EJECT).text)
    on_each([host, host], lambda it: it.check(page("## If etcd is not running")))
    eventually(lambda: is_plain(host) and "hello" in host.check(f"{ETCDCTL} get greeting"))
    assert list(members(host)) == [host.name]

    before = state(host)
    assert host.check(EJECT) == "ejected; etcd runs with its own settings\n" and state(host) == before
    for command in ("status", f"setup --secrets {SECRETS}"):
        assert_refused(host, f"chronik-agent {command}", "this host was ejected")
    assert_empty_host_stays_down(host)


def test_tarball_with_a_configuration_file_and_without_tls(package, new_cluster):
    require_backup()
    cluster = new_cluster("etcd")
    host = host_with_tarball(cluster)
    shutil.copy(shutil.which("etcd", path=host.env["PATH"]), host.path("/usr/bin"))
    host.write(CONFIG, 'server = "etcd"\nbootstrap-expect = 1\n')
    urls = "listen-client-urls: http://0.0.0.0:2379\nlisten-peer-urls: http://0.0.0.0:2380\n"
    host.write("/etc/etcd.yml", f"data-dir: /var/lib/etcd\n{urls}")
    command = "chronik-agent exec -- etcd --config-file /etc/etcd.yml"
    host.write(f"{DROP_INS}/override.conf", f"[Service]\nExecStart=\nExecStart={command}\n")
    follow(host, "With the tarball")
    host.check("systemctl enable --now etcd")
    writer = cluster.start_writer()
    host.check(f"{EJECT}; rm -r /etc/chronik-agent* /usr/local/bin/chronik-agent /var/lib/etcd/.chronik-*")
    reboot(host)
    writer.verify()
    assert_empty_host_stays_down(host)


def test_observer_runs_in_the_packages_unit_and_no_unit_loses_the_program(cluster, package):
    (server,) = add_hosts(cluster, package, 1, command=ALONE)
    host = blank_host(cluster, package)
    host.check("apt install /srv/*.deb")
    assert "its unit is stopped" in host.run("chronik-agent status").text
    host.write("/srv/key", server.path(KEY).read_text(), 0o600)
    host.check("set -e; cd /srv\n" + documented("docs/how-to/clients.md", "### As a service"))
    dig = f"nsenter --net=/proc/{host.init}/ns/net dig +short @127.0.0.1 -p 8600 chronik.internal"
    eventually(lambda: shell(dig).strip() == server.ip)

    host.check("cp /usr/share/doc/chronik-agent/examples/chronik.service /etc/systemd/system/")
    host.write("/srv/start", "#!/bin/sh\nexec chronik-agent exec -- true\n", 0o755)
    for name, command in (("script", "/srv/start"), ("copy", "/usr/local/bin/chronik-agent exec -- true")):
        unit = f"[Service]\nExecStart={command}\n[Install]\nWantedBy=multi-user.target\n"
        host.write(f"/etc/systemd/system/{name}.service", unit)
    host.check("systemctl enable copy")
    for unit in ("chronik", "script"):
        host.check(f"systemctl enable {unit}")
        assert_refused(host, "apt remove chronik-agent", f"could not start again: {unit}.service")
        host.check(f"systemctl disable {unit} && apt-get check")
    assert "warning: chronik.service" in host.check("apt remove chronik-agent 2>&1")
