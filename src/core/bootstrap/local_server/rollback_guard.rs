//! Implements the rollback guard, which holds the local server back until peers have reported the progress that they
//! remember for it.
//!
//! Restoring a disk snapshot reverts the agent's record together with the server's data, so only peers can reveal the
//! rollback. The guard is kept in memory and counts only responses to requests of this process. It never opens on a
//! timeout. A new agent passes the same guard to learn whether its host was a voter before a reinstallation.
//!
//! A majority that returns from an outage also waits for the other voters' agents, because one of them may have been
//! recovered meanwhile. Only that wait is bounded.

use std::{
    borrow::Cow,
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::reused_endpoint::needs_current_voters;
use crate::{
    bootstrap::{
        cluster::{Cluster, Voter},
        config::BallotTiming,
        inputs::DecisionInputs,
        storage::{record::BootstrapRecord, start_history::is_further},
        successors::Successors,
    },
    cluster_id::ClusterId,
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
pub(crate) struct UnansweredVoters<'a> {
    /// The voters whose answers would count towards `need`: all silent ones while a majority is lacking, and after that
    /// only those whose agents are alive.
    pub(crate) voters: Vec<&'a Voter>,
    /// How many more of these voters' agents must answer before a rollback of the local data can be ruled out.
    pub(crate) need: usize,
    /// All voters whose agents have not answered, including those whose answers are not needed.
    pub(crate) silent: Vec<&'a Voter>,
}

/// What the rollback check of a cluster does next.
enum NextStep {
    /// The check is over, is not needed, or cannot ask any agent now.
    Idle,
    /// The check has passed.
    Finish,
    /// Enough agents have answered, but the search for a recovered cluster goes on.
    Search,
    /// These agents have yet to answer.
    Ask(Vec<NodeId>),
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
        witnesses: &Witnesses<'_>,
        record: &BootstrapRecord,
        inputs: &DecisionInputs,
    ) -> bool {
        !self.has_finished(witnesses.cluster.id) && guard_applies(witnesses, record, inputs)
    }

    /// Returns the time at which [`Self::advance`] has requests to repeat.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Advances the rollback check, and returns the agents to ask now. The result is empty if there is no
    /// cluster, if the check is idle, has finished or only searches, or during the backoff between requests.
    pub(crate) fn advance(
        &mut self,
        witnesses: Option<&Witnesses<'_>>,
        record: &BootstrapRecord,
        inputs: &DecisionInputs,
        now: Instant,
    ) -> Vec<NodeId> {
        let timing = inputs.config().timing;
        let search_until = *self
            .search_until
            .get_or_insert(now + Self::search_time(timing));

        // Taking the retry time stops the timer. Only the `Search` and `Ask` steps below set it again.
        let scheduled_retry = self.retry_at.take();
        let Some(witnesses) = witnesses else {
            return Vec::new();
        };

        let may_search = now < search_until;
        match self.next_step(witnesses, record, inputs, may_search) {
            NextStep::Idle => Vec::new(),
            NextStep::Finish => {
                self.checked.insert(witnesses.cluster.id);
                Vec::new()
            }
            NextStep::Search => {
                self.retry_at = Some(search_until.min(now + timing.retry));
                Vec::new()
            }
            NextStep::Ask(agents) => {
                let is_backing_off = scheduled_retry.is_some_and(|at| now < at);
                if is_backing_off {
                    self.retry_at = scheduled_retry;
                    return Vec::new();
                }

                self.retry_factor = (2 * self.retry_factor).min(MAX_RETRY_FACTOR);
                self.retry_at = Some(now + self.retry_factor * timing.retry);
                agents
            }
        }
    }

    /// Decides how the check goes on. `may_search` is true until the search for a recovered cluster ends.
    fn next_step(
        &self,
        witnesses: &Witnesses<'_>,
        record: &BootstrapRecord,
        inputs: &DecisionInputs,
        may_search: bool,
    ) -> NextStep {
        let cluster = &witnesses.cluster;
        if self.checked.contains(&cluster.id) {
            return NextStep::Idle;
        }

        // A cluster that this process voted to create has no history from before the process started.
        let is_new =
            record.accepted_id() == Some(cluster.id) && self.accepted_at_start != Some(cluster.id);
        if is_new {
            return NextStep::Finish;
        }

        let is_voter = cluster.has_voter(record.node_id());
        let unanswered = self.unanswered_voters(cluster, record, inputs);
        if unanswered.need == 0 {
            // After an outage, an operator may have recovered the cluster from a voter that has not answered. The
            // search sends nothing: it waits for gossip to show such a voter's agent as alive, which makes its answer
            // needed.
            let returns_from_outage = self.is_cluster_down && cluster.established && is_voter;
            if returns_from_outage && !unanswered.silent.is_empty() && may_search {
                return NextStep::Search;
            }
            return NextStep::Finish;
        }

        // A voter's agent asks even if the guard does not hold its server back at present. With a blocking fault it
        // does not, because it would ignore the answers.
        let needs_answers = is_voter || guard_applies(witnesses, record, inputs);
        let agents_to_ask: Vec<NodeId> = unanswered
            .voters
            .iter()
            .filter_map(|voter| agent_of(voter, cluster, inputs))
            .filter(|id| inputs.is_in_view(*id))
            .collect();
        if !needs_answers || agents_to_ask.is_empty() || inputs.blocking_fault().is_some() {
            return NextStep::Idle;
        }
        NextStep::Ask(agents_to_ask)
    }

    /// Returns true if the recorded progress has grown since this agent started.
    pub(crate) fn has_progress_grown(&self, record: &BootstrapRecord) -> bool {
        is_further(recorded_progress(record), self.progress_at_start)
    }

    /// Returns true if the check of this cluster has finished.
    pub(crate) fn has_finished(&self, id: ClusterId) -> bool {
        self.checked.contains(&id)
    }

    /// Returns true if the answers of that check are also saved.
    pub(crate) fn is_open(&self, id: ClusterId) -> bool {
        self.open.contains(&id)
    }

    /// Returns the longest time for which a returning voter looks for a recovered cluster.
    pub(crate) fn search_time(timing: BallotTiming) -> Duration {
        SEARCH_FACTOR * timing.patience
    }

    /// Returns the voters whose agents must still answer before a rollback of the local data can be ruled out.
    ///
    /// A majority of the voters' agents must answer, counting this one. That majority may itself be out of date, so
    /// every live voter's agent must answer too. A peer that advertises the same state digest must still be asked: a
    /// rolled-back agent reuses report sequence numbers, so equal digests do not prove equal state.
    pub(crate) fn unanswered_voters<'a>(
        &self,
        cluster: &'a Cluster,
        record: &BootstrapRecord,
        inputs: &DecisionInputs,
    ) -> UnansweredVoters<'a> {
        let mut agent_count: usize = 0;
        let mut silent = Vec::new();
        let mut silent_but_alive = Vec::new();
        for voter in &cluster.voters {
            // Voters without an agent, and agents that were reset or forgotten, cannot answer and are not counted.
            let Some(agent) = agent_of(voter, cluster, inputs) else {
                continue;
            };
            if record.replicated_state.is_gone(agent) {
                continue;
            }
            agent_count += 1;

            if agent == record.node_id() || self.answered.contains(&agent) {
                continue;
            }
            silent.push(voter);
            if inputs.is_alive(agent) {
                silent_but_alive.push(voter);
            }
        }

        // A majority has answered if at most `minority` agents are silent.
        let minority = agent_count.saturating_sub(1) / 2;
        let short_of_majority = silent.len().saturating_sub(minority);
        if short_of_majority > 0 {
            UnansweredVoters {
                need: short_of_majority,
                voters: silent.clone(),
                silent,
            }
        } else {
            UnansweredVoters {
                need: silent_but_alive.len(),
                voters: silent_but_alive,
                silent,
            }
        }
    }
}

