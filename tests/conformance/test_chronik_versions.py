"""No server starts on data, or beside servers, of another format.

`test_double_*` need the controls of the double. The others run the server in CHRONIK_SERVER, or else the double.
"""

import json
import re
import zlib

import pytest
import test_chronik
from chronik_steps import restart, runs, wait_for_problem, wait_for_status
from hosts import REPO, consistently, eventually
from test_chronik import HEALTHY, restart_in_turn

new_double = test_chronik.new_double
new_servers = test_chronik.new_servers

CATALOG = "/var/lib/chronik/catalog-raft"
WAY_OUT = "Move to a new cluster"
# What Chronik and the double log before they exit on a catalog of another format.
CRASH = re.compile(r"format \d is not supported|cannot read a catalog of format")


@pytest.mark.smoke
def test_recipes_install_the_version_that_the_double_plays(new_double):
    played = ".".join(map(str, new_double().kind.version))

    assert f"CHRONIK_VERSION={played}" in (REPO / "docs/how-to/chronik.md").read_text()


@pytest.mark.smoke
def test_double_upgrade_across_a_format_is_refused_and_holds_the_turn(new_double):
    double = new_double(version="2.20.7")
    first, _, third = double.bootstrap()

    upgrade_in_turn(double, third, "2.23.11")

    expect_refusal(third, "2.20.7", "2.23.11", WAY_OUT)
    assert recorded_version(third) == "2.20.7"
    expect_no_turn_until_rollback(double, first, third)


def test_double_server_that_fails_after_an_upgrade_holds_the_turn(new_double):
    double = new_double()
    first, _, third = double.bootstrap()

    upgrade_in_turn(double, third, "3.0.0")

    eventually(lambda: bool(CRASH.search(third.log("server"))))
    assert recorded_version(third) == "2.23.11"
    expect_no_turn_until_rollback(double, first, third)


def test_double_upgrade_within_a_format_ends_the_known_defects(new_double):
    double = new_double(version="2.23.9")
    first, *_ = hosts = double.bootstrap()
    wait_for_problem(first, "known_defects")

    double.set("version", "2.23.10")
    for host in hosts:
        restart_in_turn(host)

    eventually(lambda: [recorded_version(host) for host in hosts] == ["2.23.10"] * 3)
    eventually(lambda: "known_defects" not in first.problems())
    double.verify(first)


@pytest.mark.nightly
@pytest.mark.parametrize(("old", "new"), [("2.22.0", "2.23.0"), ("2.23.3", "2.23.4"), ("2.23.7", "2.23.6")])
def test_double_each_change_of_format_is_refused(new_double, old, new):
    double = new_double(version=old)
    *_, third = double.bootstrap()
    eventually(lambda: recorded_version(third) == old)

    double.set("3.version", new)
    restart(third)

    expect_refusal(third, old, new)


def test_catalog_of_another_format_is_refused_without_a_recorded_version(new_servers):
    """No earlier release of the agent recorded the version."""
    servers = new_servers()
    *_, third = servers.bootstrap()
    eventually(lambda: recorded_version(third) == ".".join(map(str, servers.kind.version)))
    third.kill("server")
    third.path(f"{CATALOG}/.chronik-version.json").unlink()

    snapshot = third.path(f"{CATALOG}/snapshot")
    original = snapshot.read_bytes()
    # The catalog follows the tag of field 1 and a varint.
    at = re.match(rb"(?s)CRN1.{8}\x0a[\x80-\xff]*.", original).end()
    content = original[:at] + b"\x03" + original[at + 1 : -4]
    snapshot.write_bytes(content + zlib.crc32(content).to_bytes(4, "little"))
    third.start()
    expect_refusal(third, "cannot read this data", WAY_OUT)

    snapshot.write_bytes(original)
    servers.wait_for_tolerance(third, 1)
    servers.verify(third)


def test_double_empty_server_joins_only_servers_of_its_format(new_double):
    double = new_double(version="2.20.7", flags="--auto-replace")
    *_, third = double.bootstrap()

    double.set("3.version", "2.23.11")
    third.lose_disk()
    expect_refusal(third, "2.20.7", "2.23.11")

    (double.dir / "3.version").unlink()
    eventually(lambda: runs(third))
    double.wait_for_tolerance(third, 1)
    double.verify(third)


def test_double_agent_refuses_to_run_beside_2_10(new_double):
    double = new_double(version="2.10.4")
    host = double.cluster.add_host()
    host.commands["server"] = configure_by_hand(host)
    host.start("server")
    eventually(lambda: double.post(host, "topics", {"names": ["events"]}))
    double.write(host)
    files = checksums(host)

    for command in (host.commands["agent"] + " --check", host.commands["agent"]):
        result = host.run(command, 60)
        assert result.returncode not in (0, 124) and WAY_OUT in result.text, result.text
    assert runs(host) and host.services["server"].starts == 1
    assert checksums(host) == files


def test_double_exec_starts_neither_2_10_nor_a_server_on_its_data(new_double):
    double = new_double()
    _, second, third = double.bootstrap()

    double.set("2.version", "2.10.4")
    restart(second)
    expect_refusal(second, "2.10.4", WAY_OUT)

    # 2.10 has the logs, but no catalog.
    third.kill("server")
    third.check(f"rm -r {CATALOG}")
    files = checksums(third)
    third.start()
    expect_refusal(third, "2.10", WAY_OUT)
    assert checksums(third) == files


def upgrade_in_turn(double, host, version):
    host.check("chronik-agent maintenance acquire")
    double.set("3.version", version)
    restart(host)


def expect_refusal(host, *texts):
    wait_for_status(host, *texts)
    eventually(lambda: all(text in host.log("server") for text in texts))
    consistently(lambda: not runs(host), 5)
    assert not CRASH.search(host.log("server"))


def expect_no_turn_until_rollback(double, other, host):
    assert not host.run("chronik-agent maintenance release", timeout=5).ok
    wait_for_status(other, f"the server of {host} has failed in its turn")
    refusal = other.run("chronik-agent maintenance acquire --wait 10s")
    assert not refusal.ok and "has failed in its turn" in refusal.text, refusal.text

    (double.dir / "3.version").unlink()
    host.check("chronik-agent maintenance release")
    wait_for_status(other, HEALTHY)
    other.check("chronik-agent maintenance acquire")
    double.verify(host)


def recorded_version(host):
    return json.loads(host.check(f"cat {CATALOG}/.chronik-version.json"))["server"]


def configure_by_hand(host):
    """Returns the command for a cluster of one."""
    host.env |= {"CHRONIK_UNIFIED_API_PORT": "6092"}
    text = "node_id = 1\ndata_dir = '/var/lib/chronik'\nreplication_factor = 1\nmin_insync_replicas = 1\n"
    text += f"[[peers]]\nid = 1\nkafka = '{host.ip}:9092'\nraft = '{host.ip}:5001'\n"
    return f"chronik-server start --config {host.write('/etc/own.toml', text)}"


def checksums(host):
    """Leaves out the files of `exec` itself."""
    return host.check("find /var/lib/chronik -type f ! -name '.chronik*' -exec sha256sum {} + | sort")
