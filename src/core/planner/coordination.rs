//! Decides which agent speaks and acts for the cluster, and whom it surveys.
//!
//! Normally that is the leader's agent. Without it, the working voter with the lowest node id reports the health at
//! once, and takes over the changes after a wait.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use super::inputs::{Evidence, Inputs, Takeover};
use crate::{
    bootstrap::{Attestation, ServerId},
    membership::Member,
    membership_rpc::MOST,
    node::{NodeId, Role},
    shared_state::{LocalServer, SharedState, Update, verdict::Verdict},
};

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
/// least this many in a round, and all within [`ROUNDS_PER_TURN`].
const MIN_TURN: usize = 8;
const ROUNDS_PER_TURN: usize = 20;

/// This agent's part in managing the cluster.
#[derive(Debug, Default)]
pub(super) struct Coordination {
    /// True if this agent's verdict is the one that all agents show.
    pub(super) is_reporter: bool,
    /// The leader, and the time since which it has had no working agent.
    unmanaged: Option<(ServerId, Instant)>,
    moved_at: Option<Instant>,
    move_interval: Duration,
    surveyed_at: BTreeMap<NodeId, Instant>,
    /// The time of the latest change to the verdict or the history.
    pub(super) news_at: Option<Instant>,
}

/// Returns the verdict of another agent that is still reporting.
pub(super) fn others_verdict<'a>(inputs: &Inputs<'a>) -> Option<&'a Verdict> {
    let (verdict, at) = inputs
        .shared
        .verdict(inputs.me, inputs.agents, inputs.now)?;
    (verdict.author != inputs.me && inputs.now <= at + VERDICT_AGE).then_some(verdict)
}

impl Coordination {
    /// Returns the agents to survey: always those that a decision can depend on, and the others in turns.
    pub(super) fn survey(
        &mut self,
        inputs: &Inputs<'_>,
        members: &BTreeSet<NodeId>,
    ) -> BTreeSet<NodeId> {
        let is_involved = |agent: &&Member| {
            let is_listed = |address| {
                inputs
                    .server
                    .members
                    .values()
                    .any(|it| it.addresses.contains(address))
            };
            members.contains(&agent.id)
                || inputs
                    .shared
                    .turns
                    .turns()
                    .any(|turn| turn.node == agent.id)
                || inputs.cluster.has_voter(agent.id)
                || inputs.address_of(agent.id).is_some_and(is_listed)
                || inputs.request.is_some_and(|it| {
                    it.node == agent.name.as_str() || it.node == agent.id.to_string()
                })
        };
        self.surveyed_at.retain(|node, _| inputs.is_active(*node));
        let (involved, mut others): (Vec<_>, Vec<_>) = inputs
            .agents
            .active()
            .filter(|it| it.id != inputs.me)
            .partition(is_involved);
        others.sort_by_key(|agent| self.surveyed_at.get(&agent.id));
        let has_server =
            |it: &&&Member| inputs.is_voter() && it.founding.attestation != Attestation::Silent;
        let is_due = |it: &&&Member| {
            (self.is_reporter || inputs.is_leader())
                && (it.role == Role::Server || self.lacks_news(it, inputs.now))
        };
        let mut asked = BTreeSet::new();
        for agent in involved
            .iter()
            .chain(others.iter().filter(has_server).take(MOST / 2))
            .chain(
                others
                    .iter()
                    .filter(is_due)
                    .take(MIN_TURN.max(others.len() / ROUNDS_PER_TURN)),
            )
        {
            if asked.len() < MOST {
                asked.insert(agent.id);
            }
        }
        self.surveyed_at
            .extend(asked.iter().map(|node| (*node, inputs.now)));
        asked
    }

    /// Notes the time if `update` changes the verdict or the history.
    pub(super) fn note_news(&mut self, before: &SharedState, update: &Update, now: Instant) {
        let is_known = |new: &Verdict| {
            before
                .latest
                .as_ref()
                .is_some_and(|(old, _)| old.is_same_as(new))
        };
        if update.history != before.history || !update.verdict.as_ref().is_none_or(is_known) {
            self.news_at = Some(now);
        }
    }

