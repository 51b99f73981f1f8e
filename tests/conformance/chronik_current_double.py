"""A test double for chronik-server 2.20.7, built from upstream's source and cluster tests. The real one was not run.

chronik_double.py runs it if the file `version` or `N.version` in $DOUBLE names another version than 2.10.4.
The nodes talk to each other on their Raft and Kafka ports, and keep all their state in their data directories.
Files in $DOUBLE control it:

    version     the version to report; `N.version` overrides it for node N
    period      the seconds that stand for upstream's 30, instead of PERIOD; read at each start
    unlucky     the rebalancer counts the voters right after each removal, so it also notices an addition that follows
    N.campaign  node N deletes this file and starts an election, even if there is a leader
    N.fail      node N's Raft stops until its next start, as after a storage error
    N.lag       node N fetches messages but does not store them
    N.hang      node N opens its Raft port but neither its Kafka port nor its API; read at each start
    N.reply     node N sends this file in reply to every request

It appends to two files there:

    changes     committed changes, one per line: N adds node N and -N removes it
    events      "N elected", "N stopped", "N rebalanced", "N failed over" and "N truncated TOPIC/PARTITION"

These routes are not Chronik's. They stand in for a Kafka client, need no key, and fail with 503 and {"error": ...}:

    POST /double/topics  {"names": ["a"], "partitions": 3, "replication_factor": 3}; both numbers are optional
    POST /double/write   {"topic": "a", "number": 7} writes to partition `number % partitions` with acks=all
    POST /double/delete  {"topic": "a"}
    POST /double/commit  {"count": 500} commits offsets, each of which takes a Raft entry
    GET  /double/read/a  {"numbers": [7]}, sorted, from the leaders of all partitions

It follows these files of lspecian/chronik-stream. Under crates/chronik-server/src: admin_api.rs, cluster_catalog.rs,
cluster/catalog_setup.rs, cluster/broker_registration.rs, partition_rebalancer.rs, partition_failover.rs,
isr_tracker.rs, isr_publisher.rs, produce_handler.rs, replication/replica_fetcher/fetcher.rs and tls.rs. Elsewhere:
chronik-raft's driver.rs and log_store.rs, chronik-protocol's handler.rs, chronik-common's metadata/catalog.rs,
and under tests/cluster: e2e/node_removal.sh,
e2e/tls_cluster.sh and catalog/t8_snapshot_install.sh.

Of the Kafka protocol, it answers only ApiVersions, version 1 of ListOffsets, and version 4 of Metadata for all topics.
It does not model TLS between nodes, SASL, the ports 10000+N and 13000+N, single-node mode,
disaster recovery, the import of older data, retention, internal topics, or differences between versions.
A Raft entry is the whole catalog, so the only old state that a new node sees is the stored snapshot,
founders with different files end up agreeing,
and a rebalance takes one step. Elections and heartbeats are slower than the scale of the other timers.
"""

import gc
import io
import json
import os
import queue
import random
import socket
import struct
import sys
import threading
import time
import tomllib
from collections import namedtuple
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path

CONTROL = Path(os.environ["DOUBLE"])
CONFIG = tomllib.loads(Path(sys.argv[sys.argv.index("--config") + 1]).read_text())
ME = CONFIG["node_id"]
PEERS = {peer["id"]: peer for peer in CONFIG["peers"]}
DATA = Path(CONFIG["data_dir"])

# Stands for upstream's 30 s: the rebalancer's interval, the silence that means death, and each request's time limit.
PERIOD = 3.0
if (CONTROL / "period").exists():
    PERIOD = float((CONTROL / "period").read_text())
MAX_LAG, PUBLISH_INTERVAL, FAILOVER_INTERVAL, PREFERRED_INTERVAL = PERIOD / 3, PERIOD / 6, PERIOD / 15, PERIOD * 10
HEARTBEAT, ELECTION = 0.2, 1.0
SNAPSHOT_EVERY = int(os.environ.get("CHRONIK_CATALOG_SNAPSHOT_EVERY", "10000"))
NEVER = float("-inf")

LIST_OFFSETS, METADATA, API_VERSIONS = 2, 3, 18
UNSUPPORTED_VERSION = 35
NULL_STRING = struct.pack(">h", -1)

EMPTY_CATALOG = {"voters": [], "addresses": {}, "brokers": {}, "partitions": {}, "cursor": 0}
Assignment = namedtuple("Assignment", "leader epoch replicas isr")

# Guards all state. Nothing waits for the network while it holds this.
LOCK = threading.Condition()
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
    temporary.write_bytes(encode(value))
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
            return catalog | {"partitions": partitions}
    raise ValueError(command)


class Raft:
    """Raft with pre-votes. An entry is a stamp, [term, index], and the whole catalog. One is in flight at a time."""

    def __init__(self):
        self.dir = DATA / "catalog-raft"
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


class Broker:
    """This node's copies, and what it knows of its followers. A message is [leader epoch, number]."""

    def __init__(self):
        files = DATA.glob("wal/*/*.json")
        self.logs = {f"{file.parent.name}/{file.stem}": load(file, []) for file in files}
        # By partition and follower: [its offset, when it was last at the end]. Like upstream, this forgets nothing.
        self.progress = {}
        self.fetched, self.sessions, self.leading_since = {}, {}, {}
        self.session_count = 0
        self.plan, self.planned, self.fetchers = {}, None, set()
        self.view, self.view_since, self.settled = None, now(), None

    def save(self, key, log):
        self.logs[key] = log
        store(DATA / f"wal/{key}.json", log)
        LOCK.notify_all()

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
                    return {"numbers": [number for _, number in self.logs.get(key, ())]}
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
        self.save(key, [*log, [assignment.epoch, number]])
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
                        self.save(key, log[:keep] + messages)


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
            if raft.leader != ME or raft.stopped or now() < raft.leader_since + PERIOD:
                return
            live, partitions = raft.heard_within(PERIOD), raft.partitions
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
    raise Refusal("unknown route")


