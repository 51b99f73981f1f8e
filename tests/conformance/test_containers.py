"""Follows docs/how-to/chronik.md with podman and moto. Without CHRONIK_SERVER, the double runs."""

import json
import os
import re
import shlex
import shutil
import tempfile
from pathlib import Path
from string import Template
from types import SimpleNamespace

import containers
import pytest
from aws_double import AMI, REGION, URL, serve_aws
from chronik_steps import install_double
from cluster import documented
from confluent_kafka.admin import AdminClient, NewTopic
from containers import PODMAN_COMPOSE, Images, Task, image_archive, install_docker, remove_containers, unpack_chronik
from hosts import REPO, eventually, network_namespace, shell
from installation import on_each
from kinds.chronik import PARTITIONS, TOPIC
from test_readme import replay

pytestmark = [pytest.mark.needs("podman", "buildah", "runc", str(PODMAN_COMPOSE)), pytest.mark.xdist_group("heavy")]

GUIDE = "docs/how-to/chronik.md"
SERVER = os.environ.get("CHRONIK_SERVER")
CHRONIK = "ghcr.io/lspecian/chronik-stream"
CURRENT = re.search(r"CHRONIK_VERSION=([\d.]+)", documented(GUIDE, "## Prepare\n"))[1]
ACCOUNT = "123456789012"
# In place of an instance role or a task role.
AWS_ENVIRONMENT = {
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "test",
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_ENDPOINT_URL": URL,
}


@pytest.fixture(scope="module")
def images():
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        Path(directory).chmod(0o755)
        yield Images(Path(directory), SERVER, f"{CHRONIK}:{CURRENT}")


@pytest.fixture
def deployment(images, new_cluster, tmp_path, monkeypatch, request):
    if not SERVER:
        install_double(tmp_path, monkeypatch)
        request.node.user_properties.append(("ran the double;", "NOT TESTED: librdkafka, which needs CHRONIK_SERVER"))
    deployment = Deployment(new_cluster("chronik"), images)
    yield deployment
    on_each(deployment.cluster.hosts, remove_containers)


@pytest.fixture
def aws(deployment):
    with serve_aws() as aws:
        yield aws
    (statement,) = json.loads((REPO / "deploy/aws/policy.json").read_text())["Statement"]
    assert aws.actions() == {statement["Action"]}


class Deployment:
    """Hosts that run containers, and share the `.env` that the guide creates."""

    def __init__(self, cluster, images):
        self.cluster, self.images, self.env_file, self.written = cluster, images, None, set()
        self.double = cluster.dir / "double"
        self.double.mkdir()
        self.double.chmod(0o777)
        (self.double / "version").write_text(CURRENT)

    def add_host(self, compose_file=None, **environment):
        host = self.cluster.add_host()
        install_docker(host, self.images, {"DOUBLE": "/double"} | environment, [f"{self.double}:/double"])
        if self.env_file:
            shutil.copy(self.env_file, host.dir)
        else:
            host.check(guide("## Prepare"))
            self.env_file = host.dir / ".env"
        if compose_file:
            shutil.copy(REPO / compose_file, host.dir / "compose.yaml")
        return host

    def launch(self, aws, compose_file=None, address=None, **environment):
        """Adds a host that is an instance with the guide's tag."""
        host, ec2 = self.add_host(compose_file, **AWS_ENVIRONMENT, **environment), aws.client("ec2")
        if address:
            host.commands.clear()
            host.change_address(address)
        (instance,) = ec2.run_instances(
            ImageId=AMI,
            MinCount=1,
            MaxCount=1,
            PrivateIpAddress=host.ip,
            TagSpecifications=[{"ResourceType": "instance", "Tags": [{"Key": "chronik", "Value": "server"}]}],
        )["Instances"]
        host.instance_id = instance["InstanceId"]
        return host

    def create_topic(self, server):
        if not SERVER:
            eventually(lambda: self.cluster.kind.ask_double(server, "topics", {"names": [TOPIC]}))
            return
        client = AdminClient(self.cluster.kind.settings(server))
        client.create_topics([NewTopic(TOPIC, PARTITIONS, 3)])

        def check():
            topic = client.list_topics(timeout=10).topics.get(TOPIC)
            assert topic and len(topic.partitions) == PARTITIONS

        eventually(check, errors=self.cluster.kind.errors)

    def produce(self, server):
        for number in range(12):
            eventually(lambda n=number: self.cluster.kind.write(server, n), errors=self.cluster.kind.errors)
            self.written.add(number)

    def consume(self, server):
        """Waits until every acknowledged message can be read."""

        def check():
            assert self.cluster.kind.read(server) == self.written

        eventually(check, errors=self.cluster.kind.errors)


