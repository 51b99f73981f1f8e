#!/usr/bin/env python3
"""Hooks for a MongoDB replica set. The name of the link through which this file runs selects the hook."""

import json
import sys
from pathlib import Path
from typing import Any

from pymongo import MongoClient
from pymongo.errors import ConnectionFailure, OperationFailure

URL = "mongodb://127.0.0.1:27017/?directConnection=true&serverSelectionTimeoutMS=3000&serverMonitoringMode=poll"
KEY_FILE = Path("/etc/chronik-agent/secret")
# MongoDB's error codes on a server that was removed, and on one that has no configuration yet.
NOT_A_MEMBER = (93, 94)
EXIT_DOWN, EXIT_UNKNOWN = 1, 77

Document = dict[str, Any]
# The members' own user works before the replica set has any other. MongoDB ignores whitespace in the key.
key = "".join(KEY_FILE.read_text().split())
client: MongoClient[Document] = MongoClient(URL, username="__system", password=key, authSource="local")
command = client.admin.command


def members() -> Document:
    status = command("replSetGetStatus", allowable_errors=NOT_A_MEMBER)
    if not status["ok"]:
        return {"member": "none", "members": []}
    config = command("replSetGetConfig")["config"]
    states = {member["_id"]: member["stateStr"] for member in status["members"]}
    me = next(member for member in status["members"] if member.get("self"))
    # An oplog position is a time in seconds and a counter within that second. Together they must fit in 53 bits.
    position = status["optimes"]["appliedOpTime"]["ts"]
    is_copying = me["stateStr"] in ("STARTUP2", "ROLLBACK")
    return {
        "member": str(me["_id"]),
        "leader": next((str(number) for number, state in states.items() if state == "PRIMARY"), None),
        "group": config["_id"],
        "index": config["version"],
        "applied": None if is_copying else position.time << 21 | min(position.inc, 2**21 - 1),
        "members": [
            {
                "member": str(member["_id"]),
                "number": member["_id"],
                "address": member["host"],
                "votes": member["votes"] > 0,
                "up": states.get(member["_id"]) in ("PRIMARY", "SECONDARY"),
            }
            for member in config["members"]
        ],
    }


def initialize(request: Document) -> None:
    """Acts only on the first founder, because concurrent calls can create replica sets with different ids."""
    founders = request["founders"]
    if founders[0]["endpoints"] != request["endpoints"]:
        sys.exit(f"waiting for {founders[0]['name']} to initiate the replica set, which needs every founder")
    listed = [{"_id": founder["ordinal"], "host": founder["endpoints"]["db"]} for founder in founders]
    command("replSetInitiate", {"_id": request["cluster_id"], "members": listed})


def reconfigure(step: Document) -> None:
    config = command("replSetGetConfig")["config"]
    if config["version"] != step["index"]:
        sys.exit(f"the configuration has changed since version {step['index']}")
    listed = {member["_id"]: member for member in config["members"]}
    number, votes = step["number"], int(step["votes"])
    if step["action"] == "add":
        listed[number] = {"_id": number, "host": step["address"], "votes": votes, "priority": votes}
    elif step["action"] == "promote":
        listed[number] |= {"votes": 1, "priority": 1}
    elif step["action"] == "remove":
        del listed[number]
    config |= {"version": step["index"] + 1, "members": list(listed.values())}
    # Without a limit, MongoDB could make the change long after the agent has given up on it.
    command("replSetReconfig", config, maxTimeMS=5000)


try:
    match Path(sys.argv[0]).name:
        case "members":
            print(json.dumps(members()))
        case "initialize":
            initialize(json.load(sys.stdin))
        case "handover":
            command("replSetStepDown", 30, secondaryCatchUpPeriodSecs=5)
        case _:
            reconfigure(json.load(sys.stdin))
except ConnectionFailure as error:
    print(error, file=sys.stderr)
    sys.exit(EXIT_DOWN)
except OperationFailure as error:
    print((error.details or {}).get("errmsg", error), file=sys.stderr)
    sys.exit(EXIT_UNKNOWN)
