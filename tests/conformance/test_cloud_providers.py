"""One poll of each HTTP provider against its double in clouds/."""

import pytest
from clouds.azure import (
    CLIENT,
    GROUP,
    SCALE_SET,
    SUBSCRIPTION,
    TENANT,
    Azure,
    FlexibleScaleSet,
    SignIn,
    UniformScaleSet,
)
from clouds.double import Reply, Server
from clouds.gce import PROJECT, Gce
from clouds.harness import PROVIDERS, VENDORS, addresses, discover, each, failure, found, run
from clouds.static_token import DigitalOcean, Hetzner, HttpSd, Linode

pytest_plugins = ["clouds.harness"]

PAGED = [Gce, Azure, DigitalOcean, Linode, Hetzner]
STATIC_TOKEN = [DigitalOcean, Linode, Hetzner, HttpSd]


def numbered(*numbers, pattern="10.0.0.{}:7946"):
    return [pattern.format(number) for number in numbers]


@each(VENDORS)
def test_lists_every_page_with_instance_id_and_zone(cloud):
    result = discover(cloud, cloud.spec(port=8301))
    assert sorted(result["addrs"]) == addresses(cloud.expected(), 8301)
    (warning,) = result["warnings"]
    assert warning.startswith(f"1 of {len(cloud.expected()) + 1} machines have no address")
    assert any(call.query.get(cloud.page_key) == "3" for call in cloud.calls)
    # Azure's ids are not case-sensitive.
    instances = {addr: (instance["id"].lower(), instance["zone"]) for addr, instance in result["instances"].items()}
    assert instances == {
        f"{machine.ip}:8301": (cloud.instance_id(machine).lower(), cloud.zones[machine.zone])
        for machine in cloud.expected()
    }


@each([*VENDORS, HttpSd])
def test_no_machines_is_not_a_failure(cloud):
    cloud.machines = []
    failure(cloud, code=2)


@pytest.mark.parametrize(
    ("cloud", "changes", "expected"),
    [
        (Gce, {"project_name": None}, numbered(1, 2, 3, 4, 5)),
        (Gce, {"zone_pattern": "europe-west1-.*"}, numbered(2, 4)),
        # The pattern must match the whole name.
        (Gce, {"zone_pattern": "europe|us-east1-c"}, numbered(1, 3, 5)),
        (Gce, {"tag_value": None, "label_key": "role", "label_value": "web"}, numbered(7)),
        (Gce, {"tag_value": "ssh", "label_key": "role", "label_value": "web"}, numbered(7)),
        (Azure, {"tag_value": "web", "msft_telemetry_opt_in": "true"}, numbered(7)),
        (DigitalOcean, {"region": "nyc3"}, numbered(1, 3, 5)),
        (DigitalOcean, {"region": "fra1", "tag_name": None}, numbered(2, 4, 7)),
        (Linode, {"tag_name": None}, numbered(1, 2, 3, 4, 5, 7)),
        (Linode, {"tag_name": "web", "address_type": "public_v4"}, ["203.0.113.7:7946"]),
        (Linode, {"tag_name": "web", "address_type": "vpc_v4"}, ["10.0.2.7:7946"]),
        (Linode, {"tag_name": "web", "address_type": "public_v6"}, ["[2001:db8::7]:7946"]),
        (Linode, {"region": "eu-central", "address_type": "vpc_v4"}, numbered(2, 4, pattern="10.0.2.{}:7946")),
        (Hetzner, {"location": "fsn1"}, numbered(2, 4)),
        (Hetzner, {"label_selector": "role=web", "address_type": "public_v4"}, ["203.0.113.7:7946"]),
    ],
    indirect=["cloud"],
)
def test_keys_select_machines_and_addresses(cloud, changes, expected):
    assert found(cloud, cloud.spec(**changes)) == expected


