//! Decides which agent speaks and acts for the cluster, and whom it surveys.
//!
//! Normally that is the leader's agent. Without it, the working voter with the lowest node id reports the health at
//! once, and takes over the changes after a wait.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{Attestation, ServerId},
    membership::Member,
    membership_rpc::MOST,
    node::{NodeId, Role},
    shared_state::{LocalServer, SharedState, Update, verdict::Verdict},
};

use super::inputs::{Evidence, Inputs, Takeover};

/// Age up to which another agent's verdict shows that it is at work. A verdict is sent with the poll after its own.
const VERDICT_AGE: Duration = Duration::from_secs(7);
/// Time for which the leader must be without an agent before another takes over. It outlasts a restart.
const TAKEOVER_DELAY: Duration = Duration::from_secs(10);
/// Minimum interval between attempts to move the leadership. It doubles with each attempt in a row, because two agents
/// that cannot reach each other would take the leadership in turns.
const MOVE_INTERVAL: Duration = Duration::from_secs(15);
const MAX_MOVE_INTERVAL: Duration = Duration::from_secs(240);
/// Interval at which observers get an unchanged verdict.
const OBSERVER_INTERVAL: Duration = Duration::from_secs(40);
/// Agents without a server are told a few at a time, so that they do not delay the responses that a decision needs: at
/// least this many in a round, and all within [`ROUNDS_PER_CYCLE`].
const MIN_BATCH: usize = 8;
const ROUNDS_PER_CYCLE: usize = 20;

/// This agent's part in managing the cluster.
#[derive(Debug, Default)]
pub(super) struct Coordination {
    /// True if this agent's verdict is the one that all agents show.
    pub(super) is_reporter: bool,
    /// The leader, and the time since which it has had no working agent.
    unmanaged: Option<(ServerId, Instant)>,
    /// The time of this agent's last attempt to move the leadership.
    moved_at: Option<Instant>,
    move_interval: Duration,
    /// The time at which each active agent was last surveyed, and so was sent the shared state.
    surveyed_at: BTreeMap<NodeId, Instant>,
    /// The time of the latest change to the verdict or the history.
    pub(super) news_at: Option<Instant>,
    /// The time of the last request that this agent has evaluated, other than a dry run, or else of its first round.
    pub(super) requested_at: Option<Instant>,
}

/// Returns the verdict of another agent that is still reporting.
pub(super) fn others_verdict<'a>(inputs: &Inputs<'a>) -> Option<&'a Verdict> {
    let (verdict, at) = inputs
        .shared
        .verdict(inputs.me, inputs.agents, inputs.now)?;
    let is_recent = inputs.now <= at + VERDICT_AGE;
    (is_recent && verdict.author != inputs.me).then_some(verdict)
}

/// Returns true if a decision can depend on the report of `agent`: it belongs to a member, has an open maintenance
/// turn, announces a member's address, or is named in the request. `members` holds the members' agents.
fn is_involved(agent: &Member, members: &BTreeSet<NodeId>, inputs: &Inputs<'_>) -> bool {
    if members.contains(&agent.id) || inputs.cluster.has_voter(agent.id) {
        return true;
    }

    let has_turn = inputs
        .shared
        .turns
        .turns()
        .any(|turn| turn.node == agent.id);
    let is_at_listed_address = inputs.address_of(agent.id).is_some_and(|address| {
        let mut listed = inputs.server.members.values();
        listed.any(|member| member.addresses.contains(address))
    });
    let is_named_in_request = inputs.request.is_some_and(|request| {
        request.node == agent.name.as_str() || request.node == agent.id.to_string()
    });
    has_turn || is_at_listed_address || is_named_in_request
}

