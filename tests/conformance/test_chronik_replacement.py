"""`--auto-replace` with a second fault at each step, and replacements on a newer version. They run on the double."""

import json
import shutil

import pytest
from chronik_steps import install_double, node_id, runs, wait_for_problem, wait_for_status
from hosts import consistently, eventually
from test_chronik import HEALTHY, Double, follow_advice

pytestmark = pytest.mark.nightly

AUTOMATIC = "--auto-replace --replace-failed 5s"
TAKEOVER = ["-1", "1"]


@pytest.fixture
def new_double(new_cluster, tmp_path, monkeypatch):
    install_double(tmp_path, monkeypatch)
    return lambda flags=AUTOMATIC, **settings: Double(new_cluster("chronik"), tmp_path, flags=flags, **settings)


def test_lost_disk_is_replaced_once(new_double):
    double = new_double("--auto-replace")
    host, *_ = double.bootstrap()
    double.set("unlucky")

    host.lose_disk()

    expect_replacement(double, host)


@pytest.mark.parametrize("has_same_address", [True, False])
def test_data_volume_keeps_its_node_id_on_a_new_host(new_double, has_same_address):
    double = new_double("--replace-failed 5s")
    old, second, _ = double.bootstrap()
    number = node_id(old)
    new = double.cluster.add_host()
    old.move_data_to(new)

    if has_same_address:
        new.change_address(old.ip)
    else:
        new.start()
        wait_for_status(new, "`chronik-agent clone resume`")
        consistently(lambda: not new.old_data() and "aside" not in second.run("chronik-agent status").text, 10)
        new.check("chronik-agent clone resume --yes")

    eventually(lambda: runs(new) and node_id(new) == number)
    if has_same_address:
        double.wait_for_tolerance(new, 1)
        double.verify(new)
    assert not new.old_data() and double.lines("changes") == []


@pytest.mark.parametrize("has_agent_state", [True, False])
def test_server_at_a_new_address_is_replaced_and_its_data_is_kept(new_double, has_agent_state):
    double = new_double("--auto-replace")
    host, *_ = double.bootstrap()

    if has_agent_state:
        moved = host
        host.stop()
        host.change_address(host.ip.rsplit(".", 1)[0] + ".99")
    else:
        moved = double.cluster.add_host()
        host.move_data_to(moved)
        moved.start()
        wait_for_status(moved, "`chronik-agent clone resume`")
        moved.check("chronik-agent clone resume --yes")

    eventually(moved.old_data)
    expect_replacement(double, moved)


def test_running_server_keeps_its_node_id_under_a_new_agent(new_double):
    double = new_double("--replace-failed 5s")
    *_, host = double.bootstrap()
    host.kill("agent")
    shutil.rmtree(host.path("/var/lib/chronik-agent"))

    host.start()

    double.wait_for_tolerance(host, 1)
    double.verify(host)
    assert not host.old_data() and double.lines("changes") == []


def test_each_unmet_condition_is_named_and_awaited(new_double):
    double = new_double()
    old, second, third = double.bootstrap()
    double.set("unlucky")

    double.set("3.lag")
    double.write(second)
    wait_for_status(second, "has 2 of 3 replicas in sync")
    new = start_at_address_of(double, old)
    expect_wait(double, second, f"{third} is not confirmed in sync for partition")

    second.check("chronik-agent maintenance on --for 30m")
    (double.dir / "3.lag").unlink()
    expect_wait(double, second, "because maintenance mode is on")

    new.stop()
    new.edit("agent", " --auto-replace", "")
    new.start()
    second.check("chronik-agent maintenance off")
    expect_wait(double, second, f"the agent on {new} runs without --auto-replace")

    third.kill("agent")
    new.stop("agent")
    new.commands["agent"] += " --auto-replace"
    new.start()
    expect_wait(double, second, f"the server or the agent on {third} does not respond either")

    third.start()
    expect_replacement(double, new)


def test_silent_host_is_kept_and_one_that_was_shut_down_is_replaced(new_double):
    double = new_double()
    old, second, _ = double.bootstrap()
    new = double.cluster.add_host().start()

    old.network(up=False)
    expect_wait(double, second, f"nothing proves that the server of {old} stays stopped")
    old.network(up=True)
    wait_for_status(second, HEALTHY)

    old.stop()
    expect_replacement(double, new)

    old.start()
    eventually(lambda: not old.decision().get("me"))
    consistently(lambda: not runs(old), 10)
    assert double.lines("changes") == TAKEOVER


def test_new_server_waits_for_a_survivor_that_fails_after_the_takeover(new_double):
    double = new_double()
    old, _, third = double.bootstrap()
    double.set("unlucky")
    new = start_at_address_of(double, old)
    eventually(lambda: double.lines("changes") == TAKEOVER)

    third.kill()
    consistently(lambda: not runs(new), 50)

    # Chronik may have missed the addition, and then keeps two replicas.
    third.start()
    wait_for_status(new, HEALTHY)
    double.verify(new)


def test_successor_that_dies_before_its_start_is_replaced_too(new_double):
    double = new_double()
    old, *_ = double.bootstrap()
    short_lived = start_at_address_of(double, old)
    eventually(lambda: node_id(short_lived) == 1)

    new = start_at_address_of(double, short_lived)

    expect_replacement(double, new, TAKEOVER * 2)


