"""Automatic TLS, and the expiry of any certificate."""

import json
import ssl
import time
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

import pytest
from cluster import documented
from connected_client import COMPACTED
from hosts import AGENT, consistently, eventually, shell

NIGHTLY = pytest.mark.nightly
PAGE, CA = "docs/how-to/tls.md", "/etc/chronik-agent/ca.pem"
CERTIFICATE = "/var/lib/etcd/.chronik-tls.crt"
VERSIONS = ["current", pytest.param("system", marks=NIGHTLY)]


def tls(cluster, command, file="ca.pem"):
    shell(f"{AGENT} tls {command} --ca-file {cluster.dir / file}")


def install_ca(host, file="ca.pem"):
    host.write(CA, (host.cluster.dir / file).read_text(), 0o600)
    return host


def move_client(cluster, name="app"):
    """Gives the test's client a new certificate, and returns its flags for curl."""
    out = cluster.dir / name
    tls(cluster, f"issue {name} --out {out}")
    flags = f"--cacert {out}/ca.crt --cert {out}/{name}.crt --key {out}/{name}.key"
    cluster.kind.scheme, cluster.kind.client_flags = "https", flags
    return flags


def add_host(cluster, heading="Then run on each host"):
    return install_ca(cluster.add_host(documented(PAGE, heading)))


def start(cluster, flags="--tls-lifetime 30s"):
    cluster.agent_flags = flags
    if not (cluster.dir / "ca.pem").exists():
        tls(cluster, "init")
    for _ in range(3):
        add_host(cluster)
    move_client(cluster)
    return cluster.bootstrap()


def answers(host, port, flags=None):
    return host.run(f"curl -sSf -m 20 {flags or ''} {'https' if flags else 'http'}://{host.ip}:{port}/version").ok


def restart(host, *services):
    host.stop(*services)
    host.start()
    eventually(lambda: host.check("chronik-agent health --for caught-up") and host.health() == "healthy")


def wait_for_problem(host, text):
    def check():
        problems = host.api("/v1/status")["problems"]
        assert any(text in it["message"] for it in problems), problems

    eventually(check)


def wait_until_secure(cluster):
    def check(host):
        assert not [it for it in host.problems().items() if it[0].startswith(("tls_", "certificate_", "secrets_"))]
        assert not any(answers(host, port, flags) for port in (2379, 2380) for flags in (None, "-k"))
        assert answers(host, 2379, cluster.kind.client_flags) and not answers(host, 2380, cluster.kind.client_flags)

    eventually(lambda: [check(host) for host in cluster.hosts])


def change_agents_password(cluster):
    (cluster.dir / "password").write_text("rotated\n")
    cluster.kind.etcdctl(cluster.hosts[0], f"user passwd root --interactive=false <{cluster.dir}/password")
    for host in cluster.hosts:
        host.write("/etc/chronik-agent/secret", "root:rotated\n", 0o600)


def expiry(host, role="server"):
    return host.metric(f'chronik_agent_certificate_expiry_timestamp_seconds{{certificate="{role}"')


def test_commands_of_the_reference_admit_no_one_without_a_certificate(new_cluster):
    cluster = new_cluster("etcd")
    tls(cluster, "init")
    for _ in range(3):
        install_ca(cluster.add_host(documented("docs/servers/etcd.md")))
    move_client(cluster)
    cluster.bootstrap()
    wait_until_secure(cluster)
    cluster.start_writer().verify()


@pytest.mark.parametrize("version", VERSIONS)
def test_ca_is_rotated_under_writes(new_cluster, version):
    cluster = new_cluster("etcd", version)
    cluster.kind.expect_users()
    hosts = start(cluster, "")
    client = cluster.connect_client()
    writer = cluster.start_writer()
    assert hosts[0].check("cd; set -e\n" + documented("docs/how-to/clients.md", "## Connect a client")).endswith("OK\n")
    tls(cluster, "rotate")
    for host in hosts:
        install_ca(host)
    eventually(lambda: all(host.path(CERTIFICATE).read_text().count("BEGIN") == 2 for host in hosts))
    client.check()

    # The connected client's files are replaced in place.
    shell(f"cp -r {cluster.dir}/app {cluster.dir}/old")
    old = cluster.kind.client_flags.replace("/app/", "/old/")
    new = move_client(cluster)
    assert all(answers(host, 2379, flags) for host in hosts for flags in (old, new))

    change_agents_password(cluster)
    client.check()

    tls(cluster, "retire")
    for host in hosts:
        if host is hosts[-1]:
            for other in hosts:
                wait_for_problem(other, f"the secrets of {host} differ from those of host-1, host-2: the CA is")
        wait_for_problem(install_ca(host), f"{host} still trusts a retired CA")
        restart(host, "server")
        writer.wait_for_progress()
        assert not answers(host, 2379, old)
    wait_until_secure(cluster)
    writer.verify()
    assert COMPACTED not in client.check()


