//! Judges each member by its progress: it works if it keeps up with the leader's commits, whatever a probe says.
//!
//! Lag is measured in time, as the age of the oldest index of the leader that a member has not applied. Unlike a number
//! of entries, that means the same under any load.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use super::inputs::{Evidence, Inputs, ListedMember, WriteCheck};
use crate::{
    bootstrap::ServerId,
    membership_rpc::AgentStatusReport,
    shared_state::{TIMEOUT_GRACE, verdict::MemberState},
};

/// The lag of a current member. Its agent's report can be two slow polls old.
const MAX_LAG: Duration = Duration::from_secs(5);
/// Time without progress after which a member that is behind counts as stalled.
const STALL_TIME: Duration = Duration::from_secs(8);
/// Time for which a learner must be current before it may vote. It is no shorter than [`MAX_LAG`], so the learner has
/// applied all that the leader had at its start.
const STABLE_PERIOD: Duration = MAX_LAG;
/// The growth of a learner's data that shows a copy in progress, and for how long. The size is measured every 10 s.
const MIN_GROWTH_BYTES: u64 = 1 << 20;
const GROWTH_LIFETIME: Duration = Duration::from_secs(20);
/// Time for which an entry serves as proof that the other voters work. It covers two slow polls.
const PROOF_LIFETIME: Duration = Duration::from_secs(10);
/// Time for which the leader's indexes are kept. A longer gap between observations discards all evidence.
const MEMORY: Duration = Duration::from_secs(20);

/// The leader's recent indexes, and how each member has followed them.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Each index, with the time at which it was first seen.
    indexes: VecDeque<(u64, Instant)>,
    members: BTreeMap<ServerId, MemberProgress>,
    observed_at: Option<Instant>,
    /// The last time at which the log may have stood still: it lacked a quorum, or was not observed.
    halted_at: Option<Instant>,
    /// The local server's index and the time of the last round, if it was the leader then.
    led: Option<(u64, Instant)>,
    /// The last time after which the local server has committed an entry as the leader, however slowly.
    pub(super) advanced_after: Option<Instant>,
    /// The running voter to remove, with the index and the time at which that was decided.
    pending_removal: Option<(ServerId, u64, Instant)>,
}

/// The evidence about one member. Each time is the start of an unbroken period.
#[derive(Debug, Clone, Copy, Default)]
struct MemberProgress {
    state: Option<MemberState>,
    /// The applied index, and the times of its first and latest report.
    applied: Option<(u64, Instant, Instant)>,
    has_advanced: bool,
    /// The index at which the member stalled, until it is current again.
    stalled_at: Option<u64>,
    current_since: Option<Instant>,
    /// The time since which it has been neither stable nor closer to that than before.
    stuck_since: Option<Instant>,
    catch_up: CatchUp,
    acknowledged_since: Option<Instant>,
    unacknowledged_since: Option<Instant>,
    leaderless_since: Option<Instant>,
    /// The last time at which it was not down.
    heard_at: Option<Instant>,
}

/// How far a member has got since it was last stable. Only a new best counts, so a copy that keeps restarting is no progress.
#[derive(Debug, Clone, Copy, Default)]
struct CatchUp {
    most_bytes: Option<u64>,
    grown_at: Option<Instant>,
    /// The fewest entries by which it has been behind.
    least_gap: Option<u64>,
}

