"""What the chart renders. These tests start no pods."""

import json
import os
import re
import shutil
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import yaml
from commands import REPO, attempt, run
from images import chronik_version_in_guide
from release import CHART

CHRONIK = "ghcr.io/lspecian/chronik-stream"


# What the chart needs without access to a cluster.
OFFLINE = {"gossip": {"existingSecret": "key"}, "auth": {"enabled": False}}
ADMIN_KEY = {"existingSecret": "admin"}


def render(values, name="etcd", chart=CHART, namespace="default", defaults=OFFLINE):
    return attempt(
        "helm",
        "template",
        name,
        chart,
        f"--namespace={namespace}",
        "--kube-version=1.34.0",
        "--values=-",
        stdin=json.dumps(defaults | values),
    )


def objects(values, **options):
    result = render(values, **options)
    assert result.returncode == 0, result.stderr
    return {one["kind"]: one for one in yaml.safe_load_all(result.stdout) if one}


def pod_of(values):
    return objects(values)["StatefulSet"]["spec"]["template"]["spec"]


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
        ({"replicas": 3, "bootstrapExpect": 5}, "install with replicas=5"),
        ({"nameOverride": "A"}, "set fullnameOverride"),
        ({"gossip": {}}, "set gossip.existingSecret"),
        ({"auth": {}}, "set auth.enabled=true and server.existingSecret for a new cluster"),
        ({"preset": "chronik-2.23.11"}, "set server.existingSecret"),
        ({"preset": "chronik-2.23.11", "auth": {"enabled": True}}, "auth.enabled is not supported"),
        ({"snapshots": {"schedule": "@daily"}}, "snapshots.existingClaim"),
        ({"backup": {"autoRecover": True}}, "backup.autoRecover needs a store"),
        ({"backup": {"url": "s3://b", "existingClaim": "b"}}, "both set"),
        ({"backup": {"url": "s3://b", "interval": "5"}}, "interval"),
        (
            {"etcd": {"autoCompactionRetention": "1h"}, "server": {"extraArgs": ["--auto-compaction-mode=revision"]}},
            "already configures",
        ),
        ({"backup": {"restoreFrom": "s3://a"}}, "backup.restoreFrom needs a store"),
        ({"backup": {"url": "s3://a", "restoreFrom": "s3://a/"}}, "give the release a new store"),
        (
            {"preset": "chronik-2.23.11", "backup": {"url": "s3://b", "restoreFrom": "s3://a"}},
            "restoreFrom is not supported",
        ),
        ({"auth": {"enabled": True}}, "set server.existingSecret"),
        ({"server": {"generateSecret": True}}, "set server.existingSecret"),
        ({"tls": {"auto": True}}, "set tls.existingCaSecret"),
        ({"tls": {"existingCaSecret": "ca"}}, "tls.existingCaSecret needs tls.auto"),
        ({"tls": {"auto": True, "existingCaSecret": "ca", "existingSecret": "tls"}}, "exclude each other"),
        ({"preset": "chronik-2.23.11", "tls": {"auto": True}}, "tls.auto is not supported"),
        ({"backup": {"existingKeySecret": "key"}}, "backup.existingKeySecret needs a store"),
        ({"preset": "chronik-latest"}, "preset"),
        ({"preset": "chronik-2.20"}, "preset"),
        (
            {"preset": "chronik-2.23.11", "backup": {"url": "s3://b", "autoRecover": True}},
            "autoRecover is not supported",
        ),
        ({"bootstrapExpect": 1}, "bootstrapExpect"),
        ({"preset": "none"}, "server.kind is not set"),
        (
            {"preset": "chronik-2.23.11", "tls": {"existingSecret": "tls"}},
            'not supported with preset "chronik-2.23.11"',
        ),
    ],
)
def test_invalid_values_are_named(values, message):
    result = render(values)
    assert result.returncode != 0 and message in result.stderr, result.stderr


