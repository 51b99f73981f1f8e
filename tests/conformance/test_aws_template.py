"""The templates in deploy/aws. Their user data runs on test hosts, where stubs record `aws` and `systemctl`."""

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
from collections.abc import Callable
from pathlib import Path

import pytest
from aws_double import (
    GROUP,
    HOOK,
    LAUNCH_HOOK,
    REGION,
    TEMPLATE,
    Group,
    etcd_group,
    require_aws,
    role_actions,
    serve_aws,
)
from chronik_steps import install_double
from cluster import Cluster, documented
from hosts import AGENT, REPO, consistently, eventually, shell
from test_upgrade import released_agent

BUCKET = "etcd-backups"
BALANCER = "etcd-LoadB-1.elb.example.com"
TEMPLATES = {
    "etcd": TEMPLATE,
    "chronik": TEMPLATE.with_name("chronik.yaml"),
    "own": TEMPLATE.with_name("own-server.yaml"),
}
WITHOUT_SPARE = ["chronik", "own"]
AGENT_UNIT = "/usr/local/lib/systemd/system/chronik-agent.service"
# What the stub returns for a generated secret.
PASSWORD = "GeneratedPassword0123456789"
CLIENT_PORT = "7000"
# A server that answers each client with its ordinal.
START = f"""#!/bin/bash
set -euo pipefail
mkdir -p /var/lib/server
chronik-agent peers --data-dir /var/lib/server | jq .ordinal >/run/ordinal
cp /run/ordinal /var/lib/server/
exec socat TCP-LISTEN:{CLIENT_PORT},fork,reuseaddr 'EXEC:cat /run/ordinal'
"""
STUB = """#!/bin/sh
echo "${0##*/} $*" >>/var/log/calls
case $2 in
get-secret-value) if [ -f "$4" ]; then cat "$4"; else echo GeneratedPassword0123456789; fi ;;
describe-stacks) echo "${STACK_STATUS:?}" ;;
describe-launch-template-versions) echo "${FIRST_VERSION:?}" ;;
cp) cp "${4#s3://bucket}" "$5" ;;
complete-lifecycle-action) [ "$(grep -c "$2" /var/log/calls)" -gt 1 ] ;;
esac
"""


def template(server="etcd"):
    from cfnlint.decode import cfn_yaml

    return cfn_yaml.load(str(TEMPLATES[server]))


def resources(server="etcd"):
    return template(server)["Resources"]


def user_data(server="etcd", **parameters):
    values = {"AWS::Region": REGION, "AWS::StackName": GROUP, "GossipSecret": "secret-arn"}
    values |= {"Compaction": "auto", "ReportUnhealthy": "auto", "AutoRecover": "false", "BackupBucket": BUCKET}
    values |= {"Secrets": "", "Tls": "false", "LoadBalancer.DNSName": BALANCER}
    values |= {"AdminSecret": "admin-arn", "ClientPort": CLIENT_PORT, "CopyCheck": "tcp copy=true"}
    values |= {"RestoreFrom": "", "AutoDefrag": "auto"} | parameters
    data = resources(server)["LaunchTemplate"]["Properties"]["LaunchTemplateData"]
    script = data["UserData"]["Fn::Base64"]["Fn::Sub"]
    return re.sub(r"\$\{(.*?)}", lambda match: values[match[1]], script)


def tarballs(cluster, agent=AGENT):
    """Packs the agent and etcd as their releases do, and returns the template's parameters for them."""
    # Scripts stand in for the programs, which are large.
    folders = ":".join(map(str, cluster.version.path))
    etcd = {name: found for name in ("etcd", "etcdctl", "etcdutl") if (found := shutil.which(name, path=folders))}
    programs = {"chronik-agent": agent} | etcd
    for name, program in programs.items():
        (cluster.dir / name).write_text(f'#!/bin/sh\nexec {program} "$@"\n')
        (cluster.dir / name).chmod(0o755)
    contents = {
        "Agent": {
            "bin/chronik-agent": cluster.dir / "chronik-agent",
            "lib/systemd/system/chronik-agent.service": REPO / "deploy/systemd/chronik-agent.service",
            "share/doc/chronik-agent/examples/etcd.service": REPO / "deploy/systemd/etcd.service",
            "share/doc/chronik-agent/examples/chronik.service": REPO / "deploy/systemd/chronik.service",
            "share/doc/chronik-agent/examples/token.conf": REPO / "deploy/systemd/token.conf",
        },
        "Etcd": {name: cluster.dir / name for name in etcd},
    }
    parameters = {}
    for name, files in contents.items():
        path = cluster.dir / f"{name}.tar.gz"
        with tarfile.open(path, "w:gz") as tar:
            for member, source in files.items():
                tar.add(source, f"release/{member}")
        parameters |= {f"{name}Url": path.as_uri(), f"{name}Sha256": hashlib.sha256(path.read_bytes()).hexdigest()}
    return parameters


