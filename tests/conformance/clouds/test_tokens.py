"""A running agent follows rotated and expired credentials, and never shows them."""

import json

import pytest
from hosts import eventually

from .azure import CLIENT, TENANT, Azure, SignIn
from .double import Machine
from .gce import Gce
from .harness import PROVIDERS, Agent, addresses, assert_no_secret, each

pytestmark = pytest.mark.nightly
pytest_plugins = ["clouds.harness"]


@pytest.fixture
def start(cloud, isolated, tmp_path):
    """Returns a function that starts an agent and waits for its first poll. Its seed never answers, so polls go on."""

    def start(spec):
        cloud.machines = [Machine(2, "127.0.1.2")]
        agent = isolated(Agent(tmp_path, "agent", "127.0.1.1", [spec], cloud.env, log_level="trace"))
        eventually(lambda: assert_current(cloud, agent))
        return agent

    return start


def provider(agent):
    return agent.api("/v1/discovery")["providers"][0]


def assert_current(cloud, agent):
    state = provider(agent)
    assert (sorted(state["addrs"]), state["error"]) == (addresses(cloud.machines), None)


def assert_follows(cloud, agent):
    """Asserts that the agent finds a new machine with the cloud's current token, and has shown no secret."""
    cloud.machines.append(Machine(3, "127.0.1.3"))
    eventually(lambda: assert_current(cloud, agent))
    assert cloud.calls[-1].token == cloud.token
    views = [agent.api(f"/v1/{view}") for view in ("discovery", "config", "self", "status")]
    assert_no_secret(cloud, agent.log() + json.dumps(views))


@each(PROVIDERS)
def test_new_token_is_used_without_a_restart(cloud, start, tmp_path):
    file = tmp_path / "token"
    file.write_text(cloud.token)
    cloud.lifetime = 5
    agent = start(cloud.spec(**({cloud.token_key: f"file:{file}"} if cloud.token_key else {})))
    cloud.rotate()
    file.write_text(cloud.token)
    assert_follows(cloud, agent)


@each([Gce, Azure])
def test_valid_token_is_reused(cloud, start):
    assert_follows(cloud, start(cloud.spec()))
    assert sum(request.path.endswith("/token") for request in cloud.requests) == 1


@each([Azure])
def test_azure_client_secret_is_rotated(cloud, isolated, start, tmp_path):
    sign_in, file = isolated(SignIn(cloud, tmp_path)), tmp_path / "secret"
    file.write_text(sign_in.secret)
    cloud.lifetime = 5
    agent = start(cloud.spec(tenant_id=TENANT, client_id=CLIENT, secret_access_key=f"file:{file}"))
    cloud.rotate()
    sign_in.rotate()
    file.write_text(sign_in.secret)
    assert_follows(cloud, agent)


@each([Gce])
def test_failed_poll_keeps_the_seeds_and_hides_the_token(cloud, start):
    agent = start(cloud.spec())
    cloud.intercept = lambda request: cloud.error(500, f"Cannot verify {request.token}")
    eventually(lambda: "Cannot verify" in json.dumps(provider(agent)["error"]))
    assert provider(agent)["addrs"] == addresses(cloud.machines)
    assert_no_secret(cloud, json.dumps(provider(agent)))
    cloud.intercept = lambda request: None
    assert_follows(cloud, agent)
