"""docs/how-to/services.md, and the startup probe: what a host tells the others about its service."""

import json

import pytest
from aws_double import REGION, SPEC, Group, serve_aws
from cluster import documented
from hosts import consistently, eventually
from test_discovery_guide import replay

GUIDE = "docs/how-to/services.md"
WEB = "--endpoint web=:8080"
SLOW_VIRTUAL_HOST = """
import http.server, time

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(3)
        self.send_response(200 if self.headers["Host"] == "www.example.com" else 400)
        self.end_headers()

http.server.ThreadingHTTPServer(("", 8081), Handler).serve_forever()
"""


@pytest.fixture
def cluster(new_cluster):
    return new_cluster("etcd")


def start(cluster, flags=""):
    return cluster.add_host(f"chronik-agent --retry-join host-1 {flags}").start()


def member(viewer, host):
    found = [it for it in viewer.api("/v1/members?status=alive")["members"] if it["name"] == host.name]
    assert found
    return found[0]


def dig(host, name, kind="A"):
    return host.check(f"dig +short @127.0.0.1 -p 8600 {name}.chronik.internal {kind}").splitlines()


@pytest.mark.parametrize(
    "flags",
    [
        pytest.param(f"{WEB} --endpoint-check web=http:/", id="checked"),
        pytest.param(WEB, id="unchecked", marks=pytest.mark.nightly),
        pytest.param("", id="no-endpoint", marks=pytest.mark.nightly),
    ],
)
def test_drained_host_is_in_no_answer_while_its_agent_restarts(cluster, flags):
    proxy = start(cluster, "--dns 127.0.0.1:8600 --on 'servers-changed=cat >>/run/lists'")
    web = start(cluster, flags)
    web.commands["web"] = "python3 -m http.server 8080 --directory /run"
    web.start("web")
    eventually(lambda: web.ip in dig(proxy, "members"))

    def is_unlisted():
        assert dig(proxy, "members") == [proxy.ip]
        assert dig(proxy, "_web._tcp.members", "SRV") == []
        assert dig(proxy, "web.service") == []
        assert web.name not in json.dumps(proxy.api("/v1/servers"))

    replay(web, documented(GUIDE, "## Drain a host", "console"))

    is_unlisted()
    assert member(proxy, web)["draining"]
    assert dig(proxy, f"{web}.node") == [web.ip]

    proxy.write("/run/lists", "")
    web.stop("agent")
    is_unlisted()
    web.start("agent")

    consistently(is_unlisted, 3)
    assert web.name not in proxy.check("cat /run/lists")

    web.check("chronik-agent drain --cancel")

    eventually(lambda: web.ip in dig(proxy, "members"))
    eventually(lambda: web.name in proxy.check("cat /run/lists"))


@pytest.mark.nightly
def test_drain_without_contact_does_not_report_success(cluster):
    proxy = start(cluster)
    web = start(cluster)
    eventually(lambda: member(web, proxy))
    web.drop(f"ip saddr {proxy.ip}")
    web.drop(f"ip daddr {proxy.ip}", "output")

    result = web.run("chronik-agent drain --timeout 1s")

    assert result.returncode == 3, result.text
    assert "no contact" in result.text

    web.check("nft flush ruleset")
    web.check("chronik-agent drain")

    assert member(proxy, web)["draining"]


def test_http_check_takes_a_name_a_port_and_a_timeout(cluster):
    options = {
        "web": "port=8081 server_name=www.example.com timeout=10s",
        "no-name": "port=8081 timeout=10s",
        "no-port": "server_name=www.example.com timeout=10s",
        "no-time": "port=8081 server_name=www.example.com",
    }
    flags = [f"--endpoint {name}=:8080 --endpoint-check '{name}=http:/ {text}'" for name, text in options.items()]
    web = cluster.add_host(f"chronik-agent --dns 127.0.0.1:8600 {' '.join(flags)}")
    web.commands["web"] = f"python3 {web.write('/run/slow.py', SLOW_VIRTUAL_HOST)}"

    web.start("web", "agent")

    eventually(lambda: dig(web, "web.service") == [web.ip])
    assert member(web, web)["checks"] == dict.fromkeys(options, "failing") | {"web": "passing"}
    assert dig(web, "web.service", "SRV")[0].startswith("0 1 8080 ")
    assert dig(web, "no-name.service") == []


