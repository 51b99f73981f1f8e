"""One table of faults by modes. In each, every interface gives the same verdict, and `status` leads back to health."""

import json
import re

import pytest
from cluster import DOCUMENTED_SEEDS
from hosts import consistently, eventually

KEY = "--encrypt-key-file /etc/chronik-agent/key"
AGENT = f'chronik-agent --retry-join "{DOCUMENTED_SEEDS}"'
SCRIPT = (
    "until curl -fsS localhost:7947/v1/peers; do sleep 1; done; "
    """curl -fsS -X PUT -H 'Content-Type: application/json' -d '{"has_state":true}' localhost:7947/v1/server """
    "&& exec sleep infinity"
)
EXEC = (
    "mkdir -p /var/lib/app; exec chronik-agent exec --attest /var/lib/app -- "
    "sh -c 'touch /var/lib/app/data; exec sleep infinity' '{{ ordinal }}'"
)
ETCD = (
    "exec chronik-agent exec -- etcd --data-dir /var/lib/etcd --listen-peer-urls http://0.0.0.0:2380 "
    "--listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://10.0.0.1:2379"
)
# The flags of all agents, the further flags of a voter's agent, and the command of its server.
MODES = {
    "no-server": ("", "", ""),
    "script": ("", "", SCRIPT),
    "exec": ("", "", EXEC),
    "driver": (KEY, "--server etcd --replace-failed never --backup STORE/data --backup-interval 5s", ETCD),
    "driver-without-key": ("", "--server etcd", ETCD),
}
WEB = "--role observer --endpoint web=:8080 --endpoint-check web=tcp --on 'servers-changed=test ! -e /run/broken'"


class Deployment:
    """Three voters, and a host with a service and a handler. Their names have a space, which commands must quote."""

    def __init__(self, cluster, mode):
        self.cluster, self.mode = cluster, mode
        self.store = cluster.dir / "store"
        (self.store / "data").mkdir(parents=True)
        cluster.agent_flags = MODES[mode][0]

        self.voters = [self.add_voter() for _ in range(3)]
        self.web = self.add_host(f"{AGENT} {WEB}\npython3 -m http.server 8080 --directory /run")
        self.asker = self.voters[0]
        for host in cluster.hosts:
            host.start()

    def add_host(self, commands):
        host = self.cluster.add_host(commands)
        host.commands["agent"] += f" --node-name '{name(host)}'"
        return host

    def add_voter(self):
        _, flags, server = MODES[self.mode]
        return self.add_host(f"{AGENT} --bootstrap-expect 3 {flags.replace('STORE', str(self.store))}\n{server}")

    def await_verdict(self, health, code=None):
        """Waits until the API, which the page renders, the command and the metrics show this health and problem."""

        def check():
            status = self.asker.api("/v1/status")
            problems = [problem for problem in status["problems"] if problem["degrades"]]
            assert status["health"] == health, json.dumps(status)
            assert {problem["code"] for problem in problems} == ({code} if code else set()), problems

            text = " ".join(self.asker.run("chronik-agent status").text.split())
            assert text.startswith(health.upper()), text
            assert all(problem["message"] in text for problem in problems), text
            assert self.asker.metric(f'chronik_agent_health{{health="{health}"}}') == 1
            assert self.asker.metric("chronik_agent_problems{") == len(problems)

        eventually(check, timeout=120)

    def check_fault(self, code):
        """Checks the verdict on a fault, also after a restart of the asking agent."""
        self.await_verdict("degraded", code)
        self.asker.stop("agent")
        self.asker.start()
        self.await_verdict("degraded", code)

    def fix(self, code, text):
        """Waits until the fix of a problem contains `text`, and returns that fix."""

        def check():
            fix = self.asker.problems().get(code, {}).get("fix") or ""
            assert text in fix, self.asker.problems()
            return fix

        return eventually(check, timeout=120)

    def run_fix(self, code, verb, host, confirmation=""):
        """Runs the command in a fix once, as it is printed."""
        fix = self.fix(code, f"`chronik-agent {verb}")
        command = re.search(f"`(chronik-agent {verb}[^`]*)`", fix)[1]
        host.check(f"{command} {confirmation}")


