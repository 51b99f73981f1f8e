"""Runs the examples of every help text, exactly as they are printed."""

import json
import re

from cluster import documented
from hosts import eventually
from stores import etcd_with_store
from test_tls import install_ca, move_client, tls, wait_until_secure

# test_systemd_setup.py runs the examples that begin with these words, in this order.
WITH_SYSTEMD = ("secrets", "setup", "--check", "tls", "maintenance run")


def examples(host, command):
    text = host.check(f"chronik-agent {command} --help").partition("\nExamples:\n")[2]
    return re.findall(r"(?m)^  (chronik-agent (?:.*\\\n)*.*)", text)


class Examples:
    """The examples that have not been run yet."""

    def __init__(self, host):
        commands = re.findall(r"(?m)^  ([a-z][a-z-]+)  ", host.check("chronik-agent --help"))
        self.left = [example for command in ("", *commands) for example in examples(host, command)]

    def take(self, start):
        (example,) = (it for it in self.left if re.sub(r"\\\n *", "", it).startswith(f"chronik-agent {start}"))
        self.left.remove(example)
        return example


def start_cluster(cluster, shown, flags=""):
    commands = {"agent": f"{shown.take('--retry-join')} {flags}", "server": shown.take("exec -- etcd")}
    tls(cluster, "init")
    for host in cluster.hosts:
        host.commands = dict(commands)
        install_ca(host).start()
    cluster.wait_for_voters()


def test_examples_form_and_operate_a_cluster(new_cluster):
    cluster = new_cluster("etcd")
    first, *_ = (cluster.add_host() for _ in range(3))
    shown = Examples(first)
    start_cluster(cluster, shown)
    first.check(f"etcdctl {move_client(cluster)} --endpoints https://host-2:2379 put greeting hello")
    wait_until_secure(cluster)
    for start in (*WITH_SYSTEMD, "backup now", "backup restore", "keys", "voters", "forget"):
        shown.take(start)
    # The tests of Chronik run this block.
    assert shown.take("exec --attest") in documented("docs/servers/chronik.md", "## Bootstrap")
    # test_readme.py runs this block, on agents without --server.
    assert shown.take("peers") in documented("README.md", "Create an empty data directory")
    # test_clone.py runs this block.
    assert shown.take("clone") in documented("docs/how-to/runbook.md", "## Make an independent cluster")
    assert first.run(shown.take("members --status")).returncode == 2
    for example in shown.left:
        if "--watch" in example or "monitor" in example:
            eventually(lambda example=example: (it := first.run(example, 2)).returncode == 124 and bool(it.stdout))
        else:
            first.check(example)


def test_examples_that_need_a_key_and_a_store(new_cluster):
    with etcd_with_store(new_cluster, "directory") as (cluster, store):
        first, second, third = (cluster.add_host() for _ in range(3))
        shown = Examples(first)
        flags = f"--encrypt-key-file /etc/chronik-agent/key --backup {store.url} --replace-failed never"
        start_cluster(cluster, shown, flags)
        keys, backup, restore = map(shown.take, ("keys", "backup now", "backup restore"))
        eventually(lambda: first.check(f"{keys} && {backup}"))

        stranger = install_ca(cluster.add_host())
        stranger.write("/etc/chronik-agent/key", stranger.check("chronik-agent keygen"), 0o600)
        stranger.commands = dict(first.commands)
        stranger.start("agent")
        for text in ("no seed is responding: 10.0.0.1:7946", "secrets of another cluster"):
            eventually(lambda text=text: text in json.dumps(stranger.problems()))

        second.destroy()
        stranger.stop()
        stranger.write("/etc/chronik-agent/key", cluster.key, 0o600)
        stranger.start()
        failed, replace, forget = map(shown.take, ("members --status", "voters", "forget"))
        assert "host-2" in eventually(lambda: first.check(failed))
        # There is no terminal on which to confirm.
        eventually(lambda: first.check(f"{replace} --yes"))
        cluster.wait_for_voters()
        eventually(lambda: first.check(f"{forget} --yes"))

        for host in (stranger, third):
            host.destroy()
        eventually(lambda: "nothing was changed: confirm with" in first.run(restore).text)
