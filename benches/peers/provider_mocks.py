"""Local sources of addresses for `chronik-agent discover`. They need a network namespace of their own."""

import contextlib
import importlib
import json
import os
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from fleet_servers import is_listening, spawn, wait_until

# The name of a case, its spec, and the variables that it needs.
Source = tuple[str, str, dict[str, str]]

DNS_PORT = 8753
# A DNS message has room for little more, and the doubles of these two APIs need quadratic time.
LIMITED_PROVIDERS = {"dns", "srv", "linode", "hcloud"}
LIMITED_SIZE = 1000
# The agent refuses a longer list.
MAX_STATIC_SIZE = 256
# The pages that the agent asks for, or that the API returns.
PAGE_SIZES = {"aws": 1000, "azure": 1000, "digitalocean": 200, "gce": 500, "hcloud": 50, "linode": 500}

INSTANCE = """<item><instanceId>i-{number:017x}</instanceId><instanceState><name>running</name></instanceState>
<launchTime>2026-01-01T00:00:00.000Z</launchTime><placement><availabilityZone>eu-central-1a</availabilityZone></placement>
<privateIpAddress>{ip}</privateIpAddress><tagSet><item><key>chronik</key><value>server</value></item></tagSet></item>"""


def sources(stack: contextlib.ExitStack, size: int) -> Iterator[Source]:
    """Yields a source of `size` addresses for each provider but `mdns`. They last until `stack` closes."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    ips = [f"10.0.{number // 250}.{1 + number % 250}" for number in range(size)]
    seeds = folder / "seeds"
    seeds.write_text("\n".join(ips))

    if size <= MAX_STATIC_SIZE:
        yield "static", ",".join(ips), {}
    yield "file", f"provider=file path={seeds}", {}
    yield "exec", f"provider=exec command='cat {seeds}'", {}
    if size <= LIMITED_SIZE:
        yield from name_server(stack, folder, ips)
    yield ec2(stack, ips)
    yield kubernetes(stack, folder, ips)

    for double in doubles("harness").PROVIDERS:
        if size > LIMITED_SIZE and double.provider in LIMITED_PROVIDERS:
            continue
        cloud = stack.enter_context(double())
        # With the default backlog, concurrent requests wait for a retransmission.
        cloud.socket.listen(socket.SOMAXCONN)
        cloud.machines = [doubles("double").Machine(number, ip) for number, ip in enumerate(ips)]
        cloud.page_size = PAGE_SIZES.get(double.provider, size)
        yield double.provider, cloud.spec(), cloud.env


def doubles(module: str) -> Any:
    """Imports a module of the conformance suite's cloud doubles, which need the packages of tests/.venv."""
    return importlib.import_module(f"clouds.{module}")


def name_server(stack: contextlib.ExitStack, folder: Path, ips: list[str]) -> Iterator[Source]:
    lines = [f"port={DNS_PORT}", "listen-address=127.0.0.1", "bind-interfaces", "no-resolv", "no-hosts", "local=/test/"]
    for number, ip in enumerate(ips):
        lines.append(f"host-record=all.test,{ip}")
        # With a host record, dnsmasq would add the address to the SRV answer, which is malformed for 700 targets.
        lines.append(f"address=/h{number}.test/{ip}")
        lines.append(f"srv-host=_chronik._udp.test,h{number}.test,7946")
    config = folder / "dnsmasq.conf"
    config.write_text("\n".join(lines) + "\n")

    spawn(stack, ["dnsmasq", "--keep-in-foreground", "--pid-file", "--log-facility=/dev/null", f"--conf-file={config}"])
    wait_until(lambda: is_listening(DNS_PORT), "dnsmasq")
    resolver = f"resolver=127.0.0.1:{DNS_PORT}"
    yield "dns", f"provider=dns name=all.test {resolver}", {}
    yield "srv", f"provider=srv service=chronik proto=udp domain=test {resolver}", {}


def ec2(stack: contextlib.ExitStack, ips: list[str]) -> Source:
    instances = [INSTANCE.format(number=number, ip=ip) for number, ip in enumerate(ips)]

    def answer(request: Any) -> Any:
        items, token = page(instances, request.form.get("NextToken"), PAGE_SIZES["aws"])
        reservations = f"<reservationSet><item><instancesSet>{''.join(items)}</instancesSet></item></reservationSet>"
        following = f"<nextToken>{token}</nextToken>" if token else ""
        body = f"<DescribeInstancesResponse>{reservations}{following}</DescribeInstancesResponse>"
        return doubles("double").Reply(body.encode(), headers={"Content-Type": "text/xml"})

    server = stack.enter_context(doubles("double").Server(answer))
    keys = "tag_key=chronik tag_value=server region=eu-central-1 access_key_id=mock secret_access_key=mock"
    environment = {"AWS_EC2_METADATA_DISABLED": "true", "AWS_CONFIG_FILE": os.devnull}
    return "aws", f"provider=aws endpoint={server.url} {keys}", environment


def kubernetes(stack: contextlib.ExitStack, folder: Path, ips: list[str]) -> Source:
    pods = [
        {
            "metadata": {"name": f"web-{number}", "namespace": "default", "uid": f"{number:032x}"},
            "spec": {"nodeName": f"node-{number}"},
            "status": {"phase": "Running", "podIP": ip, "conditions": [{"type": "Ready", "status": "True"}]},
        }
        for number, ip in enumerate(ips)
    ]

    def answer(request: Any) -> Any:
        if request.query.get("watch"):
            return doubles("double").Reply(b"")
        items, token = page(pods, request.query.get("continue"), int(request.query.get("limit", len(pods))))
        metadata = {"resourceVersion": "1", "continue": token}
        return doubles("double").Reply({"apiVersion": "v1", "kind": "PodList", "metadata": metadata, "items": items})

    server = stack.enter_context(doubles("double").Server(answer))
    config = {
        "clusters": [{"name": "mock", "cluster": {"server": server.url}}],
        "contexts": [{"name": "mock", "context": {"cluster": "mock"}}],
        "current-context": "mock",
    }
    path = folder / "kubeconfig"
    path.write_text(json.dumps(config))
    return "k8s", f"provider=k8s kubeconfig={path} namespace=default", {}


def page(items: list, token: str | None, size: int) -> tuple[list, str | None]:
    """Returns the page that `token` selects, and the token of the next one."""
    first = int(token or 0)
    end = first + size
    return items[first:end], str(end) if end < len(items) else None
