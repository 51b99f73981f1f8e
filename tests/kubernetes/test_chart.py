"""What the chart renders. These tests start no pods."""

import json
import os

import pytest
import yaml
from commands import attempt, run
from release import CHART


def render(values, name="etcd"):
    return attempt("helm", "template", name, CHART, "--kube-version=1.34.0", "--values=-", stdin=json.dumps(values))


def objects(values, name="etcd"):
    result = render(values, name)
    assert result.returncode == 0, result.stderr
    return {one["kind"]: one for one in yaml.safe_load_all(result.stdout) if one}


def test_generated_files_are_current():
    run("deploy/kubernetes/generate", "--check")


def test_chart_has_the_agents_version():
    version = run(os.environ["CHRONIK_AGENT"], "--version").split()[1]
    assert yaml.safe_load(run("helm", "show", "chart", CHART))["appVersion"] == version


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"replica": 3}, "replica"),
        ({"replicas": 4}, "replicas"),
        ({"replicas": 1}, "install with replicas=3"),
        ({"bootstrapExpect": 1}, "bootstrapExpect"),
        ({"preset": "none"}, "server.kind is not set"),
        ({"preset": "chronik", "tls": {"existingSecret": "tls"}}, 'not supported with preset "chronik"'),
    ],
)
def test_invalid_values_are_named(values, message):
    result = render(values)
    assert result.returncode != 0 and message in result.stderr, result.stderr


@pytest.mark.parametrize("text", ["true", "0440", "1e3", "a: b # c", "'\"}]\n---\n{{ .Release.Name }}"])
def test_values_stay_text(text):
    env = [{"name": "TEXT", "value": text}]
    values = {
        "server": {"extraArgs": [text], "env": env, "image": text},
        "agent": {"env": env, "image": text},
        "podAnnotations": {"text": text},
        "gossip": {"existingSecret": text},
    }
    # Read back by kubectl, whose YAML dialect is the one that matters.
    manifest = render(values, "true").stdout
    statefulset = next(part for part in manifest.split("\n---\n") if "\nkind: StatefulSet" in part)
    parsed = json.loads(
        run("kubectl", "annotate", "--local", "--filename=-", "--output=json", "a=b", stdin=statefulset)
    )
    assert parsed["spec"]["serviceName"] == "true"
    template = parsed["spec"]["template"]
    (server,), (_, agent) = template["spec"]["containers"], template["spec"]["initContainers"]
    assert (
        server["command"][-1]
        == server["image"]
        == agent["image"]
        == template["metadata"]["annotations"]["text"]
        == text
    )
    assert server["env"][-1] == agent["env"][-1] == env[0]


def test_empty_client_list_admits_nobody():
    rules = objects({"networkPolicy": {"enabled": True, "clients": []}})["NetworkPolicy"]["spec"]["ingress"]
    assert [rule.get("ports") for rule in rules] == [None, [{"port": 7948}]]


def test_monitoring_matches_the_pods():
    found = objects({"monitoring": {"podMonitor": True, "alerts": True}})
    agent = found["StatefulSet"]["spec"]["template"]["spec"]["initContainers"][1]
    assert found["PodMonitor"]["spec"]["podMetricsEndpoints"][0]["port"] == agent["ports"][0]["name"]
    rules = json.dumps(found["PrometheusRule"]["spec"]["groups"])
    assert "ChronikAgentQuorumLost" in rules and "systemctl" not in rules
    assert "ChronikAgentWritesFailing" in rules


@pytest.mark.parametrize("preset", ["etcd", "chronik"])
def test_api_server_accepts_the_preset(node, preset):
    run("kubectl", "create", "namespace", f"dry-{preset}")
    run("kubectl", "label", "namespace", f"dry-{preset}", "pod-security.kubernetes.io/warn=restricted")
    manifest = render({"preset": preset, "networkPolicy": {"enabled": True}}, preset).stdout
    flags = (f"--namespace=dry-{preset}", "--dry-run=server", "--warnings-as-errors")
    run("kubectl", "create", *flags, "--filename=-", stdin=manifest)
