"""provider=aws against moto: ECS tasks, outages, and the settings that select an endpoint."""

import json

import pytest
from aws_double import AMI, REGION, SPEC, URL, Group, Member, serve_aws
from hosts import REPO, consistently, eventually

pytestmark = pytest.mark.smoke

ECS = "provider=aws service=ecs ecs_family=etcd"


@pytest.fixture
def cluster(new_cluster):
    return new_cluster("etcd")


@pytest.fixture
def aws(cluster):
    with serve_aws() as aws:
        yield aws


@pytest.fixture
def host(aws, cluster):
    return aws.connect(cluster.add_host())


@pytest.fixture
def instance(aws, cluster):
    """A host that is a tagged instance."""
    return Group(aws, cluster).launch()


@pytest.fixture
def run_task(aws):
    """Returns a function that adds a task with a status and addresses, which moto's API cannot set."""
    from moto.core import DEFAULT_ACCOUNT_ID
    from moto.ecs.models import ecs_backends

    ecs, ec2 = aws.client("ecs"), aws.client("ec2")
    container = {"name": "etcd", "image": "etcd", "memory": 512}
    ecs.register_task_definition(family="etcd", networkMode="awsvpc", containerDefinitions=[container])
    subnet = ec2.describe_subnets()["Subnets"][0]["SubnetId"]
    security_group = ec2.describe_security_groups()["SecurityGroups"][0]["GroupId"]
    network = {"awsvpcConfiguration": {"subnets": [subnet], "securityGroups": [security_group]}}

    def run(status="RUNNING", cluster="main", tags=(), **addresses):
        ecs.create_cluster(clusterName=cluster)
        reply = ecs.run_task(cluster=cluster, taskDefinition="etcd", launchType="FARGATE", networkConfiguration=network)
        task = ecs_backends[DEFAULT_ACCOUNT_ID][REGION].tasks[cluster][reply["tasks"][0]["taskArn"]]
        # moto moves a task towards STOPPED each time that it is described.
        task.last_status, task.advance = status, lambda: None
        task.tags = list(tags)
        task.attachments[0]["details"] = [{"name": name, "value": value} for name, value in addresses.items()]

    return run


def discover(host, spec):
    return json.loads(host.check(f"chronik-agent discover --format json '{spec}'"))


@pytest.mark.nightly
def test_task_copies_its_own_tags(host, run_task):
    run_task(tags=[{"key": "env", "value": "prod"}], privateIPv4Address=host.ip)
    run_task(tags=[{"key": "env", "value": "test"}], privateIPv4Address="10.0.0.99")
    host.commands = {"agent": f"chronik-agent --retry-join '{ECS} copy_tags=env'"}

    host.start()

    eventually(lambda: host.api("/v1/members")["members"][0]["tags"].get("env") == "prod")


def test_zone_outage_lists_the_other_zones(aws, cluster):
    group = Group(aws, cluster)
    first, second, lost, untagged = (group.launch() for _ in range(4))
    group.ec2.delete_tags(Resources=[group.instance_ids[untagged]], Tags=[{"Key": "chronik"}])
    # This instance vanishes between the requests to Auto Scaling and to EC2.
    aws.members["i-0123456789abcdef0"] = Member(group.member(first).zone)
    aws.failed_zone = group.member(lost).zone
    aws.throttled["DescribeAutoScalingInstances"] = 1
    found = discover(first, SPEC)
    assert found["addrs"] == [f"{first.ip}:7946", f"{second.ip}:7946"]
    assert found["warnings"][1:] == [f"EC2 cannot list the instances in {aws.failed_zone}"]


def test_no_bootstrap_from_a_partial_list(aws, cluster):
    group = Group(aws, cluster)
    *hosts, hidden = (group.launch(REGION + zone) for zone in "aabc")
    aws.failed_zone = group.member(hidden).zone
    for host in hosts:
        group.start(host)
    eventually(lambda: all(len(host.api("/v1/members")["members"]) == 3 for host in hosts))
    consistently(lambda: all(host.decision()["decision"] == "wait" for host in hosts), 15)
    eventually(lambda: "partial_seeds" in json.dumps(hosts[0].decision()))