def test_client_that_restarts_as_advised_survives_a_second_rotation(new_cluster):
    cluster = new_cluster("etcd")
    cluster.kind.expect_users()
    hosts = start(cluster, "")
    client = cluster.connect_client()

    for _ in range(2):
        tls(cluster, "rotate")
        for host in hosts:
            install_ca(host)
        eventually(lambda: all(host.path(CERTIFICATE).read_text().count("BEGIN") == 2 for host in hosts))
        move_client(cluster)

        advice = shell(f"{AGENT} tls retire --ca-file {cluster.dir}/ca.pem")
        for host in hosts:
            wait_for_problem(install_ca(host), f"{host} still trusts a retired CA")
            restart(host, "server")
        client.check()

        assert "restart every client" in advice
        move_client(cluster)
        client.restart()


@NIGHTLY
def test_renewal_outlasts_a_stopped_agent_a_wrong_file_and_a_host_that_was_off(new_cluster):
    cluster = new_cluster("etcd")
    mistaken, unattended, off = start(cluster)
    writer = cluster.start_writer()
    off.stop()
    unattended.stop("agent")
    tls(cluster, "init", "other.pem")
    wait_for_problem(install_ca(mistaken, "other.pem"), "its running server has another CA")
    consistently(lambda: all(answers(it, 2379, cluster.kind.client_flags) for it in (mistaken, unattended)), 35)
    assert expiry(mistaken) > time.time() and expiry(mistaken, "agent") > time.time()
    unattended.start()
    off.change_address("10.0.0.40")
    cluster.wait_for_voters()
    install_ca(mistaken)
    wait_until_secure(cluster)
    writer.verify()


@NIGHTLY
def test_unrelated_ca_cuts_off_only_a_server_without_a_certificate(new_cluster):
    cluster = new_cluster("etcd")
    mistaken, other, _ = start(cluster, "")
    writer = cluster.start_writer()
    tls(cluster, "init", "other.pem")
    restart(install_ca(mistaken, "other.pem"))
    wait_for_problem(other, "its running server has another CA")
    mistaken.stop("server")
    mistaken.check(f"rm {CERTIFICATE}")
    mistaken.start()
    wait_for_problem(other, "have different CAs")
    restart(install_ca(mistaken), "server")
    wait_until_secure(cluster)
    writer.verify()


@NIGHTLY
def test_host_returns_after_the_others_have_dropped_its_ca(new_cluster):
    cluster = new_cluster("etcd")
    *others, off = start(cluster, "")
    old = cluster.kind.client_flags
    off.stop()
    for step in ("rotate", "retire"):
        tls(cluster, step)
        for host in others:
            install_ca(host)
        eventually(lambda: all(host.path(CERTIFICATE).read_text().count("BEGIN") == 2 for host in others))
    move_client(cluster, "new")
    for host in others:
        host.stop("server")
        host.start()
    writer = cluster.start_writer()
    off.start()
    wait_for_problem(off, f"the secrets of {off} differ")
    install_ca(off)
    cluster.wait_for_voters()
    restart(off, "server")
    wait_until_secure(cluster)
    assert not any(answers(host, 2379, f"-k {old}") for host in cluster.hosts)
    writer.verify()


@NIGHTLY
def test_separate_rotation_on_each_host_cuts_off_none(new_cluster):
    cluster = new_cluster("etcd")
    first, *others = start(cluster)
    for host in cluster.hosts:
        host.check("chronik-agent tls rotate && chronik-agent tls retire")
    wait_for_problem(first, "have different CAs")
    restart(first, "server")
    (cluster.dir / "ca.pem").write_text(first.path(CA).read_text())
    for host in others:
        install_ca(host)
    move_client(cluster)
    for host in cluster.hosts:
        wait_for_problem(host, f"{host} still trusts a retired CA")
        restart(host, "server")
    wait_until_secure(cluster)


@pytest.mark.parametrize("version", ["current", "system"])
@NIGHTLY
def test_plain_cluster_moves_to_tls_under_writes(new_cluster, version):
    cluster = new_cluster("etcd", version)
    cluster.agent_flags, cluster.restart_always = "--voters 3", True
    voters = cluster.bootstrap()
    spare, writer = cluster.add_spare(), cluster.start_writer()
    tls(cluster, "init")
    for host in cluster.hosts:
        # The first host skips a step, and must keep the peer port that the others can reach.
        install_ca(host).commands["agent"] += f" --tls-ca-file {CA} --tls-allow-plain={host is not voters[0]}"
        restart(host)
        writer.wait_for_progress()
        assert answers(host, 2380) and answers(host, 2379) == (host is not voters[0])
    wait_for_problem(spare, "the peer port of host-1 has no TLS")
    move_client(cluster)
    for host in cluster.hosts:
        host.commands["agent"] = host.commands["agent"].replace(" --tls-allow-plain=True", "")
        restart(host)
        writer.wait_for_progress()
    wait_for_problem(spare, "a spare cannot change its URL")
    spare.stop("server")
    spare.check("mv /var/lib/etcd/member /var/lib/etcd/member.plain")
    spare.start()
    wait_until_secure(cluster)
    members = json.loads(cluster.kind.etcdctl(voters[0], "member list -w json"))["members"]
    assert sorted(it["peerURLs"][0] for it in members) == [f"https://{it.ip}:2380" for it in cluster.hosts]
    spare.destroy()
    writer.verify()


