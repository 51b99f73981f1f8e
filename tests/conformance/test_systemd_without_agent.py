"""A power failure on hosts from `setup` whose agents cannot start again."""

import pytest
from hosts import eventually
from installation import CONFIG, on_each
from stores import etcd_with_store
from test_systemd_setup import Site, wait_until_healthy

pytestmark = pytest.mark.nightly


def test_secured_cluster_returns_from_a_power_failure_with_every_agent_broken(package, new_cluster, record_property):
    with etcd_with_store(new_cluster, "seaweedfs") as (cluster, store):
        hosts = Site(cluster, package, store).add_hosts(3)
        wait_until_healthy(cluster)
        writer = cluster.start_writer()
        for host in hosts:
            host.check(f"sed -i '1i auto-recovery = true' {CONFIG}")
        eventually(lambda: len(hosts[0].hosts_with_problem("would fail its next start")) == 3)

        boots = {host: host.boot_id() for host in hosts}
        # Without its certificate, a server is in the same position as after a long outage.
        on_each(hosts, lambda host: host.run("rm /var/lib/etcd/.chronik-tls.crt; systemctl reboot --force --force"))
        eventually(lambda: all(host.boot_id() != boot for host, boot in boots.items()))
        eventually(lambda: all(host.run("systemctl is-active etcd").ok for host in hosts))
        writer.wait_for_progress()
        assert all(host.run("systemctl is-failed chronik-agent").ok for host in hosts)

        servers = [host.check("systemctl show --property MainPID etcd") for host in hosts]
        for host in hosts:
            host.check(f"sed -i 1d {CONFIG} && systemctl start chronik-agent")
        wait_until_healthy(cluster)
        eventually(lambda: hosts[0].check("chronik-agent backup now"))
        record_property("writes", writer.verify())
        assert [host.check("systemctl show --property MainPID etcd") for host in hosts] == servers