impl Progress {
    /// Updates the state of every member.
    pub(super) fn observe(&mut self, inputs: &Inputs<'_>, evidence: &Evidence) {
        let now = inputs.now;
        if self
            .observed_at
            .replace(now)
            .is_none_or(|before| now > before + MEMORY)
        {
            *self = Self {
                observed_at: Some(now),
                halted_at: Some(now),
                ..Self::default()
            };
        }
        self.record_index(inputs, evidence);
        if is_halted(inputs, evidence) {
            self.halted_at = Some(now);
        }
        let keep = |since: Option<Instant>, holds: bool| holds.then(|| since.unwrap_or(now));
        let members = inputs.server.members.iter().map(|(id, member)| {
            let mut it = self.members.get(id).copied().unwrap_or_default();
            let answers = answers(id, member, inputs, evidence);
            match member.node.and_then(|node| evidence.reports.get(&node)) {
                _ if *id == inputs.server.me => it.record(inputs.server.index, now),
                Some(report) => it.record(applied(report), now),
                // One missed report is no evidence against a member that still answers.
                None => {
                    it.applied = it
                        .applied
                        .filter(|(.., at)| answers == Some(true) && now < *at + MAX_LAG)
                }
            }
            it.unacknowledged_since = keep(
                it.unacknowledged_since,
                evidence.acknowledging.get(id) == Some(&false),
            );
            it.acknowledged_since = keep(
                it.acknowledged_since,
                evidence.acknowledging.get(id) == Some(&true),
            );
            let has_leader = knows_leader(member, inputs, evidence);
            it.leaderless_since = match has_leader {
                // Some servers, such as dqlite, name the leader only on a voter.
                Some(has_leader) => keep(
                    it.leaderless_since,
                    !has_leader && member.is_voter && member.is_up.is_none(),
                ),
                // One missed report must not restart the wait for a repair.
                None => it
                    .leaderless_since
                    .filter(|_| answers == Some(true) && !evidence.reports.is_empty()),
            }
            .filter(|_| inputs.has_leader() && *id != inputs.server.me);
            let bytes = member
                .node
                .and_then(|node| evidence.reports.get(&node)?.host()?.stored_bytes);
            let gap = it
                .applied
                .zip(self.indexes.back())
                .map(|(own, leader)| leader.0.saturating_sub(own.0));
            if it
                .catch_up
                .record(bytes.filter(|_| it.applied.is_none()), gap, now)
            {
                it.stuck_since = None;
            }
            let state = self.judge((id, member), &it, answers, inputs, evidence);
            // A copy can fill a learner's link, so that probes time out.
            let is_excused = matches!(state, MemberState::Down | MemberState::Stalled)
                && !member.is_voter
                && it
                    .catch_up
                    .grown_at
                    .is_some_and(|at| now < at + GROWTH_LIFETIME);
            it.set_state(if is_excused {
                MemberState::Behind
            } else {
                state
            });
            it.heard_at = if state == MemberState::Down {
                it.heard_at
            } else {
                Some(now)
            };
            let abilities = inputs.server.abilities;
            let follows =
                it.applied.is_some() || abilities.is_progress_unknown() && has_leader.is_some();
            let is_promotable =
                it.state == Some(MemberState::Current) && follows && !abilities.promotes_itself();
            it.current_since = keep(it.current_since, is_promotable);
            it.stuck_since = keep(
                it.stuck_since,
                !it.is_stable(now) && !evidence.reports.is_empty(),
            );
            if it.is_stable(now) {
                it.catch_up = CatchUp::default();
            }
            (id.clone(), it)
        });
        self.members = members.collect();
    }

    pub(super) fn state(&self, id: &ServerId) -> MemberState {
        self.members
            .get(id)
            .and_then(|member| member.state)
            .unwrap_or(MemberState::Unknown)
    }

    /// Returns the state to report. A member that has only just fallen silent may be slow, unless its agent is gone too
    /// or knows that it has stopped. The rules for changes use [`Self::state`], and have their own waits.
    pub(super) fn reported_state(&self, id: &ServerId, inputs: &Inputs<'_>) -> MemberState {
        let agent = inputs
            .server
            .members
            .get(id)
            .and_then(|it| inputs.agents.members.get(&it.node?));
        let may_be_slow = self.state(id) == MemberState::Down
            && agent.is_some_and(|it| it.status.is_active() && it.founding.server_up == Some(true))
            && self
                .members
                .get(id)
                .and_then(|it| it.heard_at)
                .is_some_and(|at| inputs.now < at + TIMEOUT_GRACE);
        if may_be_slow {
            MemberState::Unknown
        } else {
            self.state(id)
        }
    }

