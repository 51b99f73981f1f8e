"""The manual's calls of curl in its oldest supported version, and the recipes that reach the API from outside."""

import json
import re
import shutil
import uuid
from pathlib import Path

import pytest
from booted_host import BootedHost
from cluster import DOCUMENTED_SEEDS, documented
from hosts import REPO, consistently, eventually
from installation import CONFIG, install

NETWORK, MAINTENANCE = "docs/how-to/network.md", "docs/how-to/maintenance.md"
# Makes curl print each response's status, and end the streams.
CURLRC = 'no-progress-meter\nwrite-out = "%{stderr}\\nstatus %{http_code}\\n"\nmax-time = 10\n'


@pytest.fixture
def cluster(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = ""
    return cluster


@pytest.fixture(params=["oldest", "system"])
def curl(request):
    return request.getfixturevalue("oldest_curl") if request.param == "oldest" else Path(shutil.which("curl"))


@pytest.fixture(params=["ipv6", "no-ipv6"])
def host(request, curl, cluster):
    """A host for a cluster of one. `localhost` has both addresses even without IPv6, as in a container."""
    host = cluster.add_host("chronik-agent --bootstrap-expect 1 --endpoint kafka=:9092")
    (host.dir / "bin/curl").symlink_to(curl)
    host.check("echo ::1 localhost >>/etc/hosts")
    host.check(f"echo {int(request.param == 'no-ipv6')} >/proc/sys/net/ipv6/conf/all/disable_ipv6")
    return host


def local_calls():
    """Returns every command in the manual that starts with curl and calls the local agent."""
    pages = [REPO / "README.md", *(it for top in ("docs", "examples", "deploy") for it in (REPO / top).rglob("*.md"))]
    calls = (call for page in pages for call in re.findall(r"(?m)^(?:\$ )?(curl (?:.*\\\n)*.*)", page.read_text()))
    return sorted({call for call in calls if re.search(r"(localhost|127\.0\.0\.1):7947", call)})


@pytest.mark.nightly
def test_agent_understands_every_call_of_curl(host):
    """Other tests compare the responses with the manual. Here, the agent may refuse a call because of its state."""
    host.write(f"{host.env['HOME']}/.curlrc", CURLRC)
    other = host.cluster.add_host("chronik-agent --retry-join host-1 --role observer").start()
    placeholders = {
        "ADDR": other.ip,
        "NODE_ID": eventually(lambda: other.api("/v1/self"))["id"],
        "CLUSTER_ID": str(uuid.uuid4()),
        "NEW_KEY": host.cluster.key.strip(),
        "NEW_ID": "0000000a",
        "OLD_ID": "0000000b",
    }
    calls = local_calls()
    assert len(calls) > 50, "the manual's calls were not found"
    failures = []

    for call in calls:
        host.start()
        eventually(lambda: len(host.api("/v1/members?status=alive")["members"]) == 2)
        result = host.run(re.sub("|".join(placeholders), lambda name: placeholders[name[0]], call))
        if not re.search(r"(?m)^status (2..|409|503)$", result.stderr):
            failures.append(f"{call}\n{result.text}")
        if "/v1/leave" in call:
            host.stop()

    assert not failures, "\n".join(failures)


def test_commands_that_wait_may_start_before_the_agent(host):
    host.check("mkdir /var/lib/my-server")
    host.commands["peers"] = documented("README.md", "Create an empty data directory")
    host.commands["loop"] = documented("docs/how-to/discovery.md", "## Watch for changes")
    host.start("peers", "loop")
    consistently(lambda: all(it.process.poll() is None for it in host.services.values()), 3)

    host.start("agent")

    eventually(lambda: '"create":true' in host.log("peers"))
    eventually(lambda: '["host-1"]' in host.log("loop"))
    assert [it.starts for it in host.services.values()] == [1, 1, 1]


def test_report_before_each_start_gets_a_decision(host):
    guide = "docs/how-to/integrate.md"
    host.commands["agent"] = documented(guide).replace("--bootstrap-expect 3", "--bootstrap-expect 1")
    host.edit("agent", f'--retry-join "{DOCUMENTED_SEEDS}"', "")

    host.start()

    eventually(lambda: json.loads(host.check(documented(guide, "### Before each start")))["decision"] == "bootstrap")


def test_token_admits_another_host(cluster):
    create, agent = documented(NETWORK, "To serve them on the network").splitlines()
    with_curl, with_command = documented(NETWORK, "then asks for the token").splitlines()
    server, client = cluster.add_host(f"cd && {agent}"), cluster.add_host()
    server.check(f"cd && {create}")
    client.write("/run/token", server.check("cat ~/token"), 0o600)

    server.start()

    members = json.loads(eventually(lambda: client.check(f"cd /run && {with_curl}")))["members"]
    assert [it["name"] for it in members] == [server.name]
    assert server.name in client.check(f"cd /run && {with_command}")
    client.write("/run/token", "0" * 64, 0o600)
    assert json.loads(client.check(f"cd /run && {with_curl}"))["status"] == 401


@pytest.mark.nightly
@pytest.mark.needs("ssh")
def test_ssh_tunnel_reaches_the_api_and_the_status_page(package, cluster):
    server, client = BootedHost(cluster), cluster.add_host()
    install(server, package)
    server.write(CONFIG, "")
    server.check("systemctl start chronik-agent")
    key = client.check("ssh-keygen -q -t ed25519 -N '' -f /run/key && cat /run/key.pub")
    server.write("/root/.ssh/authorized_keys", key, 0o600)
    settings = "IdentityFile /run/key\nUserKnownHostsFile /run/known\nStrictHostKeyChecking accept-new\n"
    client.write("/etc/ssh/ssh_config", settings)
    client.commands = {"tunnel": documented(NETWORK, "## Access from another host").replace("HOST", server.name)}

    client.start()

    assert [it["name"] for it in eventually(lambda: client.api("/v1/members"))["members"]] == [server.name]
    assert "<html" in client.check("curl -fsS http://127.0.0.1:7947/ui")


@pytest.mark.nightly
def test_printed_url_lets_a_fleet_lock_client_in(cluster):
    cluster.agent_flags = "--http-token-file /etc/chronik-agent/token"
    for _ in range(3):
        host = cluster.add_host()
        host.write("/etc/chronik-agent/token", cluster.key, 0o600)
    cluster.bootstrap()
    calls = documented(MAINTENANCE, "## Over HTTP").splitlines()
    assert all("error: 401" in host.run(call).stderr for call in calls)

    url = host.check(documented(MAINTENANCE, "the URL needs a password")).strip()

    for call in calls:
        eventually(lambda call=call: host.check(call.replace("http://127.0.0.1:7947/", url)))


def test_prometheus_loads_the_alerts_and_scrapes_the_agents(cluster):
    hosts = [cluster.add_host("chronik-agent --retry-join host-1 --metrics 0.0.0.0:7948").start() for _ in range(4)]
    rules = (REPO / "deploy/prometheus/alerts.yaml").read_text()
    monitor = cluster.add_host()
    monitor.write("/run/alerts.yaml", rules)
    settings = documented("docs/how-to/install.md", "### Install the alerts", "yaml")
    config = monitor.write("/run/prometheus.yml", "global: {scrape_interval: 1s}\n" + settings)
    monitor.commands = {"prometheus": f"prometheus --config.file {config} --storage.tsdb.path /var/lib/prometheus"}

    monitor.start()

    def ask(path):
        return json.loads(monitor.check(f"curl -fsS 127.0.0.1:9090/api/v1/{path}"))["data"]

    def scraped():
        targets = ask("targets")["activeTargets"]
        return {(it["labels"]["job"], it["labels"]["instance"]) for it in targets if it["health"] == "up"}

    (job,) = set(re.findall(r'job="([^"]+)"', rules))
    eventually(lambda: scraped() == {(job, f"{host}:7948") for host in hosts})
    loaded = [rule["name"] for group in ask("rules")["groups"] for rule in group["rules"]]
    assert sorted(loaded) == sorted(re.findall(r"- alert: (\w+)", rules))