@pytest.mark.parametrize("fault", ["power cut", "Raft port", "storage error"])
def test_new_server_stops_if_a_survivor_fails_while_it_is_empty(new_double, fault):
    double = new_double()
    double.set("period", "30")
    old, second, _ = double.bootstrap()
    new = start_at_address_of(double, old)
    double.set("1.lag")
    wait_for_second_start(new)

    if fault == "power cut":
        second.kill()
    elif fault == "storage error":
        double.set("2.fail")
    else:
        second.drop("tcp dport 5001")
    wait_for_status(new, "could fail over to this incomplete copy")
    new.kill()
    new.start()
    consistently(lambda: not runs(new), 40)

    (double.dir / "1.lag").unlink()
    (double.dir / "2.fail").unlink(missing_ok=True)
    second.kill("server")
    second.check("nft flush ruleset")
    second.start()
    expect_replacement(double, new)


def test_new_server_that_is_elected_while_it_is_empty_reassigns_nothing(new_double):
    double = new_double()
    double.set("period", "30")
    old, *_ = double.bootstrap()
    new = start_at_address_of(double, old)
    double.set("1.lag")
    wait_for_second_start(new)

    def is_elected():
        double.set("1.campaign")
        return double.cluster.kind.admin(new, "health")["is_leader"]

    eventually(is_elected)
    consistently(lambda: "1 rebalanced" not in double.lines("events"), 35)

    (double.dir / "1.lag").unlink()
    expect_replacement(double, new)


def test_status_says_in_advance_what_would_prevent_a_replacement(new_double):
    double = new_double(flags="")
    hosts = double.bootstrap()
    first = hosts[0]
    wait_for_status(first, HEALTHY, "the agents run without --auto-replace")

    for host in hosts:
        host.stop("agent")
        host.commands["agent"] += " --auto-replace"
        host.start()
    wait_for_status(first, f"the server on {first} was not started with the settings of --auto-replace")

    for host in hosts:
        host.check("chronik-agent maintenance restart")
    eventually(lambda: "--auto-replace" not in wait_for_status(first, HEALTHY))

    assert double.post(first, "topics", {"names": ["pairs"], "partitions": 1, "replication_factor": 2})
    wait_for_status(first, "partition 0 of topic pairs does not have 3 replicas")


@pytest.mark.parametrize(("version", "controls"), [("2.99.0", []), ("2.23.11", ["sasl"])])
def test_comparison_or_a_known_version_allows_a_replacement(new_double, version, controls):
    double = new_double(version=version)
    for control in controls:
        set_for_all(double, control)
    old, second, _ = double.bootstrap()
    eventually(lambda: "unsupported_version" not in second.problems())

    new = start_at_address_of(double, old)

    expect_replacement(double, new)


@pytest.mark.parametrize("obstacle", ["sasl", "layout"])
def test_newer_version_whose_copies_cannot_be_compared_is_replaced_only_with_consent(new_double, obstacle):
    double = new_double(version="2.99.0")
    set_for_all(double, obstacle)
    old, second, _ = sorted(double.cluster.bootstrap(), key=node_id)
    double.write(second)
    wait_for_problem(second, "unsupported_version")
    double.wait_for_tolerance(second, 1)

    new = start_at_address_of(double, old)
    expect_wait(double, second, f"voters replace {old} --i-will-lose-data")

    follow_advice(second, "replace", old)
    expect_replacement(double, new)


@pytest.mark.parametrize("number", [1, 4])
def test_exec_follows_a_change_made_with_chroniks_own_api(new_double, number):
    double = new_double(flags="", version="2.99.0")
    old, second, _ = double.bootstrap()
    old.destroy()
    new = double.cluster.add_host().start()
    wait_for_status(second, f"voters replace {old} --i-will-lose-data")

    admin(second, "remove-node", node_id=1, force=True)
    ports = {"kafka_addr": 9092, "wal_addr": 9291, "raft_addr": 5001}
    admin(second, "add-node", node_id=number, **{name: f"{new.ip}:{port}" for name, port in ports.items()})

    eventually(lambda: runs(new))
    assert node_id(new) == number
    wait_for_status(second, "3 of 3 voters are alive")


def set_for_all(double, control):
    for number in (1, 2, 3):
        double.set(f"{number}.{control}")


def start_at_address_of(double, old):
    old.destroy()
    new = double.cluster.add_host()
    new.change_address(old.ip)
    return new


def expect_wait(double, host, reason):
    wait_for_status(host, reason)
    consistently(lambda: double.lines("changes") == [], 12)


def expect_replacement(double, new, changes=TAKEOVER):
    eventually(lambda: double.lines("changes") == changes)
    eventually(lambda: runs(new))
    double.wait_for_tolerance(new, 1)

    double.verify(new)
    assert double.lines("changes") == changes


def wait_for_second_start(host):
    eventually(lambda: "pauses for a few seconds" in host.log("server"))
    eventually(lambda: runs(host))


def admin(host, route, **body):
    headers = f"-H 'X-API-Key: {host.cluster.kind.secret}' -H 'Content-Type: application/json'"
    reply = host.check(f"curl -fsS {headers} -d '{json.dumps(body)}' localhost:6092/admin/{route}")
    assert json.loads(reply)["success"], reply