/// Returns true if the local agent should report the cluster's health: its server is a leader with a quorum, or it
/// ranks before every other voter's agent that has reported on its server. `own` is the local server's state.
fn is_first_in_line(inputs: &Inputs<'_>, evidence: &Evidence, own: LocalServer) -> bool {
    // A server without a leader may list only itself, even after its removal. The voters in the agents' own record then
    // count as rivals too, and an agent that is missing from that record does not report.
    let mut voters = Vec::from_iter(inputs.voter_agents());
    if !inputs.has_leader() {
        let recorded = Vec::from_iter(inputs.cluster.voters.iter().filter_map(|voter| voter.id));
        let is_removed = !recorded.is_empty() && !inputs.cluster.has_voter(inputs.me);
        if is_removed {
            return false;
        }
        voters.extend(recorded);
    }

    if own.is_leader && own.reaches_quorum {
        return true;
    }

    let own_rank = reporter_rank(inputs.me, own);
    voters
        .into_iter()
        .filter(|node| *node != inputs.me)
        .filter_map(|node| {
            let server = evidence.reports.get(&node)?.host()?.server?;
            Some(reporter_rank(node, server))
        })
        .all(|rival_rank| own_rank < rival_rank)
}

/// Returns a key that is lowest for the agent that should report: one whose server reaches a quorum, then the
/// leader's, then the one with the lowest id. `false` sorts before `true`.
fn reporter_rank(node: NodeId, server: LocalServer) -> (bool, bool, NodeId) {
    (!server.reaches_quorum, !server.is_leader, node)
}

impl Coordination {
    /// Returns the agents to survey in this round, at most [`MOST`], and notes the time for each. Those that a decision
    /// can depend on come first, and the others take turns. `members` holds the members' agents.
    pub(super) fn survey(
        &mut self,
        inputs: &Inputs<'_>,
        members: &BTreeSet<NodeId>,
    ) -> BTreeSet<NodeId> {
        self.surveyed_at.retain(|node, _| inputs.is_active(*node));

        let (mut queue, mut others): (Vec<&Member>, Vec<&Member>) = inputs
            .agents
            .active()
            .filter(|agent| agent.id != inputs.me)
            .partition(|agent| is_involved(agent, members, inputs));

        // Agents that were never surveyed (`None`) sort first, and then those that have waited longest.
        others.sort_by_key(|agent| self.surveyed_at.get(&agent.id));

        // A voter's agent also asks up to `MOST / 2` agents whose servers have said whether they have data, because
        // those may join.
        if inputs.is_voter() {
            let with_server = others
                .iter()
                .copied()
                .filter(|agent| agent.bootstrap.attestation != Attestation::Silent);
            queue.extend(with_server.take(MOST / 2));
        }
        // A survey also delivers the verdict, so the reporting or leader's agent adds a batch of the other agents. An
        // observer is included only if it is due to be sent the verdict.
        if self.is_reporter || inputs.is_leader() {
            let batch = MIN_BATCH.max(others.len() / ROUNDS_PER_CYCLE);
            let due = others
                .iter()
                .copied()
                .filter(|agent| agent.role == Role::Server || self.lacks_news(agent, inputs.now));
            queue.extend(due.take(batch));
        }

        let mut surveyed = BTreeSet::new();
        for agent in queue {
            if surveyed.len() >= MOST {
                break;
            }
            surveyed.insert(agent.id);
            self.surveyed_at.insert(agent.id, inputs.now);
        }
        surveyed
    }

    /// Notes the time if `update` changes the verdict or the history.
    pub(super) fn note_news(&mut self, before: &SharedState, update: &Update, now: Instant) {
        let has_new_verdict = match (&update.verdict, &before.latest) {
            (Some(new), Some((old, _))) => !old.is_same_as(new),
            (Some(_), None) => true,
            (None, _) => false,
        };
        if has_new_verdict || update.history != before.history {
            self.news_at = Some(now);
        }
    }

    /// Returns true if this is the reporting agent, and some active agent has yet to be sent the latest change.
    pub(super) fn has_news(&self, inputs: &Inputs<'_>) -> bool {
        if !self.is_reporter {
            return false;
        }

        let mut others = inputs.agents.active().filter(|agent| agent.id != inputs.me);
        others.any(|agent| {
            let surveyed_at = self.surveyed_at.get(&agent.id);
            surveyed_at.is_none_or(|at| self.has_news_since(*at))
        })
    }

    fn has_news_since(&self, at: Instant) -> bool {
        self.news_at.is_some_and(|news_at| at <= news_at)
    }

