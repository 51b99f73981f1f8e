"""A cluster of test hosts that run the commands from a server's documentation page."""

import importlib
import itertools
import threading
from contextlib import ExitStack

from connected_client import ConnectedClient
from hosts import AGENT, REPO, Host, eventually, shell

DOCUMENTED_SEEDS = "provider=dns name=_chronik._udp.example.com"


def documented(page, heading="", language="sh"):
    """Returns the first code block after `heading` in a Markdown file of the repository."""
    text = (REPO / page).read_text()
    return text[text.index(heading) :].split(f"```{language}\n")[1].split("```")[0]


def without_tls(commands):
    """Turns documented commands for etcd into those of a cluster without TLS, whose ports the tests can inspect."""
    return commands.replace(" --tls-ca-file /etc/chronik-agent/ca.pem", "")


class Kind:
    """Everything the suite needs to know about one kind of server. kinds/NAME.py subclasses it as `Server`."""

    data_dir = None
    secret = "s3cret"
    # The heading above the commands for TLS with authentication.
    secure_heading = "## TLS and authentication"
    # How `voters recover` takes effect: "restart", "running", or None if the server does not support it.
    recovery = None
    # True if a member keeps its place when its address changes.
    can_move = False
    # A pattern in the stack dump of a server that cannot stop because of a known bug of its own.
    shutdown_bug = None
    # The number of replicas of the test data, for a server that can have fewer than members.
    replica_count = None
    # Exceptions that mean "try again" when the client raises them.
    errors = (AssertionError, OSError)

    def __init__(self, cluster):
        self.cluster, self.secure = cluster, cluster.secure

    def commands(self):
        """Returns the shell commands for the agent, the server, and any companion process, one per line."""
        return documented(f"docs/servers/{self.cluster.name}.md", self.secure_heading if self.secure else "")

    def provision(self, host):
        """Prepares a new host before anything starts on it: certificates, configuration files, environment."""

    def initialize(self):
        """Runs once after the bootstrap: creates users, streams or queues."""

    def work_around(self, host, problem):
        """Applies the documented remedy if `problem`, from the health check on `host`, is a known bug of the server."""

    def write(self, host, number):
        """Stores `number` through `host`. Returns only if the server acknowledged it; otherwise raises."""
        raise NotImplementedError

    def read(self, host):
        """Returns the set of stored numbers."""
        raise NotImplementedError

    def write_unreplicated(self, count):
        """Stores the first `count` numbers on one host, and returns it. Returns None if the server replicates all data."""

    def read_unreplicated(self, host):
        """Returns the set of those numbers."""
        raise NotImplementedError

    def check_replicas(self):
        """Asserts, by asking the server and not the agent, that every live host holds the data."""
        raise NotImplementedError


