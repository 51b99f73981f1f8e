"""Test hosts: each has its own network, host name, process ids, /etc and /var/lib, so documented commands run as is."""

import ctypes
import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import threading
import time
from contextlib import contextmanager, suppress
from pathlib import Path

REPO = Path(__file__).resolve().parents[2]
AGENT = Path(os.environ.get("CHRONIK_AGENT", REPO / "target/debug/chronik-agent")).resolve()
TIMEOUT = float(os.environ.get("CONFORMANCE_TIMEOUT", "300"))
# Prints the etcd server. `exec` also runs etcd to read its version or replay a log; an exiting one has no arguments.
FIND_ETCD = "pgrep -ax etcd | grep -e ' --' | grep -v -e --version -e --data-dir=replay"
# Seconds after which a server with a known shutdown bug is examined. Such a server normally stops within 15 s.
SHUTDOWN_TIMEOUT = 40
CLONE_NEWNET = 0x40000000
OWN_NETWORK = "/proc/thread-self/ns/net"
libc = ctypes.CDLL(None, use_errno=True)


def eventually(check, timeout=TIMEOUT, errors=(AssertionError,)):
    """Calls `check` until it neither raises one of `errors` nor returns False, and returns its result."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            result = check()
            assert result is not False, f"the condition was not met within {timeout} s"
            return result
        except errors:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.5)


def consistently(check, seconds):
    """Asserts that `check` neither raises nor returns False for `seconds`."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        assert check() is not False
        time.sleep(0.5)


@contextmanager
def time_limit(seconds):
    """Asserts that the block ends within `seconds`, but only if TEST_LIMITS is set, because that depends on the load."""
    start = time.monotonic()
    yield
    took = time.monotonic() - start
    assert took < seconds or not os.environ.get("TEST_LIMITS"), f"took {took:.1f} s; the limit is {seconds} s"


def shell(command):
    result = subprocess.run(command, shell=True, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{command}: {result.stderr}"
    return result.stdout


def children(pid):
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


@contextmanager
def network_namespace(descriptor=None):
    """Moves this thread, and all that it starts, into the namespace with this file descriptor, or else a new one."""
    with open(OWN_NETWORK) as original:
        failed = libc.unshare(CLONE_NEWNET) if descriptor is None else libc.setns(descriptor, CLONE_NEWNET)
        if failed:
            raise OSError(ctypes.get_errno(), "cannot enter the network namespace")
        try:
            yield
        finally:
            if libc.setns(original.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "cannot leave the network namespace")


@contextmanager
def private_network():
    """Enters a new network namespace with a bridge at 10.0.0.254."""
    with network_namespace():
        shell("ip link set lo up && ip link add br0 address 02:00:00:00:00:fe up type bridge")
        shell("ip addr add 10.0.0.254/24 dev br0")
        yield


def attach_to_bridge(link, namespace, address):
    """Connects the network namespace at the path `namespace` to the bridge port `link`, as its eth0."""
    shell(f"ip link add {link} master br0 up type veth peer name eth0 netns {namespace}")
    with open(namespace) as file, network_namespace(file.fileno()):
        shell(f"ip link set lo up && ip addr add {address} dev eth0 && ip link set eth0 up")


class Service:
    """A supervised shell command. Like Restart=on-failure, it is restarted one second after it fails."""

    def __init__(self, host, name, command):
        self.log = host.dir / f"{name}.log"
        self.command = [*host.enter, "bash", "-c", command]
        self.env, self.restart_always = dict(host.env), host.cluster.restart_always
        self.shutdown_bug = host.cluster.kind.shutdown_bug if name == "server" else None
        self.lock, self.stopped = threading.Lock(), threading.Event()
        self.starts = 0
        self.spawn()
        threading.Thread(target=self.supervise, daemon=True).start()

    def spawn(self):
        self.starts += 1
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self.env, process_group=0
            )

    def supervise(self):
        while (self.process.wait() != 0 or self.restart_always) and not self.stopped.wait(1):
            with self.lock:
                if not self.stopped.is_set():
                    self.spawn()

    def send_signal(self, number):
        """Signals the command and its children, but not the nsenter process that waits for it."""
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            with suppress(ProcessLookupError):
                if os.getpgid(pid) == self.process.pid and (pid != self.process.pid or number == signal.SIGCONT):
                    os.kill(pid, number)

    def stop(self, number=signal.SIGKILL):
        with self.lock:
            self.stopped.set()
        eventually(lambda: self.process.poll() is not None or bool(children(self.process.pid)), errors=(Exception,))
        self.send_signal(number)
        self.send_signal(signal.SIGCONT)
        if self.shutdown_bug:
            self.end_known_hang()
        self.process.wait(TIMEOUT)

    def end_known_hang(self):
        """Ends a Go server that hangs in its shutdown, and asserts that its stack dump shows the known bug."""
        try:
            self.process.wait(SHUTDOWN_TIMEOUT)
        except subprocess.TimeoutExpired:
            logged = self.log.stat().st_size
            self.send_signal(signal.SIGQUIT)
            self.process.wait(TIMEOUT)
            stacks = self.log.read_bytes()[logged:].decode(errors="replace")
            assert re.search(self.shutdown_bug, stacks), f"the server did not stop; {self.log.name} has its stacks"


