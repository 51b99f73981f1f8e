"""What clients are told while agents restart, lose gossip and are replaced, in a fleet of web servers."""

import http.client
import json
import select
import signal
import socket
import threading
import time
from contextlib import closing

import pytest
from cluster import DOCUMENTED_SEEDS, documented
from hosts import consistently, eventually, network_namespace
from installation import on_each

GUIDE, HANDLERS = "docs/how-to/services.md", "docs/how-to/handlers.md"
NGINX = "nginx -e stderr -g 'daemon off; pid /run/nginx.pid;'"
HAPROXY_PORT, NGINX_PORT = 80, 81


@pytest.fixture
def cluster(new_cluster):
    cluster = new_cluster("etcd")
    cluster.agent_flags = ""
    return cluster


def add_host(cluster, heading, flags):
    command = documented(GUIDE, heading).strip().replace("host-1,host-2,host-3", f"'{DOCUMENTED_SEEDS}'")
    return cluster.add_host(f"{command} {flags}")


def add_nginx(host, settings):
    host.check("mkdir -p /var/lib/nginx /etc/nginx/conf.d")
    host.write("/etc/nginx/nginx.conf", f"error_log stderr; events {{}} http {{ access_log off; {settings} }}")
    host.commands["nginx"] = NGINX


def start_web_server(cluster, flags=""):
    host = add_host(cluster, "On each web server", flags)
    add_nginx(host, f"server {{ listen 8080; return 200 {host.name}; }}")
    return host.start("nginx", "agent")


def start_observer(cluster):
    return add_host(cluster, "run an observer", "--on 'servers-changed=cat >>/run/lists'").start()


def names(hosts):
    return {host.name for host in hosts}


def listed(observer, query="endpoint=web"):
    return {server["name"] for server in observer.api(f"/v1/servers?{query}")["servers"]}


def handled_lists(observer):
    events = map(json.loads, observer.check("cat /run/lists").splitlines())
    return [{server["name"] for server in event["servers"] if "web" in server["endpoints"]} for event in events]


def wait_for_list(observer, servers):
    eventually(lambda: handled_lists(observer)[-1:] == [names(servers)])


def block_gossip(host):
    host.drop("th dport 7946")
    host.drop("th dport 7946", "output")


def unblock_gossip(host):
    host.check("nft delete table ip faults")


def wait_for_live_agents(observer, count):
    eventually(lambda: len(observer.api("/v1/members?status=alive,suspect")["members"]) == count)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_services_stay_listed_while_their_agents_restart(cluster, number):
    servers = [start_web_server(cluster) for _ in range(2)]
    observer = start_observer(cluster)
    wait_for_list(observer, servers)
    before = handled_lists(observer)

    on_each(servers, lambda host: host.stop("agent", number=number))
    wait_for_live_agents(observer, 1)
    assert listed(observer) == names(servers)

    on_each(servers, lambda host: host.start())
    wait_for_live_agents(observer, 3)
    consistently(lambda: handled_lists(observer) == before, 2)

    survivor, retired = servers
    retired.stop("agent", number=number)
    wait_for_live_agents(observer, 2)
    retired.kill("nginx")
    eventually(lambda: listed(observer) == {survivor.name}, 30)


def test_announced_check_decides_while_the_agent_is_absent(cluster):
    steady, unattended = [start_web_server(cluster) for _ in range(2)]
    observer = start_observer(cluster)
    wait_for_list(observer, [steady, unattended])
    eventually(lambda: all(member["rtt_s"] for member in observer.api("/v1/members?role=server")["members"]))
    # After a crash, the service would go within seconds, because another host offers it.
    unattended.stop("agent")
    wait_for_live_agents(observer, 2)

    for status, expected in [(503, [steady]), (200, [steady, unattended])]:
        add_nginx(unattended, f"server {{ listen 8080; return {status}; }}")
        unattended.check("nginx -s reload")

        wait_for_list(observer, expected)


def test_server_without_a_check_sees_no_connection_while_its_agent_is_absent(cluster):
    database = start_web_server(cluster, "--endpoint db=:3306")
    observer = start_observer(cluster)
    wait_for_list(observer, [database])
    with open(f"/proc/{database.init}/ns/net") as file, network_namespace(file.fileno()):
        listener = socket.create_server(("", 3306))

    with listener:
        database.kill("agent")
        wait_for_live_agents(observer, 1)
        consistently(lambda: listed(observer, "endpoint=db") == {database.name}, 2)

        with_connections, _, _ = select.select([listener], [], [], 0)
        assert with_connections == []

    eventually(lambda: listed(observer, "endpoint=db") == set())


