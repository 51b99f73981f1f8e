"""The example hooks for etcd, and slow and failing hooks with a stand-in server."""

import pytest
from hosts import REPO, consistently, eventually

ERROR = "refused by the server"
FAIL = f"echo {ERROR} >&2; exit 1"


def start(new_cluster, flags=""):
    cluster = new_cluster("hooks")
    cluster.agent_flags = flags
    cluster.bootstrap()
    return cluster


def test_documented_hooks_manage_etcd(new_cluster):
    cluster = new_cluster("etcd", "system")
    cluster.agent_flags = "--voters 5 --endpoint peer=:2380"

    def add_host():
        host = cluster.add_host()
        for hook in (REPO / "examples/etcd-hooks").iterdir():
            host.write(f"/etc/chronik-agent/hooks/{hook.name}", hook.read_text(), 0o755)
        host.edit("agent", "--server etcd", "--server hooks=/etc/chronik-agent/hooks")
        host.edit("server", "exec --", "exec --template etcd --attest /var/lib/etcd --")
        return host.start()

    first, *_ = founders = [add_host() for _ in range(3)]
    for host in founders:
        host.wait_for_decision("resume", established=True)
    eventually(lambda: cluster.kind.write(first, 1))
    new = add_host()
    eventually(lambda: new.ip in cluster.kind.members(new))
    eventually(lambda: cluster.kind.read(new) == {1})
    eventually(cluster.kind.check_replicas)
    eventually(lambda: first.check(f"chronik-agent voters remove {new} --yes"))
    eventually(lambda: cluster.kind.voters(first) == set(founders))


def test_members_hook_that_times_out_means_unknown(new_cluster):
    cluster = start(new_cluster, "--server-timeout 2s")
    cluster.kind.install("members", "echo >>/run/calls; sleep 600")
    host = cluster.hosts[0]
    # Three failed polls would mark the server as down.
    eventually(lambda: len(host.check("cat /run/calls")) > 4)
    eventually(lambda: host.api("/v1/voters")["state"] == "unknown" and "--server-timeout 2s" in host.troubles())
    eventually(lambda: host.api("/v1/quorum")["voters_alive"] == 3)


@pytest.mark.nightly
def test_slow_hooks_work_within_the_default_timeout(new_cluster):
    cluster = start(new_cluster, "--voters 5")
    for name in ("members", "admit", "remove"):
        cluster.kind.install(name, "sleep 4")
    new = cluster.add_host().start()
    cluster.wait_for_voters()
    new.check("chronik-agent leave --for-good")
    assert not cluster.kind.entry(new).exists()


def test_commands_print_the_error_of_the_remove_hook(new_cluster):
    cluster = start(new_cluster)
    cluster.kind.install("remove", FAIL)
    leader, follower, _ = cluster.hosts
    eventually(lambda: ERROR in leader.run("chronik-agent leave --for-good --timeout 2s").stderr)
    eventually(lambda: ERROR in follower.run(f"chronik-agent voters remove {leader} --yes --timeout 2s").stderr)


@pytest.mark.nightly
@pytest.mark.parametrize(("fault", "error"), [(FAIL, ERROR), ("sleep 600", "--server-timeout")], ids=["fails", "hangs"])
def test_waiting_host_shows_the_error_of_the_admit_hook(new_cluster, fault, error):
    cluster = start(new_cluster, "--voters 5")
    cluster.kind.install("admit", fault)
    leader, new = cluster.hosts[0], cluster.add_host().start()
    eventually(lambda: error in new.log("server"))
    eventually(lambda: error in leader.run("chronik-agent status").text)
    eventually(lambda: error in new.run(f"chronik-agent voters add {new} --yes --timeout 20s").stderr)
    cluster.kind.install("admit")
    cluster.wait_for_voters()


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("fault", "error"),
    [(FAIL, ERROR), ("sleep 600", "--server-timeout"), ("exit 0", "nothing changes")],
    ids=["fails", "hangs", "does-nothing"],
)
def test_every_host_reports_a_failing_hook_until_it_works(new_cluster, fault, error):
    cluster = start(new_cluster, "--voters 5")
    cluster.kind.install("admit", fault)
    new = cluster.add_host().start()

    def reports():
        return [host.problems().get("repair_blocked", {}).get("message", "") for host in cluster.hosts]

    def all_report():
        return all(f"cannot admit {new}" in report and error in report for report in reports())

    eventually(all_report)
    cluster.kind.install("admit")
    cluster.wait_for_voters()
    eventually(lambda: not any(reports()))


@pytest.mark.nightly
def test_member_is_not_removed_during_a_long_initial_sync(new_cluster):
    cluster = start(new_cluster, "--voters 5")
    new = cluster.add_host()
    entry, removed = cluster.kind.entry(new), cluster.dir / "removed"
    cluster.kind.install("admit", f"""echo ',"up":false' >{entry}""")
    cluster.kind.install("remove", f"touch {removed}")
    new.start()
    eventually(lambda: new.api("/v1/voters")["state"] == "up")
    # A new member that does not run is removed after two minutes.
    consistently(lambda: not removed.exists(), 150)
    entry.write_text("")
    cluster.wait_for_voters()