def flat_tarball(cluster: Cluster, name: str, files: dict[str, str], mode: int = 0o700) -> dict[str, str]:
    """Packs a private directory whose last file has `mode`, and returns the template's parameters for it."""
    directory = cluster.dir / name
    directory.mkdir(mode=0o700)
    for file, text in files.items():
        (directory / file).parent.mkdir(exist_ok=True)
        (directory / file).write_text(text)
        (directory / file).chmod(mode if file == list(files)[-1] else 0o700)
    path = Path(shutil.make_archive(directory, "gztar", directory))
    return {f"{name}Url": f"s3://bucket{path}", f"{name}Sha256": hashlib.sha256(path.read_bytes()).hexdigest()}


@pytest.fixture
def new_stack(new_cluster: Callable, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable:
    """Returns a function that creates a cluster without hosts, and the parameters of the template for that server."""

    def create(server: str) -> tuple[Cluster, dict[str, str]]:
        install_double(tmp_path, monkeypatch)
        cluster = new_cluster("chronik")
        if server == "own":
            return cluster, tarballs(cluster) | flat_tarball(cluster, "Server", {"start": START})
        program = Path(os.environ["CHRONIK_SERVER"]).read_text()
        return cluster, tarballs(cluster) | flat_tarball(cluster, "Chronik", {"chronik-server": program})

    return create


def prepare(host, script):
    """Gives a host a private /usr and the stubs, and returns the command that runs `script`."""
    host.check("mkdir usr-upper usr-work")
    host.check("mount -t overlay overlay -o lowerdir=/usr,upperdir=usr-upper,workdir=usr-work /usr")
    for name in ("aws", "systemctl"):
        host.write(str(host.dir / "bin" / name), STUB, 0o755)
    host.write("/var/log/calls", "")
    host.write("/var/lib/cloud/data/instance-id", "i-1\n")
    return host.write("/var/lib/cloud/user-data", script, 0o700)


def unit_command(host, service):
    """Returns the installed unit's command with its specifiers resolved, and its credentials."""
    enabled = re.search(r"systemctl enable .* chronik-agent (\S+)", host.check("cat /var/log/calls"))[1]
    unit = AGENT_UNIT if service == "agent" else f"/etc/systemd/system/{enabled}.service"
    text = host.path(unit).read_text()
    command = re.search("^ExecStart=(.*)", text, re.MULTILINE)[1].replace("%S", "/var/lib").replace("%H", host.name)
    for drop_in in host.path(f"/etc/systemd/system/{Path(unit).name}.d").iterdir():
        settings = dict(re.findall(r"(?m)^(\w+)=(.*)", drop_in.read_text()))
        if "EnvironmentFile" in settings:
            command = f"{host.path(settings['EnvironmentFile']).read_text().strip()} {command}"
            continue
        if "LoadCredential" in settings:
            name, source = settings["LoadCredential"].split(":")
            host.check(f"install -D -m 400 {source} /run/credentials/{name}")
        command = f"{settings['Environment'].replace('%d', '/run/credentials')} {command}"
    return command


def allowed_actions(server: str) -> set[str]:
    (policy,) = resources(server)["Role"]["Properties"]["Policies"]
    return {str(action) for it in policy["PolicyDocument"]["Statement"] for action in it.get("Action", [])}


def placeholder_user_data(server: str, url: str = "https://a") -> str:
    names = ("Agent", "Etcd", "Chronik", "Server")
    return user_data(server, **{f"{it}Url": url for it in names}, **{f"{it}Sha256": "0" * 64 for it in names})


def test_templates_match_their_source() -> None:
    result = subprocess.run([REPO / "deploy/aws/generate", "--check"], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize("server", TEMPLATES)
def test_template_fits_the_limits_of_aws(server: str) -> None:
    assert TEMPLATES[server].stat().st_size <= 51_200
    # A key in S3 has up to 1,024 bytes.
    assert len(placeholder_user_data(server, "s3://bucket/" + "k" * 1024).encode()) <= 16_384


@pytest.mark.parametrize("server", TEMPLATES)
def test_cfn_lint(server):
    command = [Path(sys.executable).with_name("cfn-lint"), "--include-checks", "I", "--template", TEMPLATES[server]]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout) == (0, ""), result.stderr


@pytest.mark.skipif(not shutil.which("shellcheck"), reason="NOT TESTED: shellcheck is not installed")
@pytest.mark.parametrize("server", TEMPLATES)
def test_user_data_passes_shellcheck(server):
    script = placeholder_user_data(server)
    result = subprocess.run(["shellcheck", "-"], input=script, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout


def test_user_data_installs_a_valid_configuration(new_cluster):
    cluster = new_cluster("etcd")
    host = cluster.add_host()
    parameters = tarballs(cluster)
    parameters["AgentUrl"] = parameters["AgentUrl"].replace("file://", "s3://bucket")
    host.check(prepare(host, user_data(**parameters)))
    assert "DeleteOnTermination" not in host.check("cat /var/log/calls")
    assert host.check("stat -c %a /etc/chronik-agent.keys /etc/chronik-agent/token") == "600\n600\n"
    with serve_aws() as aws:
        aws.client("s3").create_bucket(Bucket=BUCKET)
        plan = aws.connect(host).check(unit_command(host, "agent") + " --check")
    assert "from /run/credentials/keys" in plan and "/run/credentials/token" in plan
    assert f's3://{BUCKET}"\nauto-recover = false' in host.check("cat /etc/chronik-agent.toml")
    assert "TOKEN_FILE=/run/credentials/token" in unit_command(host, "server")

    group = resources()["Group"]["Properties"]
    assert group["Tags"] == [{"Key": "chronik", "Value": {"Ref": "AWS::StackName"}, "PropagateAtLaunch": True}]
    assert f"tag_key=chronik tag_value={GROUP}" in plan
    hooks = {hook["LifecycleTransition"]: hook["LifecycleHookName"] for hook in group["LifecycleHookSpecificationList"]}
    assert hooks["autoscaling:EC2_INSTANCE_TERMINATING"] == HOOK
    assert f'aws-lifecycle-hook = "{HOOK}"' in host.check("cat /etc/chronik-agent.toml")
    assert hooks["autoscaling:EC2_INSTANCE_LAUNCHING"] == LAUNCH_HOOK
    assert f'aws-launch-hook = "{LAUNCH_HOOK}"' in host.check("cat /etc/chronik-agent.toml")
    # The stub failed to describe the stack.
    assert "join-only = true" in host.check("cat /etc/chronik-agent.toml")


SETTINGS = {
    "chronik": {"server": "chronik", "server-secret-file": "env:CHRONIK_ADMIN_API_KEY", "auto-replace": True},
    "own": {"endpoint": [f"client=:{CLIENT_PORT}"], "endpoint-check": ["client=tcp copy=true"]},
}


@pytest.mark.parametrize("server", WITHOUT_SPARE)
def test_user_data_configures_the_agent_for_its_server(new_stack: Callable, server: str) -> None:
    cluster, parameters = new_stack(server)
    host = cluster.add_host()
    result = host.run(prepare(host, user_data(server, **parameters)))
    assert result.ok, result.text

    assert tomllib.loads(host.check("cat /etc/chronik-agent.toml")) == SETTINGS[server] | {
        "retry-join": [f"provider=aws tag_key=chronik tag_value={GROUP}"],
        "bootstrap-expect": 3,
        "join-only": True,
        "require-encryption": True,
        "metrics": "0.0.0.0:7948",
        "aws-launch-hook": LAUNCH_HOOK,
        "aws-lifecycle-hook": HOOK,
        "drain-time": "15s",
    }
    with serve_aws() as aws:
        plan = aws.connect(host).check(unit_command(host, "agent") + " --check")
    assert "from /run/credentials/keys" in plan and "/run/credentials/token" in plan
    assert "TOKEN_FILE=/run/credentials/token" in unit_command(host, "server")
    unit = "server" if server == "own" else server
    assert "Restart=always" in host.check(f"cat /etc/systemd/system/{unit}.service")

    assert PASSWORD not in result.text + plan + host.check("cat /var/log/calls")
    holders = host.check(f"grep -rl {PASSWORD} etc-upper | xargs -r stat -c '%a %n'")
    assert holders == ("600 etc-upper/chronik-agent/admin-key.env\n" if server == "chronik" else "")
    if server == "chronik":
        assert host.check("id -gn chronik") == "chronik\n"


def test_executable_voters_changed_becomes_the_handler(new_cluster: Callable) -> None:
    cluster = new_cluster("etcd")
    host = cluster.add_host()
    files = {"start": START, "voters-changed": "#!/bin/sh\necho handled\n"}
    host.check(prepare(host, user_data("own", **tarballs(cluster), **flat_tarball(cluster, "Server", files))))

    (handler,) = tomllib.loads(host.check("cat /etc/chronik-agent.toml"))["on"]
    event, command = handler.split("=")
    assert event == "voters-changed"
    # The agent's user is not root.
    assert host.check(f"setpriv --reuid 65534 --regid 65534 --clear-groups {command}") == "handled\n"
    with serve_aws() as aws:
        aws.connect(host).check(unit_command(host, "agent") + " --check")


@pytest.mark.parametrize(
    ("server", "names", "mode", "message"),
    [
        ("own", ["release/start"], 0o755, "no executable file named start"),
        ("own", ["start"], 0o644, "no executable file named start"),
        ("own", ["start", "voters-changed"], 0o644, "voters-changed in the server's tarball is not an executable"),
        ("chronik", ["etcd"], 0o755, "chronik-server"),
    ],
)
def test_unusable_tarball_abandons_the_launch(
    new_cluster: Callable, server: str, names: list[str], mode: int, message: str
) -> None:
    cluster = new_cluster("etcd")
    host = cluster.add_host()
    tarball = flat_tarball(cluster, "Server" if server == "own" else "Chronik", dict.fromkeys(names, START), mode)
    result = host.run(prepare(host, user_data(server, **tarballs(cluster), **tarball)))
    assert not result.ok and message in result.text

    calls = host.check("cat /var/log/calls")
    assert "systemctl" not in calls
    for call, text in zip(calls.splitlines()[-5:], [*ABANDONED, HOOK], strict=True):
        assert text in call


@pytest.mark.parametrize("server", WITHOUT_SPARE)
def test_failed_installation_keeps_a_used_volume(new_stack: Callable, server: str) -> None:
    cluster, parameters = new_stack(server)
    host = cluster.add_host()
    host.check("mkdir /var/lib/chronik-agent")
    result = host.run(prepare(host, user_data(server, **parameters | {"AgentSha256": "0" * 64})))
    assert not result.ok and "FAILED" in result.text
    assert not host.check("cat /var/log/calls")


@pytest.mark.parametrize("server", TEMPLATES)
def test_update_waits_for_the_hooks(server: str) -> None:
    group = resources(server)["Group"]
    one_at_a_time = {"Strategy": "Rolling", "Preferences": {"MinHealthyPercentage": 100, "MaxHealthyPercentage": 110}}
    assert group["UpdatePolicy"] == {"AutoScalingInstanceRefresh": one_at_a_time}

    hooks = {it["LifecycleHookName"]: it for it in group["Properties"]["LifecycleHookSpecificationList"]}
    assert hooks[LAUNCH_HOOK]["LifecycleTransition"] == "autoscaling:EC2_INSTANCE_LAUNCHING"
    assert hooks[HOOK]["LifecycleTransition"] == "autoscaling:EC2_INSTANCE_TERMINATING"
    assert hooks[LAUNCH_HOOK]["DefaultResult"] == "ABANDON"
    # Heartbeats extend a hook to 100 times its timeout.
    assert all(100 * it["HeartbeatTimeout"] >= 24 * 3600 for it in hooks.values())
    needed = {"autoscaling:CompleteLifecycleAction", "autoscaling:RecordLifecycleActionHeartbeat"}
    assert needed <= allowed_actions(server)


@pytest.mark.parametrize("server", WITHOUT_SPARE)
def test_group_terminates_a_failed_instance_and_keeps_its_volume(server: str) -> None:
    """Its successor's launch hook passes only after that termination."""
    group = resources(server)["Group"]["Properties"]
    assert not {"InstanceMaintenancePolicy", "InstanceLifecyclePolicy", "HealthCheckType"} & group.keys()
    assert group["MinSize"] == "3" and "DesiredCapacity" not in group
    (device,) = resources(server)["LaunchTemplate"]["Properties"]["LaunchTemplateData"]["BlockDeviceMappings"]
    assert device["Ebs"]["DeleteOnTermination"] is False


@pytest.mark.parametrize(("server", "port"), [("etcd", 2379), ("chronik", 9092), ("own", {"Ref": "ClientPort"})])
def test_clients_reach_the_client_port(server: str, port: object) -> None:
    properties = {name: it["Properties"] for name, it in resources(server).items()}
    assert properties["LoadBalancer"]["Scheme"] == "internal"
    assert properties["Listener"]["Port"] == properties["TargetGroup"]["Port"] == port
    for name, ports in (("LoadBalancerSecurityGroup", [port]), ("ServerSecurityGroup", [port, 7948] * 2)):
        rules = properties[name]["SecurityGroupIngress"]
        assert [it["FromPort"] for it in rules] == [it["ToPort"] for it in rules] == ports


@pytest.mark.parametrize("server", TEMPLATES)
def test_new_stack_admits_no_other_host(server: str) -> None:
    """Every rule names one of the stack's own security groups, and that for clients starts empty."""
    stack = resources(server)
    rules = [it["Properties"] for it in stack.values() if it["Type"] == "AWS::EC2::SecurityGroupIngress"]
    rules += [rule for it in stack.values() for rule in it["Properties"].get("SecurityGroupIngress", [])]
    sources = {it["SourceSecurityGroupId"]["Ref"] for it in rules}
    assert sources == {"ClientSecurityGroup", "LoadBalancerSecurityGroup", "ServerSecurityGroup"}
    assert stack["LoadBalancer"]["Properties"]["SecurityGroups"] == [{"Ref": "LoadBalancerSecurityGroup"}]
    data = stack["LaunchTemplate"]["Properties"]["LaunchTemplateData"]
    assert data["SecurityGroupIds"] == [{"Ref": "ServerSecurityGroup"}]


def test_volumes_outlive_their_instances_by_default():
    (device,) = resources()["LaunchTemplate"]["Properties"]["LaunchTemplateData"]["BlockDeviceMappings"]
    assert device["Ebs"]["DeleteOnTermination"] == {"Fn::If": ["RecoversAutomatically", True, False]}
    assert template()["Conditions"]["RecoversAutomatically"] == {"Fn::Equals": [{"Ref": "AutoRecover"}, "true"]}
    assert template()["Parameters"]["AutoRecover"]["Default"] == "false"


def test_group_deletes_no_volume_without_the_consent_of_its_agent():
    group = resources()["Group"]["Properties"]
    (hook,) = (it for it in group["LifecycleHookSpecificationList"] if it["LifecycleHookName"] == HOOK)
    assert hook["DefaultResult"]["Fn::If"][:2] == ["RecoversAutomatically", "ABANDON"]
    retain = {"RetentionTriggers": {"TerminateHookAbandon": "retain"}}
    assert group["InstanceLifecyclePolicy"]["Fn::If"][:2] == ["RecoversAutomatically", retain]
    assert "HealthCheckType" not in group and "TerminateInstance" not in str(resources()["Role"])


@pytest.mark.parametrize("server", TEMPLATES)
def test_seeds_depend_only_on_the_stacks_name(server):
    """The backup store recognises a deployment by them."""
    (seeds,) = re.findall("retry-join = .*", TEMPLATES[server].read_text())
    assert re.findall(r"\$[{(]?([\w:]+)", seeds) == ["AWS::StackName"]


def test_bucket_is_private_and_outlives_the_stack():
    bucket = resources()["BackupBucket"]
    assert bucket["DeletionPolicy"] == bucket["UpdateReplacePolicy"] == "Retain"
    assert list(bucket["Properties"]["PublicAccessBlockConfiguration"].values()) == [True] * 4
    assert "BucketEncryption" in bucket["Properties"] and "Expiration" not in str(bucket)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("first", "parameters", "expected"),
    [
        (None, {}, ("1h", "true", "true")),
        ("defaults-0.3", {}, ("1h", "true", "false")),
        ("None", {}, ("0", "false", "false")),
        ("None", {"Compaction": "8h", "ReportUnhealthy": "true", "AutoDefrag": "true"}, ("8h", "true", "true")),
    ],
)
def test_updated_stack_discards_history_and_instances_only_by_choice(new_cluster, first, parameters, expected):
    cluster = new_cluster("etcd")
    host = cluster.add_host()
    host.env["FIRST_VERSION"] = first or resources()["LaunchTemplate"]["Properties"]["VersionDescription"]["Fn::If"][2]
    host.check(prepare(host, user_data(**tarballs(cluster), **parameters)))
    assert f"ETCD_AUTO_COMPACTION_RETENTION={expected[0]} " in unit_command(host, "server")
    assert f"aws-report-unhealthy = {expected[1]}" in host.check("cat /etc/chronik-agent.toml")
    assert 'drain-time = "15s"' in host.check("cat /etc/chronik-agent.toml")
    assert f"auto-defrag = {expected[2]}" in host.check("cat /etc/chronik-agent.toml")


ABANDONED = ["DeleteOnTermination=true", "ABANDON", "ABANDON", "FAILURE"]


@pytest.mark.parametrize(
    ("auto_recover", "has_data", "expected"),
    [("false", False, ABANDONED), ("true", False, [*ABANDONED, HOOK]), ("true", True, [])],
)
def test_user_data_rejects_a_wrong_checksum(new_cluster, auto_recover, has_data, expected):
    cluster = new_cluster("etcd")
    host = cluster.add_host()
    if has_data:
        host.check("mkdir -p /var/lib/etcd/member")
    script = user_data(**tarballs(cluster) | {"AgentSha256": "0" * 64}, AutoRecover=auto_recover)
    result = host.run(prepare(host, script))
    assert not result.ok and "FAILED" in result.text
    assert not host.check("find usr-upper -type f")
    calls = host.check("cat /var/log/calls").splitlines()
    for call, text in zip(calls, expected, strict=True):
        assert text in call


def install(group, script, stack_status, count, stack=GROUP):
    """Launches instances, and runs their user data. The units that it installs are not started."""
    group.aws.client("s3").create_bucket(Bucket=BUCKET)
    hosts = [group.launch() for _ in range(count)]
    group.ec2.create_tags(Resources=[group.instance_ids[it] for it in hosts], Tags=[{"Key": "chronik", "Value": stack}])
    for host in hosts:
        host.env["STACK_STATUS"] = stack_status
        host.commands["user-data"] = prepare(host, script)
        host.start("user-data")
        eventually(lambda host=host: "systemctl enable" in host.check("cat /var/log/calls"))
    assert not any(re.search("CONTINUE|SUCCESS", host.check("cat /var/log/calls")) for host in hosts)
    for host in hosts:
        host.commands |= {service: unit_command(host, service) for service in ("agent", "server")}
    return hosts


def boot(group, script, stack_status, count, stack=GROUP):
    """Launches instances, runs their user data, and starts the units that it installs."""
    return [group.start(host) for host in install(group, script, stack_status, count, stack)]


def latest_record(group):
    s3 = group.aws.client("s3")
    records = s3.list_objects_v2(Bucket=BUCKET, Prefix="chronik/records/").get("Contents")
    return s3.get_object(Bucket=BUCKET, Key=records[-1]["Key"])["Body"].read().decode() if records else ""


def restore(hosts):
    eventually(lambda: all("backup restore" in it.run("chronik-agent status").text for it in hosts))
    hosts[0].check(documented("docs/how-to/runbook.md", "## Lost majority").strip() + " --yes")


@pytest.mark.nightly
def test_stack_bootstraps_once_and_recovers_from_a_volume(new_cluster):
    check = resources()["TargetGroup"]["Properties"]
    with etcd_group(new_cluster) as group:
        script = user_data(**tarballs(group.cluster))
        hosts = boot(group, script, "CREATE_IN_PROGRESS", 4)
        for host in hosts:
            group.wait_in_service(host)
            eventually(lambda host=host: "--status SUCCESS" in host.check("cat /var/log/calls"))
            assert "join-only = true" in host.check("cat /etc/chronik-agent.toml")
        probe = f"curl -sf -m 20 'http://{{}}:{check['HealthCheckPort']}{check['HealthCheckPath']}'"
        voters = group.cluster.kind.voters(hosts[0])
        eventually(lambda: {it for it in hosts if hosts[0].run(probe.format(it.ip)).ok} == voters)
        last = group.cluster.leader()
        # Only the volume has the write.
        eventually(lambda: last.check("chronik-agent backup now"))
        eventually(lambda: group.cluster.kind.write(last, 7))
        last.stop("server")
        for host in hosts:
            group.terminate(host)

        successors = boot(group, script, "CREATE_COMPLETE", 3)
        eventually(lambda: all(len(it.api("/v1/members")["members"]) == 3 for it in successors))
        consistently(lambda: all(it.decision()["decision"] == "wait" for it in successors), 15)
        assert {group.member(it).state for it in successors} == {"Pending:Wait"}

        new = successors[0]
        new.stop("server")
        shutil.copytree(last.dir / "var/lib/etcd", new.dir / "var/lib/etcd", dirs_exist_ok=True)
        group.start(new)
        eventually(lambda: (new.api("/v1/self")["server"] or {}).get("has_state") is True)
        restore(successors)
        for host in successors:
            group.wait_in_service(host)
        eventually(lambda: group.cluster.kind.read(successors[2]) == {7})


@pytest.mark.nightly
@pytest.mark.parametrize("server", WITHOUT_SPARE)
def test_stack_forms_and_replaces_a_terminated_instance(new_stack: Callable, server: str) -> None:
    cluster, parameters = new_stack(server)
    script = user_data(server, **parameters)
    check = resources(server)["TargetGroup"]["Properties"]
    probe = f"curl -sf -m 20 'http://{{}}:{check['HealthCheckPort']}{check['HealthCheckPath']}'"
    with serve_aws() as aws:
        group = Group(aws, cluster)
        old, survivor, _ = hosts = boot(group, script, "CREATE_IN_PROGRESS", 3)
        for host in hosts:
            group.wait_in_service(host)
            eventually(lambda host=host: "--status SUCCESS" in host.check("cat /var/log/calls"))
            eventually(lambda host=host: survivor.check(probe.format(host.ip)))
            assert "join-only = true" in host.check("cat /etc/chronik-agent.toml")

        group.terminate(old)
        (new,) = boot(group, script, "CREATE_COMPLETE", 1)
        group.wait_in_service(new)
        eventually(lambda: survivor.check(probe.format(new.ip)))

        if server == "own":
            eventually(lambda: survivor.check(f"socat -u TCP:{new.ip}:{CLIENT_PORT} -") == "4\n")
            eventually(lambda: json.dumps(survivor.api("/v1/members?status=alive")).count('"client": "passing"') == 3)
        else:
            status = "curl -fsS -m 10 -H 'X-API-Key: {}' localhost:6092/admin/status"
            eventually(lambda: new.check(status.format(PASSWORD)))
            assert not new.run(status.format("wrong")).ok
    assert aws.actions() <= allowed_actions(server)


@pytest.mark.nightly
def test_update_with_the_previous_agent_and_then_this_one(new_cluster):
    released = released_agent()
    require_aws(released)
    with etcd_group(new_cluster) as group:
        script = user_data(**tarballs(group.cluster, released))
        for status, count in (("CREATE_IN_PROGRESS", 3), ("UPDATE_IN_PROGRESS", 2)):
            for host in boot(group, script, status, count):
                group.wait_in_service(host)
        (new,) = boot(group, user_data(**tarballs(group.cluster)), "UPDATE_IN_PROGRESS", 1)
        group.wait_in_service(new)


@pytest.mark.nightly
@pytest.mark.parametrize("auto_recover", ["true", "false"])
def test_stack_recovers_from_its_bucket(new_cluster, auto_recover):
    with etcd_group(new_cluster) as group:
        script = user_data(**tarballs(group.cluster), AutoRecover=auto_recover)
        hosts = [group.wait_in_service(host) for host in boot(group, script, "CREATE_IN_PROGRESS", 3)]
        leader = group.cluster.leader()
        eventually(lambda: group.cluster.kind.write(leader, 7))
        eventually(lambda: leader.check("chronik-agent backup now"))
        eventually(lambda: latest_record(group).count("/vol-") == 3)
        for host in hosts:
            group.terminate(host)

        successors = boot(group, script, "CREATE_COMPLETE", 3)
        if auto_recover == "false":
            restore(successors)
        for host in successors:
            group.wait_in_service(host)
        eventually(lambda: group.cluster.kind.read(successors[2]) == {7})


@pytest.mark.nightly
def test_new_stack_starts_from_the_bucket_of_another(new_cluster):
    with etcd_group(new_cluster) as group:
        kind, parameters = group.cluster.kind, tarballs(group.cluster)
        originals = [group.wait_in_service(it) for it in boot(group, user_data(**parameters), "CREATE_IN_PROGRESS", 3)]
        leader = group.cluster.leader()
        eventually(lambda: kind.write(leader, 7))
        eventually(lambda: leader.check("chronik-agent backup now"))

        group.aws.client("s3").create_bucket(Bucket="drill")
        parameters |= {"AWS::StackName": "drill", "BackupBucket": "drill", "RestoreFrom": f"s3://{BUCKET}"}
        script = user_data(**parameters).replace("openssl dgst", "sed s/^/drill/ | openssl dgst")
        copies = boot(group, script, "CREATE_IN_PROGRESS", 3, "drill")
        for host in copies:
            group.wait_in_service(host)
            eventually(lambda host=host: "--status SUCCESS" in host.check("cat /var/log/calls"))
        eventually(lambda: kind.write(leader, 8))
        eventually(lambda: kind.read(copies[2]) == {7} and kind.read(originals[2]) == {7, 8})

        calls = (it for it in group.aws.calls if it.caller in {host.ip for host in copies})
        used = {it.action for it in calls if it.parameters.get("Path", "").startswith(f"/{BUCKET}")}
        assert used == role_actions("HasSource") == {"s3:ListBucket", "s3:GetObject"}


@pytest.mark.nightly
def test_stack_with_tls_and_encrypted_backups(new_cluster):
    with etcd_group(new_cluster) as group:
        secrets = str(group.cluster.dir / "cluster.secrets")
        shell(f"{AGENT} secrets create {secrets}")
        script = user_data(**tarballs(group.cluster), Secrets=secrets, Tls="true")
        host, *_ = [group.wait_in_service(it) for it in boot(group, script, "CREATE_IN_PROGRESS", 3)]
        host.check(f"echo {host.ip} {BALANCER} >>/etc/hosts")
        put = f"ETCDCTL_ENDPOINTS=https://{BALANCER}:2379 etcdctl put key value"
        eventually(lambda: host.check(f". /etc/chronik-agent/etcdctl.env && {put}"))
        assert not host.run(f"{put} --cacert /etc/chronik-agent/ca.crt").ok
        assert "AGE-SECRET" not in host.check("cat /run/credentials/ca.pem")
        eventually(lambda: host.check("chronik-agent backup now"))
        assert any(
            it["Key"].endswith(".age") for it in group.aws.client("s3").list_objects_v2(Bucket=BUCKET)["Contents"]
        )


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("first", "parameters", "message"),
    [
        ("defaults-0.3", {"Tls": "true"}, "created with Tls=false"),
        ("defaults-0.4-tls", {}, "created with Tls=true"),
        ("defaults-0.4", {"Secrets": "arn-of-a-password"}, "is not a secrets file"),
    ],
)
def test_unusable_tls_parameters_start_nothing(new_cluster, first, parameters, message):
    cluster = new_cluster("etcd")
    host = cluster.add_host()
    host.env["FIRST_VERSION"] = first
    result = host.run(prepare(host, user_data(**tarballs(cluster), **parameters)))
    assert not result.ok and message in result.text and "GeneratedPassword" not in result.text
    assert "systemctl" not in host.check("cat /var/log/calls")
