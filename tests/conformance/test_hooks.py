"""Slow and failing hooks, with a stand-in server."""

import pytest
from hosts import consistently, eventually

ERROR = "refused by the server"
FAIL = f"echo {ERROR} >&2; exit 1"


def start(new_cluster, flags=""):
    cluster = new_cluster("hooks")
    cluster.agent_flags = flags
    cluster.bootstrap()
    return cluster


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
