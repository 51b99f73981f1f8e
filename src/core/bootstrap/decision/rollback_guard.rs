//! Implements the rollback guard, which holds the local server back until peers have reported the progress that they
//! remember for it.
//!
//! Restoring a disk snapshot reverts the agent's record together with the server's data, so only peers can reveal the
//! rollback. The guard is kept in memory and counts only responses to requests of this process. It never opens on a
//! timeout. A new agent passes the same guard to learn whether its host was a voter before a reinstallation.
//!
//! A majority that returns from an outage also waits for the other voters' agents, because one of them may have been
//! recovered meanwhile. Only that wait is bounded.

use std::{collections::BTreeSet, time::Instant};

use super::{
    DecisionOutcome,
    inputs::DecisionInputs,
    instruction::Decision,
    reason::{Reason, list_format::DisplayList, wait_cause::WaitCause},
    reused_endpoint::needs_current_voters,
};
use crate::{
    bootstrap::{
        cluster::{Cluster, Voter, initial_config::ClusterId},
        storage::record::BootstrapRecord,
    },
    node::NodeId,
};

/// Maximum number of agents remembered as having answered the check for rolled-back data. At this limit the set is
/// cleared, and the voters' agents are asked again.
const MAX_ANSWERED: usize = 1_024;
/// Maximum backoff between requests of the check for rolled-back data, as a multiple of the retry interval. It comes to
/// about five seconds on a LAN.
const MAX_RETRY_FACTOR: u32 = 16;
/// How long a returning voter looks for a recovered cluster, as a multiple of the patience: 20 s on a LAN. It covers an
/// uplink that comes up after its hosts, and delays the restart of a cluster that has lost a voter by as much.
const SEARCH_FACTOR: u32 = 2;

/// State of the startup check that this host was not reverted to a disk snapshot. The local server may not start until
/// peers have reported how far they remember its data to have progressed.
#[derive(Debug, Clone)]
pub(crate) struct RollbackGuard {
    /// Agents that have answered a rollback check request since this agent started.
    answered: BTreeSet<NodeId>,
    /// Clusters for which the check for rolled-back data has finished. Later failures and membership changes do not
    /// restart it.
    checked: BTreeSet<ClusterId>,
    /// Clusters in which the local server may start: the check for rolled-back data has finished, and the peers'
    /// answers have been saved to disk. Saving comes first because the start decision is computed from the saved state.
    open: BTreeSet<ClusterId>,
    /// The id of the cluster that this node had already voted to create when the agent started. A cluster that it votes
    /// for later is new, so its data cannot have been rolled back.
    accepted_at_start: Option<ClusterId>,
    /// The server's progress counter (start count or log index) in the persistent state at startup.
    progress_at_start: Option<u64>,
    /// Time of the next requests; `None` if there is no agent to ask.
    retry_at: Option<Instant>,
    /// Backoff multiplier. It doubles with each round, so that requests do not pile up at an overloaded peer.
    retry_factor: u32,
    /// True if a driver manages the servers, and no voter's server is known to run.
    pub(crate) is_cluster_down: bool,
    /// The end of the search for a recovered cluster, which begins with the agent.
    search_until: Option<Instant>,
}

/// The voters whose agents have not yet confirmed that the local server's data is not from an older snapshot.
struct UnansweredVoters<'a> {
    voters: Vec<&'a Voter>,
    /// How many more of these voters' agents must answer before a rollback of the local data can be ruled out.
    need: usize,
    /// The voters whose agents have not answered, whether needed or not.
    silent: Vec<&'a Voter>,
}

impl RollbackGuard {
    pub(crate) fn new(record: &BootstrapRecord) -> Self {
        Self {
            answered: BTreeSet::new(),
            checked: BTreeSet::new(),
            open: BTreeSet::new(),
            accepted_at_start: record.accepted_id(),
            progress_at_start: recorded_progress(record),
            retry_at: None,
            retry_factor: 1,
            is_cluster_down: false,
            search_until: None,
        }
    }

    /// Records that an agent has answered a rollback check request that was sent since this agent started.
    pub(crate) fn record_response(&mut self, from: NodeId) {
        if self.answered.len() >= MAX_ANSWERED {
            self.answered.clear();
        }
        self.answered.insert(from);
    }

