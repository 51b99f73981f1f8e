"""The interfaces scenario: what each route, DNS, the event stream, each command and each provider costs."""

import contextlib
import json
import os
import re
import resource
import socket
import statistics
import struct
import subprocess
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial

from cpu_costs import COMMAND_ROUNDS, Action, Command, cpu_ms, medians, request_cpu_ms, wall_ms
from fleet_servers import CONSUL_DNS, TIMEOUT_S, WEB_PORT, ZONES, Chronik, Consul, Host, Serf
from network import private_network
from provider_mocks import sources
from scenarios import Bench, log
from watchers import CHANGES, STREAMS, TAG_VALUES, WATCHERS, change_tag, stream_cost, watch_cpu_ms

Server = Chronik | Serf | Consul
# A request to the agent, and its equivalents.
Requests = dict[Server, Action]

# Serf, Consul and the blocking queries would take minutes among more members.
MAX_COMPARED_SIZE = 1000
OURS = Chronik.name
ZONE = ZONES[0]
EMPTY_ROUTE = "/livez"
# Serf's nearest equivalent of a command that sends one small request.
PLAIN_SERF_COMMAND = "info"
USER_EVENTS = 7

# The queries with which a route is measured. Any other route of the OpenAPI document is measured without one.
# Here and in the commands, NAME stands for another voter.
QUERIES = {
    "/v1/members": ["", "?status=alive", f"?tag=zone={ZONE}"],
    "/v1/servers": ["?endpoint=web", f"?endpoint=web&tag=zone={ZONE}"],
    "/v1/servers/prometheus": ["?endpoint=web"],
    "/v1/health": ["?for=vote"],
    "/v1/peers": ["?look=true"],
    "/v1/bootstrap": ["?look=true"],
    "/v1/rtt": ["?to=NAME"],
    # The stream has cases of its own.
    "/v1/events": [],
    # These need a backup store and Kubernetes.
    "/v1/backups": [],
    "/v1/statefulset": [],
    # These ask every member, and the synthetic ones cannot answer.
    "/v1/keys": [],
    "/v1/reachability": [],
}
REVALIDATED_ROUTES = ["/v1/members", "/v1/hosts"]
ROUTES_AFTER_CHANGE = ["/v1/health?for=vote", "/metrics", "/v1/members", "/v1/servers?endpoint=web", "/v1/hosts"]
SERF_FILTERS: dict[str, dict] = {
    "/v1/members": {},
    "/v1/members?status=alive": {"Status": "alive"},
    f"/v1/members?tag=zone={ZONE}": {"Tags": {"zone": ZONE}},
}
CONSUL_ROUTES = {
    "/v1/members": "/v1/catalog/nodes",
    f"/v1/members?tag=zone={ZONE}": f"/v1/catalog/nodes?node-meta=zone:{ZONE}",
    "/v1/servers?endpoint=web": "/v1/health/service/web?passing",
    f"/v1/servers?endpoint=web&tag=zone={ZONE}": f"/v1/health/service/web?passing&node-meta=zone:{ZONE}",
    "/v1/servers/prometheus?endpoint=web": "/v1/catalog/service/web",
    "/v1/hosts": "/v1/internal/ui/nodes",
    "/v1/health?for=vote": "/v1/operator/autopilot/health",
    "/v1/status": "/v1/operator/autopilot/health",
    "/v1/quorum": "/v1/status/leader",
    "/v1/peers?look=true": "/v1/status/peers",
    "/v1/voters": "/v1/operator/raft/configuration",
    "/v1/self": "/v1/agent/self",
    "/v1/config": "/v1/agent/self",
    "/metrics": "/v1/agent/metrics",
}

DNS_A = 1
DNS_SRV = 33
# The type of each query, our name and Consul's.
DNS_QUERIES = {
    "DNS: a member": (DNS_A, "measured.node", f"{Host(1).name.split('.')[0]}.node"),
    "DNS: a service's addresses": (DNS_A, "web.service", "web.service"),
    "DNS: a service's SRV records": (DNS_SRV, "web.service", "web.service"),
}

