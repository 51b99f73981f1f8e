//! Applies the membership change rules to one observation, and lists every allowed change in order of preference.

use std::time::{Duration, Instant};

use super::{
    list::{Listed, Seen},
    look::{Agent, Beside, Look},
    majority::Tally,
    rule::{Rule, Rules},
    step::{Change, Named, Newcomer, Removal, Step},
    times::Times,
    wait::Wait,
};
use crate::{
    bootstrap::ServerId,
    node::{NodeId, Role},
};

/// Time allowed for a newly added server to start, or for an unreachable learner to recover, before it is removed. This
/// is an order of magnitude longer than a server takes to start, and short compared with `--replace-failed`.
pub(super) const TIME_TO_COME_UP: Duration = Duration::from_secs(120);

/// Read-only evaluator of the membership change rules for one observation of the cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Judge<'a> {
    pub(super) look: &'a Look,
    pub(super) times: &'a Times,
    pub(super) now: Instant,
    pub(super) rules: Rules,
    pub(super) tally: Tally,
}

impl<'a> Judge<'a> {
    pub(super) fn new(look: &'a Look, times: &'a Times, now: Instant, rules: Rules) -> Self {
        Self { look, times, now, rules, tally: look.tally() }
    }

    /// Returns every automatic change that the rules allow, in order of preference. Only the first is applied. The
    /// order does not affect safety: the model check explores all orders.
    pub(super) fn steps(&self) -> Vec<Step> {
        if self.tally.voters == 0 || !self.bears(self.tally) {
            return Vec::new();
        }
        let mut changes = self.addresses();
        changes.extend(self.not_up());
        changes.extend(self.gone());
        changes.extend(self.leaving());
        changes.extend(self.promotions());
        changes.extend(self.admissions());
        changes.into_iter().map(|change| self.step(change)).collect()
    }

    /// Wraps a change in a step that is conditional on the observed configuration version.
    pub(super) fn step(&self, change: Change) -> Step {
        let on_version = self.look.list.version.filter(|_| self.rules.has(Rule::Version));
        Step { change, on_version }
    }

    /// Returns true if a majority of the voters counted in `tally` is up.
    pub(super) fn bears(&self, tally: Tally) -> bool {
        tally.has_quorum() || !self.rules.has(Rule::Majority)
    }

    /// Returns a voter other than `but` that is down, which blocks changes while the voter count is odd. Prefers a
    /// voter that is confirmed dead to one that is only unreachable.
    pub(super) fn first_down(&self, but: Option<&ServerId>) -> Option<(&'a ServerId, &'a Listed)> {
        let is_down = |voter: &Listed| {
            if self.rules.has(Rule::Seen) { !voter.is_up() } else { self.look.is_gone(voter) }
        };
        let down = || self.look.voters().filter(|(id, voter)| Some(*id) != but && is_down(voter));
        let gone = down().find(|(_, voter)| self.look.is_gone(voter));
        gone.or_else(|| down().next())
    }

    /// Returns the first voter that has been added but has not yet started.
    pub(super) fn first_not_up(&self) -> Option<(&'a ServerId, &'a Listed)> {
        self.look.voters().find(|(id, voter)| !voter.is_up() && self.times.not_up_since(id).is_some())
    }

    /// Returns true if unreachable voters do not block adding a voter: either the voter count is even or all voters are
    /// up.
    pub(super) fn may_grow(&self) -> bool {
        self.tally.is_even() || self.first_down(None).is_none() || !self.rules.has(Rule::NeverOutnumber)
    }

    /// Returns true if the voter count is below the configured maximum.
    pub(super) fn has_place(&self) -> bool {
        self.tally.voters < self.look.most_voters() || !self.rules.has(Rule::Enough)
    }

