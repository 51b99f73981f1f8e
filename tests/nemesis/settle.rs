//! Runs the settling phase after a fault program: operators undo their mistakes, each host must reach its expected
//! state, and acknowledged writes must exist.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    expected_state::{HostGroundTruth, ObservedInitialConfig, check_expected_state},
    fault_schedule::FaultTarget,
    history::{HistoryEvent, HistoryEventKind, PolledStatus, poll_agent},
    host::NemesisHost,
    operators,
    run::NemesisRun,
    support::wait::now,
    writes::{self, AcknowledgedWrite},
};

/// Timeout for reaching the expected state once faults stop: failure detection takes a few seconds, founders wait ten
/// seconds for unresponsive addresses, and each failed start adds a second.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(50);
/// Time for etcd to elect a leader and answer, after that.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
impl NemesisRun<'_> {
    /// Applies the operators' repairs, and waits for each host to reach its expected state; returns the remaining
    /// differences.
    pub(crate) fn settle(&mut self) -> Vec<String> {
        self.note(0, "all faults have ended");
        // Restoring a backup may have brought back a copied state directory.
        (0..self.nodes.len()).for_each(|host| self.remove_copy(host));
        // An agent with replaced state does not know its running server until `exec` has inspected it.
        let at = self.at();
        let replaced = self
            .disk_faults
            .iter()
            .filter(|fault| fault.part == FaultTarget::Agent)
            .map(|fault| fault.host);
        for host in replaced.collect::<BTreeSet<_>>() {
            self.nodes[host].terminate(FaultTarget::Server, at);
        }
        let (quiet, mut resolved) = (now(), BTreeSet::new());
        let mut wrong = vec!["the decisions were never checked".to_owned()];
        while quiet.elapsed() < SETTLE_TIMEOUT {
            self.wait_until(self.at() + 300);
            for host in self.unretracted.clone() {
                let answer = self.retract(host);
                self.note(host, format!("retracted the report: {answer}"));
            }
            if let Some(initial_config) = self
                .record()
                .initial_config()
                .filter(|_| self.has_directives)
            {
                for host in (0..self.nodes.len())
                    .filter(|host| !resolved.contains(host))
                    .collect::<Vec<_>>()
                {
                    let answer = operators::resolve(&self.nodes[host], &initial_config.cluster);
                    self.note(
                        host,
                        format!("resolved in favour of the real cluster: {answer}"),
                    );
                    if operators::is_accepted(&answer) {
                        resolved.insert(host);
                    }
                }
            }
            self.retire_unconfirmed_clusters();
            self.reset_non_voting_agents();
            wrong = self.check_decisions();
            if wrong.is_empty() {
                self.note(0, "all hosts are in their expected state");
                break;
            }
        }
        wrong
    }

    /// Retires the cluster of a wrong report that cannot be retracted because its agent was lost, as the reason
    /// `claim_unconfirmed` advises.
    fn retire_unconfirmed_clusters(&mut self) {
        for host in 0..self.nodes.len() {
            let Ok(status) = poll_agent(&self.nodes[host].socket()) else {
                continue;
            };
            if let Some(cluster) = status
                .cluster
                .as_ref()
                .filter(|_| status.has_reason("claim_unconfirmed"))
            {
                let answer = operators::retire_cluster(&self.nodes[host], cluster);
                self.note(host, format!("retired the unconfirmed cluster: {answer}"));
            }
        }
    }

    /// Resets agents that can no longer vote, as their reason advises, unless a cluster has been bootstrapped.
    fn reset_non_voting_agents(&mut self) {
        if self.record().is_bootstrapped() {
            return;
        }
        for host in 0..self.nodes.len() {
            let message = poll_agent(&self.nodes[host].socket());
            if message.is_ok_and(|status| {
                status.has_reason("key_was_copied") || status.has_reason("record_rolled_back")
            }) {
                let answer = operators::reset_agent(&self.nodes[host]);
                self.note(host, format!("reset the agent: {answer}"));
                if operators::is_accepted(&answer) {
                    let at = self.at();
                    self.events.push(HistoryEvent {
                        at,
                        host,
                        kind: HistoryEventKind::AgentReset,
                    });
                }
            }
        }
    }

    /// Returns the differences between each host's expected and current decision.
    fn check_decisions(&self) -> Vec<String> {
        let history = self.record();
        let answers: Vec<_> = self
            .nodes
            .iter()
            .map(|node| poll_agent(&node.socket()))
            .collect();
        let silent = |host: usize| {
            answers[host]
                .as_ref()
                .err()
                .map(|error| format!("host {host} does not answer: {error}"))
        };
        let silent: Vec<String> = (0..answers.len()).filter_map(silent).collect();
        let status: Vec<&PolledStatus> = answers.iter().flatten().collect();
        if !silent.is_empty() {
            return silent;
        }
        let Some(initial_config) = history.initial_config() else {
            return if history.may_split_brain() && history.is_bootstrapped() {
                Vec::new()
            } else {
                self.check_not_bootstrapped(&status)
            };
        };
        let truths = self.ground_truths(&initial_config, &status);
        truths
            .iter()
            .zip(&status)
            .filter_map(|(truth, status)| {
                check_expected_state(truth, &initial_config, status).err()
            })
            .collect()
    }

    /// Checks that the agents are right to wait. With K node ids and N founders, a ballot needs max(N, K - N + 1) votes,
    /// or all K to complete an interrupted ballot.
    fn check_not_bootstrapped(&self, status: &[&PolledStatus]) -> Vec<String> {
        let (ids, founders) = (self.record().ids().len(), self.schedule.expect);
        if ids < 2 * founders {
            return vec!["no cluster was bootstrapped".to_owned()];
        }
        let has_quorum = status.len() > ids - founders;
        if has_quorum {
            // Only an agent that has accepted a configuration has a limit as low as 2N - 1 here.
            let limit = format!("the total is at most {}:", 2 * founders - 1);
            let mut reasons = status.iter().flat_map(|status| &status.reasons);
            if !reasons
                .any(|(code, message)| code == "too_many_servers" && message.contains(&limit))
            {
                return vec![format!(
                    "no cluster was bootstrapped, though {} of {ids} node ids can vote",
                    status.len()
                )];
            }
        }
        let is_waiting = |status: &&PolledStatus| {
            status.decision == "wait" && (has_quorum || status.has_reason("too_many_servers"))
        };
        let host = status.iter().position(|status| !is_waiting(status));
        host.map(|host| format!("host {host}: expected wait, too_many_servers"))
            .into_iter()
            .collect()
    }

    fn ground_truths(
        &self,
        initial_config: &ObservedInitialConfig,
        status: &[&PolledStatus],
    ) -> Vec<HostGroundTruth<'_>> {
        let founders = self.record().founder_hosts();
        let all_empty = self.nodes.iter().all(|node| !node.disks.holds_data());
        let is_here = |host: &&usize| {
            let (status, node) = (status[**host], &self.nodes[**host]);
            // A server with lost or old data waits to be replaced.
            let is_started = matches!(status.decision.as_str(), "bootstrap" | "resume");
            is_started && (initial_config.founders.contains(&status.id) || node.disks.holds_data())
        };
        let has_quorum =
            founders.iter().filter(is_here).count() > initial_config.founders.len() / 2;
        let truth = |node: &NemesisHost| {
            let (host, holds_data) = (node.host, node.disks.holds_data());
            let last = node.disks.last_start();
            HostGroundTruth {
                may_have_started: self.schedule.disturbs_server(host),
                host,
                is_founder: founders.contains(&host),
                holds_data,
                is_stale: last
                    .as_ref()
                    .is_some_and(|last| self.record().has_later_start(last)),
                may_be_stale: last
                    .as_ref()
                    .is_some_and(|last| self.record().may_have_later_start(last)),
                is_owner_known: last
                    .is_some_and(|last| self.record().is_start_gossiped(host, &last.server)),
                disk_faults: &self.disk_faults,
                all_empty,
                has_quorum,
            }
        };
        self.nodes.iter().map(truth).collect()
    }

    /// Checks that the acknowledged writes exist, through any server that responds.
    pub(crate) fn check_writes(&mut self, writes: &[AcknowledgedWrite]) -> Vec<String> {
        let mut findings = self.record().find_split_brain(writes);
        let (asked, mut last) = (now(), "no server was queried".to_owned());
        let timeout = if self.record().should_answer() {
            ELECTION_TIMEOUT
        } else {
            Duration::from_secs(3)
        };
        while asked.elapsed() < timeout {
            self.wait_until(self.at() + 200);
            for host in 0..self.nodes.len() {
                match writes::read(host) {
                    Ok((cluster, keys)) => {
                        let of_cluster: Vec<_> = writes
                            .iter()
                            .filter(|write| write.cluster == cluster)
                            .cloned()
                            .collect();
                        findings.extend(self.record().lost_writes(&of_cluster, &keys));
                        return findings;
                    }
                    Err(error) => last = error,
                }
            }
        }
        if self.record().should_answer() {
            findings.push(format!(
                "no etcd answers though a majority has its data: {last}"
            ));
        }
        findings
    }

    /// Returns the panics and bugs that agents have logged.
    pub(crate) fn panics(&self) -> Vec<String> {
        let is_one = |line: &&str| line.contains("panicked") || line.contains("please report");
        let of = |node: &NemesisHost| {
            let log = node.agent_log();
            let found = log.lines().find(is_one);
            found.map(|line| format!("agent {}: {line}", node.host))
        };
        self.nodes.iter().filter_map(of).collect()
    }

    pub(crate) fn print_history(&self) {
        let mut events: Vec<&HistoryEvent> = self.events.iter().collect();
        events.sort_by_key(|event| event.at);
        events.iter().for_each(|event| println!("{event}"));
        self.nodes
            .iter()
            .for_each(|node| println!("{}", node.logs()));
    }
}
