"""provider=k8s against a real API server."""

import os
import re
import subprocess
import urllib.request

import pytest
from commands import attempt, eventually, run

pytestmark = pytest.mark.nightly


def discover(release, kubeconfig, more=""):
    spec = f'provider=k8s kubeconfig={kubeconfig} namespace={release.namespace} label_selector="app=etcd" {more}'
    return attempt(os.environ["CHRONIK_AGENT"], "discover", spec)


def test_discover_through_kubeconfig(installed):
    def found(more=""):
        result = discover(installed, installed.node.kubeconfig, more)
        assert result.returncode == 0, result.stderr
        return {line.split(":")[0] for line in result.stdout.splitlines()}

    assert found() == {installed.address(n) for n in range(3)}
    assert found('field_selector="metadata.name=etcd-1"') == {installed.address(1)}


def test_missing_verb_is_named(etcd):
    run("kubectl", "create", "serviceaccount", "stranger")
    kubeconfig = etcd.node.write_kubeconfig("stranger", run("kubectl", "create", "token", "stranger").strip())
    refused = discover(etcd, kubeconfig)
    assert refused.returncode == 4 and "verb `list` on `pods`" in refused.stderr, refused

    manifest = run(
        "helm", "template", "etcd", "deploy/helm/chronik-agent", "--set=auth.enabled=false", "--dry-run=server"
    )
    run("kubectl", "apply", "--filename=-", stdin=manifest.replace("verbs: [list, watch]", "verbs: [list]"))
    eventually("the missing verb", lambda: "verb `watch` on `pods`" in etcd.log(0))


def test_rotated_token_is_used(installed, tmp_path):
    token, api = tmp_path / "token", f"--http=unix:{tmp_path}/api"
    run("kubectl", "create", "serviceaccount", "stranger")
    token.write_text(run("kubectl", "create", "token", "stranger").strip())
    kubeconfig = installed.node.write_kubeconfig("rotating", token)
    spec = f"provider=k8s kubeconfig={kubeconfig} namespace={installed.namespace} port=1"
    agent = os.environ["CHRONIK_AGENT"]
    flags = [api, f"--state-dir={tmp_path}/state", "--bind=0.0.0.0:17946", "--role=observer", f"--retry-join={spec}"]
    with subprocess.Popen([agent, *flags]) as process:
        try:
            eventually("the refusal", lambda: "verb `list` on `pods`" in attempt(agent, "discovery", api).stdout)
            account = installed.pods()["etcd-0"]["spec"]["serviceAccountName"]
            token.write_text(run("kubectl", "create", "token", account).strip())
            eventually("the pods", lambda: installed.address(2) in attempt(agent, "discovery", api).stdout)
        finally:
            process.terminate()


def test_api_server_outage(installed):
    addresses = [installed.address(n) for n in range(3)]

    def metrics(address):
        with urllib.request.urlopen(f"http://{address}:7948/metrics", timeout=5) as response:
            return response.read().decode()

    def provider_fails(address):
        return bool(re.search(r"^chronik_agent_provider_failures\S* [1-9]", metrics(address), re.MULTILINE))

    with installed.step("stop and start the API server", 3):
        installed.node.stop_api_server()
        try:
            eventually("the provider to fail", lambda: all(map(provider_fails, addresses)))
            written = len(installed.acknowledged)
            eventually("more writes", lambda: len(installed.acknowledged) > written + 200)
            assert all("\nchronik_agent_voters_alive 3\n" in metrics(address) for address in addresses)
        finally:
            installed.node.start_api_server()
    with installed.step("scale 3 to 5 after the outage", 5):
        installed.scale(5)
    eventually("the provider to recover", lambda: not any(map(provider_fails, addresses)))
    eventually("the new pod in the provider's list", lambda: installed.address(4) in installed.agent(0, "discovery"))
    assert all(
        one["restartCount"] == 0 for pod in installed.pods().values() for one in pod["status"]["initContainerStatuses"]
    )