def test_server_gets_the_ca_but_not_the_backup_key():
    tls = {"auto": True, "existingCaSecret": "ca", "names": ["*.example.com"], "lifetime": "1h"}
    pod = pod_of({"tls": tls, "backup": {"url": "s3://b", "existingKeySecret": "key"}})
    (server,), (_, agent) = pod["containers"], pod["initContainers"]
    flags = {"--tls-name=*.example.com", "--tls-lifetime=1h", "--backup-key-file=/etc/backup-key/backup.key"}
    assert flags <= set(agent["args"])
    for container, expected in ((server, {"agent-ca"}), (agent, {"agent-ca", "agent-backup-key"})):
        assert {it["name"] for it in container["volumeMounts"]} & {"agent-ca", "agent-backup-key"} == expected
    assert {"name": "ETCDCTL_KEY", "value": "/var/lib/etcd/data/.chronik-tls.key"} in server["env"]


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
    (server,) = found["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    assert found["PodMonitor"]["spec"]["podMetricsEndpoints"][1]["port"] == server["ports"][1]["name"]
    assert f"--listen-metrics-urls=http://0.0.0.0:{server['ports'][1]['containerPort']}" in server["command"]
    rules = json.dumps(found["PrometheusRule"]["spec"]["groups"])
    assert "ChronikAgentQuorumLost" in rules and "systemctl" not in rules
    assert "ChronikAgentWritesFailing" in rules


@pytest.mark.parametrize("preset", ["etcd", "chronik-2.23.11"])
def test_api_server_accepts_the_preset(node, preset):
    name = preset.split("-")[0]
    run("kubectl", "create", "namespace", f"dry-{name}")
    run("kubectl", "label", "namespace", f"dry-{name}", "pod-security.kubernetes.io/warn=restricted")
    manifest = render({"preset": preset, "server": ADMIN_KEY, "networkPolicy": {"enabled": True}}, name).stdout
    flags = (f"--namespace=dry-{name}", "--dry-run=server", "--warnings-as-errors")
    run("kubectl", "create", *flags, "--filename=-", stdin=manifest)


def test_upgrade_keeps_immutable_fields_and_selects_the_old_pods(released_chart):
    values = {"networkPolicy": {"enabled": True}, "monitoring": {"podMonitor": True}}
    old = objects(values, chart=released_chart, defaults={})["StatefulSet"]["spec"]
    new = objects({**values, "commonLabels": {"team": "a"}, "podLabels": {"app": "other"}})
    for field in ("selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"):
        assert new["StatefulSet"]["spec"][field] == old[field]
    labels = old["template"]["metadata"]["labels"]
    assert new["StatefulSet"]["spec"]["template"]["metadata"]["labels"] == {**labels, "team": "a"}
    assert new["Service"]["spec"]["selector"] == new["NetworkPolicy"]["spec"]["podSelector"]["matchLabels"] == labels
    for kind in ("PodDisruptionBudget", "PodMonitor"):
        assert new[kind]["spec"]["selector"]["matchLabels"] == labels
    assert "compaction" not in str(new)


def test_released_defaults_are_enough(released_chart, tmp_path):
    """They replace the current ones in `helm upgrade --reuse-values`."""
    chart = shutil.copytree(REPO / CHART, tmp_path / "chart")
    shutil.copy(released_chart / "values.yaml", chart)
    values = {"agent": {"image": "a"}, "gossip": {"existingSecret": "key"}, "networkPolicy": {"enabled": True}}
    assert objects(values, chart=chart) == objects(values)


@pytest.mark.parametrize(
    ("image", "registry", "expected"),
    [
        ({"tag": "v1"}, "", "quay.io/coreos/etcd:v1"),
        ({"tag": "v1"}, "mirror:5000", "mirror:5000/coreos/etcd:v1"),
        ({"registry": "r.test", "repository": "a/b", "tag": "v1", "digest": "sha256:0"}, "", "r.test/a/b:v1@sha256:0"),
        ("r.test/etcd:v1", "mirror", "r.test/etcd:v1"),
    ],
)
def test_image_names(image, registry, expected):
    pod = pod_of({"server": {"image": image}, "agent": {"image": {"tag": "v2"}}, "global": {"imageRegistry": registry}})
    assert pod["containers"][0]["image"] == expected
    assert {one["image"] for one in pod["initContainers"]} == {f"{registry or 'localhost'}/chronik-agent:v2"}


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({"preset": "chronik-2.12.0"}, f"{CHRONIK}:2.12.0"),
        ({"preset": "chronik-2.20.7"}, f"{CHRONIK}:2.20.7"),
        ({"preset": "chronik-2.23.11"}, f"{CHRONIK}:2.23.11"),
        ({"preset": "chronik-2.20.7", "server": {"image": {"repository": "r.test/chronik"}}}, "r.test/chronik:2.20.7"),
        ({"preset": "chronik-2.23.11", "server": {"image": "r.test/chronik:own"}}, "r.test/chronik:own"),
        ({"preset": "chronik-3.0.1", "global": {"imageRegistry": "r.test"}}, "r.test/lspecian/chronik-stream:3.0.1"),
        ({"preset": "chronik-2.23.11", "server": {"image": {"tag": "own"}}}, f"{CHRONIK}:own"),
    ],
)
def test_values_alone_decide_chroniks_version(values, expected):
    """So it is the same after `helm uninstall`, and with tools that cannot read the cluster."""
    server = values.get("server", {}) | ADMIN_KEY
    assert pod_of(values | {"server": server})["containers"][0]["image"] == expected


