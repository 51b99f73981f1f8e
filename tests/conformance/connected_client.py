"""An application that stays connected to etcd: two processes of etcd's Go client, which log in with a password.

`etcdctl watch --interactive` holds the watch. `etcdctl make-mirror` writes, by copying each key that the test puts into
a separate etcd. Only `restart` restarts them. They reach the voters through a load balancer, as clients.md advises.
"""

import base64
import json
import select
import shlex
import shutil
import socket
import subprocess
import threading
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

from hosts import Host, eventually, shell
from packages import VERSIONS

if TYPE_CHECKING:
    from cluster import Cluster

PREFIX = "connected-"
FEED = "http://127.0.0.1:3379"
# More entries than a recovery adds, so that a cluster that has gone back does not catch up by itself.
WRITES_PER_CHECK = 100
# The errors that end a watch for a documented reason: a compaction, the loss of the leader, and a stopping server.
COMPACTED = "required revision has been compacted"
WATCH_ERRORS = (COMPACTED, "no leader", "leader changed", "request timed out", "missing HTTP content-type")


def find_voter(cluster: "Cluster") -> Host | None:
    running = [host for host in cluster.hosts if host.may_run_server()]
    return next((host for host in running if host.run("chronik-agent health --for vote").ok), None)


class LoadBalancer:
    """Passes connections from loopback to a working voter, until its host is destroyed."""

    def __init__(self, cluster: "Cluster") -> None:
        self.cluster = cluster
        self.closed = threading.Event()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with self.listener, suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                threading.Thread(target=self.serve, args=[client], daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        # The connection waits for a voter, because each refusal would lengthen the client's pause before the next.
        with client, suppress(OSError):
            while not self.closed.is_set():
                if voter := find_voter(self.cluster):
                    self.relay(client, voter)
                    return
                self.closed.wait(1)

    def relay(self, client: socket.socket, host: Host) -> None:
        with socket.create_connection((host.ip, 2379), timeout=5) as server:
            other_end = {client: server, server: client}
            for end in other_end:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

            while host.alive:
                readable, _, _ = select.select(other_end, [], [], 0.1)
                for end in readable:
                    data = end.recv(65536)
                    if not data:
                        return
                    other_end[end].sendall(data)

    def close(self) -> None:
        self.closed.set()
        self.listener.shutdown(socket.SHUT_RDWR)


class ConnectedClient:
    """Call `check` whenever the cluster should work again."""

    def __init__(self, cluster: "Cluster", cleanup: ExitStack) -> None:
        self.cluster, self.cleanup = cluster, cleanup
        self.dir = cluster.dir / "host-client"
        self.dir.mkdir()
        self.checks, self.index = 0, 0
        # The reasons for which the watch has ended and was resumed.
        self.interruptions: list[str] = []

        # The `make-mirror` of 3.4 cannot log in, so the client has the current version, whatever the servers have.
        version = VERSIONS["etcd"][0]
        version.install()
        self.path = ":".join(map(str, version.path))

        balancer = LoadBalancer(cluster)
        cleanup.callback(balancer.close)
        self.endpoint = f"{cluster.kind.scheme}://{balancer.address}"

        self.start_feed()
        self.connect()

    def check(self) -> list[str]:
        """Asserts that the client writes, and that its watch misses none of that. Returns the watch's new errors."""
        # etcd lets a client wait until it has reached the index of its login.
        index = eventually(self.status)["raftIndex"]
        assert index >= self.index, f"the Raft index has gone back from {self.index} to {index}"

        known = len(self.interruptions)
        self.checks += 1
        key = f"{PREFIX}{self.checks}"
        body = json.dumps({"key": base64.b64encode(key.encode()).decode()})
        shell(f"curl -sSf -d '{body}' '{FEED}/v3/kv/put?[1-{WRITES_PER_CHECK}]'")
        eventually(lambda: self.assert_written(key))
        eventually(lambda: self.assert_watched(key))

        self.index = eventually(self.status)["raftIndex"]
        return self.interruptions[known:]

    def restart(self) -> None:
        for process in (self.writer, self.watcher):
            process.kill()
            process.wait()
        eventually(lambda: self.assert_feed_has_watchers(0))

        self.interruptions.clear()
        self.connect()

    def connect(self) -> None:
        self.writer = self.start_writer()
        self.watcher = self.start_watcher()
        self.watch(eventually(self.status)["header"]["revision"] + 1)
        self.check()

    def assert_feed_has_watchers(self, count: int) -> None:
        assert f"\netcd_debugging_mvcc_watcher_total {count}\n" in shell(f"curl -sSf -m 20 {FEED}/metrics")

    def assert_written(self, key: str) -> None:
        self.require_running()
        stored = json.loads(self.cluster.kind.etcdctl(self.voter(), f"get {key} -w json")).get("kvs", [{}])
        assert stored[0].get("version") == WRITES_PER_CHECK, f"the client does not write: {stored}"

    def assert_watched(self, key: str) -> None:
        self.require_running()
        self.resume_watch()
        seen = sum(base64.b64decode(event["key"]).decode() == key for event in self.events())
        assert seen == WRITES_PER_CHECK, f"the watch is silent about {WRITES_PER_CHECK - seen} writes"

    def require_running(self) -> None:
        for name, process in (("writer", self.writer), ("watcher", self.watcher)):
            if process.poll() is not None:
                raise RuntimeError(f"the client's {name} has exited: {self.lines(f'{name}.log')[-1:]}")

    def resume_watch(self) -> None:
        """Watches again after an error, as an application does: after its last event, or after a compaction."""
        errors = [line for line in self.lines("watcher.log") if line.startswith("watch was canceled")]
        endings = [response for response in self.responses() if response["Canceled"]]
        if len(endings) == len(self.interruptions):
            return

        reason = next((reason for reason in WATCH_ERRORS if reason in errors[-1]), None)
        if not reason:
            raise RuntimeError(errors[-1])
        self.interruptions.append(reason)

        after_last_event = self.events()[-1]["mod_revision"] + 1
        self.watch(endings[-1]["CompactRevision"] or after_last_event)

    def watch(self, revision: int) -> None:
        self.watcher.stdin.write(f"watch --prefix --rev={revision} {PREFIX}\n")
        self.watcher.stdin.flush()

    def responses(self) -> list[dict]:
        return [json.loads(line) for line in self.lines("watcher.out") if line.startswith("{")]

    def events(self) -> list[dict]:
        return [event["kv"] for response in self.responses() for event in response["Events"] or []]

    def lines(self, file: str) -> list[str]:
        """Returns the complete lines of a process's output."""
        return (self.dir / file).read_text().split("\n")[:-1]

    def voter(self) -> Host:
        voter = find_voter(self.cluster)
        assert voter, "no host is a working voter"
        return voter

    def status(self) -> dict:
        return json.loads(self.cluster.kind.etcdctl(self.voter(), "endpoint status -w json"))[0]["Status"]

    def start_feed(self) -> None:
        urls = f"--listen-client-urls {FEED} --advertise-client-urls {FEED} --listen-peer-urls http://127.0.0.1:3380"
        self.start("feed", f"etcd --data-dir {self.dir}/feed {urls}")
        eventually(lambda: shell(f"curl -sSf -m 20 {FEED}/health"))

    def start_writer(self) -> subprocess.Popen:
        flags = self.flags().replace("--", "--dest-")
        command = f"etcdctl --endpoints {FEED} --dial-timeout 5m make-mirror {flags} {self.endpoint}"
        writer = self.start("writer", command)

        # Before its watch of the feed has begun, it would copy only a key's last version.
        eventually(lambda: self.assert_feed_has_watchers(1))
        return writer

    def start_watcher(self) -> subprocess.Popen:
        command = f"etcdctl --endpoints {self.endpoint} --dial-timeout 5m {self.flags()} watch --interactive -w json"
        return self.start("watcher", command)

    def flags(self) -> str:
        kind = self.cluster.kind
        certificate = " ".join(word for word in shlex.split(kind.client_flags) if not word.startswith("--user"))
        return f"{certificate} --user={kind.client_login}"

    def start(self, name: str, command: str) -> subprocess.Popen:
        program, *arguments = shlex.split(command)
        words = [shutil.which(program, path=self.path), *arguments]
        with open(self.dir / f"{name}.out", "w") as out, open(self.dir / f"{name}.log", "w") as log:
            process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=out, stderr=log, text=True)
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        return process
