"""The README and then the trial of etcd, from top to bottom on the same three hosts, and the page on its recipe."""

import json
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from operator import itemgetter

import pytest
from aws_double import etcd_group
from hosts import REPO, eventually

KEY = "/etc/chronik-agent/key"
CA = "/etc/chronik-agent/ca.pem"
FORGET_CLUSTER = "rm -r /var/lib/chronik-agent"
TIMED_OUT = 124


def replay(host, transcript):
    """Repeats each `$ command` until it prints the lines below it, in which `…` matches anything."""
    before, *steps = re.split(r"(?m)^\$ ", transcript)
    assert steps and not before, transcript

    def check(command, shown):
        output = host.check(command)
        assert re.fullmatch(re.escape(shown).replace("…", ".*"), output, re.DOTALL), f"{command}:\n{output}"

    for step in steps:
        eventually(lambda step=step: check(*step.split("\n", 1)))


def start(hosts, block, *terminals):
    for host in hosts:
        host.commands = dict(zip(terminals, block.splitlines(), strict=True))
        host.start()


def interrupt(hosts):
    for host in hosts:
        assert all(it.starts == 1 for it in host.services.values()), "a terminal does not restart a failed command"
    for host in hosts:
        host.stop(number=signal.SIGINT)


def check_demo(host, shown):
    """Runs the demo on a terminal until it has drawn each line that the README shows."""

    def check():
        screen = host.run(
            "sleep 10 | script -qec 'stty cols 120; timeout --foreground -s INT 8 chronik-agent demo' /dev/null"
        ).text
        for line in shown.splitlines():
            assert re.search(re.escape(line).replace("…", ".*"), screen), f"{line}\nis not in\n{screen}"

    eventually(check)


def check_answer(text, shown):
    """Compares an answer of /v1/peers with the documented one, and returns it. The order of the hosts is random."""
    answer, shown = json.loads(text), json.loads(shown)
    assert answer.keys() == shown.keys()
    for fields in (["seat", "ordinal"], ["name", "host", "status"]):
        assert sorted(map(itemgetter(*fields), answer["peers"])) == sorted(map(itemgetter(*fields), shown["peers"]))
    return answer


def check_recipe(group, command, ask, shown):
    """Asks without an agent, with too few agents, on the holders of the seats and on a later host."""
    first, *others = founders = group.cluster.hosts
    for host in founders:
        host.check("mkdir /var/lib/my-server")
    assert first.run(ask, timeout=2).returncode == TIMED_OUT
    start([first], command, "agent")
    first.wait_for_decision("wait")
    assert first.run(ask, timeout=2).returncode == TIMED_OUT

    start(others, command, "agent")
    with ThreadPoolExecutor() as pool:
        answers = list(pool.map(lambda host: check_answer(host.check(ask), shown), founders))
    assert [answer["seat"] for answer in answers if answer["create"]] == [1]
    for host, answer in zip(founders, answers, strict=True):
        assert [it["host"] for it in answer["peers"]] == [it["host"] for it in answers[0]["peers"]]
        assert answer["peers"][answer["seat"] - 1]["name"] == host.name

    for host in founders:
        host.check("touch /var/lib/my-server/data")
        assert not json.loads(host.check(ask))["create"]

    later = group.launch()
    start([later], command, "agent")
    later.wait_for_decision("join")
    later.check("mkdir /var/lib/my-server")
    assert later.run(ask, timeout=2).returncode == TIMED_OUT
    group.terminate(later)

    interrupt(founders)
    assert f"`{FORGET_CLUSTER}`" in (REPO / "README.md").read_text()
    for host in founders:
        host.check(f"{FORGET_CLUSTER} /var/lib/my-server")


def code_blocks(page, count, start=""):
    """Returns all code blocks of a page, or those after the text `start`."""
    text = (REPO / page).read_text()
    blocks = re.findall(r"(?s)```[^\n]*\n(.*?)```", text[text.index(start) :])
    assert len(blocks) == count, f"the code blocks of {page} have changed: run each of them below, in order"
    return blocks


@pytest.mark.smoke
def test_readme_in_order(new_cluster):
    run_and_test, demo, discover, members, expect, ask, answer, sidecar = code_blocks("README.md", 8)
    create_key, run_etcd, use_etcd, clean_up = code_blocks("docs/tutorial.md", 4, start="## Try it on three hosts")
    commands = [line.split("#")[0].strip() for line in run_and_test.splitlines()]
    assert commands == ["cargo run --no-default-features -- demo", "tests/run"], "only builds are left unrun"
    # test_containers.py runs this file.
    compose = iter((REPO / "deploy/aws/chronik-host.yaml").read_text().splitlines())
    assert all(line in compose for line in sidecar.splitlines()), "the excerpt must follow the Compose file"

    with etcd_group(new_cluster) as group:
        first, *others = hosts = [group.launch() for _ in range(3)]
        check_demo(first, demo)
        for host in hosts:
            host.check("rm -r /etc/chronik-agent")
        start(hosts, discover, "agent")
        for host in hosts:
            replay(host, members)
        interrupt(hosts)

        assert expect == discover.replace("\n", " --bootstrap-expect 3\n")
        check_recipe(group, expect, ask, answer)

        first.check(f"set -e\n{create_key}")
        for host in others:
            for file in (KEY, CA):
                host.write(file, first.path(file).read_text(), 0o600)
        start(hosts, run_etcd, "agent", "server")
        for host in hosts:
            replay(host, use_etcd)
        interrupt(hosts)

        for host in hosts:
            assert host.check(f"set -e\n{clean_up}find /var/lib /etc/chronik-agent ~ -type f") == ""


def test_own_server_page(new_cluster):
    *recipe, list_peers, run_exec, with_handler, create = code_blocks("docs/how-to/own-server.md", 6)
    expect, *readme_recipe, _ = code_blocks("README.md", 4, start="## Start your own server")
    assert recipe == readme_recipe, "test_readme_in_order runs these blocks"
    ask, _ = recipe

    with etcd_group(new_cluster) as group:
        hosts = [group.launch() for _ in range(3)]
        for host in hosts:
            host.check("rm -r /etc/chronik-agent && mkdir /var/lib/my-server")
            host.write("/var/lib/bin/my-server", '#!/bin/sh\ntouch /var/lib/my-server/data\necho "$@"\n', 0o755)
        hosts[0].check(f"{with_handler.strip()} --check")
        start(hosts, expect, "agent")

        with ThreadPoolExecutor() as pool:
            lines = pool.map(lambda host: host.check(f"PATH=$PATH:/var/lib/bin\n{run_exec}"), hosts)
        ids, creates, peers = zip(*(itemgetter(1, 2, 4)(line.split()) for line in lines), strict=True)
        assert sorted(ids) == ["1", "2", "3"]
        assert sorted(creates) == ["--create=false", "--create=false", "--create=true"]

        command, shown = list_peers.removeprefix("$ ").splitlines()
        (listed,) = {host.check(command).strip() for host in hosts}
        assert sorted(listed.split(",")) == sorted(shown.split(","))
        assert set(peers) == {listed.replace(":9000", "")}

        assert "--i-will-lose-data" in hosts[0].run(f"{create.strip()} --yes").text
        hosts[0].check(f"rm /var/lib/my-server/data && {create.strip()} --yes --i-will-lose-data")
        assert json.loads(hosts[0].check(ask))["create"]