    /// Skips the check for rolled-back data in this cluster. Used when the server is already running, or when an
    /// operator has chosen to continue with its data.
    pub(crate) fn waive(&mut self, cluster_id: ClusterId) {
        self.checked.insert(cluster_id);
    }

    /// Records that the peers' answers so far are saved on disk. The local server may then start in every cluster in
    /// which peers have confirmed that its data is not from an older snapshot.
    pub(crate) fn mark_durable(&mut self) {
        self.open.clone_from(&self.checked);
    }

    /// Returns true while the local server must wait for peers to answer the rollback check.
    pub(crate) fn is_waiting(
        &self,
        cluster: &Cluster,
        record: &BootstrapRecord,
        inputs: &DecisionInputs,
    ) -> bool {
        !self.checked.contains(&cluster.id) && guard_applies(cluster, record, inputs)
    }

    /// Returns the time at which [`Self::advance`] has requests to repeat.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Completes the rollback check if enough agents have answered. Otherwise returns the agents to ask now.
    pub(crate) fn advance(
        &mut self,
        cluster: Option<&Cluster>,
        record: &BootstrapRecord,
        inputs: &DecisionInputs,
        now: Instant,
    ) -> Vec<NodeId> {
        let retry_at = self.retry_at.take().filter(|at| now < *at);
        let search_until = *self
            .search_until
            .get_or_insert(now + SEARCH_FACTOR * inputs.config().timing.patience);
        let Some(cluster) = cluster.filter(|cluster| !self.checked.contains(&cluster.id)) else {
            return Vec::new();
        };
        // A cluster that this process voted to create has no history from before the process started.
        let is_new =
            record.accepted_id() == Some(cluster.id) && self.accepted_at_start != Some(cluster.id);
        let missing = self.missing(cluster, record, inputs);
        let is_returning = !is_new
            && self.is_cluster_down
            && cluster.established
            && cluster.has_voter(record.node_id());
        if is_returning && missing.need == 0 && !missing.silent.is_empty() && now < search_until {
            self.retry_at = Some(search_until.min(now + inputs.config().timing.retry));
            return Vec::new();
        }
        if is_new || missing.need == 0 {
            self.checked.insert(cluster.id);
            return Vec::new();
        }
        let is_needed =
            cluster.has_voter(record.node_id()) || guard_applies(cluster, record, inputs);
        let agents = missing
            .voters
            .iter()
            .filter_map(|voter| agent_of(voter, cluster, inputs));
        let agents: Vec<NodeId> = agents.filter(|id| inputs.is_in_view(*id)).collect();
        if !is_needed || agents.is_empty() || inputs.blocking_fault().is_some() {
            return Vec::new();
        }
        if retry_at.is_some() {
            self.retry_at = retry_at;
            return Vec::new();
        }
        self.retry_factor = (2 * self.retry_factor).min(MAX_RETRY_FACTOR);
        self.retry_at = Some(now + self.retry_factor * inputs.config().timing.retry);
        agents
    }

    /// Replaces a decision that would start the server with `wait`, unless peers have confirmed that its data was not
    /// rolled back.
    pub(crate) fn restrict(
        &self,
        outcome: &mut DecisionOutcome,
        saved: &BootstrapRecord,
        inputs: &DecisionInputs,
    ) {
        let cluster = outcome
            .cluster
            .as_ref()
            .filter(|_| outcome.decision.group().is_some());
        if let Some(reason) = cluster.and_then(|cluster| self.reason(cluster, saved, inputs)) {
            outcome.decision = Decision::Wait {
                reasons: vec![reason],
            };
            outcome.warnings.clear();
        }
    }

