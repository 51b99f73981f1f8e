"""An operator's tasks, with kubectl and helm alone."""

import json
import os
import re
import shutil
import socket
import urllib.error
import urllib.request
from pathlib import Path

import images
import pytest
from commands import attempt, eventually, run
from hosts import consistently
from release import cordoned, is_ready

nightly = pytest.mark.nightly


def gossip_key():
    return run("kubectl", "get", "secret", "etcd-gossip", "--output=go-template={{.data.key | base64decode}}")


def pod_ids(release):
    return {name: pod["metadata"]["uid"] for name, pod in release.pods().items()}


def test_install_and_restart(etcd):
    with etcd.step("install", 3):
        assert "OK" in etcd.follow_guide("Install")
        etcd.log_in()
    assert "user name is empty" in attempt("kubectl", "exec", "etcd-0", "--", "etcdctl", "get", "key").stderr
    run("kubectl", "get", "networkpolicy", "etcd")
    eventually("the client Service", lambda: etcd.client_endpoints() == {"etcd-0", "etcd-1", "etcd-2"})
    members = etcd.client.members(etcd.address(0))
    urls = {url for member in members for url in member["clientURLs"]}
    assert urls == {f"http://etcd-{n}.etcd.{etcd.namespace}.svc:2379" for n in range(3)}
    for misfit in ("systemctl", "belongs to", "set --retry-join", "start the server on"):
        assert misfit not in etcd.log(0)
    assert "--auto-compaction-retention=1h" in etcd.server_command()
    if len(images.NODES) == 1:
        etcd.wait_for_problem(0, "shared_host")

    metrics = f"http://{etcd.address(0)}:7948"
    with urllib.request.urlopen(f"{metrics}/metrics") as response:
        assert "\nchronik_agent_voters 3\n" in response.read().decode()
    with pytest.raises(urllib.error.HTTPError, match="404"):
        urllib.request.urlopen(f"{metrics}/v1/self")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((etcd.address(0), 7947))

    before = pod_ids(etcd), gossip_key()
    with etcd.step("helm upgrade", 3):
        etcd.helm("--reuse-values", "--set=networkPolicy.enabled=false")
    assert (pod_ids(etcd), gossip_key()) == before

    with etcd.step("delete one pod", 3):
        run("kubectl", "delete", "pod", "etcd-2")
    assert {one["ID"] for one in etcd.client.members(etcd.address(0))} == {one["ID"] for one in members}


@nightly
def test_rollout_then_growth(installed):
    with installed.step("rollout restart", 3):
        run("kubectl", "rollout", "restart", "statefulset", "etcd")
    with installed.step("scale 3 to 5 after the rollout", 5):
        installed.scale(5)

    before = pod_ids(installed), gossip_key()
    with installed.step("helm upgrade after kubectl scale", 5):
        installed.helm()
    assert (pod_ids(installed), gossip_key()) == before
    with installed.step("scale 5 to 3 with helm", 3):
        installed.helm("--set=replicas=3", "--force-conflicts")
    assert pod_ids(installed).items() <= before[0].items()


@nightly
def test_resize_with_retained_volumes(installed):
    for old, new in ((3, 5), (5, 3), (3, 1), (1, 3)):
        with installed.step(f"scale {old} to {new}", new):
            installed.scale(new)


@nightly
def test_lost_volume(installed):
    with installed.step("delete a volume and its pod", 3):
        installed.follow_guide("Replace a volume")
    for ordinal in range(3):
        assert "systemctl" not in installed.log(ordinal)
    assert "start etcd-2" not in installed.log(2) + installed.log(2, "etcd")


@nightly
def test_zero_and_back(installed):
    with installed.step("scale to 0 and back", 3):
        installed.scale(0)
        eventually("no pods", lambda: not installed.pods())
        installed.scale(1)
        installed.wait_for_problem(0, "kubectl scale statefulset etcd --replicas 3")
        installed.scale(3)