def test_survivor_of_a_pair_fails_over(cluster):
    handlers = "--on 'servers-changed=cat >>/run/lists' --on 'member-failed,user=cat >>/run/events'"
    survivor = start_web_server(cluster, handlers)
    other = start_web_server(cluster)
    wait_for_list(survivor, [survivor, other])

    other.network(up=False)

    wait_for_list(survivor, [survivor])
    eventually(lambda: "member-failed" in survivor.check("cat /run/events"))
    sent = survivor.run("chronik-agent event promote")
    assert sent.ok
    assert "no other member responds" in sent.stderr
    eventually(lambda: "promote" in survivor.check("cat /run/events"))


def test_leave_withdraws_a_working_service_until_the_next_start(cluster):
    staying, leaving = [start_web_server(cluster) for _ in range(2)]
    observer = start_observer(cluster)
    wait_for_list(observer, [staying, leaving])

    leaving.check("chronik-agent leave")
    eventually(lambda: listed(observer) == {staying.name}, 20)

    leaving.stop("agent")
    leaving.start()
    wait_for_list(observer, [staying, leaving])


def test_filters_and_templates_follow_failing_checks(cluster):
    blue, green = [start_web_server(cluster, f"--tag colour={colour}") for colour in ("blue", "green")]
    observer = start_observer(cluster)
    wait_for_list(observer, [blue, green])
    template = "chronik-agent servers --format template --template"
    observer.commands["watch"] = f"{template} '{{{{ endpoints.web }}}}' --watch"
    observer.start()

    assert observer.check(f"{template} '{{{{ name }}}}' --tag colour=blue --endpoint web") == f"{blue}\n"
    assert "undefined" in observer.run(f"{template} '{{{{ nmae }}}}' --watch").text

    blue.kill("nginx")
    green.kill("nginx")
    wait_for_list(observer, [])
    assert listed(observer) == set()
    assert observer.api("/v1/servers/prometheus?endpoint=web") == []

    green.start()
    eventually(lambda: observer.log("watch").endswith(f"--endpoint\n{green.ip}:8080\n\n"))
    assert observer.services["watch"].starts == 1


@pytest.mark.nightly
def test_agent_that_is_cut_off_says_so_and_notices_a_restarted_service(cluster):
    steady, restarting = [start_web_server(cluster) for _ in range(2)]
    observer = start_observer(cluster)
    wait_for_list(observer, [steady, restarting])

    block_gossip(observer)
    assert not observer.run("chronik-agent event deploy v2").ok
    eventually(lambda: "has lost contact" in observer.run("chronik-agent status").text, 15)
    wait_for_live_agents(observer, 1)

    restarting.stop("nginx")
    eventually(lambda: listed(observer) == {steady.name}, 30)
    restarting.start()
    eventually(lambda: listed(observer) == {steady.name, restarting.name}, 30)


@pytest.mark.nightly
def test_agent_that_is_cut_off_reports_nothing_as_absent(cluster):
    servers = [start_web_server(cluster) for _ in range(3)]
    observer = start_observer(cluster)
    wait_for_list(observer, servers)
    before = handled_lists(observer)

    block_gossip(observer)
    wait_for_live_agents(observer, 1)

    assert listed(observer) == names(servers)
    assert observer.api("/v1/servers")["stale"]
    assert not observer.api("/v1/members")["complete"]
    assert "SERVFAIL" in observer.check("dig @127.0.0.1 -p 8600 new.node.chronik.internal")
    assert len(observer.api("/v1/servers/prometheus?endpoint=web")) == len(servers)
    assert "503" in observer.run("curl -sSf '127.0.0.1:7947/v1/servers/prometheus?endpoint=web&tag=a=b'").text

    unblock_gossip(observer)
    observer.wait_for("/v1/members", complete=True)

    consistently(lambda: handled_lists(observer) == before, 3)


