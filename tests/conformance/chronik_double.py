"""A test double for chronik-server 2.23.11, built from upstream's source and from runs of the real server.

The nodes talk to each other on their Raft and Kafka ports, and keep all their state in their data directories.
Files in $DOUBLE control it:

    version     the version to play; `N.version` overrides it for node N, and for `--version` on its host
    period      the seconds that stand for upstream's 30, instead of PERIOD; read at each start
    unlucky     the rebalancer counts the voters right after each removal, so it also notices an addition that follows
    N.campaign  node N deletes this file and starts an election, even if there is a leader
    N.fail      node N's Raft stops until its next start, as after a storage error
    N.lag       node N fetches messages but does not store them
    N.hang      node N opens its Raft port but neither its Kafka port nor its API; read at each start
    N.reply     node N sends this file in reply to every request
    N.sasl      node N closes the connections of Kafka clients, as it does if they must authenticate
    N.layout    node N keeps its messages in other folders, as a later release might; read at each start

It appends to two files there:

    changes     committed changes, one per line: N adds node N and -N removes it
    events      "N elected", "N stopped", "N rebalanced", "N reassigned", "N failed over", "N truncated TOPIC/PARTITION"

These routes are not Chronik's. They stand in for a Kafka client, need no key, and fail with 503 and {"error": ...}:

    POST /double/topics  {"names": ["a"], "partitions": 3, "replication_factor": 3}; both numbers are optional
    POST /double/write   {"topic": "a", "number": 7} writes to partition `number % partitions` with acks=all
    POST /double/delete  {"topic": "a"}
    POST /double/commit  {"count": 500} commits offsets, each of which takes a Raft entry
    GET  /double/read/a  {"numbers": [7]}, sorted, from the leaders of all partitions
    GET  /double/copy/a  the same, from this node's own copies

After SIGTERM or SIGINT, a node works on for STOP_TIME, and then deletes the messages that it has received meanwhile.
A follower keeps its position, so its copy has a gap behind a lag of 0.

The version decides the catalog's format, the default failover time, and whether partitions can be reassigned.
3.0.0 stands for a release with a format that the agent cannot know. Before 2.12, there is no `catalog-raft`.

It follows these files of lspecian/chronik-stream. Under crates/chronik-server/src: admin_api.rs, cluster_catalog.rs,
cluster/catalog_setup.rs, cluster/broker_registration.rs, partition_rebalancer.rs, partition_failover.rs,
isr_tracker.rs, isr_publisher.rs, produce_handler.rs, replication/replica_fetcher/fetcher.rs and tls.rs. Elsewhere:
chronik-raft's driver.rs and log_store.rs, chronik-wal's record.rs, chronik-common's metadata/catalog.rs,
and under tests/cluster: e2e/node_removal.sh, e2e/tls_cluster.sh and catalog/t8_snapshot_install.sh.

Of the Kafka protocol, it answers only ListOffsets 1, AlterPartitionReassignments 0, and Fetch 4 with one empty
message. It does not model TLS between nodes, the ports 10000+N and 13000+N, single-node mode, consumer groups,
disaster recovery, retention or internal topics.
A Raft entry is the whole catalog, so the only old state that a new node sees is the stored snapshot,
founders with different files end up agreeing,
and a rebalance takes one step. Elections and heartbeats are slower than the scale of the other timers.
"""

import gc
import io
import itertools
import json
import os
import queue
import random
import signal
import socket
import struct
import sys
import threading
import time
import tomllib
import zlib
from collections import namedtuple
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path

CONTROL = Path(os.environ["DOUBLE"])


def version_of(node):
    files = (CONTROL / f"{node}.version", CONTROL / "version")
    return next((file.read_text().strip() for file in files if file.exists()), "2.23.11")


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

CONFIG = tomllib.loads(Path(sys.argv[sys.argv.index("--config") + 1]).read_text())
ME = CONFIG["node_id"]
PEERS = {peer["id"]: peer for peer in CONFIG["peers"]}
DATA = Path(CONFIG["data_dir"])

VERSION = version_of(ME)
RELEASE = tuple(map(int, VERSION.split(".")))
FORMAT = 2 + sum(since <= RELEASE for since in [(2, 23, 0), (2, 23, 4), (2, 23, 7), (3, 0, 0)])

# Stands for upstream's 30 s: the rebalancer's interval, a follower's longest silence, and each request's time limit.
PERIOD = 3.0
if (CONTROL / "period").exists():
    PERIOD = float((CONTROL / "period").read_text())
MAX_LAG, PUBLISH_INTERVAL, FAILOVER_INTERVAL, PREFERRED_INTERVAL = PERIOD / 3, PERIOD / 6, PERIOD / 15, PERIOD * 10
# The silence after which a node's partitions fail over.
DEFAULT_LIVENESS = "5" if RELEASE >= (2, 23, 11) else "30"
LIVENESS = int(os.environ.get("CHRONIK_FAILOVER_LIVENESS_SECS", DEFAULT_LIVENESS)) * PERIOD / 30
HEARTBEAT, ELECTION, STOP_TIME = 0.2, 1.0, 2.0
MESSAGES_PER_SEGMENT = 4
SNAPSHOT_EVERY = int(os.environ.get("CHRONIK_CATALOG_SNAPSHOT_EVERY", "10000"))
NEVER = float("-inf")

FETCH, LIST_OFFSETS, REASSIGN = 1, 2, 45
LATEST, EARLIEST = -1, -2
UNKNOWN_PARTITION, NOT_LEADER, INVALID_ASSIGNMENT = 3, 6, 39

EMPTY_CATALOG = {"voters": [], "addresses": {}, "brokers": {}, "partitions": {}, "targets": {}, "cursor": 0}
Assignment = namedtuple("Assignment", "leader epoch replicas isr")

# Guards all state. Nothing waits for the network while it holds this.
LOCK = threading.Condition()
# The subject of each registered schema. Like upstream's registry, it is neither stored nor replicated.
SCHEMAS = []
now = time.monotonic


class Refusal(Exception):
    pass


def has(defect):
    return (CONTROL / f"{ME}.{defect}").exists()


def record(file, line):
    with open(CONTROL / file, "a") as log:
        log.write(f"{line}\n")


def encode(value):
    return json.dumps(value, separators=(",", ":")).encode()


def store(path, value):
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_name(f"{path.name}.new")
    temporary.write_bytes(value if isinstance(value, bytes) else encode(value))
    temporary.replace(path)


def load(path, default):
    return json.loads(path.read_bytes()) if path.exists() else default