@nightly
def test_key_rotation(installed):
    def keys():
        return installed.agent(0, "keys", "list")

    old, listed, pods = gossip_key(), keys(), pod_ids(installed)
    with installed.step("rotate the gossip key", 3):
        installed.follow_guide("Rotate the gossip key")
    new = gossip_key()
    assert old not in new
    (old_id,) = set(re.findall(r"\b[0-9a-f]{8}\b", listed)) - set(re.findall(r"\b[0-9a-f]{8}\b", keys()))
    for ordinal in range(3):
        assert old_id not in installed.agent(ordinal, "keys", "list")
        assert not re.search("quorum.lost|member.failed", installed.log(ordinal))
    installed.helm()
    assert (gossip_key(), pod_ids(installed)) == (new, pods)


@nightly
def test_lost_majority(installed):
    # Recovery keeps only what the survivor has. A leader has every acknowledged write.
    installed.move_leader(0)
    with installed.step("recover from a lost majority", 3):
        with cordoned():
            run("kubectl", "delete", "pvc/data-etcd-1", "pvc/data-etcd-2", "pod/etcd-1", "pod/etcd-2")
            eventually("an empty client Service", lambda: not installed.client_endpoints())
            assert not is_ready(installed.pods()["etcd-0"])
            status = attempt("kubectl", "exec", "etcd-0", "-c", "agent", "--", "/chronik-agent", "status").stdout
            assert "kubectl" in status and "systemctl" not in status, status
        installed.follow_guide("Recover a release without backups")


@nightly
def test_tls(workers, etcd):
    anonymous = etcd.create_tls_secret()
    with etcd.step("install with TLS", 3):
        etcd.helm("--set=tls.existingSecret=etcd-tls")
    run("kubectl", "exec", "etcd-0", "--", "etcdctl", "endpoint", "health", "--cluster")
    assert all(member["peerURLs"][0].startswith("https://") for member in etcd.client.members(etcd.address(0)))
    with pytest.raises(OSError, match="certificate|reset|EOF|pipe"):
        urllib.request.urlopen(f"https://{etcd.address(0)}:2379/version", context=anonymous)
    with etcd.step("scale 3 to 5 with TLS", 5):
        etcd.scale(5)


@nightly
def test_move_to_automatic_tls(etcd, tmp_path):
    with etcd.step("install", 3):
        etcd.helm("--set=minReadySeconds=0")
    with pytest.raises(AssertionError, match="add tls.allowPlain=true"):
        etcd.helm("--reuse-values", "--set=tls.auto=true")
    with etcd.step("offer TLS", 3):
        etcd.helm("--reuse-values", "--set=tls.auto=true,tls.allowPlain=true")
    etcd.use_automatic_tls(tmp_path)
    # A starting pod must reach the others by name, so DNS caches need the chart's usual pause from here on.
    consistently(lambda: etcd.is_settled(3), 35)
    with etcd.step("require TLS", 3):
        etcd.helm("--reset-values", "--set=tls.auto=true")
    assert all(member["peerURLs"][0].startswith("https://") for member in etcd.client.members(etcd.address(0)))