def test_presets_of_chronik_differ_only_in_the_image():
    version = chronik_version_in_guide()
    old, current = (pod_of({"preset": f"chronik-{it}", "server": ADMIN_KEY}) for it in ("2.12.0", version))
    old["containers"][0]["image"] = f"{CHRONIK}:{version}"
    assert current == old


@pytest.mark.parametrize(
    "values",
    [
        {"preset": "chronik"},
        {"preset": "chronik", "patchOnly": True},
        {"preset": "chronik", "server": {"image": "r.test/chronik:own"}},
        {"preset": "chronik-2.9.0"},
        {"preset": "chronik-2.10.4"},
        {"preset": "chronik-2.11.9"},
        {"preset": "chronik-2.23.11", "server": {"image": {"tag": "v2.10.4"}}},
    ],
)
def test_old_chronik_is_refused_with_the_way_out(values):
    result = render(values | {"server": values.get("server", {}) | ADMIN_KEY})
    assert result.returncode != 0 and not result.stdout
    for advice in ("keep the chart of 0.10.0", '"Move to a new cluster"', "set preset=chronik-2.23.11"):
        assert advice in result.stderr


@pytest.mark.parametrize("values", [{}, {"preset": "chronik-2.23.11", "server": ADMIN_KEY}])
def test_every_preset_probes_only_its_pod_and_leaves_the_stop_to_exec(values):
    (server,) = pod_of(values)["containers"]
    agent, subcommand = server["command"][:2]
    assert subcommand == "exec"
    assert server["readinessProbe"]["exec"]["command"] == [agent, "health", "--for", "ready"]
    assert server["lifecycle"] == {
        "preStop": {"exec": {"command": [agent, "leave", "--if-scaled-down", "--timeout", "90s"]}}
    }


KINDS = {
    "v1": ("ConfigMap", "PersistentVolumeClaim", "Secret", "Service", "ServiceAccount"),
    "apps/v1": ("StatefulSet",),
    "networking.k8s.io/v1": ("NetworkPolicy",),
    "policy/v1": ("PodDisruptionBudget",),
    "rbac.authorization.k8s.io/v1": ("Role", "RoleBinding"),
}


def stub(kind, name):
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}}


EARLIER_ACCOUNT = stub("ServiceAccount", "etcd-agent")
VOLUME = stub("PersistentVolumeClaim", "data-etcd-0")


class ApiServer(BaseHTTPRequestHandler):
    """Serves the server's `objects` by name, and as much discovery as Helm needs."""

    def reply(self, path):
        groups = [(name.removesuffix("/v1"), {"groupVersion": name, "version": "v1"}) for name in KINDS]
        fixed = {
            "/version": {"major": "1", "minor": self.server.minor, "gitVersion": f"v1.{self.server.minor}.0"},
            "/api": {"versions": ["v1"]},
            "/apis": {"groups": [{"name": name, "versions": [it], "preferredVersion": it} for name, it in groups[1:]]},
        }
        if kinds := KINDS.get(version := re.sub("^/apis?/", "", path)):
            resources = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True} for kind in kinds]
            return {"groupVersion": version, "resources": resources}
        if path.endswith("/statefulsets"):
            return {"apiVersion": "apps/v1", "kind": "StatefulSetList", "items": []}
        return fixed.get(path) or self.server.objects.get("/".join(path.split("/")[-2:]))

    def do_GET(self):
        body = self.reply(self.path.split("?")[0])
        self.send_response(200 if body else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode() if body else b"")

    def log_message(self, *_):
        pass


