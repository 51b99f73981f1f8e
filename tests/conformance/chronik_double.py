"""A test double for the admin API of chronik-server 2.10.4, built from replies observed from that version.

It has no Raft and no Kafka. Like the real server, it takes its voters and their addresses from the configuration file
at each start, and knows a topic from before that start only if its metadata log has it. It deletes the messages of
any other.
Unlike the real server, it holds no elections when a server moves, and never creates `chronik-default`.
Files in the directory $DOUBLE control it:

    leader      the leader's node id
    changes     committed changes, one per line: N adds node N and -N removes it
    topics      one per line: a name, then the node id that leads each partition
    deleted     the topics that have been deleted, one per line
    slow        the seconds that the list of partitions takes
    N.hang      node N opens its Raft and Kafka ports, but not its API
    N.miss      node N applies no changes and no deletions
    N.stall     node N accepts changes without committing them
    N.reply     node N sends this file in reply to every request
    version     any other version than 2.10.4 selects chronik_current_double.py, which has its own control files
    N.version   overrides `version` for node N, and for `--version` on the host where node N last started
"""

import json
import os
import shutil
import socket
import struct
import sys
import threading
import time
import tomllib
import zlib
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

CONTROL = Path(os.environ["DOUBLE"])


def version_of(node):
    files = (CONTROL / f"{node}.version", CONTROL / "version")
    return next((file.read_text().strip() for file in files if file.exists()), "2.10.4")


def local_node():
    """The node that most recently started with an address of this host, if there is one."""
    for file in sorted(CONTROL.glob("*.peers"), key=lambda file: -file.stat().st_mtime):
        with suppress(KeyError, OSError):
            host = json.loads(file.read_text())[file.stem].rpartition(":")[0].strip("[]")
            with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
                probe.bind((host, 0))
            return file.stem
    return None


if sys.argv[1:] in (["--version"], ["-V"]):
    print(f"chronik-server {version_of(local_node())}")
    sys.exit()
if sys.argv[1:] == ["version"]:
    print(f"Chronik Server v{version_of(local_node())}\nBuild features:\n  - Search: enabled")
    sys.exit()

CONFIG = tomllib.loads(Path(sys.argv[sys.argv.index("--config") + 1]).read_text())
ME = CONFIG["node_id"]
MESSAGES = Path(CONFIG["data_dir"], "wal")
DATA = MESSAGES / "__meta/log"
MAX_PARTITIONS_WITH_MESSAGES = 100

if version_of(ME) != "2.10.4":
    # Imported only here, because container tests copy this file alone.
    import chronik_current_double

    chronik_current_double.run(version_of(ME))


def changes():
    return [int(change) for change in (CONTROL / "changes").read_text().split()]


def topics():
    return [line.split() for line in (CONTROL / "topics").read_text().splitlines()]


def control(name):
    return (CONTROL / name).read_text() if (CONTROL / name).exists() else ""


def logged_events():
    segments = Path(CONFIG["data_dir"]).glob("metadata_wal/__chronik_metadata/0/wal_0_*.log")
    for segment in sorted(segments, key=lambda file: int(file.stem.removeprefix("wal_0_"))):
        content, start = segment.read_bytes(), 0
        while start < len(content):
            magic, version, _, length, checksum, name_length = struct.unpack_from("<HBBIIH", content, start)
            header, body = content[start : start + 8], content[start + 12 : start + 12 + length]
            assert (magic, version, checksum) == (0xCA7E, 2, zlib.crc32(header + body))
            yield json.loads(body[2 + name_length + 8 : -20])["payload"]
            start += 12 + length


def replay():
    """Returns the leader of each partition in the metadata log, and deletes the messages of all other topics."""
    assigned = {}
    for event in logged_events():
        if event["type"] == "PartitionAssigned":
            assignment = event["assignment"]
            assigned[assignment["topic"], assignment["partition"]] = assignment["leader_id"]
        elif event["type"] == "TopicDeleted":
            assigned = {key: leader for key, leader in assigned.items() if key[0] != event["name"]}

    known = {topic for topic, _ in assigned} | {"__meta"}
    for log in MESSAGES.iterdir():
        if log.name not in known:
            shutil.rmtree(log)
    return assigned


def partitions(voters):
    """Every replica is listed as in sync, although only the leader has the messages."""
    later = topics()[TOPICS_BEFORE_START:]
    heard = {(topic, partition): int(node) for topic, *nodes in later for partition, node in enumerate(nodes)}
    deleted = set() if has("miss") else set(control("deleted").split()) - DELETED_BEFORE_START

    for (topic, partition), leader in sorted((REPLAYED | heard).items()):
        if topic in deleted:
            continue
        if leader == ME and len(heard) < MAX_PARTITIONS_WITH_MESSAGES:
            (MESSAGES / topic / str(partition)).mkdir(parents=True, exist_ok=True)
            (MESSAGES / topic / str(partition) / "messages").write_text("messages")
        replicas = [leader, *(node for node in voters if node != leader)][:3]
        yield {"topic": topic, "partition": partition, "leader": leader, "replicas": replicas, "isr": replicas}


def is_reached_by(node):
    """False if that node was started with another address for this one."""
    file = CONTROL / f"{node}.peers"
    address = next(peer["raft"] for peer in CONFIG["peers"] if peer["id"] == ME)
    return not file.exists() or json.loads(file.read_text()).get(str(ME), address) == address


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
            time.sleep(float(control("slow") or 0))
            status = {"node_id": ME, "leader_id": leader if is_reached_by(leader) else None, "is_leader": leader == ME}
            return 200, status | {"nodes": [], "partitions": list(partitions(self.voters()))}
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


(CONTROL / "topics").touch()
TOPICS_BEFORE_START = len(topics())
DATA.parent.mkdir(parents=True, exist_ok=True)
DATA.write_text("data")
DELETED_BEFORE_START = set(control("deleted").split())
REPLAYED = replay()
(CONTROL / f"{ME}.new").write_text(json.dumps({peer["id"]: peer["raft"] for peer in CONFIG["peers"]}))
(CONTROL / f"{ME}.new").replace(CONTROL / f"{ME}.peers")
raft = socket.create_server(("", 5001))
if has("hang"):
    kafka = socket.create_server(("", 9092))
else:
    api = ThreadingHTTPServer(("", int(os.environ["CHRONIK_UNIFIED_API_PORT"])), Api)
    threading.Thread(target=api.serve_forever).start()
while True:
    raft.accept()[0].close()