def test_throttling_causes_no_further_requests(aws, instance):
    aws.throttled["DescribeInstances"] = 3
    assert "rate limit" in instance.run(f"chronik-agent discover '{SPEC}'").stderr
    assert [call.action for call in aws.calls] == 3 * ["ec2:DescribeInstances"]


def test_address_in_two_vpcs_names_no_instance(aws, cluster):
    group = Group(aws, cluster)
    host = group.launch()
    assert group.instance_ids[host] in json.dumps(discover(host, SPEC))
    twin = group.ec2.run_instances(ImageId=AMI, MinCount=1, MaxCount=1, PrivateIpAddress=host.ip)
    group.ec2.create_tags(Resources=[twin["Instances"][0]["InstanceId"]], Tags=[{"Key": "chronik", "Value": "server"}])
    found = discover(host, SPEC)
    assert found["addrs"] == [f"{host.ip}:7946"] and '"i-' not in json.dumps(found)
    assert "several instances" in found["warnings"][0]


def test_ecs_lists_starting_tasks_that_have_an_address(aws, host, run_task):
    for number, status in enumerate(["PENDING", "ACTIVATING", "RUNNING", "DEACTIVATING", "STOPPED"], 1):
        run_task(status, privateIPv4Address=f"10.0.0.{number}")
    run_task("PROVISIONING")
    found = discover(host, ECS)
    assert (found["addrs"], found["warnings"]) == (["10.0.0.1:7946", "10.0.0.2:7946", "10.0.0.3:7946"], [])

    required, optional = json.loads((REPO / "deploy/aws/ecs-policy.json").read_text())["Statement"]
    assert aws.actions() == {*required["Action"], optional["Action"]}
    aws.calls.clear()
    assert discover(host, f"{ECS} ecs_cluster=main")["addrs"] == found["addrs"]
    assert aws.actions() == set(required["Action"])


def test_ecs_ipv6(host, run_task):
    run_task(privateIPv4Address="10.0.0.1", ipv6Address="2001:db8::1")
    run_task(ipv6Address="fd00::2")
    assert discover(host, f"{ECS} addr_type=public_v6")["addrs"] == ["[2001:db8::1]:7946", "[fd00::2]:7946"]
    assert discover(host, f"{ECS} addr_type=private_v6")["addrs"] == ["[fd00::2]:7946"]
    found = discover(host, ECS)
    assert found["addrs"] == ["10.0.0.1:7946"]
    (warning,) = found["warnings"]
    assert "addr_type" in warning


def test_ecs_with_too_many_clusters_advises_ecs_cluster(host, run_task):
    for number in range(1, 102):
        run_task(cluster=f"cluster-{number:03}", privateIPv4Address=f"10.0.0.{number}")

    def advises():
        result = host.run(f"chronik-agent discover '{ECS}'")
        assert result.returncode == 4 and "ecs_cluster" in result.stderr, result.text

    # On a busy machine, moto may not answer a hundred requests before the poll times out.
    eventually(advises)
    assert discover(host, f"{ECS} ecs_cluster=cluster-007")["addrs"] == ["10.0.0.7:7946"]


@pytest.mark.parametrize("section", ["default", "profile other"], ids=["default", "named"])
def test_metadata_endpoint_from_the_profile(aws, instance, section):
    del instance.env["AWS_EC2_METADATA_SERVICE_ENDPOINT"]
    config = instance.write("/etc/aws-config", f"[{section}]\nec2_metadata_service_endpoint = {URL}\n")
    instance.env["AWS_CONFIG_FILE"] = config
    if section != "default":
        instance.env["AWS_PROFILE"] = "other"
    assert discover(instance, SPEC)["addrs"] == [f"{instance.ip}:7946"]
    assert {"placement/region", "iam/security-credentials/default-role"} <= aws.metadata_reads


