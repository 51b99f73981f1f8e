"""The manual's settings for resolvers, each on a host that also has a name server for all other zones."""

import re
import subprocess
import time

import pytest
from booted_host import BootedHost
from cluster import documented
from hosts import REPO, consistently, eventually
from installation import CONFIG, install, on_each

GUIDE, REFERENCE = "docs/how-to/services.md", "docs/reference/services.md"
WEB = "web.service.chronik.internal"
OUTSIDE_NAME, OUTSIDE_IP = "www.example.com", "192.0.2.1"
# Unbound's default is to give up on a server after about two minutes, and to try it again after 15.
OUTAGE_SECONDS, RECOVERY_SECONDS = 200, 60
# No key matches this, so only the zones that are exempt from validation resolve.
TRUST_ANCHOR = f". DS 1 8 2 {'0' * 64}"


class Site:
    """A web server, and the name server of its network."""

    def __init__(self, cluster):
        self.cluster = cluster
        cluster.agent_flags = ""
        self.web = cluster.add_host(documented(GUIDE, "## Publish a service"))
        self.web.commands["web"] = "python3 -m http.server 8080 --directory /run"
        self.web.commands["dns"] = (
            "dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts "
            f"--local=/#/ --host-record={OUTSIDE_NAME},{OUTSIDE_IP}"
        )
        self.web.start()

    def add_client(self, command, config):
        """Starts an observer, and a resolver whose `command` ends with the path of its configuration."""
        host = self.cluster.add_host(documented(GUIDE, "## DNS"))
        host.commands["resolver"] = command + host.write("/run/resolver.conf", config)
        return host.start()

    def dnsmasq(self):
        own = f"no-resolv\nserver={self.web.ip}\n"
        return self.add_client("dnsmasq --no-daemon --conf-file=", own + documented(GUIDE, "## Forward the", "ini"))

    def unbound(self):
        own = f"""
            server:
                username: ""
                chroot: ""
                pidfile: ""
                use-syslog: no
                trust-anchor: "{TRUST_ANCHOR}"
                domain-insecure: "example.com"
            forward-zone:
                name: "."
                forward-addr: {self.web.ip}
        """
        return self.add_client("unbound -d -c ", own + documented(REFERENCE, "## Unbound", "text"))

    def bind(self):
        own = f'directory "/run"; dnssec-validation auto; forward only; forwarders {{ {self.web.ip}; }};'
        config = documented(REFERENCE, "## BIND", "text").replace("options {", f"options {{ {own}")
        config = config.replace("validate-except {", 'validate-except { "example.com";')
        return self.add_client("named -g -n 1 -c ", config)

    def coredns(self, program):
        own = f". {{\n forward . {self.web.ip}\n}}\n"
        return self.add_client(f"{program} -conf ", own + documented(REFERENCE, "## CoreDNS", "text"))

    def systemd_resolved(self, package):
        """The agent runs from its package. `resolved.conf` has a server, as does the host's interface."""
        host = BootedHost(self.cluster, adds_interfaces=True)
        host.check("apt install systemd-resolved && systemctl start systemd-resolved")
        host.write("/etc/systemd/resolved.conf", f"[Resolve]\nDNS={self.web.ip}\nFallbackDNS=\n")
        host.check(f"systemctl restart systemd-resolved && resolvectl dns eth0 {self.web.ip}")
        install(host, package)

        host.write("/etc/systemd/system/chronik-dns.service", documented(REFERENCE, "## systemd-resolved", "ini"))
        host.check(documented(REFERENCE, "## systemd-resolved"))
        (address,) = re.findall(r"`--dns (\S+)` instead", (REPO / REFERENCE).read_text())
        host.write(CONFIG, f'retry-join = ["host-1"]\nrole = "observer"\ndns = "{address}"\n')
        host.check("systemctl enable --now chronik-agent")
        return host

    def check(self, host):
        assert dig(host, WEB) == [self.web.ip], host
        assert dig(host, WEB, "+tcp") == [self.web.ip], host
        (record,) = dig(host, WEB, "SRV")
        *_, port, target = record.split()
        assert port == "8080" and dig(host, target) == [self.web.ip], host
        assert dig(host, OUTSIDE_NAME) == [OUTSIDE_IP], host
        assert host.check(f"getent hosts {WEB}").split()[0] == self.web.ip


def dig(host, *query):
    """Asks the host's resolver with this machine's dig, which a booted host lacks."""
    server = "127.0.0.53" if isinstance(host, BootedHost) else "127.0.0.1"
    command = ["nsenter", f"--target={host.init}", "--net", "dig", "+short", "+tries=1", "+time=2", f"@{server}"]
    result = subprocess.run([*command, *query], capture_output=True, text=True, check=False)
    return [line for line in result.stdout.splitlines() if line and not line.startswith(";")]


@pytest.mark.parametrize("resolver", ["dnsmasq", "unbound", "bind", "coredns"])
def test_resolver_forwards_only_the_zone(request, new_cluster, resolver):
    program = [request.getfixturevalue("coredns")] if resolver == "coredns" else []
    site = Site(new_cluster("etcd"))

    host = getattr(site, resolver)(*program)

    eventually(lambda: site.check(host))
    site.web.stop("web")
    eventually(lambda: dig(host, WEB) == [], 30)


@pytest.mark.nightly
def test_systemd_resolved_routes_the_zone_beside_other_servers(package, new_cluster):
    site = Site(new_cluster("etcd"))
    host = site.systemd_resolved(package)

    def settle():
        eventually(lambda: site.check(host))
        consistently(lambda: site.check(host), 5)

    settle()
    assert f'"{host.ip}:7946"' in host.check("chronik-agent self --format json"), "the agent advertises the new address"

    for unit in ("systemd-resolved", "chronik-dns"):
        host.check(f"systemctl restart {unit}")
        settle()

    boot = host.boot_id()
    host.run("systemctl reboot")
    eventually(lambda: host.boot_id() != boot)
    settle()


@pytest.mark.nightly
def test_zone_returns_soon_after_a_long_outage_of_the_agent(package, coredns, new_cluster, record_property):
    site = Site(new_cluster("etcd"))
    booted = site.systemd_resolved(package)
    plain = {
        "dnsmasq": site.dnsmasq(),
        "unbound": site.unbound(),
        "bind": site.bind(),
        "coredns": site.coredns(coredns),
    }
    hosts = plain | {"systemd-resolved": booted}
    on_each(hosts.values(), lambda host: eventually(lambda: site.check(host)))

    def keep_asking(host):
        eventually(lambda: dig(host, WEB) == [])
        consistently(lambda: dig(host, WEB) == [], OUTAGE_SECONDS)
        assert dig(host, OUTSIDE_NAME) == [OUTSIDE_IP], host

    def recover(host):
        start = time.monotonic()
        eventually(lambda: site.check(host), RECOVERY_SECONDS)
        return round(time.monotonic() - start)

    booted.check("systemctl stop chronik-agent")
    for host in plain.values():
        host.stop("agent")
    on_each(hosts.values(), keep_asking)

    booted.check("systemctl start chronik-agent")
    for host in plain.values():
        host.start()
    record_property("seconds", dict(zip(hosts, on_each(hosts.values(), recover), strict=True)))
