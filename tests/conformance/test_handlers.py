"""docs/how-to/handlers.md and docs/how-to/from-serf.md."""

import re
import shlex
from pathlib import Path

import pytest
from booted_host import BootedHost
from cluster import documented
from hosts import REPO, consistently, eventually
from installation import CONFIG, install
from test_discovery_guide import replay
from test_readme import code_blocks
from test_rediscovery import alive, wait_until_met
from test_upgrade import released_agent

SERF_GUIDE = "docs/how-to/from-serf.md"
SCRIPT, PROXY, SITE, UNIT_SETTING, UNITS, LOGGER, LOGGED, DEPLOYER, DEPLOY = code_blocks("docs/how-to/handlers.md", 9)
WEB = "chronik-agent --retry-join host-1 --tag role=web --endpoint web=:8080 --endpoint-check web=tcp"


@pytest.fixture
def cluster(new_cluster):
    return new_cluster("etcd")


def start(cluster, command, flags=""):
    return cluster.add_host(f"{command.strip()} {flags}").start()


def start_web(cluster):
    host = cluster.add_host(WEB)
    host.write("/run/www/index.html", host.name)
    host.commands["web"] = "python3 -m http.server 8080 --directory /run/www"
    return host.start()


def lines(host, path="/var/log/releases"):
    return host.run(f"cat {path}").stdout.splitlines()


def wait_for_lines(hosts, expected, path="/var/log/releases"):
    def check():
        for host in hosts:
            assert lines(host, path) == expected, host

    eventually(check)


def deploy(host, payload):
    host.check(f"chronik-agent event deploy {shlex.quote(payload)}")


@pytest.mark.smoke
def test_member_and_user_events(cluster):
    variables = "CHRONIK_EVENT CHRONIK_SELF_NAME CHRONIK_TAG_MY_RACK CHRONIK_USER_EVENT"
    logger = start(cluster, LOGGER, f"--tag my-rack=r1 --on 'user=printenv {variables} >/run/variables'")
    start_web(cluster)

    replay(logger, LOGGED)
    as_serf = logger.check(f"tail -n 1 /var/log/members.json | {documented(SERF_GUIDE)}")
    assert as_serf == "host-2\t10.0.0.2\tweb\trole=web\n"

    deployer = start(cluster, DEPLOYER)
    replay(deployer, DEPLOY)
    wait_for_lines([logger], ["user", "host-1", "r1", "deploy"], "/run/variables")

    refused = deployer.run(f"chronik-agent event deploy {'x' * 513}")
    assert "the payload has 513 bytes, and the limit is 512" in refused.stderr


@pytest.mark.smoke
def test_serf_guide_names_existing_flags_commands_and_events(cluster):
    host = cluster.add_host("chronik-agent")
    sections = dict(section.split("\n", 1) for section in (REPO / SERF_GUIDE).read_text().split("\n## "))
    flags, commands, events = sections["Flags"], sections["Commands"], sections["Events"]

    def last_column(section):
        cells = re.findall(r"(?m)([^|]*)\|$", section)
        return re.findall("`(.*?)`", " ".join(cells))

    help_text = host.check("chronik-agent --help-all")
    for replacement in last_column(flags):
        if replacement.startswith("--"):
            assert replacement.split()[0] in re.findall("--[a-z-]+", help_text)
        else:
            host.check(f"chronik-agent {replacement} --help")

    for command in last_column(commands):
        host.check(f"chronik-agent {command} --help")

    host.check(f"chronik-agent --check --on {','.join(last_column(events))}=cat")


@pytest.mark.nightly
def test_nginx_follows_the_working_endpoints(cluster):
    first, second = start_web(cluster), start_web(cluster)
    start(cluster, "chronik-agent --retry-join host-1 --node-name '}; $(false)' --endpoint web=nowhere.invalid:80")
    proxy = cluster.add_host(PROXY)
    proxy.write("/run/update-nginx", SCRIPT, 0o755)
    proxy.edit("agent", "/usr/local/bin", "/run")
    proxy.write("/etc/nginx/sites-enabled/default", SITE)
    proxy.check("mkdir -p /var/log/nginx /var/lib/nginx")

    def backends():
        return {proxy.check("curl -sf localhost") for _ in range(8)}

    proxy.start()
    eventually(lambda: "update-nginx failed" in proxy.log("agent"))
    proxy.commands["nginx"] = "nginx -g 'daemon off;'"
    proxy.start()
    eventually(lambda: backends() == {first.name, second.name})
    eventually(lambda: proxy.run("test -e /etc/nginx/conf.d/upstream.loaded").ok)

    # The reload fails until after the last change, so only a repeated run can apply it.
    proxy.write("/etc/nginx/conf.d/broken.conf", "mistake;")
    third = start_web(cluster)
    eventually(lambda: third.ip in proxy.check("cat /etc/nginx/conf.d/upstream.conf"))
    consistently(lambda: backends() == {first.name, second.name}, 2)
    proxy.check("rm /etc/nginx/conf.d/broken.conf")
    eventually(lambda: backends() == {first.name, second.name, third.name})

    for host in (first, second, third):
        host.kill("web")
    empty = ["upstream web {", "    server 127.0.0.1:1 down fail_timeout=2s;", "}"]
    wait_for_lines([proxy], empty, "/etc/nginx/conf.d/upstream.conf")
    proxy.check("nginx -t")