def spawn(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def every(seconds, function):
    def repeat():
        while True:
            time.sleep(seconds)
            with suppress(Refusal):
                function()

    spawn(repeat)


def split_address(address):
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def connect(address):
    connection = socket.create_connection(split_address(address), ELECTION / 2)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # Without this limit, TCP's backoff would keep a connection silent long after a cut link is restored.
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(ELECTION * 1000))
    connection.settimeout(PERIOD + ELECTION)
    return connection


def exchange(connection, request):
    connection.sendall(encode(request) + b"\n")
    with connection.makefile("rb") as replies:
        line = replies.readline()
    if not line.endswith(b"\n"):
        raise ConnectionResetError("no reply")
    reply = json.loads(line)
    if "refusal" in reply:
        raise Refusal(reply["refusal"])
    return reply


def listen(address, serve):
    host, port = split_address(address)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.create_server((host, port), family=family, dualstack_ipv6=host == "::")

    def serve_one(connection, client):
        with suppress(OSError), connection:
            connection.settimeout(PERIOD * 10)
            serve(connection, client)

    def accept():
        while True:
            spawn(serve_one, *listener.accept())

    spawn(accept)


def json_lines(handle):
    """A server that passes each line to `handle`, and sends back its result unless that is None."""

    def serve(connection, _):
        with connection.makefile("rb") as lines:
            for line in lines:
                if not (line.startswith(b"{") and line.endswith(b"\n")):
                    return
                try:
                    reply = handle(json.loads(line))
                except Refusal as refusal:
                    reply = {"refusal": str(refusal)}
                if reply is not None:
                    connection.sendall(encode(reply) + b"\n")

    return serve


def sort_key(key):
    topic, partition = key.split("/")
    return topic, int(partition)


def round_robin(nodes, first, copies):
    return [nodes[(first + offset) % len(nodes)] for offset in range(min(copies, len(nodes)))]


def execute(catalog, command, arguments):
    """Returns the catalog after a command, and leaves the old one as it is. A partition's key is TOPIC/PARTITION."""
    partitions = dict(catalog["partitions"])
    match command, arguments:
        case "add voter", [node]:
            return catalog | {"voters": sorted({*catalog["voters"], node})}
        case "remove voter", [node]:
            if catalog["voters"] == [node]:
                raise Refusal("catalog stopped: membership change rejected by raft")
            return catalog | {"voters": [voter for voter in catalog["voters"] if voter != node]}
        case "addresses" | "brokers", [node, address]:
            entries = catalog[command] | {str(node): address}
            return catalog | {command: {key: value for key, value in entries.items() if value}}
        case "create", [names, count, copies]:
            if not (brokers := sorted(map(int, catalog["brokers"]))):
                raise Refusal("no brokers registered")
            names = [name for name in names if f"{name}/0" not in partitions]
            for cursor, name in enumerate(names, catalog["cursor"]):
                for partition in range(count):
                    replicas = round_robin(brokers, cursor + partition, copies)
                    partitions[f"{name}/{partition}"] = Assignment(replicas[0], 0, replicas, replicas)
            partitions = {key: partitions[key] for key in sorted(partitions, key=sort_key)}
            return catalog | {"partitions": partitions, "cursor": catalog["cursor"] + len(names)}
        case "delete", [topic]:
            return catalog | {"partitions": {key: it for key, it in partitions.items() if sort_key(key)[0] != topic}}
        case "commit offsets", _:
            return catalog
        case "assign", changes:
            for key, expected_epoch, leader, replicas, isr in changes:
                if key not in partitions:
                    continue
                old = Assignment(*partitions[key])
                if expected_epoch in (None, old.epoch):
                    replicas = replicas or old.replicas
                    # The leader enters the stored in-sync set, whatever it holds.
                    isr = [node for node in replicas if node == leader or node in (isr or old.isr)]
                    partitions[key] = Assignment(leader, old.epoch + (leader != old.leader), replicas, isr)
            return finish_moves(catalog | {"partitions": partitions})
        case "reassign", [targets]:
            for key, target in targets.items():
                old = Assignment(*partitions[key])
                partitions[key] = old._replace(replicas=target + [it for it in old.replicas if it not in target])
            return finish_moves(catalog | {"partitions": partitions, "targets": catalog["targets"] | targets})
    raise ValueError(command)


def finish_moves(catalog):
    """A reassigned partition drops its other replicas once all those of its target count as in sync."""
    partitions, targets = dict(catalog["partitions"]), {}
    for key in catalog["targets"].keys() & partitions.keys():
        old, target = Assignment(*partitions[key]), catalog["targets"][key]
        if set(target) <= set(old.isr):
            leader = old.leader if old.leader in target else target[0]
            partitions[key] = Assignment(leader, old.epoch + (leader != old.leader), target, target)
        else:
            targets[key] = target
    return catalog | {"partitions": partitions, "targets": targets}