def guide(heading):
    return "set -e\n" + documented(GUIDE, heading + "\n")


def ask(host, agent, command):
    """Runs a command in the agent's container."""
    return json.loads(host.check(f"podman exec {agent} /chronik-agent {command} --format json"))


def wait_for_voters(agents, names):
    """Waits until each agent, a host and a container, sees exactly these servers up. Returns their node ids."""

    def check():
        node_ids = []
        for voters in [ask(*agent, "voters") for agent in agents]:
            assert sorted((it["name"] or "", it["up"]) for it in voters["members"]) == [(name, True) for name in names]
            assert voters["leader"]
            node_ids.append({it["name"]: it["member"] for it in voters["members"]})
        assert all(other == node_ids[0] for other in node_ids)
        return node_ids[0]

    return eventually(check)


def started_at(host, container):
    return host.check(f"podman inspect --format '{{{{.State.Running}}}} {{{{.State.StartedAt}}}}' {container}")


@pytest.mark.nightly
def test_one_machine(deployment):
    host = deployment.add_host("deploy/chronik/compose.yaml")
    agents = [(host, f"chronik-stream_agent-{n}_1") for n in (1, 2, 3)]
    names = [f"chronik-{n}" for n in (1, 2, 3)]
    host.check(guide("## One machine"))
    node_ids = wait_for_voters(agents, names)
    eventually(lambda: host.check("podman healthcheck run chronik-stream_chronik-1_1"))
    with open(f"/proc/{host.init}/ns/net") as file, network_namespace(file.fileno()):
        deployment.create_topic(SimpleNamespace(ip="10.92.0.11"))
        deployment.produce(SimpleNamespace(ip="10.92.0.11"))
        deployment.consume(SimpleNamespace(ip="10.92.0.12"))

    host.check("docker compose down")
    host.check(guide("## One machine"))
    assert wait_for_voters(agents, names) == node_ids


@pytest.mark.smoke
def test_readme_runs_the_image(deployment, aws):
    hosts = [deployment.launch(aws, AWS_REGION=REGION) for _ in range(3)]
    on_each(hosts, lambda host: host.check(documented("docs/how-to/get.md", "run it from there:")))
    for host in hosts:
        replay(host, documented("README.md", "## List the members", "console"))


@pytest.mark.smoke
@pytest.mark.needs("iptables")
def test_agents_on_separate_bridges_form_a_quorum(deployment, aws):
    hosts = [deployment.launch(aws, AWS_REGION=REGION) for _ in range(3)]
    command = documented("docs/how-to/network.md", "### NAT and published ports\n")
    expected = {f"{host.ip}:7946" for host in hosts}

    def check():
        for host in hosts:
            members = ask(host, "chronik-agent", "members")["members"]
            assert sorted((it["addr"], it["status"]) for it in members) == [(it, "alive") for it in sorted(expected)]
            quorum = ask(host, "chronik-agent", "quorum")
            assert quorum["has_quorum"] and quorum["voters_alive"] == 3
        return {it["id"] for it in members}

    # Docker lets a container reach its own published port. Debian 12's podman does only if the bridge does not filter.
    on_each(hosts, lambda host: host.check("sysctl --ignore net.bridge.bridge-nf-call-iptables=0"))
    on_each(hosts, lambda host: host.check(command))
    node_ids = eventually(check)
    for host in hosts:
        inner = host.check("podman inspect --format '{{.NetworkSettings.IPAddress}}' chronik-agent").strip()
        assert inner and inner not in host.check("podman exec chronik-agent /chronik-agent bootstrap --format json")

    # A new container has another address on the bridge, and is the same member from its first moment.
    hosts[0].check("podman stop chronik-agent && podman rm chronik-agent")
    hosts[0].check(command)
    assert eventually(check) == node_ids
    assert "is moving" not in hosts[0].run("podman logs chronik-agent").text


