import os
import re
from collections.abc import Iterator
from pathlib import Path

import images
import pytest
import yaml
from clients import Chronik, Etcd, Nats
from commands import REPO, attempt, run
from machine import ADDRESS
from node import Node
from release import CHART, Release
from worker import Worker


@pytest.fixture(scope="session")
def node() -> Node:
    node = Node()
    images.load_agent(
        images.image_in("deploy/kubernetes/etcd.yaml", "chronik-agent"), Path(os.environ["CHRONIK_AGENT"])
    )
    images.load_etcd(images.image_in(f"{CHART}/presets/etcd.yaml", "etcd"))
    return node


@pytest.fixture(scope="session")
def workers(node: Node) -> list[Worker]:
    """Two more nodes, each in a zone of its own. They stay for the remaining tests."""
    workers = [Worker(1), Worker(2)]
    for worker in workers:
        node.wait_for_node(worker.name)
    return workers


@pytest.fixture(scope="session")
def released_chart(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The chart of 0.2.0."""
    folder = tmp_path_factory.mktemp("released")
    if attempt("git", "archive", f"--output={folder}/chart.tar", "4ed6fec8", CHART).returncode:
        pytest.skip("NOT TESTED: this clone does not have the release 4ed6fec8")
    run("tar", "-C", folder, "-xf", folder / "chart.tar")
    return folder / CHART


def namespace_of(request: pytest.FixtureRequest) -> str:
    return re.sub(r"[\W_]", "-", request.node.name.removeprefix("test_"))[:63].strip("-")


@pytest.fixture
def etcd(node: Node, request: pytest.FixtureRequest) -> Iterator[Release]:
    """An empty namespace with restricted Pod Security, in which etcd is about to be installed."""
    release = Release(node, namespace_of(request), "etcd", Etcd())
    yield release
    release.close()


@pytest.fixture
def installed(etcd: Release) -> Release:
    with etcd.step("install", 3):
        etcd.helm()
    return etcd


@pytest.fixture
def nats(node: Node, request: pytest.FixtureRequest) -> Iterator[Release]:
    image = images.image_in("deploy/helm/examples/nats-statefulset.yaml", "nats")
    images.load_server(image, [images.server_binary("nats-server")], [])
    release = Release(node, namespace_of(request), "nats", Nats())
    yield release
    release.close()


@pytest.fixture
def chronik(request: pytest.FixtureRequest) -> Iterator[Release]:
    if not (server := Path(os.environ.get("CHRONIK_SERVER", ""))).is_file():
        pytest.skip("NOT TESTED: CHRONIK_SERVER does not name the server's binary")
    node = request.getfixturevalue("node")
    repository = yaml.safe_load((REPO / CHART / "presets/chronik.yaml").read_text())["image"]
    images.load_chronik(f"{repository}:{images.chronik_version_in_guide()}", server)
    resolver = node.write("resolv.conf", f"nameserver {ADDRESS}\nsearch cluster.local\noptions ndots:5\n")
    run("mount", "--bind", resolver, "/etc/resolv.conf")
    release = Release(node, namespace_of(request), "chronik", Chronik())
    yield release
    release.close()
    run("umount", "/etc/resolv.conf")