class Raft:
    """Raft with pre-votes. An entry is a stamp, [term, index], and the whole catalog. One is in flight at a time."""

    def __init__(self):
        self.dir = DATA / ("catalog-raft" if RELEASE >= (2, 12) else "metadata_wal")
        if (self.dir / "snapshot").exists() and (found := (self.dir / "snapshot").read_bytes()[14]) != FORMAT:
            sys.exit(f"Error: cannot read a catalog of format {found}")

        blank = [[0, 0], EMPTY_CATALOG]
        entry = load(self.dir / "latest", blank)
        if entry == blank and os.environ.get("CHRONIK_CLUSTER_JOIN") not in ("true", "1"):
            entry = [[1, 1], EMPTY_CATALOG | {"voters": sorted(PEERS)}]
            store(self.dir / "applied", entry)
            self.store_snapshot(*entry)
        self.snapshot_stamp, self.snapshot_catalog = load(self.dir / "stored-snapshot", blank)
        self.log_ends = {}
        self.append(*entry)
        self.adopt(*load(self.dir / "applied", blank))
        self.set_term(*load(self.dir / "vote", [self.stamp[0], None]))
        self.leader = self.stopped = self.ballot = None
        self.leader_heard = self.leader_since = NEVER
        self.matched, self.heard, self.entry_sent, self.outboxes = {}, {}, {}, {}
        self.proposing = threading.Lock()
        self.postpone_election()

    def append(self, stamp, catalog):
        self.stamp, self.latest = stamp, catalog
        store(self.dir / "latest", [stamp, catalog])

    def adopt(self, stamp, catalog):
        self.applied, self.catalog, self.voters = stamp, catalog, catalog["voters"]
        self.partitions = {key: Assignment(*fields) for key, fields in catalog["partitions"].items()}

    def apply(self):
        (self.dir / "applied.new").unlink(missing_ok=True)
        (self.dir / "applied.new").hardlink_to(self.dir / "latest")
        (self.dir / "applied.new").replace(self.dir / "applied")
        self.adopt(self.stamp, self.latest)
        if self.applied[1] >= self.snapshot_stamp[1] + SNAPSHOT_EVERY:
            self.store_snapshot(self.applied, self.catalog)
        LOCK.notify_all()

    def store_snapshot(self, stamp, catalog):
        self.snapshot_stamp, self.snapshot_catalog = stamp, catalog
        store(self.dir / "stored-snapshot", [stamp, catalog])

        # Upstream's file. Field 1 of its protobuf message is the catalog, which here is only the format and padding.
        content = struct.pack("<4sQ3B99x", b"CRN1", 102, 0x0A, 100, FORMAT)
        store(self.dir / "snapshot", content + struct.pack("<I", zlib.crc32(content)))

    def set_term(self, term, vote=None):
        self.term, self.vote = term, vote
        store(self.dir / "vote", [term, vote])

    def patience(self):
        """A large catalog delays heartbeats here, which it does not upstream."""
        return ELECTION + len(self.latest["partitions"]) / 10_000

    def postpone_election(self):
        self.election_at = now() + self.patience() * random.uniform(1, 2)

    def is_majority(self, nodes):
        return 2 * len(set(nodes) & set(self.voters)) > len(self.voters)

    def heard_within(self, seconds):
        return {ME, *(node for node in self.voters if now() - self.heard.get(node, NEVER) < seconds)}

    def addresses(self):
        """An address that add-node stored overrides the file. The catalog has none for a founder."""
        stored = {int(node): address for node, address in self.catalog["addresses"].items()}
        return {node: peer["raft"] for node, peer in PEERS.items()} | stored

    def send(self, node, kind, **fields):
        """A reply is a separate message, so both nodes need the other's address."""
        if node != ME and (address := self.addresses().get(node)):
            if address not in self.outboxes:
                self.outboxes[address] = queue.SimpleQueue()
                spawn(self.deliver, address, self.outboxes[address])
            self.outboxes[address].put({"kind": kind, "from": ME, "to": node, "term": self.term, "at": now()} | fields)

    def deliver(self, address, outbox):
        while True:
            message = outbox.get()
            with suppress(OSError, ValueError), connect(address) as connection:
                while True:
                    connection.sendall(encode(message) + b"\n")
                    message = outbox.get()
            while not outbox.empty():
                outbox.get()

    def stop(self, reason):
        """The process, its ports and the last view of the cluster all stay."""
        self.stopped = reason
        print(f"Raft node {ME} stopping: {reason}", flush=True)
        record("events", f"{ME} stopped")
        LOCK.notify_all()

    def tick(self):
        with LOCK:
            if self.stopped:
                return
            if has("fail"):
                self.stop("raft storage: Input/output error")
            elif self.leader == ME:
                (CONTROL / f"{ME}.campaign").unlink(missing_ok=True)
                if not self.is_majority(self.heard_within(self.patience() * 2)):
                    self.follow(None)
                else:
                    self.send_heartbeats()
            elif ME in self.voters and has("campaign"):
                (CONTROL / f"{ME}.campaign").unlink()
                self.campaign(trial=False)
            elif ME in self.voters and now() > self.election_at:
                self.campaign(trial=True)

    def follow(self, leader):
        if self.leader == ME:
            LOCK.notify_all()
        self.leader, self.ballot = leader, None
        self.postpone_election()

    def campaign(self, *, trial):
        self.follow(None)
        if not trial:
            self.set_term(self.term + 1, ME)
        self.ballot, self.votes = [self.term, trial], set()
        for node in self.voters:
            self.send(node, "ask", ballot=self.ballot, stamp=self.stamp)
        self.count_vote(ME)

    def count_vote(self, node):
        self.votes.add(node)
        if not self.is_majority(self.votes):
            return
        if self.ballot[1]:
            self.campaign(trial=False)
            return
        self.follow(ME)
        self.leader_since, self.matched = now(), {}
        self.log_ends = {}
        record("events", f"{ME} elected")
        self.replicate(self.latest)

    def send_heartbeats(self):
        for node in self.voters:
            self.send(node, "heartbeat", committed=self.applied, matched=self.matched.get(node, 0))

    def send_entry(self, node):
        matched = self.matched.get(node, 0)
        if node in self.log_ends and self.log_ends[node] < self.snapshot_stamp[1]:
            self.send_snapshot(node, matched)
        else:
            self.send(node, "entry", stamp=self.stamp, catalog=self.latest, committed=self.applied, matched=matched)
        self.entry_sent[node] = now()

    def send_snapshot(self, node, matched):
        """The stored one is sent, however old, unless it lacks the node id. Later entries follow its acknowledgement."""
        if node not in self.snapshot_catalog["voters"]:
            self.store_snapshot(self.applied, self.catalog)
        stamp, catalog = self.snapshot_stamp, self.snapshot_catalog
        self.send(node, "entry", stamp=stamp, catalog=catalog, committed=stamp, matched=matched, is_snapshot=True)

    def replicate(self, catalog, entries=1):
        self.append([self.term, self.stamp[1] + entries], catalog)
        for node in self.heard_within(ELECTION):
            self.send_entry(node)
        self.commit()

    def commit(self):
        holders = [ME, *(node for node, index in self.matched.items() if index == self.stamp[1])]
        if self.applied == self.stamp or not self.is_majority(holders):
            return
        before = self.voters
        self.apply()
        for node in {*before, *self.voters}:
            self.send(node, "heartbeat", committed=self.applied, matched=self.matched.get(node, 0))
        for node in set(before) ^ set(self.voters):
            record("changes", node if node in self.voters else -node)
            self.matched.pop(node, None)
            self.log_ends[node] = 0

    def handle(self, message):
        if message["kind"] == "propose":
            return {"index": self.lead(message["command"], message["arguments"])}
        with LOCK:
            if not self.stopped and message["to"] == ME:
                self.step(message["kind"], message["from"], message)
        return None

    def step(self, kind, sender, message):
        if kind == "heartbeat" and message["matched"] > self.stamp[1]:
            # Only the leader that received the acknowledgement knows of it, so an election hides the loss.
            self.stop("this node lost raft state it had acknowledged")
            return
        if kind == "entry" and message["matched"] > self.stamp[1]:
            # Raft rejects an entry whose predecessors are missing, so one cannot make up for the loss.
            return
        self.heard[sender] = now()
        is_trial = kind == "ask" and message["ballot"][1]
        if is_trial and (self.leader == ME or now() < self.leader_heard + self.patience()):
            return
        if message["term"] > self.term and not is_trial:
            self.set_term(message["term"])
            self.follow(None)
        if message["term"] < self.term:
            if kind in ("heartbeat", "ask"):
                self.send(sender, "newer term")
        elif kind == "ask":
            if message["stamp"] >= self.stamp and (is_trial or self.vote in (None, sender)):
                if not is_trial:
                    self.set_term(self.term, sender)
                    self.postpone_election()
                self.send(sender, "vote", ballot=message["ballot"], term=message["term"])
        elif kind == "vote":
            if message["ballot"] == self.ballot:
                self.count_vote(sender)
        elif kind in ("heartbeat", "entry"):
            self.follow(sender)
            self.leader_heard = now()
            if kind == "entry" and message["stamp"] > self.stamp:
                self.append(message["stamp"], message["catalog"])
                if message.get("is_snapshot"):
                    self.store_snapshot(message["stamp"], message["catalog"])
            if self.applied != self.stamp == message["committed"]:
                self.apply()
            self.send(sender, "ack", stamp=self.stamp, at=message["at"])
        elif kind == "ack" and self.leader == ME and sender in self.voters:
            self.log_ends[sender] = message["stamp"][1]
            if message["stamp"] == self.stamp:
                self.matched[sender] = self.stamp[1]
                self.commit()
            elif message["at"] > self.entry_sent.get(sender, NEVER):
                # This answers a message that was sent after the entry, so the entry was lost.
                self.send_entry(sender)

    def settle(self):
        """Waits until the latest entry is committed. False if this node stops leading first."""
        LOCK.wait_for(lambda: self.applied == self.stamp or self.leader != ME or self.stopped, PERIOD)
        return self.applied == self.stamp and self.leader == ME and not self.stopped

    def lead(self, command, arguments):
        """Returns the index of the committed command, or None if this node did not accept it."""
        with self.proposing, LOCK:
            # A leader that was removed keeps leading, and drops every proposal.
            if not self.settle() or ME not in self.voters:
                return None
            entries = arguments[0] if command == "commit offsets" else 1
            self.replicate(execute(self.catalog, command, arguments), entries)
            if not self.settle():
                raise Refusal("catalog command outcome unknown")
            index = self.stamp[1]
        if command == "remove voter" and (CONTROL / "unlucky").exists():
            with suppress(Refusal):
                controller.count_voters()
        return index

    def forward(self, address, command, arguments):
        try:
            connection = connect(address)
        except OSError:
            return None
        try:
            with connection:
                return exchange(connection, {"kind": "propose", "command": command, "arguments": arguments})["index"]
        except OSError:
            raise Refusal("catalog command outcome unknown") from None

    def propose(self, command, *arguments):
        """Returns once this node has applied the command."""
        deadline, index = now() + PERIOD, None
        while True:
            if self.stopped:
                raise Refusal(f"catalog stopped: {self.stopped}")
            if self.leader == ME:
                index = self.lead(command, arguments)
            elif address := self.addresses().get(self.leader):
                index = self.forward(address, command, arguments)
            if index:
                break
            if now() > deadline:
                raise Refusal("no catalog leader available")
            time.sleep(HEARTBEAT / 2)
        with LOCK:
            if not LOCK.wait_for(lambda: self.applied[1] >= index, PERIOD):
                raise Refusal("catalog command outcome unknown")