@pytest.mark.nightly
def test_systemd_runs_the_script_until_it_has_the_latest_list(package, new_cluster):
    cluster = new_cluster("etcd")
    start_web(cluster)
    proxy = BootedHost(cluster)
    install(proxy, package)
    proxy.write(CONFIG, f'retry-join = ["host-1"]\nrole = "observer"\n{UNIT_SETTING}')
    proxy.write("/usr/local/bin/update-nginx", "#!/bin/sh\nsleep 3; test -e /run/works && cat >/etc/applied", 0o755)

    proxy.check(f"systemctl restart chronik-agent\n{UNITS}")
    eventually(lambda: "FAILURE" in proxy.check("journalctl -u update-nginx"))
    proxy.check("touch /run/works")
    eventually(lambda: "10.0.0.1:8080" in proxy.check("cat /etc/applied"))

    later = start_web(cluster)
    eventually(lambda: f"{later.ip}:8080" in proxy.check("cat /etc/applied"))


@pytest.mark.nightly
def test_absent_members_get_each_event_once_and_a_new_one_none(cluster):
    (faketime,) = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    shifted = f"env LD_PRELOAD={faketime} DONT_FAKE_MONOTONIC=1 FAKETIME="
    # Any open port shows the member that is cut off that it has lost only gossip.
    open_port = "--metrics 0.0.0.0:7948 --endpoint metrics=:7948"
    steady = start(cluster, DEPLOYER, f"{open_port} --on 'member-updated=cat >>/run/noise'")
    sender = start(cluster, f"{shifted}+2h {DEPLOYER}")
    restarted = start(cluster, f"{shifted}+5h {DEPLOYER}")
    cut_off = start(cluster, DEPLOYER, "--on 'member-failed=cat >>/run/noise'")
    wait_until_met(cluster.hosts)
    payloads = ["v1", "$(false) \\n 'é\"", "x" * 512]
    deploy(sender, payloads[0])
    wait_for_lines(cluster.hosts, payloads[:1])

    cut_off.drop("th dport 7946")
    cut_off.drop("th dport 7946", "output")
    eventually(lambda: alive(cut_off) == {cut_off.name})
    assert "no contact" in cut_off.run("chronik-agent event deploy lost").stderr
    restarted.kill()
    deploy(sender, payloads[1])
    sender.kill()
    sender.start()
    eventually(lambda: steady.name in alive(sender))
    deploy(sender, payloads[2])
    sender.stop()

    new = start(cluster, f"{shifted}-3h {DEPLOYER}")
    restarted.start()
    wait_until_met([steady, restarted, new])
    cut_off.check("nft delete table ip faults")
    wait_for_lines([steady, sender, restarted, cut_off], payloads)

    cut_off.wait_for("/v1/members", complete=True)
    sender.start()
    wait_until_met(cluster.hosts)
    new.check("chronik-agent event other ignored")
    deploy(new, "v4")
    wait_for_lines([steady, sender, restarted, cut_off], [*payloads, "v4"])
    assert lines(new) == ["v4"]
    assert lines(steady, "/run/noise") == []
    assert lines(cut_off, "/run/noise") == []


@pytest.mark.nightly
def test_waiting_event_survives_a_crash(cluster):
    host = start(cluster, DEPLOYER.replace("releases", "releases; sleep 25"))
    wait_until_met([host])
    deploy(host, "running")
    deploy(host, "waiting")

    host.kill()
    assert lines(host) == ["running"]
    host.start()

    wait_for_lines([host], ["running", "waiting"])


@pytest.mark.nightly
def test_released_agent_passes_events_on(cluster):
    relay = cluster.add_host("chronik-agent")
    relay.install_agent(released_agent())
    relay.start()
    sender, receiver = start(cluster, DEPLOYER), start(cluster, DEPLOYER)
    wait_until_met(cluster.hosts)

    receiver.stop()
    deploy(sender, "v2")
    sender.stop()
    receiver.start()

    wait_for_lines([receiver], ["v2"])
