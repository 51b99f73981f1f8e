"""A test double for the admin API of chronik-server 2.10.4, built from replies observed from that version.

It has no Raft and no Kafka. Like the real server, it takes its voters from the configuration file at each start.
Files in the directory $DOUBLE control it:

    leader      the leader's node id
    changes     committed changes, one per line: N adds node N and -N removes it
    N.hang      node N opens its Raft port but not its API
    N.miss      node N applies no changes
    N.stall     node N accepts changes without committing them
    N.reply     node N sends this file in reply to every request
"""

import json
import os
import socket
import sys
import threading
import tomllib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

CONTROL = Path(os.environ["DOUBLE"])
CONFIG = tomllib.loads(Path(sys.argv[sys.argv.index("--config") + 1]).read_text())
ME = CONFIG["node_id"]


def changes():
    return [int(change) for change in (CONTROL / "changes").read_text().split()]


def has(defect):
    return (CONTROL / f"{ME}.{defect}").exists()


class Api(BaseHTTPRequestHandler):
    changes_before_start = len(changes())

    def voters(self):
        applied = [] if has("miss") else changes()[self.changes_before_start :]
        nodes = {*(peer["id"] for peer in CONFIG["peers"]), *applied}
        return [node for node in nodes if node > 0 and -node not in nodes]

    def reply(self):
        leader = int((CONTROL / "leader").read_text())
        if has("reply"):
            return 200, json.loads((CONTROL / f"{ME}.reply").read_text())
        if self.path == "/health":
            return 200, {"status": "ok", "version": "2.10.4"}
        if self.path == "/admin/health":
            return 200, {"status": "ok", "node_id": ME, "is_leader": leader == ME, "cluster_nodes": self.voters()}
        if self.headers["X-API-Key"] != os.environ["CHRONIK_ADMIN_API_KEY"]:
            return 401, {"status": 401, "error": "invalid X-API-Key"}
        if self.path == "/admin/status":
            return 200, {"node_id": ME, "leader_id": leader, "is_leader": leader == ME, "nodes": [], "partitions": []}
        sign = {"/admin/add-node": 1, "/admin/remove-node": -1}[self.path]
        node = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["node_id"]
        if not has("stall"):
            with open(CONTROL / "changes", "a") as log:
                print(sign * node, file=log)
        return 200, {"success": True, "message": "proposed", "node_id": node}

    def do_GET(self):
        status, body = self.reply()
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body, separators=(",", ":")).encode())

    def do_POST(self):
        self.do_GET()


Path(CONFIG["data_dir"], "wal/__meta").mkdir(parents=True, exist_ok=True)
Path(CONFIG["data_dir"], "wal/__meta/log").write_text("data")
raft = socket.create_server(("", 5001))
if not has("hang"):
    api = ThreadingHTTPServer(("", int(os.environ["CHRONIK_UNIFIED_API_PORT"])), Api)
    threading.Thread(target=api.serve_forever).start()
while True:
    raft.accept()[0].close()
