"""Runs store.py with an agent that it only polls. Usage: polling_server.py DATA_DIRECTORY"""

import json
import sys
import time
from http.client import HTTPException
from pathlib import Path

from agent import Json, urlopen, write_durably
from store import Store

AGENT = "http://127.0.0.1:7947/v1"
UNSAFE_FLAG = "start the agents without --replace-voters, which moves votes before the data is copied"


def get(url: str) -> Json:
    """Returns an empty response after an error, because the server must outlive its agent and its peers."""
    try:
        with urlopen(url, timeout=3) as response:
            return dict(json.load(response))
    except (OSError, HTTPException, ValueError) as error:
        print(url, error, file=sys.stderr)
        return {}


def address(node: Json, port: int = 5000) -> str:
    """Returns the store's address on the host of an agent."""
    host, _, _ = node["addr"].rpartition(":")
    return f"{host}:{port}"


def members(status: Json) -> list[str]:
    return sorted(member["address"] for member in status.get("members", []))


def first_peers(me: str) -> list[str]:
    """Returns the members with which a store without data starts. Unless they include `me`, it must wait."""
    answer = get(f"{AGENT}/bootstrap")
    if answer.get("decision") == "bootstrap":
        return [address(founder) for founder in answer["founders"]]

    if answer.get("decision") != "join":
        return []

    # New stores could elect one of themselves, so each waits until the running cluster has added it.
    for host in get(f"{AGENT}/members?status=alive&role=server").get("members", []):
        if me in (peers := members(get(f"http://{address(host, 8000)}/status"))):
            return peers
    return []


def moves_votes_at_once() -> bool:
    return bool(get(f"{AGENT}/info").get("config", {}).get("replace_voters"))


def wait_for_first_start() -> Json:
    while not (node := get(f"{AGENT}/self")):
        time.sleep(1)

    if moves_votes_at_once():
        sys.exit(UNSAFE_FLAG)

    me = address(node)
    while me not in (peers := first_peers(me)):
        time.sleep(1)
    return {"me": me, "peers": peers}


def next_step(status: Json, voters: set[str]) -> Json | None:
    """Returns the leader's next change towards `voters`. Dead members go first, and live ones last."""
    listed = set(members(status))
    up = {member["address"] for member in status["members"] if member["up"]}

    if dead := listed - voters - up:
        return {"action": "remove", "address": min(dead)}
    if up != listed:
        return None
    if new := voters - listed:
        return {"action": "add", "address": min(new)}
    if status["member"] not in voters:
        return {"action": "handover", "address": min(voters)}
    if replaced := listed - voters:
        return {"action": "remove", "address": min(replaced)}
    return None


def follow_voters(store: Store) -> None:
    if moves_votes_at_once():
        print(UNSAFE_FLAG, file=sys.stderr)
        return

    voters = get(f"{AGENT}/bootstrap?look=true").get("voters")
    if not voters or not all(voter.get("addr") for voter in voters):
        return

    status = store.status()
    if status["leader"] == status["member"] and (step := next_step(status, set(map(address, voters)))):
        try:
            store.change(step)
        except OSError as error:
            print(step, error, file=sys.stderr)


data = Path(sys.argv[1], "raft")
saved = data / "members.json"
if not saved.exists():
    write_durably(saved, json.dumps(wait_for_first_start()))
config = json.loads(saved.read_text())
if (local := get(f"{AGENT}/self")) and address(local) != config["me"]:
    sys.exit(f"{data} belongs to {config['me']}: restore that address, or move it aside to join as a new member")
store = Store(data, config["me"], config["peers"])

while True:
    follow_voters(store)
    if (peers := members(store.status())) != config["peers"]:
        config["peers"] = peers
        write_durably(saved, json.dumps(config))
    time.sleep(1)