/// A cluster, with the voters whose agents the guard asks.
///
/// Those are the successors, because the initial members may be gone. While only the initial members have a live
/// majority, their servers may have a quorum, so the agents' own list must not hold them back.
pub(crate) struct Witnesses<'a> {
    pub(crate) cluster: Cow<'a, Cluster>,
    has_successors: bool,
}

impl<'a> Witnesses<'a> {
    pub(crate) fn of(
        cluster: &'a Cluster,
        successors: Option<&Successors>,
        inputs: &DecisionInputs,
    ) -> Self {
        let has_live_majority = |voters: &[Voter]| {
            let ids = voters.iter().filter_map(|voter| voter.id);
            ids.filter(|id| inputs.is_alive(*id)).count() > voters.len() / 2
        };

        let successors = Successors::of(successors, cluster.id);
        let asked = successors.filter(|successors| {
            has_live_majority(&successors.voters) || !has_live_majority(&cluster.voters)
        });
        Self {
            cluster: match asked {
                Some(successors) => Cow::Owned(successors.apply_to(cluster)),
                None => Cow::Borrowed(cluster),
            },
            has_successors: successors.is_some(),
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
    if voter.id.is_some_and(|id| inputs.is_alive(id)) {
        return voter.id;
    }

    // An agent that is a voter itself cannot answer for a second one, even if the two have swapped addresses.
    let successor = inputs.known_nodes().into_iter().find(|agent| {
        voter.is_at(&agent.endpoints) && inputs.is_alive(agent.id) && !cluster.has_voter(agent.id)
    });
    if let Some(successor) = successor {
        return Some(successor.id);
    }

    // No live agent stands for the voter, so its own departed agent is returned. The exception is an agent that is
    // known only by its former id: it has not migrated, and so has no reports to remember.
    voter.id.filter(|id| !id.is_legacy())
}

/// Returns true if the local server must wait for peers to confirm that its data was not rolled back. Returns false if
/// no answer from a peer could prevent the start.
pub(crate) fn guard_applies(
    witnesses: &Witnesses<'_>,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> bool {
    // If the server has not reported, the guard applies only if this agent has recorded progress for it before.
    let Some(server) = inputs.server() else {
        return recorded_progress(record).is_some();
    };

    // Data with a progress counter can be compared with what the peers remember. A one-off report (`once`) comes from
    // `exec`, which needs the peers' answers even without a counter, to learn whether its server was removed.
    if server.has_state {
        return server.starts.is_some() || server.once;
    }

    // The server is empty. A voter must still be checked, because the host may have been reverted to a snapshot from
    // before its first start. A retried start request is exempt, because it has already passed the guard.
    let cluster = &witnesses.cluster;
    let is_retry = record
        .start_history(cluster.id)
        .is_some_and(|history| inputs.is_repeated_start_request(history));
    let me = record.node_id();
    let may_still_be_counted = cluster.has_founder(me) && witnesses.has_successors;
    let is_unchecked_voter = (cluster.has_voter(me) || may_still_be_counted) && !is_retry;
    // An empty newcomer is checked if only an up-to-date voter list can show that no old voter had its endpoints.
    is_unchecked_voter || needs_current_voters(cluster, record, inputs)
}

fn recorded_progress(record: &BootstrapRecord) -> Option<u64> {
    Some(record.notes.as_ref()?.last_start.as_ref()?.number)
}