@pytest.mark.nightly
def test_services_of_members_that_are_cut_off_stay_listed_if_they_are_needed(cluster):
    first, second, third = servers = [start_web_server(cluster) for _ in range(3)]
    observer = start_observer(cluster)
    wait_for_list(observer, servers)

    block_gossip(first)
    eventually(lambda: listed(observer) == names([second, third]), 30)

    block_gossip(second)
    eventually(lambda: listed(observer) == names(servers), 30)
    consistently(lambda: listed(observer) == names(servers), 10)

    first.destroy()
    eventually(lambda: listed(observer) == names([third]), 60)


class Load:
    """Sends about 25 requests a second through one proxy, without retries."""

    def __init__(self, proxy, port):
        self.responders, self.failures, self.stopped = [], [], threading.Event()
        self.thread = threading.Thread(target=self.run, args=(proxy, port))
        self.thread.start()

    def run(self, proxy, port):
        with open(f"/proc/{proxy.init}/ns/net") as file, network_namespace(file.fileno()):
            while not self.stopped.wait(0.04):
                try:
                    self.responders.append(request(port))
                except (AssertionError, OSError, http.client.HTTPException) as error:
                    self.failures.append(f"{time.strftime('%X')} port {port}: {error!r}")

    def close(self):
        self.stopped.set()
        self.thread.join()


def request(port):
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=10)) as client:
        client.request("GET", "/")
        response = client.getresponse()
        assert response.status == 200
        return response.read().decode()


def check_traffic(loads, servers):
    """Waits until each proxy has used exactly `servers` in two rounds of new requests."""
    window = 2 * len(servers)
    starts = {load: len(load.responders) for load in loads}

    def check():
        for load, start in starts.items():
            assert len(load.responders) >= start + window
            assert set(load.responders[-window:]) == names(servers)

    eventually(check)
    for load in loads:
        assert load.failures == []


def start_proxies(cluster):
    proxy = add_host(cluster, "run an observer", "--on servers-changed=/etc/update-nginx")
    proxy.write("/etc/update-nginx", documented(HANDLERS, "## Keep a configuration file in step"), 0o755)
    add_nginx(proxy, "include /etc/nginx/conf.d/*.conf;")
    config = proxy.write("/etc/haproxy.cfg", documented(GUIDE, language="haproxy"))
    proxy.commands["haproxy"] = f"haproxy -db -n 100 -f {config}"
    proxy.start("nginx", "haproxy", "agent")

    eventually(lambda: proxy.check("test -e /etc/nginx/conf.d/upstream.conf"))
    site = documented(HANDLERS, language="nginx").replace("listen 80", f"listen {NGINX_PORT}")
    proxy.write("/etc/nginx/conf.d/site.conf", site)
    proxy.check("nginx -s reload")

    for port in (HAPROXY_PORT, NGINX_PORT):
        eventually(lambda port=port: proxy.check(f"curl -sSf 127.0.0.1:{port}"))
    return proxy


@pytest.mark.nightly
@pytest.mark.alone
def test_load_balancers_fail_no_request(cluster):
    servers = [start_web_server(cluster) for _ in range(40)]
    proxy = start_proxies(cluster)

    with closing(Load(proxy, HAPROXY_PORT)) as haproxy, closing(Load(proxy, NGINX_PORT)) as nginx:
        loads = [haproxy, nginx]
        check_traffic(loads, servers)

        # Every host is drained, powered off and replaced, a quarter at a time.
        for _ in range(4):
            retired, servers = servers[:10], servers[10:]
            on_each(retired, lambda host: host.check("chronik-agent drain"))
            for host in retired:
                host.destroy()
            servers += [start_web_server(cluster) for _ in retired]
            check_traffic(loads, servers)

        # From here on, no backend may go even briefly, so the file is never written again.
        upstream = proxy.path("/etc/nginx/conf.d/upstream.conf")
        written_at = upstream.stat().st_mtime_ns

        for number in (signal.SIGTERM, signal.SIGKILL):
            on_each([*servers, proxy], lambda host, number=number: host.stop("agent", number=number))
            for host in [proxy, *servers]:
                host.start()
            wait_for_live_agents(proxy, 41)
            check_traffic(loads, servers)
            assert upstream.stat().st_mtime_ns == written_at

        block_gossip(proxy)
        consistently(lambda: check_traffic(loads, servers), 120)
        unblock_gossip(proxy)
        wait_for_live_agents(proxy, 41)
        check_traffic(loads, servers)
        assert upstream.stat().st_mtime_ns == written_at

    print(f"{len(haproxy.responders)} requests through HAProxy, and {len(nginx.responders)} through nginx")