class Cluster:
    def __init__(self, directory, name, version, secure):
        self.dir, self.name, self.version, self.secure = directory, name, version, secure
        self.all_hosts, self.writers = [], []
        self.cleanup = ExitStack()
        # Shared by the writers, so that an earlier write cannot hide the loss of a later one.
        self.numbers = itertools.count()
        self.size, self.agent_flags = 3, "--replace-failed 5s"
        # True to restart services after a clean exit too, like Restart=always.
        self.restart_always = False
        self.key = shell(f"{AGENT} keygen")
        self.kind = importlib.import_module(f"kinds.{name}").Server(self)

    @property
    def hosts(self):
        """The hosts that have not been destroyed."""
        return [host for host in self.all_hosts if host.alive]

    def add_host(self, commands=None):
        """Creates a host with the documented commands, or with `commands`. Nothing is started."""
        host = Host(self, len(self.all_hosts) + 1)
        self.all_hosts.append(host)
        self.publish_seeds()
        host.write("/etc/chronik-agent/key", self.key, 0o600)
        host.write("/etc/chronik-agent/secret", self.kind.secret + "\n", 0o600)
        text = (commands or self.kind.commands()).replace("\\\n", " ").replace("10.0.0.1", host.ip)
        text = text.replace(DOCUMENTED_SEEDS, f"provider=file path={self.dir}/seeds")
        text = text.replace("--bootstrap-expect 3", f"--bootstrap-expect {self.size}")
        host.commands = dict(zip(("agent", "server", "companion"), text.strip().splitlines(), strict=False))
        host.commands["agent"] += " " + self.agent_flags
        self.kind.provision(host)
        return host

    def publish_seeds(self):
        new = self.dir / "seeds.new"
        new.write_text("".join(f"{host.ip}\n" for host in self.hosts))
        new.replace(self.dir / "seeds")

    def bootstrap(self):
        """Adds hosts up to `size`, starts them, waits until all vote, and returns them."""
        while len(self.hosts) < self.size:
            self.add_host()
        for host in self.hosts:
            host.start()
        self.wait_for_voters()
        self.kind.initialize()
        return self.hosts

    def bootstrap_with_port_conflict(self, port, *, last_is_late=True):
        """Like `bootstrap`, but `port` is taken on all hosts until a server has failed.

        With `last_is_late`, it stays taken on the last host until the others have established the cluster.
        """
        while len(self.hosts) < self.size:
            self.add_host()
        with ExitStack() as cleanup:
            listeners = [cleanup.enter_context(host.occupy(port)) for host in self.hosts]
            servers = [host.start().services["server"] for host in self.hosts]
            eventually(lambda: any(server.starts > 1 for server in servers))
            if last_is_late:
                for listener in listeners[:-1]:
                    listener.close()
                eventually(lambda: self.hosts[-1].decision().get("established") is True)
        return self.bootstrap()

    def assert_no_outage_was_reported(self):
        for host in self.hosts:
            assert "quorum-lost" not in host.log("agent"), host

    def wait_for_voters(self, hosts=None):
        """Waits until exactly `hosts` (default: all live ones) are members, and each is a healthy voter."""
        hosts = hosts or self.hosts
        expected = sorted((host.name, True, True) for host in hosts)

        def check(host):
            voters = host.api("/v1/voters")
            members = sorted((member["name"], member["votes"], member["up"]) for member in voters["members"])
            assert members == expected and voters["leader"], f"{host}: {voters}"
            health = host.run("chronik-agent health --for replicated")
            if not health.ok:
                self.kind.work_around(host, health.text)
            assert health.ok, f"{host}: {health.text}"

        eventually(lambda: [check(host) for host in hosts])

    def repairs(self, cause):
        """Returns the number of automatic repairs with this cause that the live hosts have logged."""
        lines = (line for host in self.hosts for line in host.log("agent").splitlines())
        return sum("automatic repair" in line and cause in line for line in lines)

    def leader(self):
        def find():
            for host in self.hosts:
                # On a booted host, systemd runs the agent.
                has_agent = "agent" in host.services or "journal" in host.services
                if has_agent and (host.api("/v1/voters")["leader"] or {}).get("name") == host.name:
                    return host
            return False

        return eventually(find)

    def leader_first(self):
        """Returns the live hosts, starting with the leader."""
        leader = self.leader()
        return sorted(self.hosts, key=lambda host: host is not leader)

    def add_spare(self):
        """Starts a host for which `--voters` leaves no vote."""
        spare = self.add_host().start()
        eventually(lambda: "enough_voters" in spare.reasons())
        return spare

    def certificate(self, name, authority="ca", subject=None, host=None, aliases=()):
        """Returns the paths of a CA, a new certificate and its key. It is valid for loopback, `host` and `aliases`."""
        ca, own = self.dir / authority, self.dir / f"{name}-{host or 'client'}"
        new = "openssl req -x509 -days 2 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
        if not ca.with_suffix(".pem").exists():
            shell(f"{new} -subj /CN={authority} -addext keyUsage=keyCertSign -keyout {ca}.key -out {ca}.pem")
        names = "DNS:localhost,IP:127.0.0.1" + (f",DNS:{host.name},IP:{host.ip}" if host else "")
        names += "".join(f",DNS:{alias}" for alias in aliases)
        shell(
            f"{new} -subj {subject or '/CN=' + name} -CA {ca}.pem -CAkey {ca}.key -keyout {own}.key -out {own}.pem "
            f"-addext subjectAltName={names} -addext basicConstraints=CA:FALSE "
            "-addext extendedKeyUsage=serverAuth,clientAuth"
        )
        return f"{ca}.pem", f"{own}.pem", f"{own}.key"

    def start_writer(self):
        self.writers.append(Writer(self))
        self.writers[-1].wait_for_progress()
        return self.writers[-1]

    def connect_client(self):
        """Starts a client of etcd that is never restarted. The agents must have the password."""
        self.kind.add_client_user()
        return ConnectedClient(self, self.cleanup)

    def close(self):
        self.cleanup.close()
        for writer in self.writers:
            writer.stopped.set()
        for host in self.hosts:
            host.destroy()


class Writer:
    """A client that writes consecutive numbers, moves to another host after an error, and records acknowledgements."""

    def __init__(self, cluster):
        self.cluster, self.acknowledged, self.last_error = cluster, [], None
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        failures = 0
        for number in self.cluster.numbers:
            if self.stopped.wait(0.1):
                return
            hosts = self.cluster.hosts
            try:
                self.cluster.kind.write(hosts[failures % len(hosts)], number)
                self.acknowledged.append(number)
            except self.cluster.kind.errors as error:
                failures, self.last_error = failures + 1, error

    def wait_for_progress(self):
        goal = len(self.acknowledged) + 10

        def check():
            assert len(self.acknowledged) >= goal, f"writes are not acknowledged: {self.last_error!r}"

        eventually(check)

    def verify(self):
        """Stops writing, and asserts that every acknowledged write can be read through every live host."""
        self.stopped.set()
        self.thread.join()

        def check():
            for host in self.cluster.hosts:
                lost = sorted(set(self.acknowledged) - self.cluster.kind.read(host))
                assert not lost, f"{host}: {len(lost)} of {len(self.acknowledged)} acknowledged writes lost: {lost}"

        eventually(check, errors=(AssertionError, *self.cluster.kind.errors))
        return len(self.acknowledged)
