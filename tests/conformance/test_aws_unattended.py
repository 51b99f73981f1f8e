"""The templates for Chronik and for your own server keep every write, and nobody types a command.

Your own server is a real Nomad, from examples/nomad. Chronik is the double.
"""

import json
import os
import shutil
from pathlib import Path

import pytest
import test_aws_template
from aws_double import Group, serve_aws
from hosts import REPO, TIMEOUT, consistently, eventually
from kinds import nomad
from kinds.chronik import TOPIC
from test_aws_template import PASSWORD, allowed_actions, boot, flat_tarball, install, tarballs, user_data

pytestmark = pytest.mark.nightly

new_stack = test_aws_template.new_stack

SERVERS = ["nomad", "chronik"]
# Seconds for which an instance keeps running after its termination hook.
SHUTDOWN_DELAY = 5


class Stack:
    """A group that does only what Auto Scaling does, and a client that writes from the first start on."""

    template = None

    def __init__(self, group, parameters):
        self.group, self.cluster, self.kind = group, group.cluster, group.cluster.kind
        self.script = user_data(self.template, **parameters)
        self.writer = None
        # The termination hooks that have begun, by host.
        self.hooks = {}

    def voters(self, host):
        """Returns the voters' IP addresses, according to the server on `host`."""
        raise NotImplementedError

    def peers(self, host):
        """Returns the IP addresses with which the server on `host` replicates, including its own."""
        return self.voters(host)

    def copy_on(self, host):
        """Returns the numbers that the server on `host` has itself."""
        raise NotImplementedError

    def create(self):
        """Starts three hosts out of order: a server before its agent, and one host late."""
        first, second, third = hosts = install(self.group, self.script, "CREATE_IN_PROGRESS", 3)
        third.start("server")
        second.start("agent")
        self.group.start(third)
        eventually(lambda: len(third.api("/v1/members")["members"]) == 2)
        consistently(lambda: all(self.group.member(it).state == "Pending:Wait" for it in hosts), 10)

        self.group.start(first)
        self.group.start(second)
        for host in hosts:
            self.group.wait_in_service(host)
            eventually(lambda host=host: "--status SUCCESS" in host.check("cat /var/log/calls"))

        eventually(self.kind.initialize, errors=self.kind.errors)
        self.writer = self.cluster.start_writer()
        self.settle()

    def launch(self, count=1):
        """Returns once the new instances have passed their launch hooks."""
        for host in boot(self.group, self.script, "UPDATE_IN_PROGRESS", count):
            self.group.wait_in_service(host)

    def retire(self, *hosts):
        """Begins the termination of all `hosts` at once, and shuts each down when it has completed its hook."""
        self.hooks |= {host: self.group.begin_termination(host) for host in hosts}
        while self.hooks:
            written = set(self.writer.acknowledged)
            eventually(lambda: bool(self.released()), 2 * TIMEOUT)
            going = self.released()[0]
            self.check_copies_stay(going, written)
            consistently(lambda going=going: self.released() == [going], SHUTDOWN_DELAY)

            going.stop("server", "agent")
            assert self.released() == [going], "two hosts go together"
            self.group.terminate(going)
            del self.hooks[going]

    def released(self):
        return [host for host, hook in self.hooks.items() if hook.is_set()]

    def check_copies_stay(self, going, written):
        """Asserts, by asking the servers at once, that the last replacement is over and two full voters stay."""
        voters = self.voters(going)
        staying = [host for host in self.cluster.hosts if host.ip in voters and host is not going]
        assert len(staying) == 2 and voters == {it.ip for it in (going, *staying)}, f"{going} leaves {voters}"
        for host in staying:
            assert self.voters(host) == self.peers(host) == voters, f"{going} goes before {host} knows its peers"
            assert written <= self.copy_on(host), f"{going} goes before {host} has the data"

    def cut_power(self):
        hosts = self.cluster.hosts
        for host in hosts:
            host.network(up=False)
        for host in hosts:
            host.kill("server", "agent")
        for host in reversed(hosts):
            host.network(up=True)
            self.group.start(host)

    def settle(self):
        """Waits until exactly the live hosts vote, have every write so far, are healthy, and take further writes."""
        hosts, written = self.cluster.hosts, set(self.writer.acknowledged)

        def check():
            for host in hosts:
                assert self.voters(host) == self.peers(host) == {it.ip for it in hosts}, host
                assert host.health() == "healthy", host.run("chronik-agent status").text
                lost = sorted(written - self.copy_on(host))
                assert not lost, f"{host} lacks {len(lost)} of {len(written)} acknowledged writes: {lost}"

        eventually(check, 2 * TIMEOUT, self.kind.errors)
        self.writer.wait_for_progress()


