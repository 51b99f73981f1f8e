"""One StatefulSet in a namespace, with clients that write to it throughout a test."""

import contextlib
import itertools
import json
import os
import ssl
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import images
from clients import Chronik, Etcd, Nats
from cluster import documented
from commands import TRANSIENT, apply, attempt, eventually, run
from node import Node

CHART = "deploy/helm/chronik-agent"
GUIDE = "docs/how-to/kubernetes.md"
MAX_PODS = 5
AGENT_FUNCTION = 'chronik-agent() { "$CHRONIK_AGENT" "$@"; }'


def is_ready(pod: dict[str, Any]) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def enter_namespace(namespace: str) -> None:
    """Creates the namespace if necessary, and makes it the default of kubectl and helm."""
    metadata = {"name": namespace, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
    apply({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    run("kubectl", "config", "set-context", "--current", f"--namespace={namespace}")


@contextlib.contextmanager
def cordoned() -> Iterator[None]:
    """Keeps new pods pending."""
    run("kubectl", "cordon", *images.NODES)
    try:
        yield
    finally:
        run("kubectl", "uncordon", *images.NODES)


class Release:
    def __init__(self, node: Node, namespace: str, name: str, client: Chronik | Etcd | Nats) -> None:
        self.node, self.namespace, self.name, self.client = node, namespace, name, client
        self.addresses: dict[str, str] = {}
        # The time at which each key was acknowledged.
        self.acknowledged: dict[str, float] = {}
        self.stopped = threading.Event()
        node.add_volumes(MAX_PODS + 2)
        self.enter_namespace()
        self.threads = [threading.Thread(target=self.follow_addresses)]
        self.threads += [threading.Thread(target=self.write, args=(f"{name}-{n}",)) for n in range(MAX_PODS)]
        for thread in self.threads:
            thread.start()

    def enter_namespace(self) -> None:
        enter_namespace(self.namespace)

    def follow_addresses(self) -> None:
        while not self.stopped.wait(0.5):
            with contextlib.suppress(*TRANSIENT):
                self.addresses = {name: pod["status"].get("podIP") for name, pod in self.pods().items()}

    def write(self, pod: str) -> None:
        """Writes to a pod whether or not it is ready, so that a second cluster would show as lost writes."""
        for number in itertools.count():
            if self.stopped.wait(0.1):
                return
            if address := self.addresses.get(pod):
                with contextlib.suppress(*TRANSIENT):
                    self.client.write(address, f"{pod}-{number}")
                    self.acknowledged[f"{pod}-{number}"] = time.monotonic()

    def pods(self) -> dict[str, dict[str, Any]]:
        pods = self.node.get(f"/api/v1/namespaces/{self.namespace}/pods?labelSelector=app={self.name}")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods if "ownerReferences" in pod["metadata"]}

    def address(self, ordinal: int) -> str:
        return self.pods()[f"{self.name}-{ordinal}"]["status"]["podIP"]

    def client_endpoints(self, suffix: str = "-client") -> set[str]:
        """Returns the pods to which the client Service, or the one with another suffix, sends traffic."""
        path = f"/apis/discovery.k8s.io/v1/namespaces/{self.namespace}/endpointslices"
        slices = self.node.get(f"{path}?labelSelector=kubernetes.io/service-name={self.name}{suffix}")["items"]
        endpoints = [endpoint for one in slices for endpoint in one["endpoints"] or []]
        return {endpoint["targetRef"]["name"] for endpoint in endpoints if endpoint["conditions"]["ready"]}

    def helm(self, *arguments: str) -> None:
        """Installs or upgrades the release. A new etcd has no password, unless `arguments` ask for one."""
        if attempt("helm", "status", self.name).returncode:
            arguments = ("--set=auth.enabled=false", *arguments)
        run("helm", "upgrade", "--install", self.name, CHART, *arguments)

    def scale(self, replicas: int) -> None:
        run("kubectl", "scale", "statefulset", self.name, f"--replicas={replicas}")

    def create_tls_secret(self) -> ssl.SSLContext:
        """Creates `etcd-tls`, and has the client use it. Returns a context without a client certificate."""
        folder, domain = self.node.dir, f"{self.namespace}.svc"
        names = ("localhost", f"etcd-client.{domain}", f"*.etcd.{domain}", f"*.etcd.{domain}.cluster.local")
        self.node.issue_certificate("tls", ",".join(f"DNS:{name}" for name in names))
        files = [f"--from-file={folder / name}" for name in ("ca.crt", "tls.crt", "tls.key")]
        run("kubectl", "create", "secret", "generic", "etcd-tls", *files)
        anonymous, identified = (ssl.create_default_context(cafile=folder / "ca.crt") for _ in range(2))
        anonymous.check_hostname = identified.check_hostname = False
        identified.load_cert_chain(folder / "tls.crt", folder / "tls.key")
        self.client.tls = identified
        return anonymous

    def use_automatic_tls(self, folder: Path) -> None:
        """Issues a certificate with the guide's commands, and has the client use it."""
        _, *commands = documented(GUIDE, "## Turn on TLS").splitlines()
        run("bash", "-euc", "\n".join((f"cd {folder}", AGENT_FUNCTION, *commands)))
        context = ssl.create_default_context(cafile=folder / "ca.crt")
        context.load_cert_chain(folder / "app.crt", folder / "app.key")
        self.client.tls = context

    def secret(self, name: str) -> str:
        return run("kubectl", "get", "secret", name, "--output=go-template={{.data.secret | base64decode}}")

    def log_in(self, secret: str = "etcd-admin") -> None:
        credential = self.secret(secret)
        eventually("the pods", lambda: sum(map(is_ready, self.pods().values())) == 3)
        # Each agent may set the password, which revokes the tokens.
        eventually("the agents", lambda: all("authentication is enabled" in self.log(n) for n in range(3)))
        eventually("a token", lambda: self.client.log_in(self.address(0), credential))

    def move_leader(self, ordinal: int) -> None:
        member = self.client.call(self.address(ordinal), "maintenance/status", {})["header"]["member_id"]
        endpoints = ",".join(f"{pod['status']['podIP']}:2379" for pod in self.pods().values())
        run(images.server_binary("etcdctl"), f"--endpoints={endpoints}", "move-leader", f"{int(member):x}")

    def follow_guide(self, heading: str, page: str = GUIDE) -> str:
        """Runs the first block of commands in a section of the guide."""
        return run("bash", "-euc", documented(page, f"## {heading}\n"))

    def agent(self, ordinal: int, *arguments: str) -> str:
        return run("kubectl", "exec", f"{self.name}-{ordinal}", "-c", "agent", "--", "/chronik-agent", *arguments)

    def status(self, ordinal: int) -> dict[str, Any]:
        result = attempt(
            "kubectl",
            "exec",
            f"{self.name}-{ordinal}",
            "-c",
            "agent",
            "--",
            "/chronik-agent",
            "status",
            "--format=json",
        )
        assert result.stdout, result.stderr
        return json.loads(result.stdout)

    def wait_for_problem(self, ordinal: int, text: str) -> None:
        def is_listed() -> bool:
            problems = self.status(ordinal)["problems"]
            assert text in json.dumps(problems), problems
            return True

        eventually(text, is_listed)

    def server_command(self) -> list[str]:
        statefulset = self.node.get(f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{self.name}")
        return statefulset["spec"]["template"]["spec"]["containers"][0]["command"]

    def log(self, ordinal: int, container: str = "agent") -> str:
        return run("kubectl", "logs", f"{self.name}-{ordinal}", "-c", container)

    def is_settled(self, size: int) -> bool:
        """True if exactly `size` pods exist, all current and ready, and the server has no other members."""
        statefulset = self.node.get(f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{self.name}")
        assert statefulset["status"].get("observedGeneration") == statefulset["metadata"]["generation"]
        pods = self.pods()
        assert len(pods) == size, list(pods)
        for name, pod in pods.items():
            assert is_ready(pod), f"{name} is not ready"
            assert pod["metadata"]["labels"]["controller-revision-hash"] == statefulset["status"]["updateRevision"]
        return isinstance(self.client, Nats) or all(self.client.size(self.address(n)) == size for n in range(size))

    @contextlib.contextmanager
    def step(self, title: str, size: int) -> Iterator[None]:
        """After the block, waits for `size` voters that accept writes, and checks every acknowledged write on each."""
        start, is_first = time.monotonic(), not self.acknowledged
        yield
        eventually(f"{size} voters after {title!r}", lambda: self.is_settled(size), 300)
        end = time.monotonic()
        eventually("a write", lambda: max(self.acknowledged.copy().values(), default=0) > end)
        written = self.acknowledged.copy()
        lost = set()
        for ordinal in range(size):
            lost |= written.keys() - eventually("a read", lambda n=ordinal: self.client.keys(self.address(n)))
        times = sorted(moment for moment in written.values() if moment > start)
        gap = max(later - earlier for earlier, later in itertools.pairwise([start, *times]))
        pause = f"first write after {times[0] - start:.1f} s" if is_first else f"longest write gap {gap:.1f} s"
        load = os.getloadavg()[0]
        print(
            f"\n  {title}: {end - start:.0f} s, {pause}, {len(lost)} of {len(written)} lost, load {load:.1f}", end=" "
        )
        assert not lost, sorted(lost)

    def close(self) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()
        with open(self.node.logs / f"{self.namespace}-{self.name}.log", "w") as log:
            log.write(attempt("kubectl", "get", "pods,events", "--output=wide").stdout)
            logs = (
                "logs",
                f"--selector=app={self.name}",
                "--all-containers",
                "--prefix",
                "--tail=-1",
                "--ignore-errors",
            )
            log.write(attempt("kubectl", *logs).stdout)
        run("kubectl", "delete", "statefulsets", "--all", "--cascade=orphan")
        run("kubectl", "delete", "pods", "--all", "--grace-period=1")
