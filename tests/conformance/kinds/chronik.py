"""Chronik, with librdkafka as the client. The admin API has a key."""

import json
import logging
import os
import re
import shlex
import time
from contextlib import closing
from pathlib import Path

from cluster import Kind
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from hosts import eventually, shell

# More partitions than Chronik gives a topic that it creates by itself.
TOPIC, PARTITIONS = "numbers", 6
CLIENT_LOG = logging.getLogger("librdkafka")
CLIENT_LOG.disabled = True


def server_version():
    """Returns the version of CHRONIK_SERVER, such as (2, 20, 7), or None if that is not set."""
    if not (server := os.environ.get("CHRONIK_SERVER")):
        return None
    output = shell(f"{shlex.quote(server)} --version")
    match = re.search(r"^chronik-server (\d+)\.(\d+)\.(\d+)", output, re.MULTILINE)
    assert match, f"{server} --version printed no version: {output!r}"
    return tuple(map(int, match.groups()))


class Server(Kind):
    data_dir = "/var/lib/chronik"
    errors = (AssertionError, OSError, KafkaException)

    @property
    def version(self):
        return server_version()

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

    def wait_for_start(self, restart):
        """Waits until every server answers, and calls `restart` for each host whose server stays hung."""
        since = {}

        def check():
            views = {host: host.api("/v1/voters") for host in self.cluster.hosts}
            for host, view in views.items():
                if "probably hung" not in str(view["troubles"]):
                    since.pop(host, None)
                elif time.monotonic() > since.setdefault(host, time.monotonic()) + 30:
                    del since[host]
                    restart(host)
            assert all(view["answers"] for view in views.values()), views

        eventually(check)

    def initialize(self):
        client = AdminClient(self.settings(self.cluster.leader()))
        # The client's future never completes with Chronik's reply, so wait for the topic itself.
        client.create_topics([NewTopic(TOPIC, PARTITIONS, 3)])
        eventually(self.check_replicas)

    def write(self, host, number):
        producer = Producer(self.settings(host) | {"acks": "all", "message.timeout.ms": 3000})
        results = []
        producer.produce(
            TOPIC, str(number), partition=number % PARTITIONS, on_delivery=lambda error, _: results.append(error)
        )
        producer.flush(4)
        assert results and results[0] is None, results

    def read(self, host):
        """Reads until the topic is idle for 6 s, or for 20 s at most. Chronik can signal a partition's end early."""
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

    def check_replicas(self):
        """Checks the assignment only. Chronik does not report which messages a replica holds."""
        statuses = [self.admin(host, "status") for host in self.cluster.hosts]
        members = {status["node_id"] for status in statuses}
        for status in statuses:
            replicas = [set(partition["replicas"]) for partition in status["partitions"] if partition["topic"] == TOPIC]
            assert replicas == [members] * PARTITIONS, status