def check_status_page(host):
    read_members = guide("### Open the status page")
    assert len(json.loads(host.check(f"({read_members}) 2>/dev/null"))["members"]) == 3

    relay = documented(GUIDE, "To serve the API and the status page")
    page = "curl -fsS --retry 10 --retry-connrefused -H 'Accept: text/html' 127.0.0.1:7947/ui"
    script = f"{read_members}\n{relay.strip()} >/dev/null 2>&1 &\ntrap 'kill $!' EXIT\n{page}"
    assert "<html" in host.check(script)


@pytest.mark.needs("socat")
@pytest.mark.smoke
def test_tagged_instances(deployment, aws):
    hosts = [deployment.launch(aws, "deploy/aws/chronik-host.yaml", AWS_REGION=REGION) for _ in range(3)]
    on_each(hosts, lambda host: host.check(guide("## EC2 instances")))
    agent = "chronik-stream_agent_1"
    node_ids = wait_for_voters([(host, agent) for host in hosts], [host.name for host in hosts])
    eventually(lambda: hosts[0].check("podman healthcheck run chronik-stream_chronik_1"))
    check_status_page(hosts[0])
    deployment.create_topic(hosts[0])
    deployment.produce(hosts[0])
    deployment.consume(hosts[1])

    leader = ask(hosts[0], agent, "voters")["leader"]["name"]
    survivor, other, lost = sorted(hosts, key=lambda host: host.name != leader)
    lost.network(up=False)
    remove_containers(lost)
    lost.destroy()
    aws.client("ec2").terminate_instances(InstanceIds=[lost.instance_id])
    new = deployment.launch(aws, "deploy/aws/chronik-host.yaml", address=lost.ip, AWS_REGION=REGION)
    new.check(guide("## EC2 instances"))
    # The guide's installation replaces a host by itself.
    node_ids[new.name] = node_ids.pop(lost.name)
    assert wait_for_voters([(host, agent) for host in (survivor, other, new)], sorted(node_ids)) == node_ids
    wait_for_status(new, "(HEALTHY): ")
    deployment.consume(new)

    # A container's stop reaches only `exec`, which must not pass the signal on.
    new.check("podman stop chronik-stream_chronik_1")
    assert new.check("podman inspect --format '{{.State.ExitCode}}' chronik-stream_chronik_1") == "0\n"
    assert "Received SIG" not in new.check("podman logs chronik-stream_chronik_1 2>&1")


def wait_for_status(host, pattern):
    """Waits until the guide's `status` command prints a match, and returns its group."""

    def check():
        text = host.run(guide("Run the agent's commands in its container:")).stdout
        match = re.search(pattern, " ".join(text.split()))
        assert match, text
        return match[1]

    return eventually(check)


def aws_file(name):
    return json.loads(Template((REPO / "deploy/aws" / name).read_text()).substitute(ACCOUNT=ACCOUNT, REGION=REGION))


def ecs_task(directory):
    """Returns the task definition that the guide registers from the `.env` in `directory`, or None if it registers none."""
    shutil.copy(REPO / "deploy/aws/ecs-task.json", directory)
    aws = """aws() { [ "$2" != register-task-definition ] || printf %s "$4"; }"""
    script = f"cd {directory}; export ACCOUNT={ACCOUNT} REGION={REGION}; {aws}; {guide('### Create the service')}"
    task = shell(f"env -u CHRONIK_VERSION bash -c {shlex.quote(script)}")
    return json.loads(task) if task else None


@pytest.mark.needs("envsubst")
@pytest.mark.parametrize("expected", ["2.20.7", CURRENT])
def test_recipes_keep_the_clusters_version(tmp_path, expected):
    (tmp_path / ".env").write_text(f"GOSSIP_KEY=a\nCHRONIK_ADMIN_API_KEY=b\nCHRONIK_VERSION={expected}\n")
    recipes = [json.dumps(ecs_task(tmp_path))]
    for file in ("deploy/chronik/compose.yaml", "deploy/aws/chronik-host.yaml"):
        shutil.copy(REPO / file, tmp_path / "compose.yaml")
        recipes.append(shell(f"cd {tmp_path} && env -u CHRONIK_VERSION {PODMAN_COMPOSE} config"))
    for recipe in recipes:
        assert set(re.findall(rf'{CHRONIK}:([^\s"]*)', recipe)) == {expected}, recipe