    /// Returns true if the member has been current for long enough to be promoted.
    pub(super) fn is_stable(&self, id: &ServerId, now: Instant) -> bool {
        self.members
            .get(id)
            .is_some_and(|member| member.is_stable(now))
    }

    /// Returns the time since which the member has been neither stable nor seen to catch up.
    pub(super) fn stuck_since(&self, id: &ServerId) -> Option<Instant> {
        self.members.get(id)?.stuck_since
    }

    /// Returns the member's applied index, if its agent reports it.
    pub(super) fn index(&self, id: &ServerId) -> Option<u64> {
        Some(self.members.get(id)?.applied?.0)
    }

    /// Returns true once a majority of the other voters has applied an entry from after the decision to remove `voter`.
    /// Being current is not enough, because a disk may have hung within the last [`MAX_LAG`].
    pub(super) fn confirm_removal(&mut self, voter: &ServerId, inputs: &Inputs<'_>) -> bool {
        let Inputs { server, now, .. } = *inputs;
        let Some(index) = server
            .index
            .filter(|_| server.abilities.has_comparable_index)
        else {
            return true;
        };
        self.pending_removal
            .take_if(|(id, _, at)| id != voter || now > *at + PROOF_LIFETIME);
        let &mut (_, before, decided_at) =
            self.pending_removal
                .get_or_insert((voter.clone(), index, now));
        // The write check does not advance the log of every server version.
        let needed = index.min(before + 1);
        let others = || {
            server
                .members
                .iter()
                .filter(|(id, it)| it.is_voter && *id != voter)
        };
        let proven = others()
            .filter_map(|(id, _)| self.members.get(id))
            .filter(|it| {
                it.state == Some(MemberState::Current)
                    && it.applied.is_none_or(|(applied, ..)| applied >= needed)
            });
        decided_at < now && proven.count() > others().count() / 2
    }

    /// Records the leader's index. On another host, the highest index of any voter stands for it.
    fn record_index(&mut self, inputs: &Inputs<'_>, evidence: &Evidence) {
        let leading = inputs
            .server
            .index
            .filter(|_| inputs.is_leader() && !evidence.has_alarm);
        let before = std::mem::replace(&mut self.led, leading.map(|index| (index, inputs.now)));
        if let Some((_, at)) = before.filter(|(index, _)| Some(*index) < leading) {
            self.advanced_after = Some(at);
        }
        let voters = evidence
            .reports
            .iter()
            .filter(|(node, _)| !inputs.is_leader() && inputs.cluster.has_voter(**node));
        let own = inputs.server.index.filter(|_| inputs.is_voter());
        let Some(index) = voters
            .filter_map(|(_, report)| applied(report))
            .chain(own)
            .max()
        else {
            return;
        };
        self.indexes.retain(|(before, _)| *before <= index);
        if self.indexes.back().is_none_or(|(last, _)| *last < index) {
            self.indexes.push_back((index, inputs.now));
        }
        while self
            .indexes
            .get(1)
            .is_some_and(|(_, at)| inputs.now > *at + MEMORY)
        {
            self.indexes.pop_front();
        }
    }

    /// Returns the lowest index that shows progress. A member that failed during an outage has every index up to its end.
    fn baseline(&self, inputs: &Inputs<'_>, evidence: &Evidence) -> Option<u64> {
        let resumed = self
            .indexes
            .iter()
            .find(|(_, at)| Some(*at) > self.halted_at);
        let is_resuming = !is_halted(inputs, evidence)
            && self.halted_at.is_some_and(|at| inputs.now < at + MAX_LAG);
        resumed
            .or(self.indexes.front().filter(|_| !is_resuming))
            .map(|(index, _)| *index)
    }