# Each command that asks the agent, and Serf's equivalent.
CLIENT_COMMANDS = {
    "members": "members",
    "members --status alive": "members -status=alive",
} | dict.fromkeys(
    [
        *["bootstrap", "config show", "discovery", "health", "health --for vote", "info"],
        *["maintenance", "peers", "quorum", "self", "rtt NAME", "servers", "status", "tags set probe=1"],
        *["voters", "wait --for quorum"],
    ],
    PLAIN_SERF_COMMAND,
)
LOCAL_COMMANDS = {"--version": "version", "keygen": "keygen"}
# `discover` and `event` have cases of their own. The others keep running, change the cluster or the host, ask every
# member, or serve installation and support.
OTHER_COMMANDS = {
    *["discover", "event", "demo", "exec", "monitor", "backup", "clone", "drain", "eject", "forget", "join", "leave"],
    *["keys", "reachability", "completions", "copy-binary", "debug", "man", "secrets", "setup", "tls"],
}
# `status` reports a degraded cluster with this code.
DEGRADED = 5


class InterfaceBench:
    def __init__(self, bench: Bench) -> None:
        self.bench = bench

    def interfaces(self) -> None:
        options = self.bench.opt
        if not options.synthetic:
            message = "--synthetic must name the program that is built from benches/synthetic.rs"
            raise RuntimeError(message)
        check_commands(self.bench.ad.bin)
        _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))

        errors = []
        for size in options.interface_sizes:
            noise = self.bench.noise()
            with private_network(), contextlib.ExitStack() as stack:
                stack.enter_context(web_server())
                cases = Cases(stack, os.path.abspath(options.synthetic), self.bench.ad.bin, size)
                errors += cases.measure()
            self.bench.emit("interfaces", size, noise, peers=cases.peer_versions(), cases=cases.results)

        if errors:
            raise RuntimeError("; ".join(errors))