@pytest.mark.needs("envsubst")
def test_recipes_demand_a_version(tmp_path):
    """An `.env` from release 0.5.0 records no version."""
    (tmp_path / ".env").write_text("GOSSIP_KEY=a\nCHRONIK_ADMIN_API_KEY=b\n")
    assert ecs_task(tmp_path) is None

    for file in ("deploy/chronik/compose.yaml", "deploy/aws/chronik-host.yaml"):
        shutil.copy(REPO / file, tmp_path / "compose.yaml")
        refusal = shell(f"cd {tmp_path} && ! env -u CHRONIK_VERSION {PODMAN_COMPOSE} config 2>&1")
        assert f"as {CURRENT} for a new cluster" in refusal


@pytest.mark.needs("envsubst")
def test_ecs_task(deployment, aws, images):
    hosts = [deployment.launch(aws) for _ in range(3)]
    secrets = dict(line.split("=", 1) for line in deployment.env_file.read_text().splitlines())
    for name, variable in (("gossip-key", "GOSSIP_KEY"), ("admin-api-key", "CHRONIK_ADMIN_API_KEY")):
        aws.client("ssm").put_parameter(Name=f"/chronik/{name}", Type="SecureString", Value=secrets[variable])
    images.tag(images.agent, images.agent.replace("localhost", f"{ACCOUNT}.dkr.ecr.{REGION}.amazonaws.com"))
    policy = json.dumps(aws_file("ecs-execution-policy.json"))
    aws.client("iam").create_policy(PolicyName="start", PolicyDocument=policy)
    ecs = aws.client("ecs")
    ecs.create_cluster(clusterName="chronik")
    ecs.register_task_definition(**ecs_task(deployment.env_file.parent))
    ecs.create_service(**aws_file("ecs-service.json"))

    tasks = on_each([Task(aws, host, "chronik") for host in hosts], Task.start)
    agents, names = [(host, "agent") for host in hosts], [host.name for host in hosts]
    node_ids = wait_for_voters(agents, names)
    deployment.create_topic(hosts[0])
    deployment.produce(hosts[0])
    deployment.consume(hosts[1])
    assert "3 of 3 voters are alive" in hosts[0].run(guide("To run the agent's commands, log in to an instance:")).text

    # The server outlives its agent.
    server = started_at(hosts[0], "chronik")
    hosts[0].check("podman kill agent && podman wait agent && podman start agent")
    wait_for_voters(agents, names)
    assert started_at(hosts[0], "chronik") == server

    # A follower's new task is the same member.
    leader = ask(hosts[0], "agent", "voters")["leader"]["name"]
    task = next(task for task in tasks if task.host.name != leader)
    node = ask(task.host, "agent", "self")["id"]
    task.stop()
    task.start()
    assert wait_for_voters(agents, names) == node_ids
    assert ask(task.host, "agent", "self")["id"] == node


def test_server_from_an_image_uses_its_libraries(tmp_path, disk, monkeypatch):
    """`cat` stands in for the server, because it can print what its own process has loaded."""
    for source in ("/usr/bin/cat", *re.findall(r"(/\S+) \(", shell("ldd /usr/bin/cat"))):
        target = Path(source).resolve().with_name(Path(source).name)
        shell(f"install -D {source} {tmp_path}/root{target}")
    shell(f"install -D /usr/bin/cat {tmp_path}/root/usr/local/bin/chronik-server")
    storage = f'[storage]\ndriver = "vfs"\ngraphroot = "{disk}/store"\nrunroot = "{disk}/run"\n'
    (tmp_path / "storage.conf").write_text(storage)
    monkeypatch.setenv("CONTAINERS_STORAGE_CONF", str(tmp_path / "storage.conf"))
    monkeypatch.setattr(containers, "CACHE", tmp_path / "cache")
    shell(f"tar -C {tmp_path}/root -c . | podman import --quiet - localhost/chronik:test")

    server = unpack_chronik("localhost/chronik:test")
    assert shell(f"{server} /proc/self/comm") == "chronik-server\n"
    (libc,) = set(re.findall(r"/\S*/libc\.so\S*", shell(f"{server} /proc/self/maps")))
    assert Path(libc).is_relative_to(server.parent)
    assert unpack_chronik("localhost/chronik:test") == server and image_archive(server).is_file()