class Host:
    """host-N at 10.0.0.N. Change `commands` and `env` before starting a service."""

    def __init__(self, cluster, number):
        self.cluster, self.name, self.ip, self.link = cluster, f"host-{number}", f"10.0.0.{number}", f"veth{number}"
        self.dir = cluster.dir / self.name
        self.commands, self.services, self.alive = {}, {}, True
        for folder in ("bin", "var/lib", "var/log", "etc-upper", "etc-work", "home"):
            (self.dir / folder).mkdir(parents=True)
        self.install_agent(AGENT)
        path = [self.dir / "bin", *cluster.version.path, "/usr/local/bin", "/usr/bin", "/usr/sbin"]
        self.env = {"PATH": ":".join(map(str, path)), "HOME": str(self.dir / "home"), "LANG": "C.UTF-8"}
        self.boot()
        attach_to_bridge(self.link, f"/proc/{self.init}/ns/net", f"{self.ip}/24")
        self.write("/etc/hosts", "127.0.0.1 localhost\n" + "".join(f"10.0.0.{n} host-{n}\n" for n in range(1, 64)))
        self.write("/etc/resolv.conf", "nameserver 127.0.0.1\n")

    def boot(self):
        """Starts the host's first process, `init`, and sets the command that enters its namespaces."""
        boot = (
            f"hostname {self.name} && mount --bind var/lib /var/lib && mount --bind var/log /var/log && "
            "mount -t overlay overlay -o lowerdir=/etc,upperdir=etc-upper,workdir=etc-work /etc && "
            "mount -t tmpfs tmpfs /run && echo && sleep infinity; exit"
        )
        namespaces = ["--net", "--uts", "--mount", "--pid"]
        self.unshare = subprocess.Popen(
            ["unshare", *namespaces, "--kill-child", "--mount-proc", "bash", "-c", boot],
            cwd=self.dir,
            stdout=subprocess.PIPE,
        )
        assert self.unshare.stdout.readline(), "cannot create the host's namespaces"
        (self.init,) = children(self.unshare.pid)
        self.enter = ["nsenter", f"--target={self.init}", *namespaces, "--wd"]

    def __repr__(self):
        return self.name

    def install_agent(self, binary):
        """Makes `binary` this host's chronik-agent."""
        link = self.dir / "bin/chronik-agent"
        link.unlink(missing_ok=True)
        link.symlink_to(binary)

    def path(self, path):
        """Translates an absolute path on this host into one that the test can open."""
        # Resolved on the host, because an absolute symbolic link would otherwise lead to the real machine's files.
        folder = self.check(f"realpath -m {shlex.quote(str(Path(path).parent))}").strip()
        return Path(f"/proc/{self.init}/root{folder}") / Path(path).name

    def write(self, path, text, mode=0o644):
        file = self.path(path)
        file.parent.mkdir(parents=True, exist_ok=True)
        new = file.with_name(file.name + ".new")
        new.write_text(text)
        new.chmod(mode)
        new.replace(file)
        return path

    def run(self, command, timeout=TIMEOUT):
        """Runs a shell command. The result's `text` is standard output followed by standard error."""
        words = [*self.enter, "timeout", str(timeout), "bash", "-c", command]
        result = subprocess.run(
            words, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=self.env, check=False
        )
        result.ok, result.text = result.returncode == 0, result.stdout + result.stderr
        return result

    def check(self, command):
        """Runs a shell command that must succeed, and returns its standard output."""
        result = self.run(command)
        assert result.ok, f"{self.name}: `{command}` exited with {result.returncode}: {result.text}"
        return result.stdout

    def api(self, path):
        return json.loads(self.check(f"curl -sS --fail-with-body -m 20 {shlex.quote('http://127.0.0.1:7947' + path)}"))

    def metric(self, prefix, port=7947):
        """Returns the sum of the Prometheus samples that start with `prefix`."""
        lines = self.check(f"curl -sSf -m 20 http://127.0.0.1:{port}/metrics").splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(prefix))

    def may_run_server(self):
        """False if the test has stopped the server, or has yet to start it."""
        return "server" in self.services

    def votes(self):
        """True if the server is a healthy voter and replication is complete."""
        return self.run("chronik-agent health --for replicated").ok

    def decision(self):
        """The bootstrap decision, read without side effects."""
        return self.api("/v1/bootstrap?look=true")

    def reasons(self):
        """The reason codes of the bootstrap decision."""
        return [reason["code"] for reason in self.decision().get("reasons", [])]

    def wait_for(self, path, **fields):
        """Waits until the reply at `path` has these fields, and returns it."""

        def check():
            reply = self.api(path)
            assert {name: reply.get(name) for name in fields} == fields, f"{self}: {reply}"
            return reply

        return eventually(check)

    def wait_for_decision(self, decision, **fields):
        return self.wait_for("/v1/bootstrap?look=true", decision=decision, **fields)

    def wait_for_reason(self, code, text=""):
        """Waits until the decision's first reason has this code and contains `text`, and returns its message."""

        def check():
            reasons = self.decision().get("reasons")
            assert reasons and reasons[0]["code"] == code and text in reasons[0]["message"], f"{self}: {reasons}"
            return reasons[0]["message"]

        return eventually(check)

    def old_data(self, directory=None):
        """The copies that `exec` has moved aside."""
        return self.run(f"ls -d {directory or self.cluster.kind.data_dir}/.chronik-old-data/*/").stdout.split()

    def wait_until_data_is_moved_aside(self):
        eventually(lambda: bool(self.old_data()) and (self.api("/v1/self")["server"] or {}).get("has_state") is False)

    def request_recovery(self):
        """Asks for this server to become the only voter, without waiting for the result."""
        recover = f"chronik-agent voters recover --keep {self} --yes --i-will-lose-data --timeout 1s"
        eventually(lambda: self.run(recover).returncode in (0, 3))

    def health(self):
        return self.api("/v1/status")["health"]

    def problems(self):
        """The problems in the status, by code."""
        return {problem["code"]: problem for problem in self.api("/v1/status")["problems"]}

    def hosts_with_problem(self, text):
        """The names of the hosts about which the status has a message with `text`."""
        return {problem["node"] for problem in self.api("/v1/status")["problems"] if text in problem["message"]}

    def troubles(self):
        return "\n".join((self.api("/v1/self")["driver"] or {}).get("troubles", []))

    def edit(self, service, old, new):
        """Replaces text in a service's command."""
        assert old in self.commands[service], self.commands[service]
        self.commands[service] = self.commands[service].replace(old, new)

    def start(self, *services):
        """Starts the named services, or all that are not running."""
        for name in services or self.commands:
            if name not in self.services:
                self.services[name] = Service(self, name, self.commands[name])
        return self

    def stop(self, *services, number=signal.SIGTERM):
        """Stops the named services, or all of them with the agent last."""
        for name in services or reversed(self.commands):
            if name in self.services:
                self.services.pop(name).stop(number)

    def kill(self, *services):
        self.stop(*services, number=signal.SIGKILL)

    def network(self, *, up):
        shell(f"ip link set {self.link} {'master br0' if up else 'nomaster'}")

    def occupy(self, port):
        """Returns a socket that listens on this host and never answers."""
        with open(f"/proc/{self.init}/ns/net") as file, network_namespace(file.fileno()):
            return socket.create_server(("", port))

    def drop(self, packets, hook="input"):
        """Drops the packets that match an nftables expression, except on loopback."""
        rule = f"{'iif' if hook == 'input' else 'oif'} eth0 {packets} drop"
        self.check(f"nft 'table ip faults {{ chain {hook} {{ type filter hook {hook} priority 0; {rule}; }}; }}'")

    @contextmanager
    def hung_disk(self):
        """Blocks every fdatasync of the running server."""
        (pid,) = children(self.services["server"].process.pid)
        # `exec` may supervise the server.
        pid = next(iter(children(pid)), pid)
        command = f"strace -f -qq -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_enter=900s -p {pid}"
        with subprocess.Popen(command.split()) as tracer:
            try:
                eventually(lambda: f"TracerPid:\t{tracer.pid}\n" in Path(f"/proc/{pid}/status").read_text())
                yield
            finally:
                tracer.kill()

    def change_address(self, ip):
        """Reboots the host with another IP address."""
        self.kill()
        self.check(f"ip addr flush dev eth0 && ip addr add {ip}/24 dev eth0")
        self.commands = {name: command.replace(self.ip, ip) for name, command in self.commands.items()}
        self.ip = ip
        self.cluster.publish_seeds()
        self.start()

    def lose_disk(self):
        """Kills the server, deletes its data and starts it again."""
        self.kill(*(name for name in self.commands if name != "agent"))
        eventually(lambda: shutil.rmtree(self.path(self.cluster.kind.data_dir)), errors=(OSError,))
        self.start()

    def move_data_to(self, new):
        """Powers the host off permanently, and gives `new` the server's data without the agent's state."""
        self.destroy()
        data_dir = self.cluster.kind.data_dir.lstrip("/")
        shutil.rmtree(new.dir / data_dir, ignore_errors=True)
        (new.dir / data_dir).parent.mkdir(exist_ok=True)
        (self.dir / data_dir).rename(new.dir / data_dir)

    def destroy(self):
        """Powers the host off permanently."""
        if self.alive:
            self.alive = False
            self.network(up=False)
            self.kill()
            self.unshare.kill()
            self.unshare.communicate()
            self.cluster.publish_seeds()

    def log(self, service):
        return (self.dir / f"{service}.log").read_text(errors="replace")