@nightly
def test_upgrade_from_handwritten_manifest(etcd, tmp_path):
    old = attempt("git", "show", "b04e171:deploy/kubernetes/etcd.yaml")
    if old.returncode:
        pytest.skip("NOT TESTED: this clone does not have the release b04e171")
    agent = Path(shutil.copy(os.environ["CHRONIK_AGENT"], tmp_path / "chronik-agent"))
    images.load_agent("localhost/chronik-agent:0.1.0", agent)
    programs = [agent, images.server_binary("etcd")]
    images.load_server("localhost/etcd-beside-agent:v3.5.17", programs, ["/usr/local/bin/chronik-agent", "exec"])
    run("kubectl", "label", "namespace", etcd.namespace, "pod-security.kubernetes.io/enforce-")

    with etcd.step("apply the manifest of b04e171", 3):
        run("kubectl", "create", "secret", "generic", "chronik-agent", f"--from-literal=key={run(agent, 'keygen')}")
        run("kubectl", "apply", "--filename=-", stdin=old.stdout)
    members = {member["ID"] for member in etcd.client.members(etcd.address(0))}
    with etcd.step("apply the current manifest over it", 3):
        run("kubectl", "apply", "--filename=deploy/kubernetes/etcd.yaml")
    assert {member["ID"] for member in etcd.client.members(etcd.address(0))} == members
    with etcd.step("scale 3 to 5", 5):
        etcd.scale(5)
    with etcd.step("apply again, which scales 5 to 3", 3):
        run("kubectl", "apply", "--filename=deploy/kubernetes/etcd.yaml")


@nightly
def test_plain_manifest(etcd):
    with etcd.step("apply the manifest", 3):
        etcd.follow_guide("Install without Helm")
    assert '"auto-compaction-retention":"1h0m0s"' in etcd.log(0, "etcd")
    run("kubectl", "get", "networkpolicy", "etcd")


@nightly
def test_rendered_chart(etcd):
    with etcd.step("apply the rendered chart", 3):
        etcd.follow_guide("Argo CD and `helm template`")
        etcd.log_in("etcd-root")


@nightly
def test_sidecar_in_another_statefulset(nats):
    with nats.step("patch a NATS StatefulSet", 3):
        nats.follow_guide("Add the agent to your own StatefulSet")
        nats.client.login = {"user": "app", "pass": nats.secret("nats-admin")}
        eventually("the pods", lambda: nats.is_settled(3))
        eventually("the stream", lambda: nats.client.create_stream(nats.address(0)))
    with nats.step("NATS: rollout restart", 3):
        run("kubectl", "rollout", "restart", "statefulset", "nats")
    with nats.step("NATS: scale 3 to 5", 5):
        nats.scale(5)
    with nats.step("NATS: scale 5 to 3", 3):
        nats.scale(3)
    with urllib.request.urlopen(f"http://{nats.address(0)}:7948/metrics") as response:
        assert "\nchronik_agent_voters 3\n" in response.read().decode()


@nightly
def test_start_ordinal(nats):
    run("kubectl", "apply", "--filename=deploy/helm/examples/nats-statefulset.yaml")
    run("kubectl", "patch", "statefulset", "nats", '--patch={"spec": {"ordinals": {"start": 3}}}')
    nats.follow_guide("Add the agent to your own StatefulSet")
    eventually("the pods", lambda: nats.is_settled(3), 300)

    assert set(nats.pods()) == {"nats-3", "nats-4", "nats-5"}
    assert "not being scaled down" in nats.agent(5, "leave", "--if-scaled-down")


@nightly
def test_chronik_preset(chronik):
    with chronik.step("install Chronik", 3):
        chronik.follow_guide("Kubernetes", "docs/how-to/chronik.md")
        for n in range(3):
            eventually("the topic", lambda n=n: chronik.client.leaders(chronik.address(n)) == {1, 2, 3})
        chronik.client.is_writing = True
    assert chronik.client_endpoints() == {"chronik-0", "chronik-1", "chronik-2"}

    # Chronik can lose messages in a restart, so only the membership is checked.
    voters = json.loads(chronik.agent(0, "voters", "--format=json"))
    follower = next(it["name"] for it in voters["members"] if it["name"] != voters["leader"]["name"])
    chronik.client.is_writing = False
    run("kubectl", "delete", "pod", follower)
    eventually("the new pod", lambda: chronik.is_settled(3), 300)
    members = json.loads(chronik.agent(0, "voters", "--format=json"))["members"]
    assert [(it["name"], it["member"]) for it in members] == [(it["name"], it["member"]) for it in voters["members"]]
