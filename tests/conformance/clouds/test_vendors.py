"""Checks the doubles and the agent's requests against each vendor's own client, and GCE's API description."""

import json
import re
from importlib.resources import files
from types import SimpleNamespace

import pytest

from .azure import GROUP, SCALE_SET, SUBSCRIPTION, Azure, FlexibleScaleSet, UniformScaleSet
from .double import Machine
from .gce import PROJECT, Gce, field_paths
from .harness import discover, each
from .static_token import DigitalOcean, Hetzner, Linode

pytest_plugins = ["clouds.harness"]

# The vendors' packages are imported by the tests that use them, because they would slow down every collection.


@pytest.fixture(autouse=True)
def no_proxy(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")


def summary(calls):
    """Returns the distinct requests, without differences that have no meaning."""
    return {
        (
            call.method,
            call.path.lower(),
            call.token,
            frozenset(call.query.items() - {("page", "1"), ("alt", "json")}),
            frozenset(json.loads(call.headers.get("X-Filter", "{}")).items()),
        )
        for call in calls
    }


def assert_agent_agrees(cloud, vendor_result, spec=None):
    """Asserts that the agent repeats the vendor's requests, and finds the same {address: (end of the id, zone)}."""
    vendor_calls = summary(cloud.calls)
    cloud.requests.clear()
    result = discover(cloud, spec)
    assert summary(cloud.calls) == vendor_calls
    assert sorted(result["addrs"]) == sorted(f"{ip}:7946" for ip in vendor_result)
    instances = {addr: (one["id"].split("/")[-1], one["zone"]) for addr, one in result["instances"].items()}
    assert instances == {f"{ip}:7946": instance for ip, instance in vendor_result.items()}


class ComputeDescription:
    """The discovery document of the Compute Engine API."""

    def __init__(self):
        self.document = json.loads((files("googleapiclient") / "discovery_cache/documents/compute.v1.json").read_text())
        # The document is for a dated API version, which recommends this parameter of plain v1 but does not list it.
        method = self.document["resources"]["instances"]["methods"]["aggregatedList"]
        assert "`returnPartialSuccess`" in method["description"]
        method["parameters"].setdefault("returnPartialSuccess", {"location": "query", "type": "boolean"})

    def check_fields(self, fields):
        """Asserts that an aggregated list has each of the fields."""
        for path in field_paths(fields):
            schema = {"$ref": "InstanceAggregatedList"}
            for name in path:
                schema = schema.get("items", schema)
                schema = self.document["schemas"].get(schema.get("$ref"), schema)
                schema = schema["additionalProperties"] if name == "*" else schema["properties"][name]

    def check(self, call):
        """Asserts that a request and its successful reply match instances.aggregatedList or instances.get."""
        methods = self.document["resources"]["instances"]["methods"]
        method = methods["aggregatedList" if "/aggregated/" in call.path else "get"]
        path = re.fullmatch(
            "/" + self.document["servicePath"] + re.sub(r"{(\w+)}", r"(?P<\1>[^/]+)", method["path"]), call.path
        )
        assert path and call.method == method["httpMethod"], call.path
        parameters = self.document["parameters"] | method["parameters"]
        for location, values in (("path", path.groupdict()), ("query", call.query)):
            for name, value in values.items():
                assert parameters[name]["location"] == location
                assert re.fullmatch(parameters[name].get("pattern", ".*"), value), (name, value)
        if call.reply.status == 200:
            self.check_value(call.reply.body, method["response"])

    def check_value(self, value, schema):
        schema = self.document["schemas"][schema["$ref"]] if "$ref" in schema else schema
        assert type(value) is {"object": dict, "array": list, "string": str}[schema["type"]], value
        assert value in schema.get("enum", [value]), value
        if schema["type"] == "array":
            for item in value:
                self.check_value(item, schema["items"])
        elif schema["type"] == "object":
            for key, item in value.items():
                self.check_value(item, schema.get("additionalProperties") or schema["properties"][key])


@each([Gce])
def test_gce(cloud):
    import httplib2
    from googleapiclient.discovery import build_from_document
    from googleapiclient.errors import HttpError

    description = ComputeDescription()
    options = {"api_endpoint": f"{cloud.url}/compute/v1/"}
    instances = build_from_document(description.document, http=httplib2.Http(), client_options=options).instances()

    def execute(request):
        request.headers["Authorization"] = f"Bearer {cloud.token}"
        return request.execute()

    discover(cloud)
    fields = cloud.calls[0].query["fields"]
    description.check_fields(fields)
    cloud.requests.clear()
    result = {}
    request = instances.aggregatedList(
        project=PROJECT, filter='labels.role="consul"', maxResults=500, returnPartialSuccess=True, fields=fields
    )
    while request:
        page = execute(request)
        for zone, instance in ((zone, one) for zone, it in page["items"].items() for one in it.get("instances", [])):
            if instance["status"] == "RUNNING" and (ip := instance["networkInterfaces"][0].get("networkIP")):
                result[ip] = (instance["id"], zone.split("/")[-1])
        request = instances.aggregatedList_next(request, page)
    assert_agent_agrees(cloud, result, cloud.spec(label_key="role", label_value="consul"))

    cloud.unreachable = ["asia-east1-a"]
    execute(instances.aggregatedList(project=PROJECT, returnPartialSuccess=True))
    number, zone = result["10.0.0.1"]
    assert execute(instances.get(project=PROJECT, zone=zone, instance=number))["name"] == "vm-1"
    with pytest.raises(HttpError, match="instances/1' was not found"):
        execute(instances.get(project=PROJECT, zone=zone, instance="1"))
    for call in cloud.calls:
        description.check(call)


def azure_clients(cloud):
    """Returns the compute and network clients. They are pinned to releases with the agent's API versions."""
    from azure.core.credentials import AccessToken
    from azure.mgmt.compute import ComputeManagementClient
    from azure.mgmt.network import NetworkManagementClient

    credential = SimpleNamespace(get_token=lambda *_, **__: AccessToken(cloud.token, 2**31))
    kinds = (ComputeManagementClient, NetworkManagementClient)
    return [kind(credential, SUBSCRIPTION, base_url=cloud.url) for kind in kinds]


@each([Azure, UniformScaleSet, FlexibleScaleSet])
def test_azure(cloud):
    from azure.core.exceptions import ResourceNotFoundError

    compute, network = azure_clients(cloud)
    plain = {"enforce_https": False}
    scale_set_interfaces = network.network_interfaces.list_virtual_machine_scale_set_network_interfaces
    if cloud.mode == "Uniform":
        interfaces = scale_set_interfaces(GROUP, SCALE_SET, **plain)
        vms = compute.virtual_machine_scale_set_vms.list(GROUP, SCALE_SET, expand="instanceView", **plain)
    elif cloud.mode == "Flexible":
        with pytest.raises(ResourceNotFoundError):
            list(scale_set_interfaces(GROUP, SCALE_SET, **plain))
        interfaces = network.network_interfaces.list(GROUP, **plain)
        vms = (vm for vm in compute.virtual_machines.list(GROUP, **plain) if vm.virtual_machine_scale_set)
    else:
        interfaces = (one for one in network.network_interfaces.list_all(**plain) if one.tags["role"] == "consul")
        vms = compute.virtual_machines.list_all(**plain)
    if cloud.mode != "Uniform":
        assert all(vm.instance_view.statuses for vm in compute.virtual_machines.list_all(status_only="true", **plain))
    vms = {vm.id.lower(): (vm.vm_id, vm.zones[0]) for vm in vms}
    result = {
        configuration.private_ip_address: vms[interface.virtual_machine.id.lower()]
        for interface in interfaces
        for configuration in interface.ip_configurations
        if configuration.private_ip_address and interface.virtual_machine.id.lower() in vms
    }
    assert_agent_agrees(cloud, result)


def assert_vendor_makes_the_same_termination_check(cloud, machine, checks):
    """Asserts that `checks` are the request for `machine` that the vendor describes. The machine must exist."""
    if isinstance(cloud, Gce):
        description = ComputeDescription()
        for check in checks:
            description.check(check)
            assert check.path.endswith("/" + cloud.instance(machine)["id"])
        return
    compute, _ = azure_clients(cloud)
    if cloud.mode == "Uniform":
        vm = compute.virtual_machine_scale_set_vms.get(GROUP, SCALE_SET, str(machine.number), enforce_https=False)
    else:
        vm = compute.virtual_machines.get(GROUP, machine.name, enforce_https=False)
    assert cloud.instance_id(machine).endswith(vm.vm_id)
    assert summary(checks) == summary(call for call in cloud.calls if "azsdk-python" in call.headers["User-Agent"])


@each([DigitalOcean])
def test_digitalocean(cloud):
    import pydo

    droplets, result, number = pydo.Client(cloud.token, endpoint=cloud.url).droplets, {}, 1
    while number:
        page = droplets.list(tag_name="consul", per_page=200, page=number, enforce_https=False)
        for droplet in page["droplets"]:
            for network in droplet["networks"]["v4"]:
                if droplet["status"] == "active" and network["type"] == "private":
                    result[network["ip_address"]] = (str(droplet["id"]), droplet["region"]["slug"])
        number = "next" in page["links"].get("pages", {}) and number + 1
    assert_agent_agrees(cloud, result)


@each([Linode])
def test_linode(cloud):
    from linode_api4 import ApiError, Instance, LinodeClient

    client = LinodeClient(cloud.token, base_url=f"{cloud.url}/v4", page_size=500)
    # The client takes the size of later pages from the first one, which must therefore be full.
    cloud.page_size = 500
    cloud.machines[2:2] = [Machine(number, None, running=False) for number in range(100, 600)]
    instances = list(client.linode.instances(Instance.tags == "consul"))
    result = {
        address.address: (str(instance.id), instance.region.id)
        for instance in instances
        if instance.status == "running"
        for address in instance.ips.ipv4.private
    }
    # The agent also requests the addresses of 32 stopped Linodes: the first ones, as the mock lists no creation times.
    stopped = [instance for instance in instances if instance.status != "running"]
    for instance in stopped[:32]:
        assert instance.ips is not None
    assert_agent_agrees(cloud, result)
    cloud.rotate()
    with pytest.raises(ApiError) as refused:
        client.linode.instances()
    assert refused.value.errors == ["Unable to authenticate you"]


@each([Hetzner])
def test_hetzner(cloud):
    from hcloud import APIException, Client

    servers = Client(cloud.token, api_endpoint=f"{cloud.url}/v1").servers
    result = {
        network.ip: (str(server.id), server.location.name)
        for server in servers.get_all(label_selector="role=consul")
        if server.status == "running"
        for network in server.private_net
    }
    assert_agent_agrees(cloud, result)
    cloud.rotate()
    with pytest.raises(APIException, match="Unable to authenticate you"):
        servers.get_all()