@pytest.mark.parametrize(
    ("cloud", "changes", "named"),
    [
        (Gce, {"tag_value": None}, "tag_value"),
        (Gce, {"label_key": "role"}, "label_value"),
        (Gce, {"zone_pattern": "("}, "zone_pattern"),
        (Azure, {"subscription_id": None}, "subscription_id"),
        (Azure, {"resource_group": GROUP, "vm_scale_set": SCALE_SET}, "vm_scale_set"),
        (DigitalOcean, {"api_token": None}, "api_token"),
        (DigitalOcean, {"tag_name": None}, "tag_name"),
        (Linode, {"tag": "consul"}, "tag_name"),
        (Hetzner, {"address_type": "private"}, "private_v4"),
        (HttpSd, {"url": None}, "url"),
    ],
    indirect=["cloud"],
)
def test_bad_spec_names_the_key(cloud, changes, named):
    assert named in failure(cloud, cloud.spec(**changes), code=64)
    assert not cloud.calls


# The keys of the next four tests are those of the examples in go-discover's README, with `endpoint` added.


@each([Gce])
def test_go_discover_spec_for_gce(cloud, tmp_path):
    key = cloud.key_file(tmp_path / "key.json")
    spec = f"provider=gce project_name={PROJECT} zone_pattern=us-east1-.* tag_value=consul credentials_file={key}"
    assert found(cloud, f"{spec} endpoint={cloud.url}") == numbered(1, 3, 5)
    assert found(cloud, GOOGLE_APPLICATION_CREDENTIALS=str(key)) == numbered(1, 2, 3, 4, 5)
    assert cloud.requests == cloud.calls


@each([Azure])
def test_go_discover_spec_for_azure(cloud, isolated, tmp_path):
    sign_in = isolated(SignIn(cloud, tmp_path))
    spec = (
        f"provider=azure tag_name=role tag_value=consul tenant_id={TENANT} client_id={CLIENT} "
        f"subscription_id={SUBSCRIPTION} secret_access_key={sign_in.secret} endpoint={cloud.url}"
    )
    assert found(cloud, spec) == addresses(cloud.expected())
    assert len(sign_in.requests) == 1 and cloud.requests == cloud.calls
    sign_in.rotate()
    assert "AADSTS7000215" in failure(cloud, spec)


@each([DigitalOcean])
def test_go_discover_spec_for_digitalocean(cloud):
    spec = f"provider=digitalocean region=fra1 tag_name=consul api_token={cloud.token} endpoint={cloud.url}"
    assert found(cloud, spec) == numbered(2, 4)


@each([Linode])
def test_go_discover_spec_for_linode(cloud):
    spec = f"provider=linode tag_name=consul region=us-east address_type=private_v4 api_token={cloud.token}"
    assert found(cloud, f"{spec} endpoint={cloud.url}") == numbered(1, 3, 5)


@each([HttpSd])
@pytest.mark.parametrize(
    "name", ["aliyun", "os", "packet", "scaleway", "softlayer", "tencentcloud", "triton", "vsphere"]
)
def test_other_go_discover_providers_point_to_exec(cloud, name):
    message = failure(cloud, f"provider={name} tag_value=consul password={cloud.token}", code=64)
    assert name in message and "provider=exec" in message


@each([Azure])
def test_azure_credentials_from_the_environment(cloud, isolated, tmp_path):
    sign_in = isolated(SignIn(cloud, tmp_path))
    arm = {"TENANT_ID": TENANT, "CLIENT_ID": CLIENT, "CLIENT_SECRET": sign_in.secret, "SUBSCRIPTION_ID": SUBSCRIPTION}
    arm = {f"ARM_{name}": value for name, value in arm.items()}
    assert found(cloud, cloud.spec(subscription_id=None), **arm) == addresses(cloud.expected())
    (tmp_path / "jwt").write_text(sign_in.secret)
    workload = {"TENANT_ID": TENANT, "CLIENT_ID": CLIENT, "FEDERATED_TOKEN_FILE": str(tmp_path / "jwt")}
    assert found(cloud, **{f"AZURE_{name}": value for name, value in workload.items()}) == addresses(cloud.expected())
    assert ["client_assertion" in request.form for request in sign_in.requests] == [False, True]
    assert cloud.requests == cloud.calls


@each([Azure])
def test_azure_hides_a_refused_federated_token(cloud, isolated, tmp_path):
    sign_in = isolated(SignIn(cloud, tmp_path))
    (tmp_path / "jwt").write_text(sign_in.secret)
    sign_in.rotate()
    spec = cloud.spec(tenant_id=TENANT, client_id=CLIENT)
    assert "AADSTS7000215" in failure(cloud, spec, AZURE_FEDERATED_TOKEN_FILE=str(tmp_path / "jwt"))