    /// Checks that enough remaining voters have persisted the highest ordinal, so that removing `member` cannot lead to
    /// its reuse.
    pub(super) fn may_lose_number(&self, member: &ServerId) -> Result<(), Wait> {
        self.look.numbers.as_ref().map_or(Ok(()), |numbers| numbers.may_remove(&self.look.list, member))
    }

    /// Returns an address update for each member whose agent advertises an address that differs from the member list. A
    /// wrong address cannot cost the quorum, because the update requires a quorum without that member.
    fn addresses(&self) -> Vec<Change> {
        let wanted = |(id, member): (&ServerId, &Listed)| {
            let agent = self.look.agent_of(member).filter(|agent| agent.is_alive() && agent.is_proven)?;
            let (listed, address) = (member.address.as_ref()?, agent.address.as_ref()?);
            let without = Tally { up: self.tally.up - usize::from(member.is_up()), ..self.tally };
            let bears = !member.is_voter || self.bears(without);
            let is_wanted = listed != address && bears && self.look.settings.has_group_key;
            is_wanted.then(|| Change::UpdateAddress { member: named(id, member), address: address.clone() })
        };
        self.look.list.members.iter().filter_map(wanted).collect()
    }

    /// Returns removals for added voters that did not start in time, and for learners that have been down for as long.
    fn not_up(&self) -> Vec<Change> {
        let is_late = |id: &ServerId, member: &Listed| {
            let since = self.times.not_up_since(id).filter(|_| !member.is_up());
            let waited = since.map(|since| self.now.saturating_duration_since(since));
            let patience = if self.rules.has(Rule::TwoMinutes) { TIME_TO_COME_UP } else { Duration::ZERO };
            waited.is_some_and(|waited| waited >= patience) && self.rules.has(Rule::NotUp)
        };
        let late = self.look.list.members.iter().filter(|(id, member)| is_late(id, member));
        late.filter(|(id, member)| self.may_go(id, member))
            .map(|(id, member)| Change::Remove(named(id, member), Removal::NotUp))
            .collect()
    }

    /// Returns true if the cluster keeps its quorum without this member, and the remaining voters have persisted the
    /// highest ordinal.
    fn may_go(&self, id: &ServerId, member: &Listed) -> bool {
        let rest = if member.is_voter { self.tally.without(member.is_up()) } else { self.tally };
        self.bears(rest) && self.may_lose_number(id).is_ok()
    }

    /// Returns the replacements or removals for voters whose `--replace-failed` timeout has expired, longest dead
    /// first.
    fn gone(&self) -> Vec<Change> {
        let mut due: Vec<_> = self.look.voters().filter(|(id, voter)| self.is_due(id, voter)).collect();
        due.sort_by_key(|(id, _)| self.times.gone_since(id));
        due.into_iter().filter_map(|(id, voter)| self.replacement(id, voter)).collect()
    }

    /// Returns true if the voter has been dead for at least `--replace-failed`.
    pub(super) fn is_due(&self, id: &ServerId, voter: &Listed) -> bool {
        let Some(patience) = self.look.settings.replace_failed else { return false };
        let patience = if self.rules.has(Rule::Patience) { patience } else { Duration::ZERO };
        if !self.rules.has(Rule::Gone) {
            return !voter.is_up();
        }
        let since = self.times.gone_since(id).filter(|_| self.look.is_gone(voter));
        since.is_some_and(|since| self.now.saturating_duration_since(since) >= patience)
    }

    /// Returns the change that replaces or removes a dead voter, or `None` if the voter must stay for now.
    fn replacement(&self, id: &ServerId, voter: &Listed) -> Option<Change> {
        if !self.may_go(id, voter) {
            return None;
        }
        let remove = || Change::Remove(named(id, voter), Removal::Gone);
        let learner_first = self.look.list.kind.has_learners() && self.rules.has(Rule::First);
        if learner_first && !self.tally.is_even() {
            let takes_over = self.ready().next().is_some() || self.needs_room() || self.has_heir(voter);
            return self.swap(id, voter).or_else(|| takes_over.then(remove));
        }
        let is_worth_it = self.tally.is_even() && self.rules.has(Rule::Even)
            || self.has_joiner()
            || self.has_heir(voter)
            || !self.rules.has(Rule::Joiner);
        (is_worth_it && self.first_not_up().is_none()).then(remove)
    }

