"""Runs a Consul server in a cluster that the agents bootstrap and repair. Usage: consul_server.py DATA_DIRECTORY"""

import json
import subprocess
import sys
import time
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote, urlsplit
from urllib.request import Request

import agent


def start(data: Path, decision: agent.Json) -> subprocess.Popen[bytes]:
    own, *peers = (urlsplit("//" + it["endpoints"]["raft"]).hostname for it in (decision, *decision["peers"]))
    settings = {
        "server": True,
        "data_dir": str(data),
        "bind_addr": own,
        "addresses": {"http": f"127.0.0.1 {own}"},
        "bootstrap_expect": len(peers) if decision["decision"] == "bootstrap" else 0,
        "retry_join": [peer for peer in peers if peer != own],
        "retry_interval": "1s",
        "autopilot": {"cleanup_dead_servers": False},
        "performance": {"raft_multiplier": 2},
        "disable_update_check": True,
    }
    (data / "config.json").write_text(json.dumps(settings))
    # A removed server that kept running would join again.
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


def status() -> agent.Json:
    while consul.poll() is None:
        try:
            me, leader = call("agent/self"), call("status/leader")
            applied, listed = int(me["Stats"]["raft"]["applied_index"]), members()
        except OSError:
            time.sleep(1)
            continue
        return {
            "member": me["Config"]["NodeID"],
            "version": me["Config"]["Version"],
            "leader": next((it["member"] for it in listed if it["address"] == leader), None),
            "index": applied,
            "applied": applied,
            "members": listed,
        }
    sys.exit("consul has exited")


def remove(step: agent.Json) -> None:
    call(f"operator/raft/peer?id={step['member']}", "DELETE")
    # This frees the name in Consul's own gossip for a successor on the same host.
    call(f"agent/force-leave/{quote(step['name'])}?prune", "PUT")


data = Path(sys.argv[1], "raft")
decision = agent.decide(data)
consul = start(data, decision)
agent.serve(status, remove, group=decision["cluster_id"], joins_itself=True)