@NIGHTLY
def test_plain_clients_and_a_separate_http_port_are_refused(new_cluster):
    cluster = new_cluster("etcd")
    cluster.size, cluster.agent_flags = 1, "--tls-allow-plain"
    tls(cluster, "init")
    host = add_host(cluster)
    host.edit("agent", f'--retry-join "provider=file path={cluster.dir}/seeds"', "")
    host.start("agent")
    refused = host.run(host.commands["server"] + " --listen-client-http-urls http://0.0.0.0:2381")
    assert not refused.ok and "listen-client-http-urls" in refused.text and "no plain gRPC" in refused.text
    cluster.bootstrap()


@NIGHTLY
def test_host_is_replaced_while_peer_schemes_are_mixed(new_cluster):
    cluster = new_cluster("etcd")
    switched, plain, lost = start(cluster, "--replace-failed 20s --tls-allow-plain")
    writer = cluster.start_writer()
    switched.edit("agent", " --tls-allow-plain", "")
    restart(switched)
    assert answers(plain, 2380) and not answers(switched, 2380)
    lost.destroy()
    add_host(cluster).start()
    cluster.wait_for_voters()
    writer.verify()


@NIGHTLY
def test_own_intermediate_ca_with_users_and_a_lost_ca_file(new_cluster):
    cluster = new_cluster("etcd")
    new = "openssl req -x509 -days 2 -nodes -newkey rsa:2048"
    shell(
        f"cd {cluster.dir} && {new} -subj /CN=root -keyout root.key -out root.crt && "
        f"{new} -subj /C=DE/O=Example/CN=etcd -CA root.crt -CAkey root.key -keyout own.key -out ca.pem && "
        "openssl rsa -traditional -in own.key >>ca.pem && chmod 600 ca.pem"
    )
    host, *_ = start(cluster, "--tls-lifetime 1h")
    app = cluster.dir / "app"
    issue = f"{AGENT} tls issue app --ca-file {cluster.dir}/ca.pem --out {app}"
    assert "up to the root" in shell(issue)
    assert "up to the root" not in shell(f"cat {cluster.dir}/root.crt >>{app}/ca.crt && {issue}")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(app / "ca.crt")
    context.load_cert_chain(app / "app.crt", app / "app.key")
    build_opener(ProxyHandler({}), HTTPSHandler(context=context)).open(f"https://{host.ip}:2379/version").close()
    move_client(cluster, "root")
    for user in ("root", "chronik-agent"):
        cluster.kind.etcdctl(host, f"user add {user} --no-password")
        cluster.kind.etcdctl(host, f"user grant-role {user} root")
    cluster.kind.etcdctl(host, "auth enable")
    host.check(f"rm {CA}")
    restart(host)
    wait_for_problem(host, "cannot load --tls-ca-file")
    install_ca(host).lose_disk()
    cluster.wait_for_voters()
    wait_until_secure(cluster)


@NIGHTLY
def test_other_server_reloads_its_certificate(new_cluster):
    cluster = new_cluster("nats")
    cluster.agent_flags = "--tls-lifetime 30s"
    tls(cluster, "init")
    for _ in range(3):
        host = add_host(cluster, "## Other servers")
        host.write("/etc/nats/nats.conf", documented(PAGE, "## Other servers", "text"))
        host.start()
    cluster.wait_for_voters()
    start_time = time.time()
    eventually(lambda: all(expiry(it) > start_time + 60 for it in cluster.hosts))
    cluster.wait_for_voters()


@NIGHTLY
def test_expiry_of_a_users_peer_certificate_is_reported_on_every_host(new_cluster):
    cluster = new_cluster("etcd", secure=True)
    host = cluster.add_host()
    original = host.path("/etc/etcd/peer.pem").read_text()
    ca = f"-CA {cluster.dir}/peer-ca.pem -CAkey {cluster.dir}/peer-ca.key"
    request = "openssl req -new -subj /CN=peer -key /etc/etcd/peer.key"
    host.write("/etc/etcd/peer.pem", host.check(f"{request} | openssl x509 -req -days 0 {ca}"))
    for it in (host, cluster.add_host(), cluster.add_host()):
        it.start()
    for it in cluster.hosts:
        wait_for_problem(it, "the peer certificate of host-1 (CN=peer) expired at")
    assert 0 < expiry(host, "peer") < time.time() < expiry(host, "ca")
    host.write("/etc/etcd/peer.pem", original)
    cluster.wait_for_voters()
    eventually(lambda: all("certificate_expired" not in it.problems() for it in cluster.hosts))
