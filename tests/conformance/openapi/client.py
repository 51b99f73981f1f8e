"""Bootstraps a cluster of one through the generated Python client, and reads every route."""

import importlib
import inspect
import pkgutil

from chronik_agent_client import AuthenticatedClient, Client, models
from chronik_agent_client.api import default
from chronik_agent_client.api.default import get_v1_members, put_v1_bootstrap_established, put_v1_server

URL = "http://127.0.0.1:7947"
client = AuthenticatedClient(URL, token="token-of-the-generated-clients")

server = models.ServerRequest(server_id="s1", has_state=False)
assert put_v1_server.sync(client=Client(URL), body=server).status == 401
decision = put_v1_server.sync(client=client, body=server, launcher=False)
assert decision.decision is models.DecisionName.BOOTSTRAP, decision
server.has_state, server.cluster_id = True, decision.cluster_id
assert put_v1_server.sync(client=client, body=server).cluster_id == decision.cluster_id
voters = [models.VoterRequest(id=founder.id) for founder in decision.founders]
report = models.EstablishedRequest(cluster_id=decision.cluster_id, config_index=1, voters=voters)
assert put_v1_bootstrap_established.sync(client=client, body=report).established

members = get_v1_members.sync(client=client, status=list(models.MemberStatus), tag=["zone=a"])
assert [member.name for member in members.members] == ["host-1"]
assert get_v1_members.sync(client=client, role=[models.Role.OBSERVER], index=members.index, wait="10ms").members == []

for module in pkgutil.iter_modules(default.__path__):
    call = importlib.import_module(f"{default.__name__}.{module.name}").sync_detailed
    has_path_parameter = next(iter(inspect.signature(call).parameters)) != "client"
    # The event stream never ends.
    if module.name.startswith("get_") and module.name != "get_v1_events" and not has_path_parameter:
        assert call(client=client).parsed is not None, module.name