@pytest.fixture
def connected(tmp_path):
    """Returns a function that renders the chart with access to a cluster in which the given objects exist."""
    with ThreadingHTTPServer(("127.0.0.1", 0), ApiServer) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        (tmp_path / "config").touch(0o600)
        flags = [f"--kubeconfig={tmp_path}/config", f"--kube-apiserver=http://127.0.0.1:{server.server_port}"]
        flags += ["--namespace=default", "--is-upgrade", "--dry-run=server", "--disable-openapi-validation"]

        def connected(existing, *values, chart=CHART, minor="34"):
            server.minor = minor
            existing = [*existing, stub("ServiceAccount", "default")]
            server.objects = {f"{one['kind'].lower()}s/{one['metadata']['name']}": one for one in existing}
            manifest = run("helm", "template", "etcd", chart, *(f"--set={it}" for it in values), *flags)
            return {one["kind"]: one for one in yaml.safe_load_all(manifest) if one}

        yield connected
        server.shutdown()


@pytest.mark.parametrize(
    ("presets", "version"),
    [
        (["chronik-2.20.7", "chronik-2.20.7"], "2.20.7"),
        (["chronik-2.20.7", "chronik", "chronik"], "2.20.7"),
        (["chronik-2.23.10", "chronik-2.23.11", "chronik"], "2.23.11"),
    ],
)
def test_upgrade_without_reused_values_keeps_chroniks_version(connected, presets, version):
    release = {"ServiceAccount": EARLIER_ACCOUNT}
    for preset in presets:
        release = connected([release["ServiceAccount"]], f"preset={preset}")
    assert release["StatefulSet"]["spec"]["template"]["spec"]["containers"][0]["image"] == f"{CHRONIK}:{version}"


def running_chronik(version, probe=""):
    container = {"name": "chronik", "image": f"{CHRONIK}:{version}", "readinessProbe": {"exec": {"command": [probe]}}}
    spec = {"replicas": 3, "template": {"spec": {"containers": [container]}}}
    return stub("StatefulSet", "etcd") | {"apiVersion": "apps/v1", "spec": spec}


@pytest.mark.parametrize(
    ("existing", "preset"),
    [
        ([], "chronik"),
        ([VOLUME], "chronik"),
        ([EARLIER_ACCOUNT], "chronik"),
        ([EARLIER_ACCOUNT, running_chronik("2.10.4")], "chronik-2.23.11"),
    ],
)
def test_release_that_may_have_old_data_is_refused(connected, existing, preset):
    with pytest.raises(AssertionError, match=r"keep the chart of 0\.10\.0"):
        connected(existing, f"preset={preset}")


def test_pods_with_the_probe_of_the_last_release_are_replaced_one_at_a_time(connected):
    old = running_chronik("2.20.7", '"$0" health --for replicated || "$0" health --for leader')
    partition = "updateStrategy.rollingUpdate.partition"

    def upgrade(running, *values, minor="37"):
        return connected([EARLIER_ACCOUNT, running], "preset=chronik-2.20.7", *values, minor=minor)["StatefulSet"]

    for values in ([], [f"{partition}=1"]):
        with pytest.raises(AssertionError, match=f"upgrade with {partition}=2"):
            upgrade(old, *values)
    assert "updateStrategy" not in upgrade(old, minor="36")["spec"]
    assert upgrade(old, "updateStrategy.type=OnDelete")["spec"]["updateStrategy"] == {"type": "OnDelete"}

    running = old
    for number in (2, 1, 0):
        running = upgrade(running, f"{partition}={number}")
        assert running["spec"]["updateStrategy"] == {"rollingUpdate": {"partition": number}}


