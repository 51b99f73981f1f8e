"""Clients that address one server by its pod's IP address."""

import base64
import http.client
import json
import ssl
import time
import urllib.request
from contextlib import closing
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from kinds import chronik, nats

# A write that was forwarded to a stopping leader gets no response, so a client gives up soon and tries again.
WRITE_TIMEOUT = 0.5


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Etcd:
    def __init__(self, prefix: str = "test") -> None:
        self.prefix = prefix
        self.tls: ssl.SSLContext | None = None
        self.headers: dict[str, str] = {}
        self.credential: str | None = None

    def log_in(self, address: str, credential: str) -> str:
        name, password = credential.split(":")
        token = self.call(address, "auth/authenticate", {"name": name, "password": password})["token"]
        self.headers = {"Authorization": token}
        self.credential = credential
        return token

    def call(self, address: str, path: str, body: dict[str, Any], timeout: float = 5) -> dict[str, Any]:
        if self.tls:
            connection = http.client.HTTPSConnection(address, 2379, timeout=timeout, context=self.tls)
        else:
            connection = http.client.HTTPConnection(address, 2379, timeout=timeout)
        try:
            headers = {} if path == "auth/authenticate" else self.headers
            connection.request("POST", f"/v3/{path}", json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read()
        finally:
            connection.close()
        # A restarted server has forgotten the token. The caller's retry gets a new one.
        if self.credential and b"invalid auth token" in text:
            self.log_in(address, self.credential)
        assert response.status == 200, text
        return json.loads(text)

    def write(self, address: str, key: str) -> None:
        self.call(address, "kv/put", {"key": encode(f"{self.prefix}/{key}")}, WRITE_TIMEOUT)

    def keys(self, address: str) -> set[str]:
        start, end = f"{self.prefix}/", f"{self.prefix}0"
        found = self.call(address, "kv/range", {"key": encode(start), "range_end": encode(end)})
        return {base64.b64decode(entry["key"]).decode().removeprefix(start) for entry in found.get("kvs", [])}

    def members(self, address: str) -> list[dict[str, Any]]:
        return self.call(address, "cluster/member/list", {})["members"]

    def size(self, address: str) -> int:
        members = self.members(address)
        assert not any(member.get("isLearner") for member in members), members
        return len(members)


class Nats:
    """Stores each key as a subject of a stream with three replicas."""

    def __init__(self) -> None:
        self.login: dict[str, str] = {}

    def request(self, address: str, subject: str, body: dict[str, Any], timeout: float = 5) -> dict[str, Any]:
        with nats.connect(address, timeout, login=self.login) as request:
            return request(subject, body)

    def create_stream(self, address: str) -> dict[str, Any]:
        stream = {"name": "test", "subjects": ["test.*"], "num_replicas": 3}
        return self.request(address, "$JS.API.STREAM.CREATE.test", stream)

    def write(self, address: str, key: str) -> None:
        self.request(address, f"test.{key}", {}, WRITE_TIMEOUT)

    def keys(self, address: str) -> set[str]:
        state = self.request(address, "$JS.API.STREAM.INFO.test", {"subjects_filter": ">"})["state"]
        return {subject.removeprefix("test.") for subject in state.get("subjects", {})}


class Chronik:
    """Stores each key as a message. The servers name each other by their pods, so the client needs the cluster's DNS."""

    def __init__(self) -> None:
        self.producers: dict[str, Producer] = {}
        # Set once every server knows the topic.
        self.is_writing = False

    def settings(self, address: str) -> dict[str, Any]:
        return {"bootstrap.servers": f"{address}:9092", "logger": chronik.CLIENT_LOG}

    def leaders(self, address: str) -> set[int]:
        """Returns the leaders of the topic's partitions. Asking for the topic creates it."""
        topic = Producer(self.settings(address)).list_topics("test", 10).topics["test"]
        return {partition.leader for partition in topic.partitions.values()}

    def write(self, address: str, key: str) -> None:
        assert self.is_writing
        if address not in self.producers:
            self.producers[address] = Producer(self.settings(address) | {"acks": "all", "message.timeout.ms": 3000})
        errors = []
        self.producers[address].produce("test", key, on_delivery=lambda error, _: errors.append(error))
        self.producers[address].flush(4)
        assert errors == [None], errors

    def keys(self, address: str) -> set[str]:
        """Reads for ten seconds, because the writers never let the topic end."""
        keys, end = set(), time.monotonic() + 10
        # Each server calls itself broker 1 when asked for the group's coordinator. A refresh restores that address.
        settings = {"group.id": "test", "enable.auto.commit": False, "topic.metadata.refresh.interval.ms": 1000}
        with closing(Consumer(self.settings(address) | settings)) as consumer:
            partitions = consumer.list_topics("test", 10).topics["test"].partitions
            consumer.assign([TopicPartition("test", partition, 0) for partition in partitions])
            while time.monotonic() < end:
                keys |= {message.value().decode() for message in consumer.consume(1000, 1) if not message.error()}
        return keys

    def size(self, address: str) -> int:
        with urllib.request.urlopen(f"http://{address}:6092/admin/health", timeout=5) as response:
            return len(json.load(response)["cluster_nodes"])
