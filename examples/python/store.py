"""A replicated key-value store on PySyncObj. It serves `PUT /KEY`, `GET /` and `GET /status` on port 8000."""

import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from queue import Empty, Queue
from threading import Thread
from typing import Any

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, SyncObjException
from pysyncobj.batteries import ReplDict
from pysyncobj.node import Node

TIMEOUT = 3


class Store:
    def __init__(self, data: Path, address: str, peers: list[str]) -> None:
        settings = SyncObjConf(
            journalFile=str(data / "journal"),
            fullDumpFile=str(data / "snapshot"),
            dynamicMembershipChange=True,
            # A step must fail without a leader, and not be queued for a later one.
            commandsWaitLeader=False,
            connectionRetryTime=1,
            leaderFallbackTimeout=TIMEOUT,
        )
        values = ReplDict()
        self.raft = SyncObj(address, set(peers) - {address}, settings, consumers=[values])
        status = self.status

        class Handler(BaseHTTPRequestHandler):
            def do_PUT(self) -> None:
                value = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
                try:
                    values.set(self.path[1:], value, sync=True, timeout=TIMEOUT)
                    self.wfile.write(b"HTTP/1.0 204 No Content\r\n\r\n")
                except SyncObjException:
                    self.send_error(503)

            def do_GET(self) -> None:
                body = status() if self.path == "/status" else values.rawData().copy()
                self.wfile.write(f"HTTP/1.0 200 OK\r\n\r\n{json.dumps(body)}\n".encode())

        Thread(target=ThreadingHTTPServer(("", 8000), Handler).serve_forever, daemon=True).start()

    def status(self) -> dict[str, Any]:
        """Returns the status report. PySyncObj names members by their addresses."""
        raft, me = self.raft, self.raft.selfNode
        applied, leader = raft.raftLastApplied, raft._getLeader()
        return {
            "member": me.id,
            "leader": leader.id if leader and raft.hasQuorum and raft.isReady() else None,
            "index": applied,
            "applied": applied,
            "members": [
                {"member": node.id, "address": node.id, "up": node == me or self.is_up(node)}
                for node in raft.otherNodes | {me}
            ],
        }

    def is_up(self, node: Node) -> bool:
        """A removed node can still count as connected when it is added again, so the leader needs a reply from it."""
        if not self.raft.isNodeConnected(node):
            return False
        return not self.raft._isLeader() or bool(self.raft.getStatus().get(f"match_idx_server_{node.id}"))

    def change(self, step: dict[str, Any]) -> None:
        """Carries out a step."""
        raft = self.raft
        steps = {
            "add": raft.addNodeToCluster,
            "remove": raft.removeNodeFromCluster,
            "handover": raft.transferLeadership,
        }
        results: Queue[int] = Queue()
        steps[step["action"]](step["address"], lambda _, code: results.put(code))
        try:
            code = results.get(timeout=TIMEOUT)
        except Empty:
            raise TimeoutError(f"not committed within {TIMEOUT} s") from None
        if code != FAIL_REASON.SUCCESS:
            raise OSError(f"PySyncObj error {code}")