def protections(release):
    """Returns whether etcd gets a password, and whether there is a NetworkPolicy."""
    return "--etcd-enable-auth" in str(release["StatefulSet"]), "NetworkPolicy" in release


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ((), (True, True)),
        (("auth.enabled=false",), (False, True)),
        (("networkPolicy.enabled=false",), (True, False)),
        (("tls.existingSecret=tls",), (False, True)),
        (("tls.existingSecret=tls", "tls.clientAuth=false"), (True, True)),
        (("preset=chronik-2.23.11",), (False, True)),
    ],
)
def test_new_release_is_protected_and_stays_so(connected, values, expected):
    installed = connected([], *values)
    assert protections(installed) == expected
    assert protections(connected([installed["ServiceAccount"], VOLUME])) == expected
    # `helm uninstall` leaves the Secrets and the volumes.
    assert protections(connected([installed["Secret"], VOLUME])) == expected


@pytest.mark.parametrize("existing", [[EARLIER_ACCOUNT], [VOLUME, stub("Secret", "etcd-gossip")]])
def test_existing_cluster_keeps_its_clients(connected, existing):
    assert protections(connected(existing)) == (False, False)
    assert protections(connected(existing, "auth.enabled=true", "networkPolicy.enabled=true")) == (True, True)


def test_cluster_that_may_exist_keeps_only_its_client_port_open():
    rules = objects({"preset": "chronik-2.23.11", "server": ADMIN_KEY})["NetworkPolicy"]["spec"]["ingress"]
    assert [rule for rule in rules if "from" not in rule] == [{"ports": [{"port": 9092}]}]
    assert "NetworkPolicy" not in objects({"networkPolicy": {"enabled": False}})


@pytest.mark.parametrize(("key", "name"), [("nameOverride", "shop-db"), ("fullnameOverride", "db")])
def test_names_and_metadata_reach_every_object(key, name):
    values = {key: "db", "commonLabels": {"a": "b"}, "commonAnnotations": {"c": "d"}, "monitoring": {"alerts": True}}
    for one in objects(values, name="shop", namespace="prod").values():
        metadata = one["metadata"]
        assert metadata["name"].startswith(name) and metadata["namespace"] == "prod"
        assert metadata["labels"].items() >= {"a": "b", "app.kubernetes.io/managed-by": "Helm"}.items()
        assert metadata["annotations"]["c"] == "d"


def test_only_the_agent_gets_the_backup_store():
    backup = {"url": "s3://b/p", "interval": "1m", "retention": "2d", "autoRecover": True, "existingSecret": "s3"}
    auth = {"auth": {"enabled": True}, "server": {"existingSecret": "admin"}}
    found = objects({"backup": {**backup, "serviceAccountAnnotations": {"role": "r"}}, **auth})
    assert found["ServiceAccount"]["metadata"]["annotations"].keys() == {"role", "chronik-agent/installation"}
    agent = found["StatefulSet"]["spec"]["template"]["spec"]["initContainers"][1]
    flags = "--etcd-enable-auth --backup=s3://b/p --backup-interval=1m --backup-retention=2d --auto-recover"
    assert agent["args"] == flags.split() and agent["envFrom"] == [{"secretRef": {"name": "s3"}}]
    for values in (backup, {"existingClaim": "backups"}):
        assert pod_of({"backup": values})["containers"] == pod_of({})["containers"]


def test_last_backup_has_time_and_an_agent():
    backup = {"backup": {"url": "s3://b"}}
    for values, seconds in (({}, 120), (backup, 300), ({**backup, "terminationGracePeriodSeconds": 900}, 900)):
        pod = pod_of(values)
        assert (pod["terminationGracePeriodSeconds"], pod["initContainers"][1]["restartPolicy"]) == (seconds, "Always")


def test_agents_may_delete_only_their_own_pods_and_only_with_a_store():
    for values, names in (({}, []), ({"backup": {"url": "s3://b"}}, [["etcd-0", "etcd-1", "etcd-2"]])):
        assert [it["resourceNames"] for it in objects(values)["Role"]["rules"] if "delete" in it["verbs"]] == names