class NomadStack(Stack):
    template = "own"

    def voters(self, host):
        return self.kind.voters(host)

    def copy_on(self, host):
        return self.kind.read(host)


class ChronikStack(Stack):
    template = "chronik"

    def __init__(self, group, parameters):
        super().__init__(group, parameters)
        self.control = Path(os.environ["CHRONIK_SERVER"]).parent
        # The double's timers run at Chronik's speed, because the restarts compete with them.
        (self.control / "period").write_text("30")

        self.kind.secret = PASSWORD

    def voters(self, host):
        return {node["address"].split(":")[0] for node in self.kind.admin(host, "status")["nodes"]}

    def peers(self, host):
        """Chronik reads them only when it starts."""
        node = self.kind.admin(host, "health")["node_id"]
        return {it.split(":")[0] for it in json.loads((self.control / f"{node}.peers").read_text()).values()}

    def copy_on(self, host):
        return set(self.kind.ask_double(host, f"copy/{TOPIC}")["numbers"])


def nomad_parameters(cluster):
    program = shutil.which("nomad", path=":".join(map(str, cluster.version.path)))
    files = {name: (REPO / "examples/nomad" / name).read_text() for name in ("start", "nomad.hcl")}
    files["nomad"] = f'#!/bin/sh\nexec {program} "$@"\n'
    server = {"ClientPort": str(nomad.PORT), "CopyCheck": "tcp copy=/var/lib/server/voter"}
    return tarballs(cluster) | flat_tarball(cluster, "Server", files) | server


@pytest.fixture
def stack(server, new_cluster, new_stack):
    """A new stack of `server`. Afterwards, asserts that the template's role allows every call that its agents made."""
    if server == "nomad":
        cluster, kind = new_cluster("nomad"), NomadStack
        parameters = nomad_parameters(cluster)
    else:
        (cluster, parameters), kind = new_stack("chronik"), ChronikStack

    with serve_aws() as aws:
        yield kind(Group(aws, cluster), parameters)
    assert aws.actions() <= allowed_actions(kind.template)


def terminate_first(stack):
    for old in stack.cluster.hosts:
        stack.retire(old)
        stack.launch()


def launch_first(stack):
    for old in stack.cluster.hosts:
        stack.launch()
        stack.retire(old)


def double_first(stack):
    old = stack.cluster.hosts
    stack.launch(len(old))
    stack.retire(*old)


@pytest.mark.parametrize("server", SERVERS)
def test_terminated_host_and_power_cut(stack, record_property):
    stack.create()

    stack.group.terminate(stack.cluster.hosts[0])
    stack.launch()
    stack.settle()

    stack.cut_power()
    stack.settle()
    record_property("writes", stack.writer.verify())


@pytest.mark.parametrize("refresh", [terminate_first, launch_first, double_first])
@pytest.mark.parametrize("server", SERVERS)
def test_refresh_replaces_one_host_at_a_time(stack, record_property, refresh):
    stack.create()
    founders = stack.cluster.hosts

    refresh(stack)

    stack.settle()
    assert not any(host.alive for host in founders)
    record_property("writes", stack.writer.verify())


@pytest.mark.parametrize("server", ["nomad"])
def test_server_that_listens_without_the_data_holds_both_hooks(stack, record_property):
    stack.create()
    first, second, _ = stack.cluster.hosts
    stack.group.terminate(first)
    (new,) = install(stack.group, stack.script, "UPDATE_IN_PROGRESS", 1)
    # Its first attempt to join fails. A later one succeeds, but no data arrives.
    new.drop("tcp dport 4648", "output")
    new.drop("tcp dport 4647")
    stack.group.start(new)
    eventually(lambda: "join failed" in new.log("server"))
    new.check("nft flush chain ip faults output")
    eventually(lambda: "retry join completed" in new.log("server"))

    hook = stack.group.begin_termination(second)
    consistently(lambda: not hook.is_set() and stack.group.member(new).state == "Pending:Wait", 60)

    new.check("nft flush ruleset")
    stack.retire(second)
    stack.launch()
    stack.settle()
    record_property("writes", stack.writer.verify())
