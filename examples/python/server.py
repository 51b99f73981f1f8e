"""Runs store.py in a cluster that the agents bootstrap and repair. Usage: server.py DATA_DIRECTORY"""

import json
import sys
import time
import uuid
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from store import Store, write_durably


def put(route: str, body: dict[str, Any]) -> dict[str, Any]:
    """Calls the local agent. Returns an empty response after an error, because the server must outlive its agent."""
    url, headers = "http://127.0.0.1:7947" + route, {"Content-Type": "application/json"}
    try:
        return dict(json.load(urlopen(Request(url, json.dumps(body).encode(), headers, method="PUT"), timeout=30)))
    except (OSError, HTTPException) as error:
        print(route, error.read().decode() if isinstance(error, HTTPError) else error, file=sys.stderr)
        time.sleep(1)
        return {}


def wait_for_decision() -> dict[str, Any]:
    """Stores the server's identity with its data, and asks until the agent lets it start."""
    write_durably(data / "identity.json", json.dumps(identity))
    while "voters" not in (decision := put("/v1/server", identity | {"once": True, "begun": True})):
        if decision.get("move_data_aside"):
            sys.exit(f"moved the old data to {data.rename(f'{data}.old-{time.time_ns()}')}")
        time.sleep(1)
    return decision


data = Path(sys.argv[1], "raft")
identity: dict[str, Any] = {"server_id": uuid.uuid4().hex, "has_state": False, "starts": 0}
if (data / "identity.json").exists():
    identity = json.loads((data / "identity.json").read_text())
decision = wait_for_decision()
identity |= {"has_state": True, "cluster_id": decision["cluster_id"], "starts": identity["starts"] + 1}
wait_for_decision()

peers = decision["founders" if decision["decision"] == "bootstrap" else "voters"]
store = Store(data, decision["endpoints"]["raft"], [peer["endpoints"]["raft"] for peer in peers])
report = {"group": identity["cluster_id"], "supports": ["handover"]}
while True:
    step = put("/v1/server/status", store.status() | report).get("step")
    if step and step["action"] == "stop":
        sys.exit("removed from the cluster")
    report["error"] = step and store.change(step["action"], step["address"])
