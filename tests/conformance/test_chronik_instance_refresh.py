"""Replaces every instance of the EC2 recipe in docs/how-to/chronik.md. Runs CHRONIK_SERVER, or else the double."""

import time
from contextlib import closing

import pytest
import test_containers
from aws_double import REGION
from chronik_clients import ENTRIES_PER_SNAPSHOT, CommittingConsumer
from containers import remove_containers
from installation import on_each
from test_containers import guide, wait_for_status

pytestmark = [pytest.mark.nightly, *test_containers.pytestmark]

# The fixtures of the other recipe tests.
aws = test_containers.aws
deployment = test_containers.deployment
images = test_containers.images


@pytest.fixture(autouse=True)
def real_timers(deployment):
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

    deployment.create_topic(first)
    producer = cluster.start_writer()
    wait_until_healthy(cluster)

    with closing(CommittingConsumer(cluster)) as consumer:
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
    producer = cluster.start_writer()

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