    /// Returns true if a joining server is waiting but cannot be added as a learner until the dead voters are removed.
    fn needs_room(&self) -> bool {
        let has_room = self.look.list.kind.admits_beside_the_dead || self.look.learners().next().is_some();
        !has_room && self.joiners().next().is_some()
    }

    /// Returns an atomic change that removes the voter and promotes a learner, if the server supports that and a
    /// learner is ready.
    pub(super) fn swap(&self, id: &ServerId, voter: &Listed) -> Option<Change> {
        let (learner, member) = self.ready().next().filter(|_| self.look.list.kind.can_swap)?;
        Some(Change::RemoveAndPromote { voter: named(id, voter), learner: named(learner, member) })
    }

    /// Returns true if a caught-up learner or a joining server could replace a removed voter.
    pub(super) fn has_joiner(&self) -> bool {
        self.ready().next().is_some() || self.joiners().next().is_some()
    }

    /// Returns true if a new server is waiting at this dead voter's address. It can be added only after the voter is
    /// removed.
    fn has_heir(&self, voter: &Listed) -> bool {
        let is_heir = |(node, agent): (&NodeId, &Agent)| {
            let waits = || matches!(self.may_join(agent), Err(Wait::VoterToReplace { .. }));
            agent.address == voter.address && self.is_candidate(*node, agent) && waits()
        };
        self.look.agents.iter().any(is_heir)
    }

    /// Returns removals for the members whose agents are leaving permanently.
    fn leaving(&self) -> Vec<Change> {
        let leaves = |member: &Listed| {
            self.look.agent_of(member).is_some_and(|agent| agent.is_leaving && agent.is_alive())
        };
        let members = self.look.list.members.iter().filter(|(_, member)| leaves(member));
        members
            .filter(|(id, member)| self.may_leave(id, member).is_ok())
            .map(|(id, member)| Change::Remove(named(id, member), Removal::Leaves))
            .collect()
    }

    /// Checks whether a member may be removed even though it has not failed.
    ///
    /// # Errors
    /// Returns the reason why the removal must wait.
    pub(super) fn may_leave(&self, id: &ServerId, member: &Listed) -> Result<(), Wait> {
        if !member.is_voter {
            return self.may_lose_number(id);
        }
        if self.tally.voters <= 1 && self.rules.has(Rule::Majority) {
            return Err(Wait::LastVoter);
        }
        if let Some((id, late)) = self.first_not_up().filter(|(late, _)| *late != id) {
            return Err(self.not_up_yet(id, late));
        }
        if let Some((down, voter)) = self.first_down(Some(id))
            && !self.tally.is_even()
            && self.rules.has(Rule::Leaver)
        {
            return Err(Wait::VoterDown { voter: named(down, voter) });
        }
        let rest = self.tally.without(member.is_up());
        if !self.bears(rest) {
            return Err(Wait::QuorumLost { up: rest.up, voters: rest.voters });
        }
        self.may_lose_number(id)
    }

    /// Returns the wait reason for an added member that is not up yet, with the time left until it is removed.
    pub(super) fn not_up_yet(&self, id: &ServerId, member: &Listed) -> Wait {
        let since = self.times.not_up_since(id);
        let left =
            since.map(|since| TIME_TO_COME_UP.saturating_sub(self.now.saturating_duration_since(since)));
        Wait::NotUpYet { member: named(id, member), left }
    }

    /// Returns promotions for the learners that have caught up.
    fn promotions(&self) -> Vec<Change> {
        if !self.has_place() || !self.may_grow() {
            return Vec::new();
        }
        self.ready().map(|(id, learner)| Change::Promote(named(id, learner))).collect()
    }