    fn judge(
        &self,
        (id, member): (&ServerId, &ListedMember),
        it: &MemberProgress,
        answers: Option<bool>,
        inputs: &Inputs<'_>,
        evidence: &Evidence,
    ) -> MemberState {
        let age = |at: Instant| inputs.now.saturating_duration_since(at);
        let is_comparable = inputs.server.abilities.has_comparable_index;
        let acknowledges = evidence.acknowledging.get(id).copied();
        let advances = is_comparable
            && it.has_advanced
            && it.applied.is_some_and(|(_, at, _)| age(at) <= STALL_TIME);
        if answers != Some(true) && !acknowledges.unwrap_or(advances) {
            return match answers {
                None => MemberState::Unknown,
                Some(_) if may_be_copying(member, inputs, evidence) => MemberState::Behind,
                Some(_) => MemberState::Down,
            };
        }
        // A member that lacks only its index is copying a snapshot.
        if it.leaderless_since.is_some_and(|at| age(at) > STALL_TIME)
            && (!is_comparable || it.applied.is_some())
        {
            return MemberState::Stalled;
        }
        if !is_comparable {
            return MemberState::Current;
        }
        let Some((applied, unchanged_since, _)) = it.applied else {
            let leads = inputs.server.leader.as_ref() == Some(id)
                && evidence.writes == WriteCheck::Committed;
            let is_settled = it.state == Some(MemberState::Current)
                || !owes_index(member, inputs)
                    && it
                        .acknowledged_since
                        .is_none_or(|at| age(at) >= STABLE_PERIOD);
            return match acknowledges.or(member.is_up) {
                _ if it
                    .unacknowledged_since
                    .is_some_and(|at| age(at) > STALL_TIME) =>
                {
                    MemberState::Stalled
                }
                Some(true) if member.is_voter && is_settled => MemberState::Current,
                _ if leads => MemberState::Current,
                Some(_) | None => MemberState::Unverified,
            };
        };
        let lag = self
            .indexes
            .iter()
            .find(|(index, _)| *index > applied)
            .map_or(Duration::ZERO, |(_, at)| age(*at));
        // Behind a one-way link, a member applies the log and yet does not count for the quorum.
        let is_heard = acknowledges.unwrap_or(answers != Some(false));
        if lag.min(age(unchanged_since)) > STALL_TIME {
            MemberState::Stalled
        } else if lag > MAX_LAG {
            MemberState::Behind
        } else if is_heard
            && self
                .baseline(inputs, evidence)
                .is_some_and(|index| index <= applied)
        {
            MemberState::Current
        } else {
            MemberState::Unverified
        }
    }
}

impl CatchUp {
    /// Returns true on progress. A server that is copying the data has no index, and so only its size can show that.
    fn record(&mut self, bytes: Option<u64>, gap: Option<u64>, now: Instant) -> bool {
        let has_grown = self
            .most_bytes
            .zip(bytes)
            .is_some_and(|(most, it)| it.saturating_sub(most) >= MIN_GROWTH_BYTES);
        if has_grown {
            (self.most_bytes, self.grown_at) = (bytes, Some(now));
        }
        self.most_bytes = self.most_bytes.or(bytes);
        let is_closer = gap.is_some_and(|gap| self.least_gap.is_none_or(|least| gap < least));
        if is_closer {
            self.least_gap = gap;
        }
        has_grown || is_closer
    }
}

impl MemberProgress {
    fn record(&mut self, applied: Option<u64>, now: Instant) {
        match (&mut self.applied, applied) {
            (Some((before, _, reported)), Some(index)) if *before == index => *reported = now,
            (before, _) => {
                self.has_advanced = before.is_some_and(|(before, ..)| Some(before) < applied);
                *before = applied.map(|index| (index, now, now));
            }
        }
    }

    /// Only progress ends a stall. A missed report would otherwise restart the wait for the repair.
    fn set_state(&mut self, state: MemberState) {
        let index = self.applied.map(|(index, ..)| index);
        let is_unchanged = self
            .stalled_at
            .is_some_and(|at| index.map_or(self.unacknowledged_since.is_some(), |it| it == at));
        (self.state, self.stalled_at) = match state {
            MemberState::Current => (Some(state), None),
            MemberState::Stalled => (Some(state), index.or(self.stalled_at)),
            MemberState::Behind | MemberState::Unverified if is_unchanged => {
                (Some(MemberState::Stalled), self.stalled_at)
            }
            MemberState::Behind
            | MemberState::Unverified
            | MemberState::Down
            | MemberState::Unknown => (Some(state), self.stalled_at),
        };
    }

