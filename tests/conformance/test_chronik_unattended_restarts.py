"""`exec` restarts a hung server, and no unattended restart empties a schema registry.

`test_double_*` need the controls of the double. The others run the server in CHRONIK_SERVER, or else the double.
"""

import json
import os
import signal

import pytest
import test_chronik
from chronik_steps import restart, runs, server_pid, wait_for_status
from hosts import consistently, eventually
from test_chronik import HEALTHY

pytestmark = pytest.mark.nightly

new_double = test_chronik.new_double
new_servers = test_chronik.new_servers

# Longer than the 30 s of silence after which `exec` restarts a server.
PATIENCE = 50


def test_hung_server_is_restarted(new_servers):
    servers = new_servers()
    first, _, third = servers.bootstrap()

    pid = hang(third)
    consistently(lambda: server_pid(third) == pid, 20)

    eventually(lambda: server_pid(third) != pid)
    servers.wait_for_tolerance(first, 1)
    servers.verify(third)


def test_slow_server_keeps_running(new_servers):
    servers = new_servers()
    *_, third = servers.bootstrap()
    pid = server_pid(third)

    for _ in range(PATIENCE // 5):
        hang(third)
        consistently(lambda: server_pid(third) == pid, 5)
        os.kill(pid, signal.SIGCONT)
        subjects(third)

    assert server_pid(third) == pid


def test_hung_server_is_kept_in_maintenance_mode_and_while_the_others_have_no_leader(new_servers):
    servers = new_servers()
    first, second, third = servers.bootstrap()

    first.check("chronik-agent maintenance on --for 30m")
    pid = hang(third)
    consistently(lambda: server_pid(third) == pid, PATIENCE)

    second.kill("server")
    eventually(lambda: servers.kind.admin(first, "status")["leader_id"] is None)
    # `exec` looks at the others after each probe, which takes 11 s.
    consistently(lambda: server_pid(third) == pid, 15)
    first.check("chronik-agent maintenance off")
    consistently(lambda: server_pid(third) == pid, PATIENCE)

    second.start()
    eventually(lambda: server_pid(third) != pid)
    servers.wait_for_tolerance(first, 1)
    servers.verify(third)


def test_double_server_that_has_never_answered_may_be_recovering_its_logs(new_double):
    double = new_double()
    *_, third = double.bootstrap()

    double.set("3.hang")
    restart(third)

    pid = eventually(lambda: server_pid(third) or False)
    consistently(lambda: server_pid(third) == pid, PATIENCE)


def test_hung_server_with_schemas_restarts_only_on_command(new_servers):
    servers = new_servers()
    first, _, third = servers.bootstrap()
    register_schema(third)
    # A hung server cannot be asked, so the registry must have been seen before.
    consistently(lambda: subjects(third) == ["orders"], 15)

    pid = hang(third)
    wait_for_status(third, "schema")
    consistently(lambda: server_pid(third) == pid, PATIENCE)

    third.check("chronik-agent maintenance restart")
    servers.wait_for_tolerance(first, 1)
    assert subjects(third) == []


@pytest.mark.parametrize("registry", ["in use", "behind a password"])
def test_survivor_with_schemas_restarts_only_on_command(new_servers, registry):
    servers = new_servers("--auto-replace --replace-failed 5s")
    keeper = servers.cluster.add_host()
    if registry == "behind a password":
        keeper.env |= {"CHRONIK_SCHEMA_REGISTRY_AUTH_ENABLED": "true", "CHRONIK_SCHEMA_REGISTRY_USERS": "app:password"}
    old, other = (host for host in servers.bootstrap() if host is not keeper)
    if registry == "in use":
        register_schema(keeper)
    before = {host: server_pid(host) for host in (keeper, other)}

    old.stop()
    old.destroy()
    new = servers.cluster.add_host().start()

    eventually(lambda: server_pid(other) != before[other] and runs(other))
    wait_for_status(new, "schema", f"maintenance restart` on {keeper}")
    consistently(lambda: server_pid(keeper) == before[keeper], 30)

    keeper.check("chronik-agent maintenance restart")
    wait_for_status(new, HEALTHY)
    servers.verify(new)


def hang(host):
    pid = server_pid(host)
    os.kill(pid, signal.SIGSTOP)
    return pid


def register_schema(host):
    body = json.dumps({"schema": json.dumps({"type": "string"})})
    host.check(f"curl -fsS -m 10 localhost:6092/subjects/orders/versions --json '{body}'")


def subjects(host):
    return json.loads(host.check("curl -fsS -m 10 localhost:6092/subjects"))
