"""Clients that are generated from /openapi.json with the documented commands, run against an agent with a token."""

import re
import shutil
import sys
from pathlib import Path

import pytest
from cluster import documented
from hosts import eventually, shell

GENERATE_PYTHON, GENERATE_TYPESCRIPT = documented("docs/reference/api.md", "## Generated clients").splitlines()
NPM_PACKAGES = "openapi-typescript@7.13.0 openapi-fetch@0.17.0 typescript@5.9.3"
CLIENTS = Path(__file__).parent / "openapi"


def start_agent(new_cluster):
    cluster = new_cluster("etcd", "system")
    cluster.kind.secret = "token-of-the-generated-clients"
    cluster.agent_flags = "--http-token-file /etc/chronik-agent/secret --encrypt-key-file /etc/chronik-agent/key"
    host = cluster.add_host("chronik-agent --bootstrap-expect 1 --endpoint raft=:5000 --tag zone=a").start()
    eventually(lambda: host.api("/v1/bootstrap?look=true")["decision"] == "bootstrap")
    return host


def objects(value):
    """Yields every object in a JSON value."""
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from objects(item)


def test_document_describes_parameters_and_avoids_what_generators_mishandle(new_cluster):
    document = start_agent(new_cluster).api("/openapi.json")
    assert document["components"]["securitySchemes"]["bearer"]["scheme"] == "bearer"
    assert document["security"] == [{}, {"bearer": []}]
    for path, operations in document["paths"].items():
        for parameters in (operation["parameters"] for operation in operations.values()):
            assert [it["name"] for it in parameters if it["in"] == "path"] == re.findall(r"{(\w+)}", path)
            assert all(it["description"] and it["schema"].keys() & {"type", "$ref"} for it in parameters), path
    for node in objects(document):
        alternatives = node.get("oneOf", []) + node.get("anyOf", [])
        schemas = [node.get("schema"), node.get("items"), *node.get("properties", {}).values(), *alternatives]
        assert True not in schemas, node
        assert not any("const" in alternative for alternative in alternatives), node
        assert node.get("format") != "uuid", node


@pytest.mark.nightly
def test_generated_python_client(new_cluster):
    host = start_agent(new_cluster)
    host.env["PATH"] = f"{Path(sys.executable).parent}:{host.env['PATH']}"
    # The generator only warns when it leaves out a route or a schema.
    host.check(f"{GENERATE_PYTHON} --fail-on-warning")
    host.check(f"PYTHONPATH=chronik-agent-client python {CLIENTS}/client.py")


@pytest.mark.nightly
@pytest.mark.skipif(not shutil.which("npm"), reason="NOT TESTED: npm is not installed")
def test_generated_typescript_client(new_cluster, tmp_path):
    shell(f"npm install --ignore-scripts --prefix {tmp_path} {NPM_PACKAGES}")
    shutil.copy(CLIENTS / "client.mts", tmp_path)
    host = start_agent(new_cluster)
    host.env["PATH"] += f":{tmp_path}/node_modules/.bin:{Path(shutil.which('node')).parent}"
    host.check(f"cd {tmp_path} && {GENERATE_TYPESCRIPT}")
    host.check(f"cd {tmp_path} && tsc --strict --module nodenext client.mts && node client.mjs")
