"""Chronik, with librdkafka as the client. Only its Kafka port supports TLS; the admin API always has a key."""

import json
import logging
import time
from contextlib import closing

from cluster import Kind, documented
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from hosts import eventually

TOPIC, PARTITIONS = "numbers", 3
CLIENT_LOG = logging.getLogger("librdkafka")
CLIENT_LOG.disabled = True


class Server(Kind):
    data_dir = "/var/lib/chronik"
    errors = (AssertionError, OSError, KafkaException)

    def commands(self):
        agent, server = documented("docs/servers/chronik.md").replace("\\\n", " ").splitlines()
        return f"{agent}\n{super().commands() if self.secure else server}"

    def provision(self, host):
        if self.secure:
            self.ca, certificate, key = self.cluster.certificate("server", host=host)
            host.check(f"install -D {certificate} /etc/chronik/server.pem && cp {key} /etc/chronik/server.key")

    def settings(self, host):
        tls = {"security.protocol": "ssl", "ssl.ca.location": self.ca} if self.secure else {}
        return {"bootstrap.servers": f"{host.ip}:9092", "logger": CLIENT_LOG, **tls}

    def admin(self, host, path):
        return json.loads(host.check(f"curl -fsS -m 10 -H 'X-API-Key: {self.secret}' localhost:6092/admin/{path}"))

    def initialize(self):
        client = AdminClient(self.settings(self.cluster.leader()))
        client.create_topics([NewTopic(TOPIC, PARTITIONS, 3)])[TOPIC].result()
        eventually(self.check_replicas)

    def write(self, host, number):
        producer = Producer(self.settings(host) | {"acks": "all", "message.timeout.ms": 3000})
        results = []
        producer.produce(
            TOPIC, str(number), partition=number % PARTITIONS, on_delivery=lambda error, _: results.append(error)
        )
        producer.flush(4)
        assert results == [None], results

    def read(self, host):
        """Returns what is readable: a partition that delivers nothing for 15 s is given up."""
        settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True}
        numbers, finished = set(), set()
        with closing(Consumer(self.settings(host) | settings | {"auto.offset.reset": "earliest"})) as consumer:
            consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in range(PARTITIONS)])
            last = time.monotonic()
            while len(finished) < PARTITIONS and time.monotonic() < last + 15:
                if (message := consumer.poll(1)) is None:
                    continue
                if not message.error():
                    numbers.add(int(message.value()))
                    last = time.monotonic()
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    finished.add(message.partition())
        return numbers

    def check_replicas(self):
        """Checks the assignment only. Chronik does not report which messages a replica holds."""
        statuses = [self.admin(host, "status") for host in self.cluster.hosts]
        members = {status["node_id"] for status in statuses}
        for status in statuses:
            replicas = [set(partition["replicas"]) for partition in status["partitions"] if partition["topic"] == TOPIC]
            assert replicas == [members] * PARTITIONS, status
