"""AWS for the test hosts: moto, behind a double for the instance metadata, lifecycle and faults that moto lacks."""

import io
import json
import logging
import subprocess
import threading
from collections import Counter, namedtuple
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from urllib.parse import parse_qsl, urlsplit
from uuid import uuid4

import boto3
import pytest
from botocore.config import Config
from botocore.validate import ParamValidator
from cluster import documented, without_tls
from hosts import AGENT, REPO, TIMEOUT, eventually
from werkzeug import Request, Response
from werkzeug.serving import make_server

ADDRESS, PORT = "10.0.0.254", 5000
URL = f"http://{ADDRESS}:{PORT}"
# The region in moto's instance metadata.
REGION = "us-east-1"
# An image that moto has from the start. Listing them all takes seconds, during which no agent gets an answer.
AMI = "ami-12c6146b"
SPEC = "provider=aws tag_key=chronik tag_value=server"
GROUP, HOOK, LAUNCH_HOOK = "etcd", "chronik-terminate", "chronik-launch"
TEMPLATE = REPO / "deploy/aws/cluster.yaml"
METADATA = "/latest/meta-data/"
TOKEN, TOKEN_TTL = "imds-token", "X-aws-ec2-metadata-token-ttl-seconds"

# `action` is written as in an IAM policy.
Call = namedtuple("Call", "caller action parameters")


@dataclass
class Member:
    """An instance as its group sees it."""

    zone: str
    state: str = "Pending:Wait"
    health: str = "Healthy"


def require_aws(agent=AGENT):
    """Skips the test if the agent was built without AWS."""
    command = [agent, "--check", "--bind", "127.0.0.1:0", "--retry-join", f"{SPEC} endpoint={URL}"]
    if "is not in this build" in subprocess.run(command, capture_output=True, text=True, check=False).stderr:
        pytest.skip("NOT TESTED: the agent was built without the feature aws")


