"""deploy/aws/cluster.yaml. Its user data runs on test hosts, where stubs record the calls to `aws` and `systemctl`."""

import hashlib
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
from aws_double import GROUP, HOOK, LAUNCH_HOOK, REGION, TEMPLATE, etcd_group, require_aws, role_actions, serve_aws
from cluster import documented
from hosts import AGENT, REPO, consistently, eventually, shell
from test_upgrade import released_agent

BUCKET = "etcd-backups"
BALANCER = "etcd-LoadB-1.elb.example.com"
UNITS = {"agent": "/usr/local/lib/systemd/system/chronik-agent.service", "server": "/etc/systemd/system/etcd.service"}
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


def template():
    from cfnlint.decode import cfn_yaml

    return cfn_yaml.load(str(TEMPLATE))


def resources():
    return template()["Resources"]


def user_data(**parameters):
    values = {"AWS::Region": REGION, "AWS::StackName": GROUP, "GossipSecret": "secret-arn"}
    values |= {"Compaction": "auto", "ReportUnhealthy": "auto", "AutoRecover": "false", "BackupBucket": BUCKET}
    values |= {"Secrets": "", "Tls": "false", "LoadBalancer.DNSName": BALANCER}
    values |= {"RestoreFrom": "", "AutoDefrag": "auto"} | parameters
    script = resources()["LaunchTemplate"]["Properties"]["LaunchTemplateData"]["UserData"]["Fn::Base64"]["Fn::Sub"]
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
            "share/doc/chronik-agent/examples/token.conf": REPO / "deploy/systemd/token.conf",
        },
        "Etcd": {name: cluster.dir / name for name in etcd},
    }
    if agent != AGENT:
        del contents["Agent"]["share/doc/chronik-agent/examples/token.conf"]
    parameters = {}
    for name, files in contents.items():
        path = cluster.dir / f"{name}.tar.gz"
        with tarfile.open(path, "w:gz") as tar:
            for member, source in files.items():
                tar.add(source, f"release/{member}")
        parameters |= {f"{name}Url": path.as_uri(), f"{name}Sha256": hashlib.sha256(path.read_bytes()).hexdigest()}
    return parameters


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
    text = host.path(UNITS[service]).read_text()
    command = re.search("^ExecStart=(.*)", text, re.MULTILINE)[1].replace("%S", "/var/lib").replace("%H", host.name)
    for drop_in in host.path(f"/etc/systemd/system/{Path(UNITS[service]).name}.d").iterdir():
        settings = dict(re.findall(r"(?m)^(\w+)=(.*)", drop_in.read_text()))
        if "LoadCredential" in settings:
            name, source = settings["LoadCredential"].split(":")
            host.check(f"install -D -m 400 {source} /run/credentials/{name}")
        command = f"{settings['Environment'].replace('%d', '/run/credentials')} {command}"
    return command


def test_cfn_lint():
    command = [Path(sys.executable).with_name("cfn-lint"), "--include-checks", "I", "--template", TEMPLATE]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout) == (0, ""), result.stderr


@pytest.mark.skipif(not shutil.which("shellcheck"), reason="NOT TESTED: shellcheck is not installed")
def test_user_data_passes_shellcheck():
    script = user_data(AgentUrl="https://a", AgentSha256="0", EtcdUrl="https://e", EtcdSha256="0")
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


def test_seeds_depend_only_on_the_stacks_name():
    """The backup store recognises a deployment by them."""
    (seeds,) = re.findall("retry-join = .*", TEMPLATE.read_text())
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


def boot(group, script, stack_status, count, stack=GROUP):
    """Launches instances, runs their user data, and starts the units that it installs."""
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
        host.commands |= {service: unit_command(host, service) for service in UNITS}
        group.start(host)
    return hosts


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
