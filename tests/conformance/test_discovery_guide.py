"""docs/how-to/discovery.md and the pages that continue it, from top to bottom on three hosts."""

import re
import shlex

import pytest
from aws_double import Group, serve_aws
from cluster import documented
from hosts import REPO, eventually
from test_readme import code_blocks

pytestmark = pytest.mark.smoke

GUIDE = "docs/how-to/discovery.md"
# The guide names these seeds, but shows the output of `discover` only for AWS.
DNS_SEEDS, STATIC_SEEDS = '"provider=dns name=_chronik._udp.example.com"', "host-1,host-2,host-3"
BY_DNS_AND_LIST = f"""\
$ chronik-agent discover {DNS_SEEDS}
ADDR           SOURCE
10.0.0.1:7946  dns
10.0.0.2:7946  dns
10.0.0.3:7946  dns
3 addresses from provider=dns name=_chronik._udp.example.com in 0.024 s, valid for 60 s
$ chronik-agent discover {STATIC_SEEDS}
ADDR           SOURCE
10.0.0.1:7946  static
10.0.0.2:7946  static
10.0.0.3:7946  static
3 addresses from provider=static addrs=host-1,host-2,host-3 in 0.010 s
"""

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
    blocks = code_blocks(GUIDE, 12)
    prepare, by_tag, records, agent, members, filters, tags, loop, loop_output, events, leave, left = blocks
    quorum, after_crash = code_blocks("docs/how-to/quorum.md", 2)
    refused = documented("docs/how-to/network.md", "## Keep deployments apart", "console")
    for seeds in (DNS_SEEDS, STATIC_SEEDS):
        assert f"`{seeds}`" in (REPO / GUIDE).read_text()
    assert all(line.startswith("aws ") for line in prepare.splitlines()), "only the AWS CLI is left unrun"

    cluster = new_cluster("etcd")
    with serve_aws() as aws:
        group = Group(aws, cluster)
        first, second, third = hosts = [group.launch() for _ in range(3)]
        for host in hosts:
            host.commands = {"agent": agent.strip()}
        first.commands["dns"] = name_server(records, hosts)
        first.start("dns")
        replay(first, by_tag + BY_DNS_AND_LIST)
        for host in hosts:
            host.start()
        replay(first, members + filters + tags + events)

        second.commands["loop"] = f"bash {second.write('/run/loop', loop)}"
        second.start("loop")
        everyone = loop_output.splitlines()[0]
        eventually(lambda: everyone in second.log("loop"))

        # The loop keeps its list while its own host is cut off.
        second.network(up=False)
        second.wait_for("/v1/members", complete=False)
        assert set(re.findall(r"\[.*\]", second.log("loop"))) == {everyone}
        second.network(up=True)
        for host in hosts:
            eventually(lambda host=host: len(host.api("/v1/members?status=alive")["members"]) == 3)
        second.wait_for("/v1/members", complete=True)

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