@contextmanager
def serve_aws():
    """Serves an empty account on the test network's bridge. Afterwards, asserts that no request was malformed."""
    require_aws()
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    aws = Aws()
    server = make_server(ADDRESS, PORT, Request.application(aws.handle), threaded=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        yield aws
    finally:
        server.shutdown()
        server.server_close()
    assert not aws.violations


class Aws:
    """One account. Hosts are told apart by their source address."""

    def __init__(self):
        # Imported here because it is slow, and most runs of the suite select no AWS test.
        from moto.moto_api._internal.models import moto_api_backend
        from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app

        moto_api_backend.reset()
        self.moto, self.lock = DomainDispatcherApplication(create_backend_app), threading.Lock()
        self.session = boto3.Session("test", "test", region_name=REGION)
        self.autoscaling = self.client("autoscaling")
        # The hosts' API calls, the metadata paths that they have read, and their malformed requests.
        self.calls, self.metadata_reads, self.violations = [], set(), []
        # By address: the metadata that moto lacks.
        self.metadata = {}
        # By instance id: an event that is set when the instance's termination hook is completed.
        self.lifecycle_actions = {}
        # By instance id: the group's instances.
        self.members = {}
        self.failed_zone = None
        self.suspended_processes = []
        self.has_zonal_shift = False
        # By operation: the number of further requests to throttle.
        self.throttled = Counter()
        # Called with the action of each host's S3 request, and the request. It may change it, or return a response.
        self.s3_fault = lambda action, request: None

    def client(self, service):
        # moto's first launch is slow, and a retry after a timeout would launch a second instance.
        config = Config(proxies={}, read_timeout=TIMEOUT)
        return self.session.client(service, endpoint_url=URL, config=config)

    def connect(self, host):
        """Points a host's API calls and metadata requests at the double."""
        host.env |= {"AWS_ENDPOINT_URL": URL, "AWS_EC2_METADATA_SERVICE_ENDPOINT": URL}
        return host

    def actions(self):
        return {call.action for call in self.calls}

    def handle(self, request):
        # Read before any reply, which a client that is still sending would not receive.
        body = request.get_data()
        caller = request.remote_addr
        if (request.method, request.path) == ("PUT", "/latest/api/token"):
            # moto omits this header, which the SDK requires.
            return Response(TOKEN, headers={TOKEN_TTL: request.headers[TOKEN_TTL]})
        if request.path.startswith(METADATA):
            if response := self.read_metadata(request):
                return response
        elif request.path == "/" and caller != ADDRESS:
            target = request.headers.get("X-Amz-Target")
            parameters = json.loads(body) if target else dict(parse_qsl(body.decode(), keep_blank_values=True))
            operation = target.split(".")[-1] if target else parameters.pop("Action")
            # The credential scope of the signature is KEY/DATE/REGION/SERVICE/aws4_request.
            service = request.headers["Authorization"].split("/")[3]
            self.calls.append(Call(caller, f"{service}:{operation}", dict(parameters)))
            if response := self.fault(service, operation, parameters):
                return response
            if service == "autoscaling":
                return self.auto_scaling(operation, parameters)
        elif "/s3/aws4_request" in request.headers.get("Authorization", "") and caller != ADDRESS:
            self.calls.append(Call(caller, s3_action(request), {"Path": request.path}))
            if response := self.s3_fault(s3_action(request), request):
                return response
        environ = request.environ | {"wsgi.input": io.BytesIO(body)}
        with self.lock:
            return Response.from_app(self.moto, environ, buffered=True)

    def read_metadata(self, request):
        """Requires IMDSv2, and answers for the paths that depend on the instance. Returns None for moto's paths."""
        path = request.path.removeprefix(METADATA)
        if request.headers.get("X-aws-ec2-metadata-token") != TOKEN:
            self.violations.append(f"{path} was read without an IMDSv2 token")
            return Response(status=401)
        self.metadata_reads.add(path)
        if path not in ("instance-id", "spot/instance-action", "autoscaling/target-lifecycle-state"):
            return None
        value = self.metadata.get(request.remote_addr, {}).get(path)
        return Response(value, status=200 if value else 404)

    def fault(self, service, operation, parameters):
        """Returns the error that an unhealthy AWS gives for this request, if any."""
        if self.throttled[operation] > 0:
            self.throttled[operation] -= 1
            response = ec2_error("RequestLimitExceeded", 503) if service == "ec2" else error("Slow down", "Throttling")
            response.headers["Retry-After"] = "1"
            return response
        if operation == "DescribeInstances" and self.failed_zone:
            named = [self.members.get(value) for key, value in parameters.items() if key.startswith("InstanceId.")]
            if not named or any(member and member.zone == self.failed_zone for member in named):
                return ec2_error("Unavailable", 503)
        return None

    def auto_scaling(self, operation, parameters):
        """Answers from `members`. A page has only two instances, which the API allows."""
        if operation == "CompleteLifecycleAction":
            return self.complete_lifecycle_action(parameters)
        if operation == "RecordLifecycleActionHeartbeat":
            return self.record_heartbeat(parameters)
        named = [value for key, value in parameters.items() if key.startswith("InstanceId")]
        case = str.upper if operation == "DescribeAutoScalingInstances" else str
        members = [
            f"<member><InstanceId>{name}</InstanceId><AutoScalingGroupName>{GROUP}</AutoScalingGroupName>"
            f"<AvailabilityZone>{it.zone}</AvailabilityZone><LifecycleState>{it.state}</LifecycleState>"
            f"<HealthStatus>{case(it.health)}</HealthStatus></member>"
            for name, it in self.members.copy().items()
            if name in named or not named
        ]
        result = ""
        if operation == "DescribeAutoScalingInstances":
            end = int(parameters.get("NextToken", 0)) + 2
            result = f"<AutoScalingInstances>{''.join(members[end - 2 : end])}</AutoScalingInstances>"
            result += f"<NextToken>{end}</NextToken>" if end < len(members) else ""
        elif operation == "DescribeAutoScalingGroups" and parameters["AutoScalingGroupNames.member.1"] == GROUP:
            group = f"<DesiredCapacity>{len(members)}</DesiredCapacity><Instances>{''.join(members)}</Instances>"
            suspended = "".join(f"<member><ProcessName>{it}</ProcessName></member>" for it in self.suspended_processes)
            group += f"<SuspendedProcesses>{suspended}</SuspendedProcesses>"
            policy = f"<ZonalShiftEnabled>{str(self.has_zonal_shift).lower()}</ZonalShiftEnabled>"
            group += f"<AvailabilityZoneImpairmentPolicy>{policy}</AvailabilityZoneImpairmentPolicy>"
            result = f"<AutoScalingGroups><member>{group}</member></AutoScalingGroups>"
        elif operation == "SetInstanceHealth" and members:
            self.members[parameters["InstanceId"]].health = parameters["HealthStatus"]
        else:
            self.violations.append(f"{operation} {parameters}")
        return xml(f"{operation}Response", f"<{operation}Result>{result}</{operation}Result>", 200)

    def record_heartbeat(self, parameters):
        member = self.members.get(parameters.get("InstanceId"))
        state = {LAUNCH_HOOK: "Pending:Wait", HOOK: ":Wait"}.get(parameters.get("LifecycleHookName"))
        if not state or parameters.get("AutoScalingGroupName") != GROUP:
            self.violations.append(f"RecordLifecycleActionHeartbeat {parameters}")
            return error("The request is not valid")
        if not member or not member.state.endswith(state):
            return error(f"No active Lifecycle Action found with instance ID {parameters.get('InstanceId')}")
        return xml("RecordLifecycleActionHeartbeatResponse", "<RecordLifecycleActionHeartbeatResult/>", 200)

    def complete_lifecycle_action(self, parameters):
        model = self.autoscaling.meta.service_model
        version = parameters.pop("Version", None)
        report = ParamValidator().validate(parameters, model.operation_model("CompleteLifecycleAction").input_shape)
        hook = LAUNCH_HOOK if parameters.get("LifecycleHookName") == LAUNCH_HOOK else HOOK
        expected = {"AutoScalingGroupName": GROUP, "LifecycleHookName": hook, "LifecycleActionResult": "CONTINUE"}
        if report.has_errors() or version != model.api_version or not expected.items() <= parameters.items():
            self.violations.append(f"CompleteLifecycleAction {version} {parameters} {report.generate_report()}")
            return error("The request is not valid")
        action = self.lifecycle_actions.get(parameters.get("InstanceId"))
        member = self.members.get(parameters.get("InstanceId"))
        if hook == LAUNCH_HOOK and member and member.state.endswith("Pending:Wait"):
            member.state = "Warmed:Running" if member.state.startswith("Warmed") else "InService"
        elif hook == HOOK and action and not action.is_set():
            action.set()
        else:
            return error(f"No active Lifecycle Action found with instance ID {parameters.get('InstanceId')}")
        return xml("CompleteLifecycleActionResponse", "<CompleteLifecycleActionResult/>", 200)


def xml(root, content, status):
    namespace = "http://autoscaling.amazonaws.com/doc/2011-01-01/"
    return Response(f'<{root} xmlns="{namespace}">{content}</{root}>', status, mimetype="text/xml")


def error(message, code="ValidationError"):
    content = f"<Error><Type>Sender</Type><Code>{code}</Code><Message>{message}</Message></Error>"
    return xml("ErrorResponse", content, 400)


def ec2_error(code, status):
    return xml("Response", f"<Errors><Error><Code>{code}</Code><Message>Try again</Message></Error></Errors>", status)


def s3_error(code, status, message=""):
    body = f"<Error><Code>{code}</Code><Message>{message}</Message><RequestId>{uuid4()}</RequestId></Error>"
    return Response(body, status, mimetype="text/xml")


def s3_action(request):
    """Returns the IAM action that a path-style request needs."""
    if "list-type" in request.args:
        return "s3:ListBucket"
    if request.method == "DELETE":
        return "s3:AbortMultipartUpload" if "uploadId" in request.args else "s3:DeleteObject"
    return "s3:GetObject" if request.method in ("GET", "HEAD") else "s3:PutObject"


class Group:
    """An Auto Scaling group whose instances are the cluster's hosts. The test decides when they start and end."""

    def __init__(self, aws, cluster):
        self.aws, self.cluster, self.ec2 = aws, cluster, aws.client("ec2")
        self.instance_ids = {}
        self.agent_flags = ""

    def launch(self, zone=None, keep_volume=False):
        """Adds a host with the guide's command for the agent, without TLS, and its instance. Nothing is started."""
        host = self.aws.connect(self.cluster.add_host())
        command = documented("docs/how-to/autoscaling.md", "## Use your own group").replace("\\\n", "")
        host.commands["agent"] = f"{without_tls(command).strip()} {self.agent_flags}"
        host.write("/etc/machine-id", uuid4().hex + "\n")
        root_volume = {"DeviceName": "/dev/sda1", "Ebs": {"VolumeSize": 8, "DeleteOnTermination": not keep_volume}}
        (instance,) = self.ec2.run_instances(
            ImageId=AMI,
            MinCount=1,
            MaxCount=1,
            BlockDeviceMappings=[root_volume],
            PrivateIpAddress=host.ip,
            Placement={"AvailabilityZone": zone or REGION + "abc"[len(self.instance_ids) % 3]},
            TagSpecifications=[{"ResourceType": "instance", "Tags": [{"Key": "chronik", "Value": "server"}]}],
        )["Instances"]
        instance_id = self.instance_ids[host] = instance["InstanceId"]
        self.aws.members[instance_id] = Member(instance["Placement"]["AvailabilityZone"])
        self.aws.metadata[host.ip] = {"instance-id": instance_id, "autoscaling/target-lifecycle-state": "InService"}
        return host

    def start(self, host):
        """Starts a host's services, and restarts them as the units in deploy/systemd do."""
        host.start().services["server"].restart_always = True
        return host

    def launch_successor(self, host):
        """Launches an instance in the zone of `host`, as a group does to stay balanced."""
        (reservation,) = self.ec2.describe_instances(InstanceIds=[self.instance_ids[host]])["Reservations"]
        return self.launch(reservation["Instances"][0]["Placement"]["AvailabilityZone"])

    def bootstrap(self):
        """Starts three instances, and waits until they vote and know each other's instance ids."""
        hosts = [self.launch() for _ in range(3)]
        for host in hosts:
            self.start(host)
        self.cluster.wait_for_voters()
        tags = [f"aws:{self.instance_ids[host]}" for host in hosts]
        eventually(lambda: all(tag in json.dumps(host.api("/v1/members")) for host in hosts for tag in tags))
        return hosts

    def begin_termination(self, host, target="Terminated"):
        """Puts an instance into Terminating:Wait. Returns the event that completing the hook sets."""
        action = self.aws.lifecycle_actions[self.instance_ids[host]] = threading.Event()
        self.aws.metadata[host.ip]["autoscaling/target-lifecycle-state"] = target
        self.member(host).state = "Terminating:Wait" if target == "Terminated" else "Warmed:Pending:Wait"
        return action

    def announce_spot_interruption(self, host, action="terminate"):
        time = (datetime.now(UTC) + timedelta(minutes=2)).strftime("%Y-%m-%dT%H:%M:%SZ")
        self.aws.metadata[host.ip]["spot/instance-action"] = json.dumps({"action": action, "time": time})

    def terminate(self, host):
        host.destroy()
        self.aws.members.pop(self.instance_ids[host], None)
        self.ec2.terminate_instances(InstanceIds=[self.instance_ids[host]])

    def change_address(self, host, ip):
        """Reboots an instance at another private address, which moto's API cannot set."""
        from moto.core import DEFAULT_ACCOUNT_ID
        from moto.ec2.models import ec2_backends

        instance = ec2_backends[DEFAULT_ACCOUNT_ID][REGION].get_instance(self.instance_ids[host])
        interface = instance.nics[0]
        interface.private_ip_address = ip
        interface.private_ip_addresses = [{"Primary": True, "PrivateIpAddress": ip}]
        self.aws.metadata[ip] = self.aws.metadata.pop(host.ip)
        host.change_address(ip)

    def member(self, host):
        return self.aws.members[self.instance_ids[host]]

    def wait_in_service(self, host):
        """Waits until the host's agent has completed the launch hook."""
        eventually(lambda: self.member(host).state == "InService", timeout=2 * TIMEOUT)
        return host

    def inquiries(self, host):
        """Returns the caller of each EC2 request about the instance of `host`."""
        calls = (call for call in self.aws.calls if call.action == "ec2:DescribeInstances")
        return [call.caller for call in calls if self.instance_ids[host] in call.parameters.values()]

    def voters(self, host):
        """Returns the id of each voter by its peer address, according to the etcd on `host`."""
        members = json.loads(self.cluster.kind.etcdctl(host, "member list -w json"))["members"]
        return {urlsplit(it["peerURLs"][0]).hostname: it["ID"] for it in members if not it.get("isLearner")}


def role_statements(condition=None):
    """Returns the statements of the template's role that depend on this condition, or on none."""
    from cfnlint.decode import cfn_yaml

    (policy,) = cfn_yaml.load(str(TEMPLATE))["Resources"]["Role"]["Properties"]["Policies"]
    branches = (it.get("Fn::If", [None, it]) for it in policy["PolicyDocument"]["Statement"])
    return [statement for name, statement, *_ in branches if name == condition]


def role_actions(condition=None):
    return {str(action) for it in role_statements(condition) for action in it["Action"]}


@contextmanager
def etcd_group(new_cluster):
    """Creates an empty group. Afterwards, asserts that the template's role allows every call that its agents made."""
    cluster = new_cluster("etcd")
    with serve_aws() as aws:
        yield Group(aws, cluster)
    assert aws.actions() <= role_actions()
