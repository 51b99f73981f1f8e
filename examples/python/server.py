"""Runs store.py in a cluster that the agents bootstrap and repair. Usage: server.py DATA_DIRECTORY"""

import sys
from pathlib import Path

import agent
from store import Store

data = Path(sys.argv[1], "raft")
decision = agent.decide(data)
store = Store(data, decision["endpoints"]["raft"], [peer["endpoints"]["raft"] for peer in decision["peers"]])
agent.serve(store.status, store.change, group=decision["cluster_id"], supports=["handover"])
sys.exit("removed from the cluster")