def create_default_topic():
    if not raft.partitions:
        raft.propose("create", ["chronik-default"], 3, 1)


def serve_kafka(connection, client):
    """The nodes send JSON. A Kafka request begins with its length."""
    if connection.recv(1, socket.MSG_PEEK) != b"\0":
        json_lines(broker.handle)(connection, client)
        return

    with connection.makefile("rb") as stream, suppress(Refusal):
        while stream.peek(1):
            request = io.BytesIO(stream.read(*unpack(">i", stream)))
            response = answer_kafka(request)
            connection.sendall(struct.pack(">i", len(response)) + response)


def answer_kafka(request):
    api_key, version, correlation_id = unpack(">hhi", request)
    _client_id = request.read(*unpack(">h", request))

    handlers = {(LIST_OFFSETS, 1): list_offsets, (METADATA, 4): metadata}
    if api_key == API_VERSIONS:
        # The error makes a client ask again in version 0.
        error = UNSUPPORTED_VERSION if version else 0
        ranges = [struct.pack(">hhh", key, only, only) for key, only in [*handlers, (API_VERSIONS, 0)]]
        body = struct.pack(">h", error) + pack_array(ranges)
    else:
        body = handlers[api_key, version](request)
    return struct.pack(">i", correlation_id) + body


def list_offsets(request):
    _replica_id, topics = unpack(">ii", request)
    assert topics == 1

    topic = request.read(*unpack(">h", request)).decode()
    offsets = []
    for _ in range(*unpack(">i", request)):
        partition, timestamp = unpack(">iq", request)
        assert timestamp == -1
        offset = len(broker.logs.get(f"{topic}/{partition}", ()))
        offsets.append(struct.pack(">ihqq", partition, 0, timestamp, offset))
    return pack_array([pack_string(topic) + pack_array(offsets)])


def metadata(request):
    """Upstream also takes an empty list for all topics."""
    named_topics, allows_creation = unpack(">i?", request)
    assert named_topics <= 0
    if allows_creation:
        create_default_topic()

    brokers = []
    for node, address in raft.catalog["brokers"].items():
        host, port = split_address(address)
        brokers.append(struct.pack(">i", int(node)) + pack_string(host) + struct.pack(">i", port) + NULL_STRING)

    partitions = {}
    for key, (leader, _, replicas, isr) in raft.partitions.items():
        topic, number = sort_key(key)
        row = struct.pack(">hii", 0, number, leader) + pack_nodes(replicas) + pack_nodes(isr)
        partitions.setdefault(topic, []).append(row)

    no_error, not_internal, no_throttling = struct.pack(">h", 0), struct.pack(">?", False), struct.pack(">i", 0)
    topics = [no_error + pack_string(topic) + not_internal + pack_array(rows) for topic, rows in partitions.items()]
    return no_throttling + pack_array(brokers) + NULL_STRING + struct.pack(">i", ME) + pack_array(topics)


def unpack(layout, stream):
    return struct.unpack(layout, stream.read(struct.calcsize(layout)))


def pack_string(text):
    return struct.pack(">h", len(text)) + text.encode()


def pack_array(items):
    return struct.pack(">i", len(items)) + b"".join(items)


def pack_nodes(nodes):
    return pack_array([struct.pack(">i", node) for node in nodes])


class Api(BaseHTTPRequestHandler):
    version = None

    def reply(self, body):
        if has("reply"):
            return 200, json.loads((CONTROL / f"{ME}.reply").read_text())
        if self.path == "/health":
            features = ("sql_enabled", "vector_enabled", "search_enabled", "admin_enabled")
            return 200, {"status": "ok", "version": self.version} | dict.fromkeys(features, True)
        if self.path == "/admin/health":
            return 200, {"status": "ok", "node_id": ME, "is_leader": raft.leader == ME, "cluster_nodes": raft.voters}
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


def tls_context():
    """The API's own variables override those of the Kafka port. A cluster needs a CA for either set."""
    context = None
    for prefix in ("CHRONIK_TLS", "CHRONIK_API_TLS"):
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


def run(version):
    global raft, broker, controller

    def serve_api(connection, client):
        if context:
            connection = context.wrap_socket(connection, server_side=True)
        with connection:
            Api(connection, client, None)

    # With many topics, collections would take more time than the work itself.
    gc.set_threshold(1_000_000)
    validate_config()
    Api.version, context = version, tls_context()
    store(CONTROL / f"{ME}.peers", {node: peer["raft"] for node, peer in PEERS.items()})
    for folder in ("catalog-raft", "metadata_wal/__chronik_metadata/0", "wal"):
        (DATA / folder).mkdir(parents=True, exist_ok=True)
    raft, broker = Raft(), Broker()
    controller = Controller()
    bind = CONFIG.get("bind", PEERS[ME])
    listen(bind["raft"], json_lines(raft.handle))
    every(HEARTBEAT, raft.tick)
    if not has("hang"):
        listen(bind["kafka"], serve_kafka)
        host = sys.argv[sys.argv.index("--bind") + 1] if "--bind" in sys.argv else os.environ.get("CHRONIK_BIND", "")
        listen(f"{host}:{os.environ.get('CHRONIK_UNIFIED_API_PORT', 6091 + ME)}", serve_api)
        spawn(register_brokers)
        every(HEARTBEAT, broker.update_plan)
        every(PUBLISH_INTERVAL, broker.publish)
        every(FAILOVER_INTERVAL, controller.tick)
    threading.Event().wait()