@each([Azure])
def test_azure_hides_a_refused_identity_header(cloud):
    refusal = {"error": "unauthorized_client", "error_description": f"Wrong header {cloud.env['IDENTITY_HEADER']}"}
    cloud.credentials = lambda request: Reply(refusal, 401)
    assert "managed identity" in failure(cloud)
    assert cloud.requests and not cloud.calls


@pytest.mark.parametrize(
    ("cloud", "variable"), [(Linode, "LINODE_TOKEN"), (Hetzner, "HCLOUD_TOKEN")], indirect=["cloud"]
)
def test_token_from_the_vendors_variable(cloud, variable):
    assert found(cloud, cloud.spec(api_token=None), **{variable: cloud.token}) == addresses(cloud.expected())


@each(STATIC_TOKEN)
def test_token_from_a_variable_or_file(cloud, tmp_path):
    (tmp_path / "token").write_text(cloud.token + "\n")
    for source in ("env:TOKEN", f"file:{tmp_path}/token"):
        assert found(cloud, cloud.spec(**{cloud.token_key: source}), TOKEN=cloud.token) == addresses(cloud.expected())


@each([HttpSd])
def test_http_bodies(cloud):
    groups = [{"targets": ["10.0.0.1:9100", "10.0.0.2"], "labels": {"job": "a"}}, {"targets": ["[2001:db8::1]:80"]}]
    cloud.intercept = lambda request: Reply([*groups, {"targets": None}])
    assert found(cloud, cloud.spec(bearer_token=None)) == ["10.0.0.1:9100", "10.0.0.2:7946", "[2001:db8::1]:80"]
    assert "Authorization" not in cloud.calls[0].headers
    for body in (["10.0.0.1", "10.0.0.2"], b"10.0.0.1\n10.0.0.2\n"):
        cloud.intercept = lambda request, body=body: Reply(body)
        assert found(cloud, cloud.spec(port=8301)) == ["10.0.0.1:8301", "10.0.0.2:8301"]


@each([Azure, UniformScaleSet, FlexibleScaleSet])
def test_azure_reads_the_power_states(cloud):
    instances = discover(cloud)["instances"]
    states = {f"{one.ip}:7946": "running" if one.running else "deallocated" for one in cloud.expected()}
    assert {addr: one["state"] for addr, one in instances.items()} == states
    assert "deallocated" in states.values()


@each([Azure])
def test_azure_ignores_an_interface_without_a_machine(cloud):
    *kept, deleted = cloud.expected()
    attached = cloud.interface

    def interface(machine):
        described = attached(machine)
        if machine is deleted:
            del described["properties"]["virtualMachine"]
        return described

    cloud.interface = interface
    assert found(cloud) == addresses(kept)


@each([Azure, UniformScaleSet])
def test_azure_finds_addresses_without_permission_to_list_vms(cloud):
    cloud.intercept = lambda request: request.path.endswith("/virtualMachines") and cloud.error(403, "Denied")
    result = discover(cloud)
    assert sorted(result["addrs"]) == addresses(cloud.expected())
    assert "virtualMachines/read" in "".join(result["warnings"])


@each([UniformScaleSet, FlexibleScaleSet])
def test_azure_names_a_missing_scale_set(cloud):
    assert "mistyped" in failure(cloud, cloud.spec(vm_scale_set="mistyped"))


@each([Gce])
def test_gce_reports_unreachable_zones(cloud):
    cloud.unreachable = ["asia-east1-a"]
    assert "asia-east1-a" in run(cloud, "discover", cloud.spec()).stderr


@each(PROVIDERS, in_ci=[Azure, HttpSd])
def test_throttling(cloud):
    cloud.intercept = lambda request: cloud.throttled()
    assert "is throttling requests" in failure(cloud)
    assert len(cloud.calls) == 1


@each(PROVIDERS)
@pytest.mark.parametrize("status", [pytest.param(401, marks=pytest.mark.nightly), 403])
def test_refused_credentials_name_the_permission_and_not_the_token(cloud, status):
    cloud.intercept = lambda request: cloud.error(status, f"Refused {request.token} today")
    message = failure(cloud)
    assert cloud.permission in message and "throttling" not in message
    assert cloud.calls[0].token == cloud.token


