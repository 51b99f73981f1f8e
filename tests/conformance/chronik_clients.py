"""A consumer that changes Chronik's catalog by committing its offsets."""

import threading

from confluent_kafka import Consumer, KafkaException, TopicPartition
from hosts import eventually
from kinds.chronik import TOPIC

# Chronik stores a snapshot after this many entries in its catalog. Each commit of offsets is one.
ENTRIES_PER_SNAPSHOT = 10_000


class CommittingConsumer:
    """Reads and commits in the background, over one session, until it is closed.

    It commits only once a second. Frequent snapshots would hide a stale one.
    """

    def __init__(self, cluster):
        self.session = DoubleSession(cluster) if cluster.kind.is_double else KafkaSession(cluster)
        self.errors = cluster.kind.errors
        self.received = set()
        self.commits = 0
        self.quick_until = 0
        self.last_error = None

        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        while not self.stopped.is_set():
            try:
                self.received |= self.session.receive()
                self.commits += self.session.commit(max(1, self.quick_until - self.commits))
            except self.errors as error:
                self.last_error = error
                self.stopped.wait(1)

            if self.commits >= self.quick_until:
                self.stopped.wait(1)

    def commit_quickly(self, count):
        """Returns after `count` more commits. It waits for as long as the consumer makes progress."""
        self.quick_until = self.commits + count
        while self.commits < self.quick_until:
            self.wait_for_progress()

    def wait_for_progress(self):
        received, commits = len(self.received), self.commits

        def check():
            assert len(self.received) > received, f"no message arrives: {self.last_error!r}"
            assert self.commits > commits, f"no offset is committed: {self.last_error!r}"

        eventually(check)

    def verify(self, acknowledged):
        """Asserts that every acknowledged message has arrived, and returns the number of commits."""

        def check():
            missing = sorted(set(acknowledged) - self.received)
            assert not missing, f"the consumer has not received {missing}: {self.last_error!r}"

        eventually(check)
        return self.commits

    def close(self):
        self.stopped.set()
        self.thread.join()
        self.session.close()


class KafkaSession:
    """A member of a consumer group, which is given only the addresses of the present hosts."""

    def __init__(self, cluster):
        settings = cluster.kind.settings(cluster.hosts[0]) | {
            "bootstrap.servers": ",".join(f"{host.ip}:9092" for host in cluster.hosts),
            "group.id": "committer",
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
        }
        self.consumer = Consumer(settings)
        self.consumer.subscribe([TOPIC])
        self.offsets = {}

    def receive(self):
        numbers = set()
        for message in self.consumer.consume(1000, timeout=0):
            if not message.error():
                numbers.add(int(message.value()))
                self.offsets[message.partition()] = message.offset() + 1
        return numbers

    def commit(self, _wanted):
        """Commits once, and returns 1. With explicit offsets, librdkafka sends the request even if they are unchanged."""
        assert self.offsets, "there is no offset to commit"

        offsets = [TopicPartition(TOPIC, partition, offset) for partition, offset in self.offsets.items()]
        for result in self.consumer.commit(offsets=offsets, asynchronous=False):
            if result.error:
                raise KafkaException(result.error)
        return 1

    def close(self):
        self.consumer.close()


class DoubleSession:
    """Stands in for a session with the double, which has no consumer groups. It uses the oldest host."""

    def __init__(self, cluster):
        self.cluster = cluster

    def receive(self):
        return self.cluster.kind.read(self.cluster.hosts[0])

    def commit(self, wanted):
        """Makes all `wanted` commits in one request, and returns their number."""
        self.cluster.kind.ask_double(self.cluster.hosts[0], "commit", {"count": wanted})
        return wanted

    def close(self):
        pass