    /// Returns true if some agent has yet to be sent the latest change.
    pub(super) fn has_news(&self, inputs: &Inputs<'_>) -> bool {
        let is_untold = |it: &Member| {
            it.id != inputs.me && self.surveyed_at.get(&it.id).copied() <= self.news_at
        };
        self.is_reporter && inputs.agents.active().any(is_untold)
    }

    fn lacks_news(&self, agent: &Member, now: Instant) -> bool {
        self.surveyed_at.get(&agent.id).is_none_or(|at| {
            Some(*at) <= self.news_at || *at <= agent.since || now >= *at + OBSERVER_INTERVAL
        })
    }

    /// Works out this agent's part from the reports of the other voters' agents.
    pub(super) fn observe(&mut self, inputs: &Inputs<'_>, evidence: &Evidence, own: LocalServer) {
        let Inputs {
            server, me, now, ..
        } = *inputs;
        let leader = server.leader.as_ref().filter(|_| !own.is_leader);
        let leaders_agent = leader.and_then(|id| server.members.get(id)?.node);
        let is_led = evidence.reports.is_empty()
            || others_verdict(inputs)
                .is_some_and(|it| Some(it.author) == leaders_agent && it.is_writable);
        let rank = |node: NodeId, it: LocalServer| (!it.reaches_quorum, !it.is_leader, node);
        let voters = server
            .members
            .values()
            .filter(|member| member.is_voter)
            .filter_map(|member| member.node);
        // A server without a leader may list only itself, even after its removal.
        let recorded = || inputs.cluster.voters.iter().filter_map(|voter| voter.id);
        let is_removed =
            !inputs.has_leader() && recorded().next().is_some() && !inputs.cluster.has_voter(me);
        let mut rivals = voters
            .chain(recorded().filter(|_| !inputs.has_leader()))
            .filter(|node| *node != me)
            .filter_map(|node| Some(rank(node, evidence.reports.get(&node)?.host()?.server?)));
        self.is_reporter = inputs.is_voter()
            && !is_led
            && !is_removed
            && (own.is_leader && own.reaches_quorum || rivals.all(|rival| rank(me, own) < rival));
        // An agent of an earlier release reports nothing about its host, but does manage its server.
        let report = leaders_agent.and_then(|node| evidence.reports.get(&node));
        let is_managed =
            is_led || report.is_some_and(|it| it.host().is_none_or(|host| host.server.is_some()));
        let since = self
            .unmanaged
            .take()
            .filter(|(id, _)| Some(id) == leader)
            .map_or(now, |(_, since)| since);
        self.unmanaged = leader
            .filter(|_| !is_managed && own.reaches_quorum)
            .map(|id| (id.clone(), since));
    }

    /// Returns true if changes go through the local server.
    pub(super) fn leads(&self, inputs: &Inputs<'_>) -> bool {
        inputs.is_leader() || self.takeover(inputs) == Some(Takeover::ThroughFollower)
    }

    /// Returns how this agent takes over from the leader's, if it is time to.
    pub(super) fn takeover(&self, inputs: &Inputs<'_>) -> Option<Takeover> {
        let (_, since) = self.unmanaged.as_ref().filter(|_| self.is_reporter)?;
        (inputs.now >= *since + TAKEOVER_DELAY).then_some(inputs.server.abilities.takeover)
    }

    /// Returns true, at a limited rate, if this agent should move the leadership.
    pub(super) fn take_move(&mut self, inputs: &Inputs<'_>) -> bool {
        let is_due = self.takeover(inputs) == Some(Takeover::MoveLeadership)
            && self
                .moved_at
                .is_none_or(|at| inputs.now >= at + self.move_interval);
        if is_due {
            let is_repeat = self
                .moved_at
                .replace(inputs.now)
                .is_some_and(|at| inputs.now < at + 3 * self.move_interval);
            self.move_interval = if is_repeat {
                MAX_MOVE_INTERVAL.min(2 * self.move_interval)
            } else {
                MOVE_INTERVAL
            };
        }
        is_due
    }

    /// Returns true if no agent can make changes, because the leader has none and the leadership stays where it is.
    pub(super) fn is_stuck(&self, inputs: &Inputs<'_>) -> bool {
        let has_tried = self
            .unmanaged
            .as_ref()
            .is_some_and(|(_, since)| self.moved_at > Some(*since));
        self.takeover(inputs)
            .is_some_and(|how| how == Takeover::Unsupported || has_tried)
    }
}
