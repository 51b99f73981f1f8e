"""The lifecycle hooks hold a refresh while no replacement would follow. Chronik is the double."""

import pytest
from aws_double import HOOK, LAUNCH_HOOK, Group, etcd_group, serve_aws
from chronik_steps import install_double, node_id
from hosts import TIMEOUT, consistently, eventually

pytestmark = pytest.mark.nightly

# Longer than two checks of the launch hook, and than a turn takes.
HOLD = 20


class ChronikGroup(Group):
    """A group with the guide's flags for Chronik, apart from `--auto-replace`."""

    def launch(self, *args, **options):
        host = super().launch(*args, **options)
        host.edit("agent", "--server etcd", "--server chronik --server-secret-file /etc/chronik-agent/secret")
        return host

    def bootstrap(self):
        """Returns three hosts that are in service."""
        self.cluster.kind.initialize = lambda: None
        return [self.wait_in_service(host) for host in super().bootstrap()]


@pytest.fixture
def chronik(new_cluster, tmp_path, monkeypatch):
    install_double(tmp_path, monkeypatch)
    cluster = new_cluster("chronik")
    with serve_aws() as aws:
        yield ChronikGroup(aws, cluster)


def test_without_auto_replace_both_hooks_hold_until_a_replacement_by_hand(chronik):
    old, survivor, _ = chronik.bootstrap()
    number = node_id(old)

    new = chronik.start(chronik.launch())
    completed = chronik.begin_termination(old)
    assert_holds(chronik, new, LAUNCH_HOOK, "run without --auto-replace")
    assert_holds(chronik, old, HOOK, "run without --auto-replace")

    old.stop("server")
    consistently(lambda: is_pending(chronik, new) and not completed.is_set(), HOLD)

    survivor.check(f"chronik-agent voters replace {old} --i-will-lose-data --yes --timeout 4m")
    assert completed.wait(TIMEOUT)
    assert node_id(new) == number

    chronik.terminate(old)
    for host in chronik.cluster.hosts:
        if host is not new:
            host.check("chronik-agent maintenance restart")
    chronik.wait_in_service(new)
    eventually(lambda: "hook_held" not in new.problems())


def test_host_without_a_vote_is_held_only_at_its_launch(chronik):
    chronik.bootstrap()
    spare = chronik.start(chronik.launch())
    assert_holds(chronik, spare, LAUNCH_HOOK, "--auto-replace")

    chronik.member(spare).state = "InService"
    eventually(lambda: "hook_held" not in spare.problems())

    assert chronik.begin_termination(spare).wait(TIMEOUT)


def test_refresh_goes_on_once_the_obstacle_has_ended(chronik):
    chronik.agent_flags = "--auto-replace"
    old, survivor, _ = chronik.bootstrap()
    number = node_id(old)
    survivor.check("chronik-agent maintenance on --for 30m")
    eventually(lambda: all("maintenance" in host.problems() for host in chronik.cluster.hosts))

    new = chronik.start(chronik.launch())
    completed = chronik.begin_termination(old)
    assert_holds(chronik, new, LAUNCH_HOOK, "maintenance mode is on")
    assert_holds(chronik, old, HOOK, "maintenance mode is on")
    assert is_pending(chronik, new) and not completed.is_set()

    survivor.check("chronik-agent maintenance off")
    assert completed.wait(TIMEOUT)
    chronik.terminate(old)
    eventually(lambda: node_id(new) == number)
    chronik.wait_in_service(new)


def test_without_a_key_both_hooks_hold_until_a_replacement_by_hand(new_cluster):
    with etcd_group(new_cluster) as group:
        hosts = [launch_without_key(group) for _ in range(3)]
        group.cluster.wait_for_voters()
        old, survivor, _ = (group.wait_in_service(host) for host in hosts)

        new = launch_without_key(group)
        completed = group.begin_termination(old)
        assert_holds(group, new, LAUNCH_HOOK, "there is no gossip key")
        assert_holds(group, old, HOOK, "there is no gossip key")
        assert old.ip in group.voters(survivor)

        survivor.check(f"chronik-agent voters replace {old} --yes --timeout 4m")
        assert completed.wait(TIMEOUT)
        group.wait_in_service(new)
        assert set(group.voters(survivor)) == {host.ip for host in group.cluster.hosts if host is not old}


def launch_without_key(group):
    host = group.launch()
    host.edit("agent", "--encrypt-key-file /etc/chronik-agent/key", "")
    host.edit("agent", "--aws-report-unhealthy", "")
    return group.start(host)


def is_pending(group, host):
    return group.member(host).state == "Pending:Wait"


def assert_holds(group, host, hook, reason):
    """Waits until the status of `host` gives the reason, and its agent has twice extended the hook."""

    def check():
        message = host.problems()["hook_held"]["message"]
        assert hook in message and reason in message, message

    def heartbeats():
        calls = (call for call in group.aws.calls if call.action == "autoscaling:RecordLifecycleActionHeartbeat")
        return sum(call.caller == host.ip and call.parameters["LifecycleHookName"] == hook for call in calls)

    eventually(lambda: "hook_held" in host.problems())
    eventually(check)
    before = heartbeats()
    eventually(lambda: heartbeats() >= before + 2)