    fn is_stable(&self, now: Instant) -> bool {
        self.current_since
            .is_some_and(|since| now >= since + STABLE_PERIOD)
    }
}

/// Returns true if an agent can query the member's server, or last said that it is not up. A server acknowledges before
/// it has caught up, so that agent must report an index first. A reinstalled host's agent is known only by its address.
fn owes_index(member: &ListedMember, inputs: &Inputs<'_>) -> bool {
    let agent = member
        .node
        .and_then(|node| inputs.agents.members.get(&node));
    let mut not_up = inputs
        .agents
        .active()
        .filter(|it| it.founding.server_up == Some(false));
    agent.is_some_and(|it| {
        it.founding
            .server_up
            .is_some_and(|is_up| it.status.is_active() || !is_up)
    }) || not_up.any(|it| {
        inputs
            .address_of(it.id)
            .is_some_and(|address| member.addresses.contains(address))
    })
}

/// Returns true if a member that its peers list as down runs at its address, and has no progress to report yet. Without a
/// built-in driver, that is all that shows of a long initial sync.
fn may_be_copying(member: &ListedMember, inputs: &Inputs<'_>, evidence: &Evidence) -> bool {
    let is_copying = |node| {
        inputs.is_active(node)
            && inputs
                .agents
                .members
                .get(&node)
                .is_some_and(|it| it.founding.server_up == Some(true))
            && inputs
                .address_of(node)
                .is_some_and(|address| member.addresses.contains(address))
            && evidence
                .reports
                .get(&node)
                .is_some_and(|report| applied(report).is_none())
    };
    inputs.server.abilities.is_status_optional && member.node.is_some_and(is_copying)
}

/// Returns whether a server without a built-in driver tells its own agent of a leader. If the server reports neither
/// contact nor progress, nothing else reveals a member that runs but is cut off.
fn knows_leader(member: &ListedMember, inputs: &Inputs<'_>, evidence: &Evidence) -> Option<bool> {
    let report = evidence
        .reports
        .get(&member.node?)
        .filter(|_| inputs.server.abilities.is_status_optional)?;
    Some(report.host()?.server?.reaches_quorum)
}

fn is_halted(inputs: &Inputs<'_>, evidence: &Evidence) -> bool {
    !inputs.has_leader() || evidence.writes == WriteCheck::TimedOut
}

fn applied(report: &AgentStatusReport) -> Option<u64> {
    report
        .host()
        .map_or(report.applied, |host| host.server?.applied)
}

/// Returns whether a member responds, or `None` if that is unknown. Its own agent speaks for it only if it cannot be
/// checked from this host.
fn answers(
    id: &ServerId,
    member: &ListedMember,
    inputs: &Inputs<'_>,
    evidence: &Evidence,
) -> Option<bool> {
    if *id == inputs.server.me || evidence.answering.contains(id) {
        return Some(true);
    }
    let is_inconclusive = evidence.unknown.contains_key(id);
    let is_delegated = inputs.server.abilities.is_status_optional && member.is_up.is_none();
    let agent = member
        .node
        .and_then(|node| inputs.agents.members.get(&node));
    if let Some(agent) =
        agent.filter(|it| it.status.is_active() && (is_delegated || is_inconclusive))
    {
        let report = evidence.reports.get(&agent.id);
        // An agent reports an applied index only while its server responds, and sooner than gossip would.
        match report
            .and_then(applied)
            .map(|_| true)
            .or(agent.founding.server_up)
        {
            Some(true) if is_delegated || report.is_some() || evidence.reports.is_empty() => {
                return Some(true);
            }
            None => return None,
            // Older agents also report a server as down if they cannot authenticate, so that settles nothing.
            Some(_) => {}
        }
    }
    (!is_inconclusive).then_some(false)
}