class Disk:
    """The messages, in upstream's layout: the latest in a write-ahead log, and the others in archived segments."""

    def __init__(self):
        root = DATA / "other" if has("layout") else DATA
        self.wal, self.archive, self.positions = root / "wal", root / "segments/segments", root / "positions"

    def load(self):
        found = {}
        for file in (*self.positions.glob("*/*/end"), *self.archive.glob("*/*/*.segment"), *self.wal.glob("*/*/*.log")):
            entries = self.parse_records(file.read_bytes()) if file.suffix == ".log" else load(file, [])
            found.setdefault(f"{file.parts[-3]}/{file.parts[-2]}", {}).update(entries)

        logs = {}
        for key, messages in found.items():
            for offset in range(max(messages, default=0), 0, -1):
                messages.setdefault(offset - 1, [messages[offset][0], None, 0])
            logs[key] = [messages[offset] for offset in range(len(messages))]
            # A gap at the end moves the start of the write-ahead log.
            self.save(key, logs[key], sum(number is not None for _, number, _ in logs[key]))
        return logs

    def save(self, key, log, kept):
        """Stores `log`, of which the disk has the first `kept` messages."""
        first, archived = self.archived(kept), self.archived(len(log))
        entries = [(offset, log[offset]) for offset in range(first, len(log)) if log[offset][1] is not None]

        # The offsets of a segment are consecutive.
        old = enumerate(entry for entry in entries if entry[0] < archived)
        for _, run in itertools.groupby(old, lambda it: (it[1][0] - it[0], it[1][0] // MESSAGES_PER_SEGMENT)):
            segment = [entry for _, entry in run]
            store(self.archive / key / f"{segment[0][0]}-{segment[-1][0]}.segment", segment)

        records = [self.pack_record(key, *entry) for entry in entries if entry[0] >= archived]
        store(self.wal / key / f"wal_{sort_key(key)[1]}_0.log", b"".join(records))

    def truncate(self, key, log):
        """A log that is cut back to an archived offset takes its last messages out of the archive again."""
        self.save(key, log, len(log))
        (self.positions / key / "end").unlink(missing_ok=True)
        for file in (self.archive / key).glob("*.segment"):
            if int(file.stem.split("-")[0]) >= self.archived(len(log)):
                file.unlink()

    def readable(self, key, log):
        """Returns `log` with a gap where an archived segment is missing."""
        kept = {offset for file in (self.archive / key).glob("*.segment") for offset, _ in load(file, [])}
        kept.update(range(self.archived(len(log)), len(log)))
        return [message if offset in kept else [message[0], None, 0] for offset, message in enumerate(log)]

    def save_position(self, key, last_offset, epoch):
        store(self.positions / key / "end", [[last_offset, [epoch, None, 0]]])

    @staticmethod
    def archived(length):
        """The offset at which the write-ahead log begins. It keeps at least a segment's worth of messages."""
        return max(0, length // MESSAGES_PER_SEGMENT - 1) * MESSAGES_PER_SEGMENT

    @staticmethod
    def pack_record(key, offset, message):
        topic, partition = sort_key(key)
        data = encode(message)
        body = struct.pack("<H", len(topic)) + topic.encode() + struct.pack("<iI", partition, len(data)) + data
        body += struct.pack("<qqi", offset, offset, 1)
        header = struct.pack("<HBBI", 0xCA7E, 2, 0, len(body))
        return header + struct.pack("<I", zlib.crc32(header + body)) + body

    @staticmethod
    def parse_records(content):
        stream = io.BytesIO(content)
        while stream.tell() < len(content):
            stream.read(*unpack("<12xH", stream))
            message = json.loads(stream.read(*unpack("<4xI", stream)))
            yield *unpack("<q12x", stream), message


class Broker:
    """This node's copies, and what it knows of its followers.

    A message is [leader epoch, number, timestamp], and its index is its offset. In a gap, the number is None.
    """

    def __init__(self):
        self.disk = Disk()
        self.logs = self.disk.load()
        # By partition and follower: [its offset, when it was last at the end]. Like upstream, this forgets nothing.
        self.progress = {}
        self.fetched, self.sessions, self.leading_since = {}, {}, {}
        self.session_count = 0
        self.plan, self.planned, self.fetchers = {}, None, set()
        self.view, self.view_since, self.settled = None, now(), None

    def append(self, key, messages):
        log = self.logs.get(key, [])
        self.logs[key] = log + messages
        self.disk.save(key, self.logs[key], len(log))
        LOCK.notify_all()

    def truncate(self, key, length):
        self.logs[key] = self.logs[key][:length]
        self.disk.truncate(key, self.logs[key])

    def numbers(self, key):
        return [number for _, number, _ in self.logs.get(key, ()) if number is not None]

    def shut_down(self):
        """Upstream archives its log, and then deletes it with all that has been appended in the meantime."""
        with LOCK:
            archived = {key: len(log) for key, log in self.logs.items()}
        time.sleep(STOP_TIME)

        LOCK.acquire()
        for key, log in list(self.logs.items()):
            if (kept := archived.get(key, 0)) < len(log):
                self.truncate(key, kept)
                if not self.leads(key):
                    self.disk.save_position(key, len(log) - 1, log[-1][0])

    def leads(self, key):
        return key in raft.partitions and raft.partitions[key].leader == ME

    def live_followers(self):
        return {node for node, when in self.fetched.items() if now() - when < PERIOD}

    def measure(self, key, assignment, live):
        """The in-sync set by the fetches that this process has served, or None if it cannot tell."""
        progress, moment = self.progress.get(key, {}), now()
        measured = [node for node in assignment.replicas if node != assignment.leader and node in progress]
        if not measured and moment - self.leading_since.get(key, moment) < MAX_LAG:
            return None
        end = len(self.logs.get(key, ()))
        good = [it for it in measured if it in live and (progress[it][0] >= end or moment - progress[it][1] < MAX_LAG)]
        return [node for node in assignment.replicas if node == assignment.leader or node in good]

    def describe(self):
        with LOCK:
            live = self.live_followers()
        for key, assignment in raft.partitions.items():
            topic, partition = sort_key(key)
            leader, _, replicas, _ = assignment
            row = {"topic": topic, "partition": partition, "leader": leader, "replicas": replicas, "isr": replicas}
            if leader == ME or key in self.progress:
                row["isr"] = self.measure(key, assignment, live) or replicas
                progress, end = self.progress.get(key, {}), len(self.logs.get(key, ()))
                if known := [node for node in replicas if node != leader and node in progress and node in live]:
                    row["replica_lag"] = [{"node_id": node, "lag": max(0, end - progress[node][0])} for node in known]
            row["under_replicated"] = len(row["isr"]) < len(replicas)
            yield row

    def publish(self):
        """Stores the in-sync sets in the catalog, where failover reads them."""
        with LOCK:
            live = self.live_followers()
            if self.view != (view := (raft.applied, live, self.session_count)):
                led = filter(self.leads, raft.partitions)
                self.leading_since = {key: self.leading_since.get(key, now()) for key in led}
                self.view, self.view_since = view, now()
            # While the cluster is quiet, the set of an empty partition cannot change.
            keys = list(filter(self.leads, self.logs)) if self.settled == view else self.leading_since
            partitions, is_quiet = raft.partitions, now() > self.view_since + MAX_LAG
        changes = []
        for key in keys:
            old = partitions[key]
            if (isr := self.measure(key, old, live)) and isr != old.isr:
                changes.append([key, old.epoch, ME, None, isr])
        self.settled = view if is_quiet and not changes else None
        if changes:
            raft.propose("assign", *changes)

    def handle(self, request):
        with LOCK:
            match request:
                case {"from": node, "partitions": keys, "ends": ends}:
                    return self.serve_fetch(node, keys, ends)
                case {"write": key, "number": number} if self.leads(key):
                    return self.write(key, number)
                case {"read": key} if self.leads(key):
                    return {"numbers": self.numbers(key)}
        raise Refusal("NOT_LEADER_FOR_PARTITION")

    def write(self, key, number):
        """Waits for min_insync_replicas copies. Unlike Kafka, upstream does not wait for the whole in-sync set."""
        assignment, log = raft.partitions[key], self.logs.get(key, [])
        needed = min(CONFIG["min_insync_replicas"], len(assignment.replicas))
        if len(assignment.isr) < needed:
            raise Refusal("NOT_ENOUGH_REPLICAS")
        progress = self.progress.setdefault(key, {})
        for node, (offset, _) in progress.items():
            if offset >= len(log):
                progress[node][1] = self.fetched[node]
        self.append(key, [[assignment.epoch, number, int(time.time() * 1000)]])
        if not LOCK.wait_for(lambda: 1 + sum(it[0] > len(log) for it in progress.values()) >= needed, PERIOD):
            raise Refusal("NOT_ENOUGH_REPLICAS")
        return {}

    def serve_fetch(self, node, keys, ends):
        """`keys` is None if it has not changed. `ends` has [length, last epoch] for the copies that are not empty."""
        self.fetched[node] = now()
        if keys is not None:
            self.sessions[node] = [None, set(keys)]
            self.session_count += 1
        session = self.sessions[node]
        wanted = {key for key in session[1] & {*self.logs, *ends} if self.leads(key)}
        if session[0] != raft.applied:
            session[0] = raft.applied
            for key in filter(self.leads, session[1]):
                # A follower that is seen for the first time counts as in sync for MAX_LAG, even if it is empty.
                self.progress.setdefault(key, {}).setdefault(node, [0, now()])
        updates = {}
        for key in wanted:
            log, (end, epoch) = self.logs.get(key, []), ends.get(key, (0, 0))
            # The follower keeps nothing beyond the end of its last epoch here. For an empty leader, that is nothing.
            keep = min(end, sum(message[0] <= epoch for message in log))
            progress = self.progress[key][node]
            if progress[0] != keep:
                LOCK.notify_all()
            progress[:] = keep, now() if keep == len(log) else progress[1]
            if keep < max(end, len(log)):
                updates[key] = [keep, log[keep:]]
        if not updates:
            LOCK.wait(HEARTBEAT * 2)
        return {"updates": updates}

    def address_of(self, node):
        """For replication, the file overrides the catalog."""
        return PEERS[node]["kafka"] if node in PEERS else raft.catalog["brokers"].get(str(node))

    def update_plan(self):
        with LOCK:
            if self.planned == raft.applied:
                return
            self.plan, self.planned = {}, raft.applied
            for key, assignment in raft.partitions.items():
                if ME in assignment.replicas and assignment.leader != ME:
                    self.plan.setdefault(assignment.leader, set()).add(key)
            for leader in self.plan.keys() - self.fetchers:
                self.fetchers.add(leader)
                spawn(self.follow, leader)

    def follow(self, leader):
        while True:
            if leader in self.plan and (address := self.address_of(leader)):
                with suppress(OSError), connect(address) as connection:
                    self.fetch(leader, connection)
            time.sleep(HEARTBEAT)

    def fetch(self, leader, connection):
        sent = None
        while True:
            with LOCK:
                self.update_plan()
                if not (keys := self.plan.get(leader)):
                    return
                ends = {key: [len(log), log[-1][0]] for key, log in self.logs.items() if log and key in keys}
            request = {"from": ME, "partitions": None if keys is sent else list(keys), "ends": ends}
            updates, sent = exchange(connection, request)["updates"], keys
            if has("lag"):
                time.sleep(HEARTBEAT)
                continue
            with LOCK:
                for key, (keep, messages) in updates.items():
                    log = self.logs.get(key, [])
                    if raft.partitions[key].leader == leader and keep <= len(log):
                        if keep < len(log):
                            record("events", f"{ME} truncated {key}")
                            self.truncate(key, keep)
                        self.append(key, messages)


class Controller:
    """What the Raft leader does to partitions."""

    def __init__(self):
        self.voter_count, self.counted_at = len(raft.voters), now()
        self.checked, self.moved_at = None, NEVER

    def count_voters(self):
        """Every node counts, but only the leader acts. Changes that cancel out between two counts go unnoticed."""
        with LOCK:
            changed = self.voter_count != len(raft.voters)
            self.voter_count, self.counted_at = len(raft.voters), now()
        if changed and raft.leader == ME:
            self.rebalance(CONFIG["replication_factor"])

    def rebalance(self, copies):
        """Ignores which nodes are alive and which hold the messages."""
        changes = []
        for key in raft.partitions:
            replicas = round_robin(raft.voters, sort_key(key)[1], copies)
            changes.append([key, None, replicas[0], replicas, None])
        if changes:
            raft.propose("assign", *changes)
            record("events", f"{ME} rebalanced")

    def tick(self):
        if now() > self.counted_at + PERIOD:
            self.count_voters()
        with LOCK:
            if raft.leader != ME or raft.stopped or now() < raft.leader_since + LIVENESS:
                return
            live, partitions = raft.heard_within(LIVENESS), raft.partitions
            view = (raft.applied, live)
        if self.checked != view:
            self.fail_over(partitions, live)
            self.checked = view
        elif now() > self.moved_at + PREFERRED_INTERVAL:
            self.return_leadership(partitions, live)

    def fail_over(self, partitions, live):
        changes = []
        for key, (leader, epoch, replicas, isr) in partitions.items():
            if leader not in live and (heirs := [node for node in replicas if node in live and node in isr]):
                changes.append([key, epoch, heirs[0], None, None])
        if changes:
            raft.propose("assign", *changes)
            self.moved_at = now()
            record("events", f"{ME} failed over")

    def return_leadership(self, partitions, live):
        self.moved_at = now()
        if os.environ.get("CHRONIK_AUTO_LEADER_REBALANCE", "").lower() in ("false", "0", "off", "no"):
            return
        changes = [
            [key, epoch, replicas[0], None, None]
            for key, (leader, epoch, replicas, isr) in partitions.items()
            if leader != replicas[0] and {leader, replicas[0]} <= live and replicas[0] in isr
        ]
        if changes:
            raft.propose("assign", *changes[:50])


def register_brokers():
    """Each start registers every peer in the file, even a stale one."""
    for node, peer in PEERS.items():
        while True:
            with suppress(Refusal):
                raft.propose("brokers", node, peer["kafka"])
                break
            time.sleep(HEARTBEAT)


def add_node(node, kafka, address):
    if node in raft.voters:
        raise Refusal(f"node {node} is already a member")
    if not kafka.rpartition(":")[2].isdigit():
        raise Refusal(f"{kafka} has no valid port")
    raft.propose("addresses", node, address)
    raft.propose("brokers", node, kafka)
    raft.propose("add voter", node)
    return f"Node {node} added; voters are now {raft.voters}. Start it with CHRONIK_CLUSTER_JOIN=true."


def remove_node(node, force):
    if node not in raft.voters:
        raise Refusal(f"node {node} is not a member")
    if not force:
        if (left := len(raft.voters) - 1) < 3:
            raise Refusal(f"removing node {node} would leave {left} voters; a cluster needs at least 3")
        if node == ME:
            raise Refusal("refusing to remove this node without --force")
        move_replicas_off(node)
    raft.propose("remove voter", node)
    with suppress(Refusal):
        raft.propose("brokers", node, None)
    raft.propose("addresses", node, None)
    return f"Node {node} removed; voters are now {raft.voters}"


def move_replicas_off(node):
    """Does not wait for the new replicas to copy anything."""
    brokers, changes = sorted(map(int, raft.catalog["brokers"])), []
    for key, old in raft.partitions.items():
        if node in old.replicas:
            spares = [other for other in brokers if other not in old.replicas]
            replicas = [other for other in old.replicas if other != node] + spares[:1]
            changes.append([key, old.epoch, replicas[0] if old.leader == node else old.leader, replicas, None])
    if changes:
        raft.propose("assign", *changes)


def change_membership(verb, function, node, *arguments):
    try:
        return 200, {"success": True, "message": function(node, *arguments), "node_id": node}
    except Refusal as refusal:
        return 200, {"success": False, "message": f"Failed to {verb} node: {refusal}"}


def status():
    with LOCK:
        nodes = [
            {"node_id": node, "address": address, "is_leader": node == raft.leader}
            for node, address in sorted(raft.addresses().items())
        ]
        view = {"node_id": ME, "leader_id": raft.leader, "is_leader": raft.leader == ME}
    return view | {"nodes": nodes, "partitions": list(broker.describe())}


def partitions_of(topic):
    if not (keys := [key for key in raft.partitions if key.startswith(f"{topic}/")]):
        raise Refusal("UNKNOWN_TOPIC_OR_PARTITION")
    return keys


def ask_leader(key, request):
    """Like a client, this takes the leader's address from the catalog."""
    if not (address := raft.catalog["brokers"].get(str(raft.partitions[key].leader))):
        raise Refusal("LEADER_NOT_AVAILABLE")
    with connect(address) as connection:
        return exchange(connection, request)


def act_as_client(path, body):
    """These routes are not Chronik's."""
    match path.split("/")[2:]:
        case ["topics"]:
            copies = body.get("replication_factor", CONFIG["replication_factor"])
            raft.propose("create", body["names"], body.get("partitions", 3), copies)
            return {}
        case ["delete"]:
            raft.propose("delete", body["topic"])
            return {}
        case ["commit"]:
            raft.propose("commit offsets", body["count"])
            return {}
        case ["write"]:
            keys = partitions_of(body["topic"])
            key = keys[body["number"] % len(keys)]
            return ask_leader(key, {"write": key, "number": body["number"]})
        case ["read", topic]:
            replies = [ask_leader(key, {"read": key}) for key in partitions_of(topic)]
            return {"numbers": sorted(number for reply in replies for number in reply["numbers"])}
        case ["copy", topic]:
            return {"numbers": sorted(number for key in partitions_of(topic) for number in broker.numbers(key))}
    raise Refusal("unknown route")


def serve_kafka(connection, client, context):
    """The nodes send JSON, and clients send Kafka's requests."""
    if connection.recv(1, socket.MSG_PEEK) in (b"{", b""):
        json_lines(broker.handle)(connection, client)
        return

    if context:
        connection = context.wrap_socket(connection, server_side=True)
    with connection, connection.makefile("rb") as stream, suppress(Refusal):
        # A request begins with its length, whose first byte is zero.
        while stream.peek(1).startswith(b"\0") and not has("sasl"):
            request = io.BytesIO(stream.read(*unpack(">i", stream)))
            response = answer_kafka(request)
            connection.sendall(struct.pack(">i", len(response)) + response)


def answer_kafka(request):
    api_key, version, correlation_id = unpack(">hhi", request)
    _client_id = request.read(max(0, *unpack(">h", request)))

    handlers = {(LIST_OFFSETS, 1): list_offsets, (FETCH, 4): fetch}
    if RELEASE >= (2, 23, 7):
        handlers[REASSIGN, 0] = reassign
    if (api_key, version) not in handlers:
        raise Refusal("UNSUPPORTED_VERSION")
    return struct.pack(">i", correlation_id) + handlers[api_key, version](request)


def answer_partitions(request, layout, answer):
    """Reads a list of topics and partitions, each with the fields in `layout`, and returns the list of answers."""
    topics = []
    for _ in range(*unpack(">i", request)):
        topic = request.read(*unpack(">h", request))
        rows = []
        for _ in range(*unpack(">i", request)):
            partition, *fields = unpack(f">i{layout}", request)
            rows.append(struct.pack(">i", partition) + answer(f"{topic.decode()}/{partition}", *fields))
        topics.append(struct.pack(">h", len(topic)) + topic + struct.pack(">i", len(rows)) + b"".join(rows))
    return struct.pack(">i", len(topics)) + b"".join(topics)


def first_message(log, *, offset=0, timestamp=0):
    """The offset and timestamp of the first message at or after both, or -1 for each."""
    found = ((at, log[at][2]) for at in range(offset, len(log)) if log[at][1] is not None and log[at][2] >= timestamp)
    return next(found, (-1, -1))


def list_offsets(request):
    """Every node answers from its own copy, also as a follower, and for a partition that it does not know."""

    def answer(key, timestamp):
        log = broker.logs.get(key, ())
        if timestamp in (LATEST, EARLIEST):
            return struct.pack(">hqq", 0, -1, len(log) if timestamp == LATEST else 0)
        offset, found = first_message(broker.disk.readable(key, log), timestamp=timestamp)
        return struct.pack(">hqq", 0, found, offset)

    _replica_id = unpack(">i", request)
    return answer_partitions(request, "q", answer)


def fetch(request):
    def answer(key, wanted, _max_bytes):
        log, batch = broker.logs.get(key, ()), b""
        offset, timestamp = first_message(log, offset=wanted)
        if broker.leads(key) and offset >= 0:
            batch = pack_batch(offset, timestamp)
        error = 0 if broker.leads(key) else NOT_LEADER
        return struct.pack(">hqqii", error, len(log), len(log), -1, len(batch)) + batch

    _replica_id, _max_wait, _min_bytes, _max_bytes, _isolation = unpack(">iiiib", request)
    return struct.pack(">i", 0) + answer_partitions(request, "qi", answer)


def pack_batch(offset, timestamp):
    """A record batch with one message that has neither a key nor a value."""
    body = struct.pack(">hiqqqhii", 0, 0, timestamp, timestamp, -1, -1, -1, 1) + bytes([12, 0, 0, 0, 1, 1, 0])

    crc32c = 0xFFFFFFFF
    for byte in body:
        crc32c ^= byte
        for _ in range(8):
            crc32c = crc32c >> 1 ^ 0x82F63B78 * (crc32c & 1)
    return struct.pack(">qiibI", offset, 9 + len(body), 0, 2, crc32c ^ 0xFFFFFFFF) + body


def reassign(request):
    """A flexible version: each structure ends with its tagged fields, of which there are none."""
    _tags, _timeout = unpack(">Bi", request)
    targets, topics = {}, []
    for _ in range(read_length(request)):
        topic, rows = request.read(read_length(request)), []
        for _ in range(read_length(request)):
            (partition,) = unpack(">i", request)
            key, target = f"{topic.decode()}/{partition}", list(unpack(f">{read_length(request)}ix", request))
            if key not in raft.partitions:
                error = UNKNOWN_PARTITION
            elif not target or len(set(map(str, target)) & raft.catalog["brokers"].keys()) < len(target):
                error = INVALID_ASSIGNMENT
            else:
                error, targets[key] = 0, target
            rows.append(struct.pack(">ihxx", partition, error))
        request.read(1)
        topics.append(pack_length(topic) + topic + pack_length(rows) + b"".join(rows) + b"\0")

    raft.propose("reassign", targets)
    record("events", f"{ME} reassigned")
    return struct.pack(">xihx", 0, 0) + pack_length(topics) + b"".join(topics) + b"\0"


def unpack(layout, stream):
    return struct.unpack(layout, stream.read(struct.calcsize(layout)))


def read_length(stream):
    """Reads the length of a compact array or string, which is a varint of one more."""
    value = 0
    for shift in itertools.count(0, 7):
        (byte,) = stream.read(1)
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            break
    return value - 1


def pack_length(items):
    value, prefix = len(items) + 1, b""
    while value >= 0x80:
        prefix += bytes([value & 0x7F | 0x80])
        value >>= 7
    return prefix + bytes([value])


def schema_registry(method, path):
    if os.environ.get("CHRONIK_SCHEMA_REGISTRY_AUTH_ENABLED") == "true":
        return 401, ""
    match method, path.split("/")[2:]:
        case "GET", []:
            return 200, sorted(set(SCHEMAS))
        case "POST", [subject, "versions"]:
            SCHEMAS.append(subject)
            return 200, {"id": len(SCHEMAS)}
    return 404, ""


class Api(BaseHTTPRequestHandler):
    def reply(self, body):
        if has("reply"):
            return 200, json.loads((CONTROL / f"{ME}.reply").read_text())
        if self.path == "/health":
            features = ("sql_enabled", "vector_enabled", "search_enabled", "admin_enabled")
            return 200, {"status": "ok", "version": VERSION} | dict.fromkeys(features, True)
        if self.path == "/admin/health":
            return 200, {"status": "ok", "node_id": ME, "is_leader": raft.leader == ME, "cluster_nodes": raft.voters}
        if self.path.startswith("/subjects"):
            return schema_registry(self.command, self.path)
        if self.path.startswith("/double/"):
            try:
                return 200, act_as_client(self.path, body)
            except (Refusal, OSError) as error:
                return 503, {"error": str(error)}
        key = self.headers["X-API-Key"]
        if key != os.environ.get("CHRONIK_ADMIN_API_KEY", key):
            return 401, {"status": 401, "error": "missing X-API-Key header" if key is None else "invalid X-API-Key"}
        if self.command == "POST" and self.path.endswith("-node") and self.headers.get_content_subtype() != "json":
            return 415, "Expected request with `Content-Type: application/json`"
        return self.admin(body)

    def admin(self, body):
        match self.command, self.path, body:
            case "GET", "/admin/status", _:
                return 200, status()
            case "POST", "/admin/add-node", {"node_id": int(node), "kafka_addr": _, "wal_addr": _, "raft_addr": _}:
                if not all(":" in body[f"{port}_addr"] for port in ("kafka", "wal", "raft")):
                    return 200, {"success": False, "message": "Invalid address format. Expected 'host:port'"}
                return change_membership("add", add_node, node, body["kafka_addr"], body["raft_addr"])
            case "POST", "/admin/remove-node", {"node_id": int(node)}:
                return change_membership("remove", remove_node, node, body.get("force", False))
            case "POST", "/admin/add-node" | "/admin/remove-node", _:
                return 422, "Failed to deserialize the JSON body"
            case "POST", "/admin/rebalance", _:
                count = len({sort_key(key)[0] for key in raft.partitions})
                try:
                    controller.rebalance(3)
                except Refusal as refusal:
                    return 200, {"success": False, "message": str(refusal), "topics_rebalanced": count}
                return 200, {"success": True, "message": "Successfully rebalanced", "topics_rebalanced": count}
        return 404, ""

    def do_GET(self):
        code, body = self.reply(json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "{}"))
        content = body.encode() if isinstance(body, str) else encode(body)
        self.send_response(code)
        self.send_header("Content-Type", "text/plain" if isinstance(body, str) else "application/json")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def do_POST(self):
        self.do_GET()

    def log_message(self, *_):
        pass


def tls_context(*prefixes):
    """Later variables override earlier ones. A cluster needs a CA for each set."""
    context = None
    for prefix in prefixes:
        certificate, key, ca, strict = (
            os.environ.get(f"{prefix}_{name}") for name in ("CERT", "KEY", "CA_CERT", "REQUIRE_CLIENT_CERT")
        )
        if certificate is None or key is None:
            continue
        if ca is None:
            sys.exit("Error: no CA certificate to verify other brokers with")
        # The stand-in image for container tests has no OpenSSL.
        import ssl

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        context.load_verify_locations(ca)
        context.verify_mode = ssl.CERT_REQUIRED if strict in ("true", "1") else ssl.CERT_OPTIONAL
    return context


def validate_config():
    if ME not in PEERS:
        problem = f"node_id {ME} not found in peers list"
    elif len({peer["raft"] for peer in PEERS.values()}) < len(CONFIG["peers"]):
        problem = "duplicate node ID or address"
    elif not CONFIG["min_insync_replicas"] <= CONFIG["replication_factor"] <= len(PEERS):
        problem = "min_insync_replicas cannot exceed replication_factor, nor that the peer count"
    else:
        return
    sys.exit(f"Error: Invalid cluster configuration: {problem}")


def run():
    global raft, broker, controller

    def serve_api(connection, client):
        if context:
            connection = context.wrap_socket(connection, server_side=True)
        with connection:
            Api(connection, client, None)

    # With many topics, collections would take more time than the work itself.
    gc.set_threshold(1_000_000)
    validate_config()
    stop_signals = {signal.SIGTERM, signal.SIGINT}
    # A signal that the parent has blocked never arrives.
    stop_signals -= signal.pthread_sigmask(signal.SIG_BLOCK, stop_signals)
    kafka_context, context = tls_context("CHRONIK_TLS"), tls_context("CHRONIK_TLS", "CHRONIK_API_TLS")
    store(CONTROL / f"{ME}.peers", {node: peer["raft"] for node, peer in PEERS.items()})
    raft, broker = Raft(), Broker()
    for folder in ("metadata_wal/__chronik_metadata/0", "wal"):
        (DATA / folder).mkdir(parents=True, exist_ok=True)
    controller = Controller()
    bind = CONFIG.get("bind", PEERS[ME])
    listen(bind["raft"], json_lines(raft.handle))
    every(HEARTBEAT, raft.tick)
    if not has("hang"):
        listen(bind["kafka"], lambda connection, client: serve_kafka(connection, client, kafka_context))
        host = sys.argv[sys.argv.index("--bind") + 1] if "--bind" in sys.argv else os.environ.get("CHRONIK_BIND", "")
        listen(f"{host}:{os.environ.get('CHRONIK_UNIFIED_API_PORT', 6091 + ME)}", serve_api)
        spawn(register_brokers)
        every(HEARTBEAT, broker.update_plan)
        every(PUBLISH_INTERVAL, broker.publish)
        every(FAILOVER_INTERVAL, controller.tick)

    print(f"Received {signal.sigwait(stop_signals).name}", flush=True)
    broker.shut_down()
    os._exit(0)


if __name__ == "__main__":
    run()