class Cases:
    """The measurements among one number of members."""

    def __init__(self, stack: contextlib.ExitStack, synthetic: str, binary: str, size: int) -> None:
        self.stack = stack
        self.binary = binary
        self.size = size
        self.results: list[dict[str, object]] = []

        self.agent = Chronik(stack, synthetic, binary, size)
        voters = json.loads(self.agent.http.get("/v1/quorum"))["voter_list"]
        self.other_voter: str = next(voter["name"] for voter in voters if voter["name"] != "measured")
        self.consul = Consul(stack, size) if size <= MAX_COMPARED_SIZE else None
        self.serf = Serf(stack, size) if size <= MAX_COMPARED_SIZE else None

    def measure(self) -> list[str]:
        """Runs every group of cases, and returns the errors of those that have failed."""
        groups = [self.routes, self.dns, self.commands, self.first_answers, self.streams]
        if self.size <= MAX_COMPARED_SIZE:
            groups.append(self.blocking_queries)
        groups += [self.status, self.user_events, self.lost_zone, self.providers]

        errors = []
        for group in groups:
            # A costly case can stall the agent, which may then fail the next one.
            if self.attempt(group) and (error := self.attempt(group)):
                errors.append(error)
        return errors

    def attempt(self, group: Callable[[], None]) -> str | None:
        """Runs a group. If it fails, drops its results and returns the error."""
        count = len(self.results)
        try:
            group()
        except (RuntimeError, OSError) as error:
            del self.results[count:]
            message = f"{group.__name__} among {self.size}: {error}"
            log(message)
            return message
        return None

    def peer_versions(self) -> str:
        serf, consul = (Command([program, "version"]).run()[1].splitlines()[0] for program in ["serf", "consul"])
        return f"Serf {serf} and {consul}"

    def record(self, case: str, values: dict[str, float], unit: str = "ms") -> None:
        """Records our value, and the lowest of the others."""
        others = {name: value for name, value in values.items() if name != OURS}
        result: dict[str, object] = {"case": case, "unit": unit, "value": round(values[OURS], 4)}
        if others:
            best = min(others, key=others.__getitem__)
            result |= {"reference": best, "reference_value": round(others[best], 4)}

        log(self.size, case, {name: round(value, 3) for name, value in values.items()})
        self.results.append(result)

    def routes(self) -> None:
        paths = json.loads(self.agent.http.get("/openapi.json"))["paths"]
        for path in (path for path, methods in paths.items() if "get" in methods):
            for route in (path + query for query in QUERIES.get(path, [""])):
                self.compare_requests(f"`{route}`", self.route_requests(route))

        for route in REVALIDATED_ROUTES:
            self.compare_requests(f"`{route}`, status 304", {self.agent: Revalidation(self.agent, route)})

    def route_requests(self, route: str) -> Requests:
        requests: Requests = {self.agent: partial(self.agent.http.get, route.replace("NAME", self.other_voter))}
        if self.serf and route in SERF_FILTERS:
            requests[self.serf] = self.serf.listing(SERF_FILTERS[route])
        if self.serf and route == "/v1/info":
            requests[self.serf] = partial(self.serf.rpc.call, "stats", reply=True)
        if self.consul and route in CONSUL_ROUTES:
            requests[self.consul] = partial(self.consul.http.get, CONSUL_ROUTES[route])
        return requests

    def compare_requests(self, case: str, requests: Requests) -> None:
        self.agent.wait_for_quorum()
        for request in requests.values():
            request()

        samplers = {server.name: partial(request_cpu_ms, server.pid, request) for server, request in requests.items()}
        if len(requests) == 1 and self.size <= MAX_COMPARED_SIZE:
            empty_request = partial(self.agent.http.get, EMPTY_ROUTE)
            samplers[f"`{EMPTY_ROUTE}`"] = partial(request_cpu_ms, self.agent.pid, empty_request)
        self.record(case, medians(samplers))

    def dns(self) -> None:
        for case in DNS_QUERIES:
            self.compare_requests(case, self.dns_queries(case))

    def dns_queries(self, case: str) -> Requests:
        kind, our_name, their_name = DNS_QUERIES[case]
        requests: Requests = {self.agent: partial(resolve, self.agent.dns, f"{our_name}.chronik.internal", kind)}
        if self.consul:
            requests[self.consul] = partial(resolve, CONSUL_DNS, f"{their_name}.consul", kind)
        return requests

    def first_answers(self) -> None:
        """Measures single requests after a change, which no cache can answer. Serf has no cache."""
        requests = {case: self.dns_queries(case) for case in DNS_QUERIES}
        for route in ROUTES_AFTER_CHANGE:
            requests[f"`{route}`"] = self.route_requests(route)

        samples: defaultdict[tuple[str, Server], list[float]] = defaultdict(list)
        for _ in range(CHANGES):
            if self.consul:
                self.consul.set_tag(next(TAG_VALUES))
            self.agent.wait_for_quorum()
            change_tag(self.agent)
            for case, by_server in requests.items():
                for server, request in by_server.items():
                    samples[case, server].append(cpu_ms(server.pid, request))

        for case, by_server in requests.items():
            values = {server.name: statistics.median(samples[case, server]) for server in by_server}
            self.record(f"{case}, after a change", values)

    def streams(self) -> None:
        costs = {server.name: stream_cost(server) for server in (self.agent, self.serf) if server}
        self.record(f"A change under {STREAMS} event streams", {name: it.cpu_ms for name, it in costs.items()})
        self.record("A change on one event stream", {name: it.bytes_per_client for name, it in costs.items()}, "bytes")

    def blocking_queries(self) -> None:
        waits: list[float] = []
        with self.agent.pinged(waits):
            unfiltered = watch_cpu_ms(self.agent, "/v1/members")
        with self.agent.pinged(waits):
            filtered = watch_cpu_ms(self.agent, "/v1/members?status=alive")

        values = {OURS: unfiltered}
        if self.consul:
            values[Consul.name] = watch_cpu_ms(self.consul, CONSUL_ROUTES["/v1/members"], changes=1)
        self.record(f"A change under {WATCHERS} unfiltered watchers", values)
        self.record(f"A change under {WATCHERS} filtered watchers", {OURS: filtered, "Unfiltered": unfiltered})
        for kind, wait in zip(["unfiltered", "filtered"], waits, strict=True):
            self.record(f"A ping's longest wait under {kind} watchers", {OURS: wait * 1000}, "ms of wall time")

    def user_events(self) -> None:
        send = partial(self.agent.http.send, "POST", "/v1/events", {"name": "deploy", "payload": "v2"})
        samplers = {OURS: partial(wall_ms, send)}
        commands = {OURS: Command([self.binary, "event", "deploy", "v2"], self.environment()).cpu_ms}
        if self.serf:
            event = {"Name": "deploy", "Payload": "v2", "Coalesce": False}
            samplers[Serf.name] = partial(wall_ms, partial(self.serf.rpc.call, "event", event))
            commands["`serf event`"] = Command(["serf", "event", "deploy", "v2"], self.environment()).cpu_ms

        self.record("`POST /v1/events`", medians(samplers, USER_EVENTS), "ms of wall time")
        self.record("Command `event`", medians(commands, USER_EVENTS))

    def status(self, condition: str = "") -> None:
        """Includes the change, because the agent may compute the status before anyone asks for it."""

        def change_and_ask() -> None:
            change_tag(self.agent)
            self.agent.http.get("/v1/status")

        samples = [cpu_ms(self.agent.pid, change_and_ask) for _ in range(CHANGES)]
        self.record(f"A change and then `/v1/status`{condition}", {OURS: statistics.median(samples)})

    def lost_zone(self) -> None:
        if not self.agent.lose_zone():
            message = "the agent lists no member as failed"
            raise RuntimeError(message)

        condition = ", with a third failed"
        self.status(condition)
        self.compare_requests(f"`/v1/status`{condition}", {self.agent: partial(self.agent.http.get, "/v1/status")})

    def commands(self) -> None:
        for ours, theirs in (CLIENT_COMMANDS | LOCAL_COMMANDS).items():
            self.agent.wait_for_quorum()
            words = ours.replace("NAME", self.other_voter).split()
            samplers = {OURS: Command([self.binary, *words], self.environment(), (0, DEGRADED)).cpu_ms}
            if self.serf:
                command = Command(["serf", *theirs.split()], self.environment())
                samplers[f"`serf {theirs.split()[0]}`"] = command.cpu_ms
            self.record(f"Command `{ours}`", medians(samplers, COMMAND_ROUNDS))

    def providers(self) -> None:
        with contextlib.ExitStack() as stack:
            for provider, spec, variables in sources(stack, self.size):
                command = Command([self.binary, "discover", spec], self.environment() | variables)
                self.record(f"Provider `{provider}`", medians({OURS: partial(self.discover, provider, command)}))

    def discover(self, provider: str, command: Command) -> float:
        used, output = command.run()
        found = len(output.splitlines())
        if found != self.size:
            message = f"the provider {provider} has found {found} of {self.size} addresses"
            raise RuntimeError(message)
        return used

    def environment(self) -> dict[str, str]:
        """Has no proxy, credentials or settings of the caller."""
        return {"PATH": os.environ["PATH"], "CHRONIK_AGENT_HTTP": self.agent.addr}


