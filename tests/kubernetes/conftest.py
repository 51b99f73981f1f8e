import os
import re
from collections.abc import Iterator
from pathlib import Path

import images
import pytest
from clients import Etcd, Nats
from node import Node
from release import CHART, Release


@pytest.fixture(scope="session")
def node() -> Node:
    node = Node()
    images.load_agent(images.image_in(f"{CHART}/values.yaml", "chronik-agent"), Path(os.environ["CHRONIK_AGENT"]))
    programs = [images.server_binary("etcd"), images.server_binary("etcdctl")]
    images.load_server(images.image_in(f"{CHART}/presets/etcd.yaml", "etcd"), programs, [])
    return node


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