def name(host):
    return host.name.replace("-", " ")


def service_is_drained(deployment):
    deployment.web.check("chronik-agent drain")
    deployment.check_fault("endpoint_unavailable")
    deployment.fix("endpoint_unavailable", f"on {name(deployment.web)}")
    deployment.run_fix("endpoint_unavailable", "drain", deployment.web)


def service_is_stopped(deployment):
    deployment.web.stop("server")
    deployment.check_fault("endpoint_failing")
    deployment.fix("endpoint_failing", f"make the service on {name(deployment.web)} answer")
    deployment.web.start()


def handler_fails(deployment):
    web = deployment.web
    web.stop("agent")
    web.check("touch /run/broken")
    web.start()
    deployment.check_fault("handler_failing")
    deployment.fix("handler_failing", f"`chronik-agent status` on {name(web)}")
    assert "log" in web.problems()["handler_failing"]["fix"]
    assert "the command of --on servers-changed=test" in web.log("agent")
    web.check("rm /run/broken")


def voter_is_stopped(deployment):
    voter = deployment.voters[1]
    voter.kill()
    deployment.check_fault("voter_failed")
    assert not deployment.asker.run("chronik-agent health --for replicated").ok
    deployment.fix("voter_failed", f"start the agent on {name(voter)}")
    voter.start()


def voter_is_lost(deployment):
    lost = deployment.voters.pop()
    lost.destroy()
    deployment.check_fault("voter_failed")
    if deployment.mode in ("script", "exec"):
        # These servers report data, and have no check that shows the other copies to be complete.
        deployment.fix("voter_failed", "`voters replace` has --i-will-lose-data")
        deployment.voters.append(deployment.add_voter().start())
        replace = f"chronik-agent voters replace '{name(lost)}' --yes --i-will-lose-data"
        eventually(lambda: deployment.asker.check(replace))
        return

    deployment.fix("voter_failed", "start a new")
    deployment.voters.append(deployment.add_voter().start())
    deployment.run_fix("voter_failed", "voters replace", deployment.asker, "--yes")


def store_is_gone(deployment):
    data = deployment.store / "data"
    data.rename(deployment.store / "away")
    data.touch()
    deployment.check_fault("backup_failed")
    deployment.asker.check("chronik-agent health --for vote")
    data.unlink()
    (deployment.store / "away").rename(data)


FAULTS = [service_is_drained, service_is_stopped, handler_fails, voter_is_stopped, store_is_gone, voter_is_lost]


@pytest.mark.parametrize("mode", MODES)
def test_status_leads_from_each_fault_back_to_health(new_cluster, mode):
    deployment = Deployment(new_cluster("etcd"), mode)
    deployment.await_verdict("healthy")

    for fault in FAULTS:
        if fault is store_is_gone and "--backup" not in MODES[mode][1]:
            continue
        print(fault.__name__)
        fault(deployment)
        deployment.await_verdict("healthy")


def test_recovered_cluster_is_degraded_until_it_has_its_voters_again(new_cluster):
    cluster = new_cluster("etcd")
    *lost, kept = cluster.bootstrap()
    for host in lost:
        host.destroy()

    def advised_recovery():
        fix = kept.problems().get("quorum_lost", {}).get("fix") or ""
        command = re.search("`(chronik-agent voters recover[^`]*)`", fix)
        assert command, fix
        return command[1]

    kept.check(f"{eventually(advised_recovery, timeout=120)} --yes")
    eventually(lambda: "1 of its 3 voters" in kept.problems().get("below_target", {}).get("message", ""))
    consistently(lambda: kept.health() == "degraded", 20)

    for _ in lost:
        cluster.add_host().start()
    eventually(lambda: kept.health() == "healthy", timeout=120)
