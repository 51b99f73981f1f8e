"""Chronik, with librdkafka as the client, or its double, with curl. The admin API has a key."""

import json
import logging
import os
import re
import shlex
import struct
import time
from contextlib import closing
from pathlib import Path

from cluster import Kind
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from hosts import eventually, shell

# More partitions than Chronik gives a topic that it creates by itself.
TOPIC, PARTITIONS = "events", 6
CLIENT_LOG = logging.getLogger("librdkafka")
CLIENT_LOG.disabled = True


def server_version():
    """Returns the version of CHRONIK_SERVER, such as (2, 23, 11), or None if that is not set."""
    if not (server := os.environ.get("CHRONIK_SERVER")):
        return None
    output = shell(f"{shlex.quote(server)} --version")
    match = re.search(r"^chronik-server (\d+)\.(\d+)\.(\d+)", output, re.MULTILINE)
    assert match, f"{server} --version printed no version: {output!r}"
    return tuple(map(int, match.groups()))


def records(log):
    """Yields the offsets and the bytes of each whole record in the content of a write-ahead log."""
    start = 0
    while log[start : start + 2] == b"\x7e\xca":
        end = start + 12 + int.from_bytes(log[start + 4 : start + 8], "little")
        if end > len(log):
            return
        first, last, _count = struct.unpack("<qqi", log[end - 20 : end])
        yield range(first, last + 1), log[start:end]
        start = end


class Server(Kind):
    data_dir = "/var/lib/chronik"
    errors = (AssertionError, OSError, KafkaException)

    @property
    def version(self):
        return server_version()

    @property
    def is_double(self):
        return "DOUBLE" in os.environ

    def provision(self, host):
        if not self.secure:
            return
        files = self.cluster.certificate("server", host=host)
        for target, source in zip(("ca.pem", "server.pem", "server.key"), files, strict=True):
            host.write(f"/etc/chronik/{target}", Path(source).read_text(), 0o600)

    def settings(self, host):
        return {"bootstrap.servers": f"{host.ip}:9092", "logger": CLIENT_LOG}

    def admin(self, host, path):
        return json.loads(host.check(f"curl -fsS -m 10 -H 'X-API-Key: {self.secret}' localhost:6092/admin/{path}"))

    def ask_double(self, host, route, body=None):
        """Uses one of the double's routes that stand in for a Kafka client."""
        content = f"--json {shlex.quote(json.dumps(body))}" if body else ""
        url = f"--cacert {self.cluster.dir}/ca.pem https" if self.secure else "http"
        url += f"://{host.ip}:6092/double/{route}"
        return json.loads(shell(f"curl -fsS -m 20 --noproxy '*' {content} {url}"))

    def initialize(self):
        if self.is_double:
            topic = {"names": [TOPIC], "partitions": PARTITIONS}
            eventually(lambda: self.ask_double(self.cluster.hosts[0], "topics", topic))
            return

        client = AdminClient(self.settings(self.cluster.leader()))
        # The client's future never completes with Chronik's reply, so wait for the topic itself.
        client.create_topics([NewTopic(TOPIC, PARTITIONS, 3)])
        eventually(self.check_replicas)

    def write(self, host, number):
        if self.is_double:
            self.ask_double(host, "write", {"topic": TOPIC, "number": number})
            return

        producer = Producer(self.settings(host) | {"acks": "all", "message.timeout.ms": 3000})
        results = []
        producer.produce(
            TOPIC, str(number), partition=number % PARTITIONS, on_delivery=lambda error, _: results.append(error)
        )
        producer.flush(4)
        assert results and results[0] is None, results

    def read(self, host):
        """Reads until the topic is idle for 6 s, or for 20 s at most. Chronik can signal a partition's end early."""
        if self.is_double:
            return set(self.ask_double(host, f"read/{TOPIC}")["numbers"])

        settings = {"group.id": "reader", "enable.auto.commit": False, "auto.offset.reset": "earliest"}
        settings["topic.metadata.refresh.interval.ms"] = 1000
        numbers = set()
        with closing(Consumer(self.settings(host) | settings)) as consumer:
            consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in range(PARTITIONS)])
            start = last = time.monotonic()
            while time.monotonic() < min(last + 6, start + 20):
                if (message := consumer.poll(1)) is not None and not message.error():
                    numbers.add(int(message.value()))
                    last = time.monotonic()
        return numbers

    def logs(self, host, partition):
        files = host.path(f"{self.data_dir}/wal/{TOPIC}/{partition}").glob("wal_*.log")
        return sorted(files, key=lambda file: int(file.stem.rpartition("_")[2]))

    def segments(self, host, partition):
        return sorted(host.path(f"{self.data_dir}/segments/segments/{TOPIC}/{partition}").glob("*.segment"))

    def stored_offsets(self, host, partition):
        """The offsets in the server's files. It reads the logs first, because the server archives and deletes them."""
        offsets = {at for log in self.logs(host, partition) for span, _ in records(log.read_bytes()) for at in span}
        for segment in self.segments(host, partition):
            first, last = map(int, segment.stem.split("-"))
            offsets.update(range(first, last + 1))
        return offsets

    def check_replicas(self):
        """Checks the assignment only. `stored_offsets` shows which messages a replica holds."""
        statuses = [self.admin(host, "status") for host in self.cluster.hosts]
        members = {status["node_id"] for status in statuses}
        for status in statuses:
            replicas = [set(partition["replicas"]) for partition in status["partitions"] if partition["topic"] == TOPIC]
            assert replicas == [members] * PARTITIONS, status
