"""Replaces every instance of the EC2 recipe in docs/how-to/chronik.md. Runs CHRONIK_SERVER, or else the double."""

import time
from contextlib import closing

import pytest
import test_containers
from aws_double import REGION
from chronik_clients import ENTRIES_PER_SNAPSHOT, CommittingConsumer, ask_double, make_first_contact
from containers import remove_containers
from installation import on_each
from kinds.chronik import TOPIC
from test_containers import SERVER, guide, wait_for_status

pytestmark = [pytest.mark.nightly, *test_containers.pytestmark]

# The fixtures of the other recipe tests.
aws = test_containers.aws
deployment = test_containers.deployment
images = test_containers.images


@pytest.fixture(autouse=True)
def current_version(deployment, request):
    if deployment.has_one_copy:
        pytest.skip("needs Chronik 2.20.5 or later")
    if not SERVER:
        request.node.user_properties[:] = [("ran the double;", "NOT TESTED: librdkafka, which needs CHRONIK_SERVER")]

    # The double's timers run at Chronik's speed, because the restarts compete with them.
    (deployment.double / "period").write_text("30")


def test_every_instance_is_replaced_twice_without_a_command(deployment, aws, record_property):
    cluster = deployment.cluster
    # Later instances get a copy of the first one's `.env`.
    first = launch(deployment, aws)
    first.check(guide("### Replace instances automatically"))
    founders = [first, launch(deployment, aws), launch(deployment, aws)]
    on_each(founders, lambda host: host.check(guide("## EC2 instances")))
    wait_until_healthy(cluster)

    make_first_contact(first)
    deployment.create_topic(first)
    producer = start_producer(cluster)
    wait_until_healthy(cluster)

    with closing(CommittingConsumer(cluster, is_real=bool(SERVER))) as consumer:
        record_property("first_refresh_s", refresh(deployment, aws, [producer, consumer]))
        # The servers now store a snapshot with the addresses that the second refresh gives up.
        consumer.commit_quickly(ENTRIES_PER_SNAPSHOT)
        record_property("second_refresh_s", refresh(deployment, aws, [producer, consumer]))

        record_property("acknowledged", producer.verify())
        record_property("commits", consumer.verify(producer.acknowledged))

    assert len({host.ip for host in cluster.all_hosts}) == 9


def test_running_cluster_can_opt_in(deployment, aws):
    cluster = deployment.cluster
    old, survivor, _ = hosts = [launch(deployment, aws) for _ in range(3)]
    on_each(hosts, lambda host: host.check(guide("## EC2 instances")))
    wait_until_healthy(cluster)
    deployment.create_topic(survivor)
    producer = start_producer(cluster)

    for host in hosts:
        host.check(guide("### Replace instances automatically"))
        host.check(guide("on one instance after another:"))
    wait_until_healthy(cluster)
    terminate(aws, old)
    new = launch(deployment, aws)
    new.check(guide("## EC2 instances"))

    wait_for_status(survivor, rf"({new}) up ")
    producer.verify()


def refresh(deployment, aws, clients):
    """Replaces each instance with one at a new address, and returns the seconds that each replacement took."""
    cluster = deployment.cluster
    durations = []
    for number, old in enumerate(cluster.hosts):
        began = time.monotonic()
        # One instance shuts down cleanly, and the others lose their power.
        if number == 0:
            old.check("docker compose stop")
        terminate(aws, old)
        new = launch(deployment, aws)
        new.check(guide("## EC2 instances"))

        wait_for_status(new, rf"({new}) up ")
        wait_until_healthy(cluster)
        for client in clients:
            client.wait_for_progress()
        durations.append(round(time.monotonic() - began))
    return durations


def launch(deployment, aws):
    return deployment.launch(aws, "deploy/aws/chronik-host.yaml", AWS_REGION=REGION)


def wait_until_healthy(cluster):
    for host in cluster.hosts:
        wait_for_status(host, "(HEALTHY): 3 of 3 voters are alive")


def terminate(aws, host):
    """Terminates an instance without a shutdown."""
    host.network(up=False)
    remove_containers(host)
    host.destroy()
    aws.client("ec2").terminate_instances(InstanceIds=[host.instance_id])


def start_producer(cluster):
    """Writes with acks=all until the test verifies the messages."""
    if not SERVER:
        cluster.kind.write = lambda server, number: ask_double(server, "write", {"topic": TOPIC, "number": number})
        cluster.kind.read = lambda server: set(ask_double(server, f"read/{TOPIC}")["numbers"])
    return cluster.start_writer()