@pytest.mark.parametrize("variable", ["AWS_USE_DUALSTACK_ENDPOINT", "AWS_USE_FIPS_ENDPOINT"])
def test_custom_endpoint_overrides_endpoint_variants(aws, instance, run_task, variable):
    run_task(privateIPv4Address="10.0.0.9")
    expected = [f"{instance.ip}:7946"]
    instance.env[variable] = "true"
    assert discover(instance, SPEC)["addrs"] == expected
    assert discover(instance, ECS)["addrs"] == ["10.0.0.9:7946"]

    profiles = (
        "[profile keys]\naws_access_key_id = test\naws_secret_access_key = test\n"
        "[profile role]\nrole_arn = arn:aws:iam::123456789012:role/agent\nsource_profile = keys\n"
    )
    instance.env["AWS_CONFIG_FILE"] = instance.write("/etc/aws-config", profiles)
    assert discover(instance, f"{SPEC} profile=role")["addrs"] == expected
    assert "sts:AssumeRole" in aws.actions()

    del instance.env["AWS_ENDPOINT_URL"]
    assert discover(instance, f"{SPEC} endpoint={URL}")["addrs"] == expected


def start_agent(host, flags):
    host.commands = {"agent": f"chronik-agent {flags}"}
    return host.start()


def provider_status(host):
    return host.api("/v1/discovery")["providers"][0]


def test_instances_discover_each_other_despite_an_outage_of_ec2(aws, cluster):
    group = Group(aws, cluster)
    # With five servers expected and only three present, the agents poll at the maximum rate.
    flags = f"--retry-join '{SPEC} access_key_id=any secret_access_key=hunter2' --bootstrap-expect 5"
    first, second, _ = hosts = [start_agent(group.launch(), flags) for _ in range(3)]

    def check_members():
        for host in hosts:
            members = host.api("/v1/members?status=alive")["members"]
            assert {member["name"] for member in members} == {host.name for host in hosts}

    def check_zones():
        members = first.api("/v1/members")["members"]
        assert all(member["tags"].get("zone", "").startswith(REGION) for member in members)

    eventually(check_members)
    eventually(check_zones)
    # The first poll came before the other instances were launched.
    eventually(lambda: len(provider_status(first)["addrs"]) == 3)
    instance = provider_status(first)["instances"][f"{second.ip}:7946"]
    assert (instance["id"], instance["state"]) == (group.instance_ids[second], "running")

    # The newcomer has no seeds: only the others can find it.
    hosts.append(start_agent(group.launch(), ""))
    eventually(check_members)
    eventually(lambda: len(provider_status(first)["addrs"]) == 4)
    known = provider_status(first)["addrs"]

    aws.throttled["DescribeInstances"] = 10**6
    eventually(lambda: provider_status(first)["error"] is not None)
    assert provider_status(first)["addrs"] == known, "the last successful result must be kept"
    eventually(check_members)

    aws.throttled.clear()
    eventually(lambda: provider_status(first)["failures"] == 0)
    assert provider_status(first)["error"] is None
    eventually(check_members)

    for host in hosts:
        assert "member-failed" not in host.log("agent")
        shown = host.log("agent") + json.dumps([host.api("/v1/info"), host.api("/v1/discovery")])
        assert "hunter2" not in shown


def test_mistyped_key_gets_a_suggestion_before_startup(host):
    result = host.run("chronik-agent --retry-join 'provider=aws tag_kye=chronik tag_value=server'")

    assert result.returncode == 64
    assert "unknown key `tag_kye` for provider=aws; did you mean `tag_key`?" in result.text


def test_mistyped_tag_is_a_problem_and_the_right_one_is_none(instance):
    """The right spec finds nothing but the agent's own host."""

    def status_with(value):
        spec = f"provider=aws tag_key=chronik tag_value={value} access_key_id=any secret_access_key=hunter2"
        start_agent(instance, f"--retry-join '{spec}'")
        eventually(lambda: provider_status(instance)["answered"] is not None)
        status = instance.run("chronik-agent status").text
        instance.stop()
        return status

    mistyped = status_with("Server")
    assert mistyped.startswith("DEGRADED") and "hunter2" not in mistyped
    assert all(part in mistyped for part in ("tag_value=Server", "finds no host", "case-sensitive"))

    assert status_with("server").startswith("HEALTHY")