@each(PROVIDERS, in_ci=[Azure, HttpSd])
def test_echoed_token_is_masked(cloud):
    # The padding moves the token across the lengths at which a message may be cut.
    padded = [cloud.error(400, f"{'x ' * pad}{cloud.token * 3}") for pad in (0, 80, 130)]
    wrong_type = dict.fromkeys(("items", "value", "droplets", "data", "servers"), cloud.token)
    for reply in (*padded, Reply(wrong_type), Reply(cloud.token.encode() + b"!")):
        cloud.intercept = lambda request, reply=reply: reply
        assert cloud.token[:12] not in failure(cloud)


@each([HttpSd])
def test_token_in_a_shortened_entry_is_masked(cloud):
    # A warning quotes only the first 64 characters of an invalid entry.
    token = cloud.token * 3
    spec = cloud.spec(bearer_token=token)
    for entry in (token, f"{'x' * 40}={token}"):
        cloud.intercept = lambda request, entry=entry: Reply([entry])
        assert token[:12] not in failure(cloud, spec)

        cloud.intercept = lambda request, entry=entry: Reply([entry, "10.0.0.1"])
        (warning,) = discover(cloud, spec)["warnings"]
        assert "<redacted>" in warning and token[:12] not in warning


@each([HttpSd])
@pytest.mark.parametrize("token", ["id=Hush1,key=Hush2", "Hush1!x#Hush2", "Hush1.Hush2.Hush3.Hush4", "Hush1"])
def test_echoed_token_is_neither_split_nor_looked_up(cloud, token):
    cloud.intercept = lambda request: Reply(f"10.0.0.1\nAuthorization: Bearer {token}\n".encode())

    warnings = " ".join(discover(cloud, cloud.spec(bearer_token=token))["warnings"])

    assert "hush" not in warnings.lower()
    assert "line 2: `<redacted>`" in warnings


@each([HttpSd])
def test_short_token_may_be_part_of_an_address(cloud):
    cloud.intercept = lambda request: Reply(["10.0.0.1:29871"])

    assert found(cloud, cloud.spec(bearer_token="29871", port=7946)) == ["10.0.0.1:7946"]


@each(PROVIDERS, in_ci=[Azure, HttpSd])
def test_malformed_replies_fail_the_poll(cloud):
    replies = [
        Reply(b"<html><body>Sign in to this network</body></html>"),
        Reply(b'[{"targets": ["10.0.0.1"'),
        Reply(b"\xff\xfe\x00"),
        Reply(b"[" * 100_000),
        Reply(dict.fromkeys(("items", "value", "droplets", "data", "servers"), 7)),
        Reply(b"[]", headers={"Content-Length": 100}),
    ]
    for reply in replies:
        cloud.intercept = lambda request, reply=reply: reply
        message = failure(cloud)
        assert cloud.provider in message and len(message) < 1000 and message.count("\n") == 1, message


@each(PAGED)
def test_failed_page_fails_the_poll(cloud):
    cloud.intercept = lambda request: request.query.get(cloud.page_key) == "2" and cloud.error(500, "Backend is down")
    assert "Backend is down" in failure(cloud)


@each([Linode])
def test_linode_failed_address_lookup_fails_the_poll(cloud):
    cloud.intercept = lambda request: request.path.endswith("/1003/ips") and cloud.error(500, "Backend is down")
    assert "Backend is down" in failure(cloud)


@each(PAGED, in_ci=[Gce])
def test_endless_paging_fails_the_poll(cloud, record_property):
    cloud.endless = True
    assert "pages" in failure(cloud)
    record_property("requests", len(cloud.calls))


@each([Azure, DigitalOcean])
def test_next_link_to_another_origin_is_refused(cloud, isolated):
    other = isolated(Server(cloud.dispatch))
    # The second origin starts with the text of the real one.
    for origin in (other.url, f"{cloud.url}@{other.address}"):
        cloud.link_origin = origin
        assert "another origin" in failure(cloud)
    assert not other.requests


@each(PROVIDERS, in_ci=[Azure, HttpSd])
def test_redirect_is_not_followed(cloud, isolated):
    other = isolated(Server(lambda request: Reply([])))
    cloud.intercept = lambda request: Reply(b"", 307, {"Location": other.url + request.path})
    assert "307" in failure(cloud)
    assert not other.requests