class Revalidation:
    """A client that has the current answer of a route, and asks whether it has changed."""

    def __init__(self, agent: Chronik, route: str) -> None:
        self.http = agent.http
        self.route = route
        self.http.get(route)
        self.etag = self.http.headers["ETag"]

    def __call__(self) -> None:
        try:
            self.http.get(self.route, self.etag)
        except RuntimeError:
            # The answer has changed, as a round-trip time can.
            self.etag = self.http.headers["ETag"]


def check_commands(binary: str) -> None:
    """Fails if `--help` lists a command that is neither measured nor left out on purpose."""
    text = subprocess.check_output([binary, "--help"], text=True)
    listed = set(re.findall(r"^  ([a-z][a-z-]*) {2,}[A-Z]", text, re.MULTILINE))
    measured = {words.split()[0] for words in CLIENT_COMMANDS | LOCAL_COMMANDS}
    if unknown := listed - measured - OTHER_COMMANDS:
        message = f"add these commands to benches/peers/interfaces.py: {', '.join(sorted(unknown))}"
        raise RuntimeError(message)


def resolve(server: tuple[str, int], name: str, kind: int) -> None:
    """Sends a query over UDP, with room for 1,232 bytes, and checks that it has an answer."""
    header = struct.pack("!6H", 1, 0, 1, 0, 0, 1)
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    edns = struct.pack("!BHHIH", 0, 41, 1232, 0, 0)
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(TIMEOUT_S)
        client.sendto(header + labels + struct.pack("!BHH", 0, kind, 1) + edns, server)
        _, flags, _, answers = struct.unpack_from("!4H", client.recv(65536))

    if not answers:
        message = f"the query for {name} has no answer, and the flags {flags:#x}"
        raise RuntimeError(message)


@contextlib.contextmanager
def web_server() -> Iterator[None]:
    """Accepts connections to the endpoint of the real agents, which check it."""

    def accept(listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                listener.accept()[0].close()

    with socket.create_server(("", WEB_PORT)) as listener:
        thread = threading.Thread(target=accept, args=[listener])
        thread.start()
        try:
            yield
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()
