"""The recipes of docs/how-to/maintenance.md, on all hosts at once, with real package upgrades and reboots."""

import itertools
import json
import time
from contextlib import contextmanager

import pytest
from applications import ProxyWriter
from cluster import documented
from fleet import PAGE, ROLLOUT_TIMEOUT, Fleet
from hosts import shell

pytestmark = pytest.mark.nightly

# Rebuilds the packages with a higher version. Their scripts restart the services, and ask for a reboot as a kernel does.
BUILD_UPDATES = """
set -e; mkdir /mnt/shared/updates; cd /mnt/shared/updates
for deb in /srv/debs/etcd-server_*.deb /srv/chronik-agent_test.deb; do
    dpkg-deb --raw-extract $deb tree
    sed -i '/^Version:/s/$/+patched/' tree/DEBIAN/control
    sed -i '1a /etc/kernel/postinst.d/unattended-upgrades' tree/DEBIAN/postinst
    dpkg-deb -Znone --build tree . && rm -r tree
done
"""
# The MESSAGE_IDs with which systemd logs that a unit begins to stop, and that it has started.
STOPPING, STARTED = "de5b426a63be47a7b6ac3eaac82e2f6f", "39f53479d3a045ac8e11786248231fbf"


@pytest.fixture
def fleet(package, new_cluster):
    fleet = Fleet(new_cluster("etcd"), package)
    fleet.hosts[0].check(BUILD_UPDATES)
    shell(f"cd {fleet.cluster.dir}/shared/updates && dpkg-scanpackages . >Packages")
    for host in fleet.hosts:
        host.write("/etc/apt/sources.list", "deb [trusted=yes] copy:/mnt/shared/updates ./\n")
        host.write("/etc/needrestart/conf.d/automatic.conf", "$nrconf{restart} = 'a';\n")
        host.check("rm /etc/apt/apt.conf.d/yes")
    return fleet


def downtimes(host, since):
    """Returns the start and end of each time in which etcd did not run."""
    lines = host.check(f"journalctl --output json --since @{since} UNIT=etcd.service").splitlines()
    events = [(it.get("MESSAGE_ID"), int(it["__REALTIME_TIMESTAMP"])) for it in map(json.loads, lines)]
    starts = [at for event, at in events if event == STARTED]
    return [(at, min(it for it in starts if it > at), host.name) for event, at in events if event == STOPPING]


@contextmanager
def patching(fleet):
    """Asserts that the block upgrades and reboots every host, and never has two servers down."""
    writer, since = ProxyWriter(fleet.observer, timeout=0.5, pause=0.1), int(time.time())
    with fleet.rebooting(fleet.hosts):
        yield
    writer.verify(fleet.voters())
    for host in fleet.hosts:
        assert host.check("dpkg-query --show etcd-server chronik-agent").count("+patched") == 2
    down = [downtimes(host, since) for host in fleet.hosts]
    assert all(len(times) >= 2 for times in down), down
    for earlier, later in itertools.pairwise(sorted(itertools.chain(*down))):
        assert earlier[1] < later[0], (earlier, later)


def configure_unattended_upgrades(host):
    host.write("/etc/apt/apt.conf.d/90origins", 'Unattended-Upgrade::Origins-Pattern { "site=*"; };\n')
    host.check(f"set -e\n{documented(PAGE, '## unattended-upgrades')}apt-get update")


def configure_ansible(control, hosts):
    """Returns the command that runs the play."""
    key = control.check("ssh-keygen -q -t ed25519 -N '' -f /run/key && cat /run/key.pub")
    for host in hosts:
        host.write("/root/.ssh/authorized_keys", key, 0o600)
    inventory = control.write("/run/inventory", "[etcd]\n" + "".join(f"{host}\n" for host in hosts))
    playbook = control.write("/run/patch.yml", documented(PAGE, "## Ansible", "yaml"))
    ssh = "-F /dev/null -i /run/key -o UserKnownHostsFile=/run/known -o StrictHostKeyChecking=accept-new"
    return f"ansible-playbook --user root -i {inventory} --ssh-common-args='{ssh}' {playbook}"


@pytest.mark.needs("ansible-playbook", "ssh")
def test_ansible_and_unattended_upgrades_at_once(fleet):
    play, unattended = configure_ansible(fleet.observer, fleet.hosts[:2]), fleet.hosts[2:]
    for host in unattended:
        configure_unattended_upgrades(host)
    with patching(fleet):
        for host in unattended:
            host.check("systemctl start --no-block apt-daily-upgrade")
        result = fleet.observer.run(play, ROLLOUT_TIMEOUT)
        assert result.ok, result.text
