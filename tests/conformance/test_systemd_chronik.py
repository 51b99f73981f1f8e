"""`setup --server chronik`, with the commands of its guide, on hosts that run systemd and are instances in moto."""

import json
import os
from pathlib import Path

import pytest
from aws_double import AMI, URL, serve_aws
from booted_host import BootedHost
from cluster import documented
from containers import image_archive
from hosts import AGENT, eventually, shell
from installation import install, on_each
from stores import require_backup

pytestmark = pytest.mark.nightly

SECRETS, ADMIN_KEY = "/srv/cluster.secrets", "/etc/chronik-agent/secret"
ROOT_CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"


def guide(heading, language="sh"):
    return documented("docs/how-to/chronik.md", heading, language)


def state(host):
    files = "find /etc -type f,l -printf '%p %C@\\n' | sort | sha256sum"
    return host.check(f"{files}; systemctl show --property MainPID chronik-agent chronik")


def boot_with_chronik(cluster):
    server, program = Path(os.environ["CHRONIK_SERVER"]), "/usr/local/bin/chronik-server"
    if not image_archive(server):
        return BootedHost(cluster, {program: server})
    host = BootedHost(cluster, {"/opt/chronik": server.parent})
    host.write(program, f'#!/bin/sh\nexec /opt/chronik/{server.name} "$@"\n', 0o755)
    return host


def launch(aws, cluster, package, secrets):
    host = boot_with_chronik(cluster)
    ec2 = aws.client("ec2")
    ec2.run_instances(
        ImageId=AMI,
        MinCount=1,
        MaxCount=1,
        PrivateIpAddress=host.ip,
        TagSpecifications=[{"ResourceType": "instance", "Tags": [{"Key": "chronik", "Value": "server"}]}],
    )
    install(host, package)
    host.write("/etc/chronik-agent/env", f"AWS_ENDPOINT_URL={URL}\nAWS_EC2_METADATA_SERVICE_ENDPOINT={URL}\n", 0o600)
    # The hosts have neither ca-certificates nor the AWS CLI.
    host.write(ROOT_CERTIFICATES, Path(ROOT_CERTIFICATES).read_text())
    host.write(SECRETS, secrets, 0o600)
    host.write("/usr/local/bin/aws", f"#!/bin/sh\ncat {SECRETS}\n", 0o755)
    host.write("/srv/user-data", guide("## Launch the instances"), 0o755)
    return host


def test_tagged_instances_become_a_cluster(package, new_cluster):
    require_backup()
    cluster = new_cluster("chronik")
    shell(f"{AGENT} secrets create {cluster.dir}/secrets")
    with serve_aws() as aws:
        hosts = [launch(aws, cluster, package, (cluster.dir / "secrets").read_text()) for _ in range(3)]
        first, _, last = hosts
        before, setup = state(first), f"chronik-agent setup --server chronik --secrets {SECRETS} --voters 1"
        assert "Chronik has no backups" in first.run(f"{setup} --backup /srv").text
        with first.occupy(9092):
            assert "port 9092 is in use" in first.run(setup).text
        first.check("mkdir /var/lib/chronik && touch /var/lib/chronik/wal")
        assert "/var/lib/chronik holds data" in first.run(setup).text and state(first) == before
        first.check("rm /var/lib/chronik/wal")
        last.check("mkdir /var/lib/chronik && mount -t tmpfs tmpfs /var/lib/chronik")

        outputs = on_each(hosts, lambda host: host.check("/srv/user-data"))
        assert outputs == [guide("## Launch the instances", "text")] * 3
        cluster.wait_for_voters()
        (cluster.kind.secret,) = {host.check(f"cat {ADMIN_KEY}") for host in hosts}
        cluster.kind.initialize()
        for number in range(6):
            eventually(lambda number=number: cluster.kind.write(first, number))
        eventually(lambda: cluster.kind.read(last) == set(range(6)))
        policy = json.loads(guide("## Allow discovery", "json"))
        assert aws.actions() and aws.actions() <= {it["Action"] for it in policy["Statement"]}

        assert first.check("stat -c %U /proc/$(systemctl show --value --property MainPID chronik)") == "chronik\n"
        readable = "find /etc/chronik-agent -type f -readable -printf '%f\\n'"
        assert first.check(f"cd /; runuser -u nobody -- {readable}") == ""
        assert first.check(f"cd /; runuser -u chronik -- {readable}") == "secret\n"
        before = state(first)
        for command in ("/srv/user-data", f"chronik-agent setup --secrets {SECRETS}"):
            assert first.check(command) == "nothing to change\n" and state(first) == before

        assert "a Chronik host lacks" in first.run("chronik-agent secrets export /srv/exported").text
        first.check(f"chronik-agent secrets rotate {SECRETS}")
        for expected in ("Switched", "Retired", "admin API key is unchanged"):
            for host in hosts:
                host.write(SECRETS, first.path(SECRETS).read_text(), 0o600)
                host.check(f"chronik-agent setup --secrets {SECRETS}")
            assert expected in first.check(f"aws | chronik-agent secrets continue {SECRETS} --saved /dev/stdin")
        last.check(f"echo {'0' * 64} >{ADMIN_KEY}")
        eventually(lambda: first.problems().get("secrets_differ", {}).get("node") == last.name)
        assert last.check(f"rm {ADMIN_KEY}; /srv/user-data >&2; cat {ADMIN_KEY}") == cluster.kind.secret
        cluster.wait_for_voters()

        # systemd signals only `exec`, because Chronik's own stop can lose messages.
        first.check("chronik-agent maintenance run -- systemctl restart chronik")
        journal = first.check("journalctl --unit chronik")
        assert "Deactivated successfully" in journal and "Received SIG" not in journal, journal
        assert first.check("systemctl show --value --property KillMode chronik") == "mixed\n"
        cluster.wait_for_voters()

        follower = next(host for host in hosts[:2] if host.name != host.api("/v1/voters")["leader"]["name"])
        boot = follower.boot_id()
        follower.run("systemctl reboot")
        eventually(lambda: follower.boot_id() != boot)
        cluster.wait_for_voters()
