"""Steps that the tests of Chronik share."""

import sys
from pathlib import Path

from hosts import children, eventually, shell


def node_id(host):
    return host.api("/v1/bootstrap?look=true").get("me", {}).get("ordinal")


def restart(host):
    host.kill("server")
    host.start()


def exec_pid(host):
    (pid,) = children(host.services["server"].process.pid)
    return pid


def server_pid(host):
    """The process that `exec` has started, or None."""
    found = shell(f"pgrep --parent {exec_pid(host)} --full -- --config || true")
    return int(found) if found else None


def runs(host):
    return host.run("curl -fsS -m 5 localhost:6092/health").ok


def wait_for_trouble(host, text):
    def check():
        assert host.api("/v1/self")["driver"] and text in host.troubles()

    eventually(check)


def sees_up(observer, host):
    return any(member["name"] == host.name and member["up"] for member in observer.api("/v1/voters")["members"])


def leaders(host):
    partitions = host.cluster.kind.admin(host, "status")["partitions"]
    return {(it["topic"], it["partition"]): it["leader"] for it in partitions}


def wait_for_status(host, *texts):
    def check():
        status = host.run("chronik-agent status").text
        assert all(text in " ".join(status.split()) for text in texts), status
        return " ".join(status.split())

    return eventually(check)


def wait_for_problem(host, code):
    """Returns the problem or note with this code, once the status has it."""
    return eventually(lambda: host.problems().get(code, False))


def install_double(tmp_path, monkeypatch):
    program, script = tmp_path / "chronik-server", Path(__file__).with_name("chronik_double.py")
    program.write_text(f"#!/bin/sh\nDOUBLE='{tmp_path}' exec '{sys.executable}' '{script}' \"$@\"\n")
    program.chmod(0o755)
    monkeypatch.setenv("CHRONIK_SERVER", str(program))
    monkeypatch.setenv("DOUBLE", str(tmp_path))