def test_check_of_a_copy_needs_this_hosts_own_server(cluster):
    # This is only the seed, because `add_host` takes its address in a command for that of the new host.
    start(cluster)
    other, unlisted = start(cluster), cluster.add_host()
    checks = {
        "own": (":8080", "copy=true"),
        "plain": (f"{other.ip}:8080", ""),
        "shared": (f"{unlisted.ip}:8080", "copy=true"),
        "member": (":8080", f"address={other.ip}:8080 copy=true"),
        "container": (":8080", f"address={unlisted.ip}:8080 copy=true"),
    }
    flags = [f"--endpoint {name}={addr} --endpoint-check '{name}=tcp {text}'" for name, (addr, text) in checks.items()]
    host = start(cluster, " ".join(flags))
    eventually(lambda: member(host, other))

    for each in (other, unlisted, host):
        each.commands["web"] = "python3 -m http.server 8080 --directory /run"
        each.start("web")

    expected = dict.fromkeys(checks, "passing") | {"shared": "failing", "member": "failing"}
    eventually(lambda: member(host, host)["checks"] == expected)
    consistently(lambda: member(host, host)["checks"] == expected, 5)


def test_https_check_verifies_the_ca_and_the_name(cluster):
    options = {
        "unverified": "",
        "verified": "ca_file=/run/ca.pem server_name=www.example.com",
        "no-name": "ca_file=/run/ca.pem",
        "other-name": "ca_file=/run/ca.pem server_name=api.example.com",
        "other-ca": "ca_file=/run/other.pem server_name=www.example.com",
        "no-file": "ca_file=/run/missing.pem",
    }
    flags = [f"--endpoint {name}=:8443 --endpoint-check '{name}=https:/ {text}'" for name, text in options.items()]
    web = cluster.add_host(f"chronik-agent {' '.join(flags)}")
    issue = "cd /run && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for ca in ("ca", "other"):
        web.check(f"{issue} -subj /CN={ca} -keyout {ca}.key -out {ca}.pem")
    extensions = "-addext subjectAltName=DNS:www.example.com -addext basicConstraints=CA:FALSE"
    web.check(f"{issue} -subj /CN=web -keyout web.key -out web.pem -CA ca.pem -CAkey ca.key {extensions}")
    web.commands["web"] = "openssl s_server -www -accept 8443 -cert /run/web.pem -key /run/web.key"

    preflight = web.run(f"{web.commands['agent']} --check")
    web.start("web", "agent")

    assert "no-file: ca_file /run/missing.pem" in preflight.text
    for reason in ("UnknownIssuer", "api.example.com", "/run/missing.pem: "):
        eventually(lambda reason=reason: reason in web.log("agent"))
    expected = dict.fromkeys(options, "failing") | {"unverified": "passing", "verified": "passing"}
    eventually(lambda: member(web, web)["checks"] == expected)


def test_cloud_tags_are_copied_and_outlast_an_outage(cluster):
    with serve_aws() as aws:
        group = Group(aws, cluster)
        web = group.launch()
        instance = [group.instance_ids[web]]
        cloud = {"env": "prod", "role": "web", "acme:team": "Shop & Pay", "private": "x"}
        group.ec2.create_tags(Resources=instance, Tags=[{"Key": key, "Value": value} for key, value in cloud.items()])
        web.commands = {"agent": documented(GUIDE, "## Copy tags from AWS").strip() + " --tag role=canary"}

        def tags():
            own = member(web, web)["tags"]
            return {key: value for key, value in own.items() if key != "zone" and not key.startswith("chronik.")}

        web.start()

        eventually(lambda: tags() == {"env": "prod", "role": "canary", "team": "Shop & Pay"})
        assert aws.actions() == {"ec2:DescribeInstances"}

        group.ec2.delete_tags(Resources=instance, Tags=[{"Key": "acme:team"}])
        web.check("chronik-agent config reload")

        eventually(lambda: tags() == {"env": "prod", "role": "canary"})

        web.stop()
        aws.throttled["DescribeInstances"] = 1000
        web.start()

        eventually(lambda: tags() == {"env": "prod", "role": "canary"})

        web.stop()
        web.commands = {"agent": f"chronik-agent --retry-join '{SPEC}'"}
        web.start()

        eventually(lambda: web.api("/v1/self"))
        consistently(lambda: tags() == {}, 2)


