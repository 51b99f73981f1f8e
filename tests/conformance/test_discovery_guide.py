"""docs/how-to/discovery.md and the pages that continue it, from top to bottom on three hosts."""

import re
import shlex

import pytest
from aws_double import Group, serve_aws
from hosts import eventually
from test_readme import code_blocks

pytestmark = pytest.mark.smoke

# Instance ids and durations differ between runs.
VARYING = re.compile(r"i-[0-9a-f]{17}|in \d+\.\d+ s|valid for [\d.]+ s")


def replay(host, transcript):
    """Repeats each `$ command` on a terminal until it prints the lines below it, in which `…` matches anything."""

    def check(command, shown):
        if command.startswith("chronik-agent"):
            command = f"NO_COLOR=1 script -qec {shlex.quote(f'stty cols 120; {command}')} /dev/null"
        output = host.run(command, 3 if "/v1/events" in command else 70).text.replace("\r\n", "\n")
        # A terminal shows only the last of the progress lines that overwrite each other.
        output = re.sub(r"(?m)^.*\r|\x1b\[\d*[A-Z]", "", output)
        pattern = re.escape(VARYING.sub("", shown)).replace("…", ".*")
        assert re.fullmatch(pattern, VARYING.sub("", output), re.DOTALL), f"{command}:\n{output}"

    for step in re.split(r"(?m)^\$ ", transcript)[1:]:
        eventually(lambda step=step: check(*step.split("\n", 1)))


def name_server(records, hosts):
    served = (line.split() for line in records.splitlines())
    flags = [f"--srv-host={name},{target},{port}" for name, *_, port, target in served]
    flags += [f"--host-record={host}.example.com,{host.ip}" for host in hosts]
    flags += ["--local=/example.com/", "--local-ttl=60"]
    return f"dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts {' '.join(flags)}"


def test_guide_in_order(new_cluster):
    prepare, by_tag, records, by_dns, by_list, agent, members = code_blocks("docs/how-to/discovery.md", 7)
    filters, tags = code_blocks("docs/how-to/list-members.md", 2)
    loop, loop_output, events = code_blocks("docs/how-to/watch-members.md", 3)
    quorum, after_crash = code_blocks("docs/how-to/quorum.md", 2)
    code_blocks("docs/how-to/replace-voters.md", 0)
    leave, left = code_blocks("docs/how-to/leave.md", 2)
    (refused,) = code_blocks("docs/how-to/separate-deployments.md", 1)
    code_blocks("docs/how-to/troubleshoot-discovery.md", 0)
    assert all(line.startswith("aws ") for line in prepare.splitlines()), "only the AWS CLI is left unrun"

    cluster = new_cluster("etcd")
    with serve_aws() as aws:
        group = Group(aws, cluster)
        first, second, third = hosts = [group.launch() for _ in range(3)]
        for host in hosts:
            host.commands = {"agent": agent.strip()}
        first.commands["dns"] = name_server(records, hosts)
        first.start("dns")
        replay(first, by_tag + by_dns + by_list)
        for host in hosts:
            host.start()
        replay(first, members + filters + tags + events)

        second.commands["loop"] = f"bash {second.write('/run/loop', loop)}"
        second.start("loop")
        for line in loop_output.splitlines():
            eventually(lambda line=line: line in second.log("loop"))
            third.kill()

        second.stop("agent")
        printed = second.log("loop")
        second.start("agent")
        eventually(lambda: second.log("loop") != printed)
        second.kill("loop")

        for host in hosts:
            host.stop()
            host.commands = {"agent": f"{agent.strip()} --bootstrap-expect 3"}
        for host in hosts:
            host.start()
        replay(first, quorum)
        third.kill()
        replay(first, after_crash)

        third.start()
        first.wait_for("/v1/quorum", voters_alive=3)
        replay(third, leave)
        replay(first, left)

        stranger = cluster.add_host("chronik-agent --cluster staging").start()
        replay(stranger, refused)
        assert aws.actions() == {"ec2:DescribeInstances"}