    /// Returns the learners that are ready for promotion (running, caught up and with a live agent), ordered by node
    /// id.
    pub(super) fn ready(&self) -> impl Iterator<Item = (&'a ServerId, &'a Listed)> + use<'a> {
        let judge = *self;
        let mut ready: Vec<_> = self.look.learners().filter(|(_, learner)| judge.is_ready(learner)).collect();
        ready.sort_by_key(|(_, learner)| learner.node);
        ready.into_iter()
    }

    /// Returns true if this learner is ready for promotion. Cluster-wide conditions are not checked.
    pub(super) fn is_ready(&self, learner: &Listed) -> bool {
        let is_willing = |agent: &Agent| agent.is_alive() && agent.role == Role::Server && !agent.is_leaving;
        let has_caught_up = learner.seen == Seen::CaughtUp || !self.rules.has(Rule::CaughtUp);
        has_caught_up && self.look.agent_of(learner).is_some_and(is_willing)
    }

    /// Returns the changes that add waiting servers, as learners or as voters.
    fn admissions(&self) -> Vec<Change> {
        let has_learners = self.look.list.kind.has_learners();
        let mut changes = Vec::new();
        for (node, agent) in self.joiners() {
            if (!has_learners || !self.rules.has(Rule::LearnerFirst)) && self.may_vote_at_once().is_ok() {
                changes.extend(self.newcomer(node, agent).ok().map(Change::AdmitVoter));
            }
            if has_learners && self.may_learn().is_ok() {
                changes.extend(self.newcomer(node, agent).ok().map(Change::AdmitLearner));
            }
        }
        changes
    }

    /// Describes a joining server, and assigns its ordinal if the server needs one.
    ///
    /// # Errors
    /// Fails if the next ordinal cannot be determined.
    pub(super) fn newcomer(&self, node: NodeId, agent: &Agent) -> Result<Newcomer, Wait> {
        let numbers = self.look.numbers.as_ref();
        let number = numbers.map(|numbers| numbers.next(&self.look.list)).transpose()?;
        Ok(Newcomer { node, name: agent.name.clone(), number })
    }

    /// Checks whether a server that is not running yet can safely be added as a voter.
    ///
    /// # Errors
    /// Returns the reason why the server must wait.
    pub(super) fn may_vote_at_once(&self) -> Result<(), Wait> {
        if let Some((down, voter)) = self.first_down(None).filter(|(_, voter)| self.look.is_gone(voter))
            && !(self.may_grow() && self.has_place())
        {
            return Err(self.down(down, voter));
        }
        if !self.has_place() {
            return Err(self.enough());
        }
        if let Some((id, late)) = self.first_not_up().filter(|_| self.rules.has(Rule::OneAtATime)) {
            return Err(self.not_up_yet(id, late));
        }
        if let Some((down, voter)) = self.first_down(None).filter(|_| !self.may_grow()) {
            return Err(self.down(down, voter));
        }
        let new = self.tally.with(false);
        let has_quorum = new.has_quorum() || !self.rules.has(Rule::NewMajority);
        match self.tally.voters {
            _ if has_quorum => Ok(()),
            1 => Err(Wait::SingleVoter),
            voters => Err(Wait::QuorumLost { up: self.tally.up, voters }),
        }
    }

    /// Checks whether another learner can be added.
    ///
    /// # Errors
    /// Returns the reason why the joining server must wait.
    pub(super) fn may_learn(&self) -> Result<(), Wait> {
        let enough = || if self.has_place() { None } else { Some(self.enough()) };
        if let Some(enough) = enough().filter(|_| !self.rules.has(Rule::Spare)) {
            return Err(enough);
        }
        if let Some((id, down)) =
            self.first_down(None).filter(|_| !self.look.list.kind.admits_beside_the_dead)
        {
            return Err(self.absent(id, down));
        }
        let mut learners = self.look.learners();
        match learners.next() {
            Some((id, learner)) if 1 + learners.count() >= self.look.list.kind.learner_room => {
                Err(enough().unwrap_or_else(|| Wait::LearnerFirst { learner: named(id, learner) }))
            }
            _ => Ok(()),
        }
    }

    /// Returns the wait reason for an unreachable voter. If the voter is confirmed dead, it includes the time until
    /// replacement.
    pub(super) fn down(&self, id: &ServerId, voter: &Listed) -> Wait {
        let voter_named = named(id, voter);
        if !self.look.is_gone(voter) {
            return Wait::VoterDown { voter: voter_named };
        }
        let gone_for = self
            .times
            .gone_since(id)
            .map_or(Duration::ZERO, |since| self.now.saturating_duration_since(since));
        let left = self.look.settings.replace_failed.map(|patience| patience.saturating_sub(gone_for));
        Wait::VoterToReplace { voter: voter_named, left }
    }

    pub(super) fn enough(&self) -> Wait {
        Wait::EnoughVoters { voters: self.tally.voters, most: self.look.most_voters() }
    }

    /// Returns the agents whose servers may be added without an operator's request, ordered by node id.
    pub(super) fn joiners(&self) -> impl Iterator<Item = (NodeId, &'a Agent)> + use<'a> {
        let judge = *self;
        let agents = self.look.agents.iter().map(|(node, agent)| (*node, agent));
        agents.filter(move |(node, agent)| judge.is_candidate(*node, agent) && judge.may_join(agent).is_ok())
    }

    /// Returns true if the agent is alive, has the server role and is not leaving, and its server is not yet a member.
    pub(super) fn is_candidate(&self, node: NodeId, agent: &Agent) -> bool {
        let is_willing = agent.is_alive() && agent.role == Role::Server && !agent.is_leaving;
        is_willing && self.look.member_of(node).is_none()
    }

    /// Checks whether an agent's server may be added without an operator's request.
    ///
    /// # Errors
    /// Returns the reason why the server must wait.
    pub(super) fn may_join(&self, agent: &Agent) -> Result<(), Wait> {
        self.is_new(agent)?;
        if !self.look.settings.has_group_key && self.rules.has(Rule::GroupKey) {
            return Err(Wait::NoGroupKey);
        }
        if !agent.is_proven && self.rules.has(Rule::Proven) {
            return Err(Wait::NotProven);
        }
        self.has_own_address(agent)
    }

    /// Checks that an agent's server is known to have no data.
    ///
    /// # Errors
    /// Fails if the server has data, has been started, or is in an unknown state.
    pub(super) fn is_new(&self, agent: &Agent) -> Result<(), Wait> {
        match agent.server {
            Beside::Begun if self.rules.has(Rule::Blank) => Err(Wait::RemovedVoter),
            Beside::Unknown => Err(Wait::ServerUnknown),
            Beside::Begun | Beside::Blank | Beside::Waiting | Beside::Lost => Ok(()),
        }
    }

    /// Checks that no existing member uses the address of an agent's server.
    ///
    /// # Errors
    /// Names the member with that address, which must be removed first.
    pub(super) fn has_own_address(&self, agent: &Agent) -> Result<(), Wait> {
        let same = |member: &Listed| member.address.is_some() && member.address == agent.address;
        match self.look.list.members.iter().find(|(_, member)| same(member)) {
            Some((id, member)) if member.is_voter && self.look.is_gone(member) => Err(self.down(id, member)),
            Some((id, member)) => Err(Wait::AddressListed { member: named(id, member) }),
            None => Ok(()),
        }
    }
}

/// Returns a member's id and display name, for use in a change or a wait reason.
pub(super) fn named(id: &ServerId, member: &Listed) -> Named {
    Named { id: id.clone(), name: member.name.clone() }
}