def test_zone_and_region_outlast_an_outage_until_a_provider_corrects_them(cluster):
    on_aws = f"--retry-join '{SPEC}'"
    real = (f"{REGION}a", REGION)

    with serve_aws() as aws:
        web = Group(aws, cluster).launch(zone=f"{REGION}a")

        def restart(flags):
            web.stop()
            web.commands = {"agent": f"chronik-agent {flags}"}
            web.start()

        def location():
            tags = member(web, web)["tags"]
            assert "chronik.last_zone" not in tags
            return tags.get("zone"), tags.get("chronik.datacenter")

        restart(on_aws)
        eventually(lambda: location() == real)

        aws.throttled["DescribeInstances"] = 1000
        restart(on_aws)
        eventually(lambda: location() == real)

        restart(f"{on_aws} --tag zone=rack-1 --datacenter basement")
        eventually(lambda: location() == ("rack-1", "basement"))

        # The state directory comes from another region.
        web.check(f"sed -i s/{REGION}/sa-east-1/ /var/lib/chronik-agent/cloud-tags.json")
        restart(on_aws)
        eventually(lambda: location() == ("sa-east-1a", "sa-east-1"))

        aws.throttled["DescribeInstances"] = 0
        web.check("chronik-agent config reload")
        eventually(lambda: location() == real)

        for without_cloud in ("", f"--retry-join {web.ip}"):
            restart(without_cloud)
            eventually(lambda: location() == (None, None))
            consistently(lambda: location() == (None, None), 1)


def test_copy_tags_warns_on_a_host_that_the_spec_does_not_list(cluster):
    with serve_aws() as aws:
        host = aws.connect(cluster.add_host(f"chronik-agent --retry-join '{SPEC} copy_tags=env'"))

        host.start()

        eventually(lambda: "copy_tags copies nothing" in host.log("agent"))


def test_invalid_copy_tags_are_refused(cluster):
    with serve_aws() as aws:
        host = aws.connect(cluster.add_host())
        for spec, reason in [
            (f"{SPEC} copy_tags=acme:team", "KEY=AWS_KEY"),
            (f"{SPEC} copy_tags=chronik.checks", "reserved"),
            (f"{SPEC} copy_tags=env,env", "twice"),
            ("provider=static addrs=host-1 copy_tags=env", "copy_tags"),
        ]:
            result = host.run(f"chronik-agent discover '{spec}'")

            assert result.returncode == 64, result.text
            assert reason in result.text


def startup_status(host):
    return int(host.check("curl -so /dev/null -w '%{http_code}' '127.0.0.1:7948/readyz?for=startup'"))


def test_startup_probe_waits_only_for_the_first_join(cluster):
    seed = cluster.add_host("chronik-agent")
    web = start(cluster, "--metrics 127.0.0.1:7948")
    assert eventually(lambda: startup_status(web)) == 503

    seed.start()

    eventually(lambda: startup_status(web) == 200)
    assert member(web, seed)

    seed.kill()

    consistently(lambda: startup_status(web) == 200, 3)

    web.kill()
    web.start()

    assert eventually(lambda: startup_status(web)) == 200


@pytest.mark.nightly
def test_startup_probe_gives_up_on_hosts_without_an_agent(cluster):
    cluster.add_host()

    web = start(cluster, "--metrics 127.0.0.1:7948")

    assert eventually(lambda: startup_status(web)) == 503
    eventually(lambda: startup_status(web) == 200, 60)
