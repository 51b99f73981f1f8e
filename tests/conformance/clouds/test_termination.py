"""Confirmed termination on GCE and Azure, with three agents that have no server."""

import signal

import pytest
from hosts import consistently, eventually

from .azure import Azure, UniformScaleSet
from .double import Machine, Reply
from .gce import Gce
from .harness import WITH_TERMINATION, Agent, assert_no_secret, each
from .test_vendors import assert_vendor_makes_the_same_termination_check

pytest_plugins = ["clouds.harness"]

CONFIRMED = "the cloud confirms that the instance is terminated"


class Trio:
    """Three agents that have found each other through the cloud. The third is the one to lose."""

    def __init__(self, cloud, enter, directory):
        self.cloud = cloud
        cloud.machines = [Machine(number, f"127.0.1.{number}", zone=number % 2) for number in (1, 2, 3)]
        agents = [enter(Agent(directory, one.name, one.ip, [cloud.spec()], cloud.env)) for one in cloud.machines]
        *self.survivors, self.victim = agents
        self.machine = cloud.machines[-1]
        expected = {one.name: f"{cloud.provider}:{cloud.instance_id(one)}".lower() for one in cloud.machines}

        def check():
            for agent in agents:
                members = agent.api("/v1/members")["members"]
                assert {one["name"]: one["tags"].get("chronik.instance", "").lower() for one in members} == expected

        eventually(check)
        assert not self.checks()

    def checks(self):
        return [call for call in self.cloud.calls if self.cloud.is_termination_check(call)]

    def assert_status(self, *expected):
        for agent in self.survivors:
            members = agent.api("/v1/members")["members"]
            assert tuple(one["status"] for one in members if one["name"] == self.victim.name) == expected

    def logs(self):
        return "".join(agent.log() for agent in self.survivors)

    def assert_reaped(self):
        eventually(self.assert_status)
        assert CONFIRMED in self.logs()
        assert_no_secret(self.cloud, self.logs())

    def assert_kept(self):
        """Waits for a check, and asserts that its answer changes nothing."""
        eventually(lambda: bool(self.checks()))
        eventually(lambda: self.assert_status("failed"))
        consistently(lambda: self.assert_status("failed"), 5)
        assert CONFIRMED not in self.logs()


@pytest.fixture
def trio(cloud, isolated, tmp_path):
    return Trio(cloud, isolated, tmp_path)


@each(WITH_TERMINATION, in_ci=[Gce])
def test_deleted_instance_is_reaped(cloud, trio, record_property):
    trio.victim.kill()
    cloud.machines.remove(trio.machine)
    trio.assert_reaped()
    checks = trio.checks()
    record_property("checks", len(checks))
    cloud.machines.append(trio.machine)
    assert_vendor_makes_the_same_termination_check(cloud, trio.machine, checks)


@pytest.mark.nightly
@each(WITH_TERMINATION)
def test_instance_replaced_under_the_same_name_is_reaped(trio):
    trio.victim.kill()
    trio.machine.generation += 1
    trio.assert_reaped()


@each([Gce])
def test_successor_at_the_same_address_gives_up_the_deleted_instance(cloud, trio, isolated, tmp_path):
    def instance():
        members = trio.survivors[0].api("/v1/members")["members"]
        return [one["tags"].get("chronik.instance") for one in members if one["name"] == "successor"]

    trio.victim.kill()
    isolated(Agent(tmp_path, "successor", trio.machine.ip, [cloud.spec()], cloud.env))
    eventually(lambda: instance() == [f"gce:{cloud.instance_id(trio.machine)}"])

    # No later listing corrects the first one.
    cloud.intercept = lambda request: None if cloud.is_termination_check(request) else cloud.error(500, "Try again")
    trio.machine.generation += 1
    eventually(lambda: instance() == [None])
    consistently(lambda: instance() == [None], 5)

    cloud.intercept = lambda request: None
    eventually(lambda: instance() == [f"gce:{cloud.instance_id(trio.machine)}"])


@pytest.mark.nightly
@each([Gce, Azure, UniformScaleSet])
def test_stopped_and_untagged_instance_is_kept_until_deleted(cloud, trio):
    trio.machine.running = False
    if cloud.provider == "gce" or not cloud.mode:
        trio.machine.tag = "retired"
    trio.victim.kill()
    trio.assert_kept()
    assert {check.reply.status for check in trio.checks()} == {200}
    cloud.machines.remove(trio.machine)
    trio.assert_reaped()


@pytest.mark.nightly
@each([Gce, Azure])
@pytest.mark.parametrize("answer", ["403", "500", "no account", "404 from a proxy", "empty"])
def test_member_is_kept_while_the_cloud_gives_no_answer(cloud, trio, answer):
    reply = {
        "403": cloud.error(403, f"Denied for {cloud.token}"),
        "500": cloud.error(500, "Internal error"),
        "no account": cloud.no_account(),
        "404 from a proxy": Reply(b"<html>Not Found</html>", 404),
        "empty": Reply({}),
    }[answer]
    cloud.intercept = lambda request: reply
    trio.victim.kill()
    cloud.machines.remove(trio.machine)
    trio.assert_kept()
    cloud.intercept = lambda request: None
    trio.assert_reaped()


@pytest.mark.nightly
@each([Gce])
def test_instance_in_a_failed_zone_is_kept(cloud, trio):
    cloud.unreachable = [cloud.zones[trio.machine.zone]]
    trio.victim.kill()
    trio.assert_kept()


@pytest.mark.nightly
@each([Azure, UniformScaleSet])
def test_instance_moved_to_another_resource_group_is_kept(cloud, trio):
    trio.victim.kill()
    cloud.group = "Other-Group"
    cloud.requests.clear()
    trio.assert_kept()


@pytest.mark.nightly
@each([Azure])
def test_moved_instance_publishes_its_new_id(cloud, trio):
    cloud.group = "Other-Group"
    trio.victim.process.send_signal(signal.SIGHUP)
    eventually(lambda: cloud.instance_id(trio.machine).lower() in str(trio.survivors[0].api("/v1/members")).lower())
