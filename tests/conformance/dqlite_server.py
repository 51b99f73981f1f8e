"""Runs libdqlite by the rules of docs/how-to/integrate.md. Usage: dqlite_server.py DATA_DIRECTORY"""

import ctypes
import sys
import time
from contextlib import suppress
from pathlib import Path

import agent
from dqlite_client import ADD, ASSIGN, REMOVE, STANDBY, TRANSFER, VOTER, Client


def start():
    library, node, directory = ctypes.CDLL("libdqlite.so.0"), ctypes.c_void_p(), data / "dqlite"
    directory.mkdir(exist_ok=True)
    assert not library.dqlite_node_create(ctypes.c_uint64(me), address.encode(), bytes(directory), ctypes.byref(node))
    assert not library.dqlite_node_set_bind_address(node, address.encode())
    assert not library.dqlite_node_start(node)


def status():
    with Client(address) as client:
        leader, _ = client.leader()
        return {"member": str(me), "leader": str(leader) if leader else None, "members": client.members()}


def change(step):
    with Client(address) as client:
        match step["action"]:
            case "add":
                client.call(ADD, step["number"], step["address"]).call(ASSIGN, step["number"], STANDBY)
            case "promote":
                client.call(ASSIGN, step["number"], VOTER)
            case "remove":
                client.call(REMOVE, step["number"])
            case "handover":
                client.call(TRANSFER, step["number"])


def add_founders(founders):
    """Member 1 creates a cluster of one. The changes fail except on the leader, and once they have been made."""
    while sum(it["votes"] for it in status()["members"]) < len(founders):
        for founder in founders:
            for action in ("add", "promote"):
                with suppress(OSError):
                    change({"action": action, "number": founder["ordinal"], "address": founder["endpoints"]["raft"]})
        time.sleep(0.5)


data = Path(sys.argv[1], "raft")
decision = agent.decide(data)
if not (data / "number").exists():
    agent.write_durably(data / "number", str(decision["me"]["ordinal"]))
me, address = int((data / "number").read_text()), decision["endpoints"]["raft"]
start()
if decision["decision"] == "bootstrap":
    add_founders(decision["founders"])
agent.serve(status, change, group=decision["cluster_id"], supports=["promote", "handover"])
sys.exit("removed from the cluster")