def test_seeds_differ_between_releases_and_survive_upgrades():
    """The backup store recognises a deployment by them."""

    def seeds(values, name="etcd"):
        agent = objects(values, name=name)["StatefulSet"]["spec"]["template"]["spec"]["initContainers"][1]
        return next(one["value"] for one in agent["env"] if one["name"] == "CHRONIK_AGENT_RETRY_JOIN")

    assert len({seeds({}), seeds({}, "drill"), seeds({"nameOverride": "second"})}) == 3
    assert seeds({}) == seeds({"replicas": 5, "commonLabels": {"a": "b"}, "agent": {"image": {"tag": "v2"}}})


def test_cluster_that_may_exist_is_defragmented_only_by_choice():
    assert "--auto-defrag" not in str(pod_of({}))
    assert "--auto-defrag" in str(pod_of({"etcd": {"autoDefrag": True}}))


def test_own_anti_affinity_replaces_the_default():
    own = {"podAntiAffinity": {}}
    assert pod_of({"affinity": own})["affinity"] == own
    assert set(pod_of({"affinity": {"nodeAffinity": {}}})["affinity"]) == {"nodeAffinity", "podAntiAffinity"}


def test_default_needs_no_cluster_role():
    assert "ClusterRole" not in objects({})


def test_one_replica_bootstraps_without_seeds():
    env = {one["name"]: one.get("value") for one in pod_of({"replicas": 1})["initContainers"][1]["env"]}
    assert env["CHRONIK_AGENT_BOOTSTRAP_EXPECT"] == "1" and "CHRONIK_AGENT_RETRY_JOIN" not in env


def test_optional_values_are_applied(node):
    mount, probe = {"name": "extra", "mountPath": "/extra"}, {"tcpSocket": {"port": 2379}}
    values = {
        "server": {
            "extraVolumeMounts": [mount],
            "resources": {"limits": {"memory": "128Mi"}},
            "readinessProbe": {"periodSeconds": 7},
            "livenessProbe": probe,
            "existingSecret": "admin",
        },
        "agent": {"extraVolumeMounts": [mount]},
        "extraVolumes": [{"name": "extra", "emptyDir": {}}],
        "extraContainers": [{"name": "extra", "image": "extra"}],
        "containerSecurityContext": {"readOnlyRootFilesystem": False},
        "imagePullPolicy": "Never",
        "global": {"imagePullSecrets": ["pull"]},
        "etcd": {"autoCompactionRetention": "30m"},
        "service": {"type": "NodePort", "annotations": {"a": "b"}},
        "storage": {"enabled": False, "retentionPolicy": {"whenDeleted": "Delete"}},
        "updateStrategy": {"type": "OnDelete"},
        "spread": {"nodes": "DoNotSchedule", "minDomains": 3},
        "snapshots": {"schedule": "@daily", "existingClaim": "snapshots"},
        "tls": {"existingSecret": "tls"},
        "auth": {"enabled": True},
        "rbac": {"readNodes": True},
        "networkPolicy": {"enabled": True},
    }
    found = objects(values)
    run("kubectl", "create", "--namespace=default", "--dry-run=server", "--filename=-", stdin=render(values).stdout)
    spec = found["StatefulSet"]["spec"]
    pod = spec["template"]["spec"]
    (server, _), (_, agent) = pod["containers"], pod["initContainers"]
    for container in (server, agent):
        assert mount in container["volumeMounts"] and container["imagePullPolicy"] == "Never"
        assert container["securityContext"]["readOnlyRootFilesystem"] is False
    assert server["resources"] == {"requests": {"cpu": "100m"}, "limits": {"memory": "128Mi"}}
    assert server["readinessProbe"]["periodSeconds"] == 7 and server["livenessProbe"] == probe
    assert "--auto-compaction-retention=30m" in server["command"]
    assert pod["imagePullSecrets"] == [{"name": "pull"}]
    assert [one.get("minDomains") for one in pod["topologySpreadConstraints"]] == [3, None]
    assert "volumeClaimTemplates" not in spec and {"name": "data", "emptyDir": {}} in pod["volumes"]
    assert spec["persistentVolumeClaimRetentionPolicy"] == {"whenDeleted": "Delete"}
    assert spec["updateStrategy"] == {"type": "OnDelete"}
    assert found["Service"]["spec"]["type"] == "NodePort" and found["Service"]["metadata"]["annotations"] == {"a": "b"}