    fn reason(
        &self,
        cluster: &Cluster,
        saved: &BootstrapRecord,
        inputs: &DecisionInputs,
    ) -> Option<Reason> {
        if inputs.server().is_none() && recorded_progress(saved) > self.progress_at_start {
            return Some(WaitCause::AGENT_ROLLED_BACK.reason(
                "",
                "start the server through `chronik-agent exec`, or send its data status with PUT /v1/server",
            ));
        }
        if self.open.contains(&cluster.id) || !guard_applies(cluster, saved, inputs) {
            return None;
        }
        if let Some(fault) = inputs.blocking_fault() {
            return Some(fault.clone());
        }
        let UnansweredVoters {
            voters,
            need,
            silent,
        } = self.missing(cluster, saved, inputs);
        if need == 0 && !silent.is_empty() && !self.checked.contains(&cluster.id) {
            let limit = (SEARCH_FACTOR * inputs.config().timing.patience).as_secs();
            let remedy = format!("nothing to do, the server starts within {limit} s");
            return Some(
                WaitCause::RECOVERY_CHECK.reason(&DisplayList(silent).to_string(), &remedy),
            );
        }
        if need == 0 {
            return Some(Reason::Saving);
        }
        let is_new = needs_current_voters(cluster, saved, inputs);
        let cause = if is_new {
            WaitCause::VOTER_LIST_CHECK
        } else {
            WaitCause::ROLLBACK_CHECK
        };
        Some(cause.reason(
            &format!("{need} more of these voters' agents ({})", DisplayList(voters)),
            "start those agents, or check the network and --retry-join; if they are permanently lost, see \
                     \"Rollback guard\" in docs/bootstrapping.md",
        ))
    }

    /// Returns the voters whose agents must still answer before a rollback of the local data can be ruled out.
    ///
    /// A majority of the voters' agents must answer, counting this one. That majority may itself be out of date, so
    /// every live voter's agent must answer too. A peer that advertises the same state digest must still be asked: a
    /// rolled-back agent reuses report sequence numbers, so equal digests do not prove equal state.
    fn missing<'a>(
        &self,
        cluster: &'a Cluster,
        record: &BootstrapRecord,
        inputs: &DecisionInputs,
    ) -> UnansweredVoters<'a> {
        let agents = cluster
            .voters
            .iter()
            .filter_map(|voter| Some((voter, agent_of(voter, cluster, inputs)?)));
        let mut agents: Vec<_> = agents
            .filter(|(_, id)| !record.knowledge.is_gone(*id))
            .collect();
        let minority = agents.len().saturating_sub(1) / 2;
        agents.retain(|(_, id)| *id != record.node_id() && !self.answered.contains(id));
        let silent = agents.iter().map(|(voter, _)| *voter).collect();
        let mut need = agents.len().saturating_sub(minority);
        if need == 0 {
            agents.retain(|(_, id)| inputs.is_alive(*id));
            need = agents.len();
        }
        UnansweredVoters {
            voters: agents.into_iter().map(|(voter, _)| voter).collect(),
            need,
            silent,
        }
    }
}

/// Returns the agent to ask about a voter. This is the voter's own agent or, if that one is not alive, a live agent
/// that now advertises the voter's endpoints. Returns `None` if the voter has no agent.
pub(crate) fn agent_of(
    voter: &Voter,
    cluster: &Cluster,
    inputs: &DecisionInputs,
) -> Option<NodeId> {
    // An agent that is a voter itself cannot answer for a second one, even if the two have swapped addresses.
    let successor = || {
        let mut agents = inputs.known_nodes().into_iter().filter(|agent| {
            let is_announced = |(name, address)| agent.endpoints.get(name) == Some(address);
            !voter.endpoints.is_empty()
                && voter.endpoints.iter().all(is_announced)
                && inputs.is_alive(agent.id)
        });
        agents
            .find(|agent| !cluster.has_voter(agent.id))
            .map(|agent| agent.id)
    };
    // An agent that is known only by its former id has not migrated, so it has no reports to remember.
    voter
        .id
        .filter(|id| inputs.is_alive(*id))
        .or_else(successor)
        .or(voter.id.filter(|id| !id.is_legacy()))
}

/// Returns true if the local server must wait for peers to confirm that its data was not rolled back. Returns false if
/// no answer from a peer could prevent the start.
fn guard_applies(cluster: &Cluster, record: &BootstrapRecord, inputs: &DecisionInputs) -> bool {
    match inputs.server() {
        None => recorded_progress(record).is_some(),
        // Without a counter, `exec` still has to learn whether its server was removed.
        Some(server) if server.has_state => server.starts.is_some() || server.once,
        // The snapshot may predate a voter's first start. A retried start request has already passed the guard.
        Some(_) => {
            let is_retry = record
                .start_history(cluster.id)
                .is_some_and(|history| inputs.is_repeated_start_request(history));
            cluster.has_voter(record.node_id()) && !is_retry
                || needs_current_voters(cluster, record, inputs)
        }
    }
}

fn recorded_progress(record: &BootstrapRecord) -> Option<u64> {
    Some(record.notes.as_ref()?.last_start.as_ref()?.number)
}