    /// Returns true if an observer is due to be sent the verdict.
    fn lacks_news(&self, agent: &Member, now: Instant) -> bool {
        let Some(&surveyed_at) = self.surveyed_at.get(&agent.id) else {
            return true;
        };

        let has_changed_status = surveyed_at <= agent.since;
        self.has_news_since(surveyed_at)
            || has_changed_status
            || now >= surveyed_at + OBSERVER_INTERVAL
    }

    /// Decides whether this agent reports the cluster's health, and times how long a leader on another host has been
    /// without a working agent. `own` is the local server's state.
    pub(super) fn observe(&mut self, inputs: &Inputs<'_>, evidence: &Evidence, own: LocalServer) {
        let server = inputs.server;
        let remote_leader = if own.is_leader {
            None
        } else {
            server.leader.as_ref()
        };
        let leaders_agent = remote_leader.and_then(|id| server.members.get(id)?.node);

        // There are no reports if the round had no survey, which happens only while another agent reports that all is
        // well.
        let has_surveyed = !evidence.reports.is_empty();
        // The leader's agent is left to report as long as its recent verdict says that writes work.
        let has_leaders_verdict = others_verdict(inputs)
            .is_some_and(|verdict| Some(verdict.author) == leaders_agent && verdict.is_writable);
        let is_reported_by_other = !has_surveyed || has_leaders_verdict;
        self.is_reporter =
            inputs.is_voter() && !is_reported_by_other && is_first_in_line(inputs, evidence, own);

        // The leader's agent works if it reports on its server.
        let leaders_report = leaders_agent.and_then(|node| evidence.reports.get(&node));
        let is_leader_polled = leaders_report
            .is_some_and(|report| report.host().is_some_and(|host| host.server.is_some()));
        let is_managed = is_reported_by_other || is_leader_polled;

        // The wait for a takeover continues only while the same leader is without a working agent.
        let previous = self.unmanaged.take();
        if let Some(leader) = remote_leader
            && !is_managed
            && own.reaches_quorum
        {
            let since = match previous {
                Some((id, since)) if id == *leader => since,
                _ => inputs.now,
            };
            self.unmanaged = Some((leader.clone(), since));
        }
    }

    /// Returns true if changes go through the local server.
    pub(super) fn leads(&self, inputs: &Inputs<'_>) -> bool {
        inputs.is_leader() || self.takeover(inputs) == Some(Takeover::ThroughFollower)
    }

    /// Returns how this agent takes over from the leader's, if it is time to.
    pub(super) fn takeover(&self, inputs: &Inputs<'_>) -> Option<Takeover> {
        let (_, since) = self.unmanaged.as_ref()?;
        let is_due = self.is_reporter && inputs.now >= *since + TAKEOVER_DELAY;
        is_due.then_some(inputs.server.abilities.takeover)
    }

    /// Returns true if this agent should move the leadership to its server now, and records the attempt. The interval
    /// between attempts doubles while they follow each other closely, and otherwise returns to [`MOVE_INTERVAL`].
    pub(super) fn take_move(&mut self, inputs: &Inputs<'_>) -> bool {
        let now = inputs.now;
        let is_too_soon = self
            .moved_at
            .is_some_and(|at| now < at + self.move_interval);
        // Only the reporting agent moves the leadership, once the leader has had no working agent for `TAKEOVER_DELAY`,
        // and only for a kind of server whose changes continue in that way.
        if self.takeover(inputs) != Some(Takeover::MoveLeadership) || is_too_soon {
            return false;
        }

        let is_repeat = self
            .moved_at
            .is_some_and(|at| now < at + 3 * self.move_interval);
        self.move_interval = if is_repeat {
            MAX_MOVE_INTERVAL.min(2 * self.move_interval)
        } else {
            MOVE_INTERVAL
        };
        self.moved_at = Some(now);
        true
    }

    /// Returns true if no agent can make changes, because the leader has none and the leadership stays where it is.
    pub(super) fn is_stuck(&self, inputs: &Inputs<'_>) -> bool {
        let Some(takeover) = self.takeover(inputs) else {
            return false;
        };

        // An attempt since this leader lost its agent has not moved the leadership so far.
        let has_tried_to_move = match (&self.unmanaged, self.moved_at) {
            (Some((_, since)), Some(moved_at)) => moved_at > *since,
            _ => false,
        };
        takeover == Takeover::Unsupported || has_tried_to_move
    }
}
