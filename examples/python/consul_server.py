"""Runs a Consul server in a cluster that the agents bootstrap and repair. Usage: consul_server.py DATA_DIRECTORY"""

import json
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import Request

import agent

# A status in Consul's gossip.
ALIVE = 1


def start(data: Path, decision: agent.Json) -> subprocess.Popen[bytes]:
    own, *peers = (urlsplit("//" + it["endpoints"]["raft"]).hostname for it in (decision, *decision["peers"]))
    settings = {
        "server": True,
        "data_dir": str(data),
        "bind_addr": own,
        "bootstrap_expect": len(peers) if decision["decision"] == "bootstrap" else 0,
        "retry_join": [peer for peer in peers if peer != own],
        "retry_interval": "1s",
        "autopilot": {"cleanup_dead_servers": False},
        "performance": {"raft_multiplier": 2},
        "disable_update_check": True,
    }
    (data / "config.json").write_text(json.dumps(settings))
    # Consul must not outlive the process that reports for it.
    return subprocess.Popen(["setpriv", "--pdeathsig=KILL", "consul", "agent", "-config-file", data / "config.json"])


def call(route: str, method: str = "GET") -> Any:
    with agent.urlopen(Request("http://127.0.0.1:8500/v1/" + route, method=method), timeout=3) as response:
        return json.loads(response.read() or "null")


def members() -> list[agent.Json]:
    try:
        servers = call("operator/raft/configuration?stale")["Servers"] or []
    except (HTTPError, TimeoutError):
        # Consul gives no list before its first contact with a leader.
        return []
    return [{"member": it["ID"], "name": it["Node"], "address": it["Address"], "votes": it["Voter"]} for it in servers]


def leader() -> str | None:
    """Finds the leader's id in Consul's gossip, because Raft's list may have its old address."""
    host = urlsplit("//" + call("status/leader")).hostname
    return next((it["Tags"]["id"] for it in call("agent/members") if (it["Addr"], it["Status"]) == (host, ALIVE)), None)


def status() -> agent.Json:
    while consul.poll() is None:
        try:
            me, leader_id = call("agent/self"), leader()
            applied, listed = int(me["Stats"]["raft"]["applied_index"]), members()
        except OSError:
            time.sleep(1)
            continue
        return {
            "member": me["Config"]["NodeID"],
            "version": me["Config"]["Version"],
            "leader": leader_id,
            "index": applied,
            "applied": applied,
            "members": listed,
        }
    sys.exit("consul has exited")


def change(step: agent.Json) -> None:
    if step["action"] != "remove":
        raise OSError(f"Consul has no `{step['action']}` step: report joins_itself")
    if step["member"] == call("agent/self")["Config"]["NodeID"]:
        leave()
    else:
        call(f"operator/raft/peer?id={step['member']}", "DELETE")


def leave() -> None:
    """Leaves Raft and Consul's gossip, where the leader would otherwise find this server and add it again."""
    with suppress(OSError):
        call("agent/leave", "PUT")
    consul.wait(30)


data = Path(sys.argv[1], "raft")
decision = agent.decide(data)
consul = start(data, decision)
agent.serve(status, change, group=decision["cluster_id"], joins_itself=True)
leave()
sys.exit("removed from the cluster")
