//! Judges each member by its progress: it works if it keeps up with the leader's commits, whatever a probe says.
//!
//! Lag is measured in time, as the age of the oldest index of the leader that a member has not applied. Unlike a number
//! of entries, that means the same under any load.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::ServerId,
    membership_rpc::AgentStatusReport,
    shared_state::{TIMEOUT_GRACE, verdict::MemberState},
};

use super::inputs::{Evidence, Inputs, ListedMember, WriteCheck};

/// The greatest lag of a current member. Its agent's report can be two slow polls old.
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
    pending_removal: Option<PendingRemoval>,
}

/// The decision to remove a running voter, which waits for proof that the other voters replicate.
#[derive(Debug)]
struct PendingRemoval {
    voter: ServerId,
    /// The local server's index at the time of the decision.
    index: u64,
    decided_at: Instant,
}

/// A member's applied index, with the times of its first and latest report.
#[derive(Debug, Clone, Copy)]
struct AppliedIndex {
    index: u64,
    first_reported_at: Instant,
    last_reported_at: Instant,
}

/// The evidence about one member. Each time is the start of an unbroken period.
#[derive(Debug, Clone, Copy, Default)]
struct MemberProgress {
    state: Option<MemberState>,
    applied: Option<AppliedIndex>,
    /// True if the last change of the applied index was an increase.
    has_advanced: bool,
    /// The index at which the member stalled, until it is current again.
    stalled_at: Option<u64>,
    /// The time since which the member has been current and has shown that it follows the leader.
    current_since: Option<Instant>,
    /// The time since which the member has neither been stable nor made new progress in catching up.
    stuck_since: Option<Instant>,
    catch_up: CatchUp,
    acknowledged_since: Option<Instant>,
    unacknowledged_since: Option<Instant>,
    /// The time since which the member has known no leader although the cluster has one.
    leaderless_since: Option<Instant>,
    /// The last time at which it was judged to be anything but down, which includes unknown.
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
        // In the first round and after a long gap, all earlier evidence is discarded.
        let is_continuous = self
            .observed_at
            .is_some_and(|before| now <= before + MEMORY);
        if !is_continuous {
            *self = Self {
                halted_at: Some(now),
                ..Self::default()
            };
        }
        self.observed_at = Some(now);

        self.record_leadership(inputs, evidence);
        self.record_index(inputs, evidence);
        // An index from before an outage does not show that a member works now, so the outage's end is needed later.
        if is_halted(inputs, evidence) {
            self.halted_at = Some(now);
        }

        // Rebuilding the map forgets the members that have been removed.
        let members = inputs.server.members.iter();
        self.members = members
            .map(|(id, member)| {
                (
                    id.clone(),
                    self.observe_member(id, member, inputs, evidence),
                )
            })
            .collect();
    }

    /// Returns a member's progress, updated with this round's evidence.
    fn observe_member(
        &self,
        id: &ServerId,
        member: &ListedMember,
        inputs: &Inputs<'_>,
        evidence: &Evidence,
    ) -> MemberProgress {
        let now = inputs.now;
        let is_local = *id == inputs.server.me;
        // A survey always yields at least the local agent's report.
        let has_surveyed = !evidence.reports.is_empty();
        let report = member.node.and_then(|node| evidence.reports.get(&node));
        let responds = answers(id, member, inputs, evidence);
        let mut progress = self.members.get(id).copied().unwrap_or_default();

        // Record the evidence first, because the member is judged by it.
        if is_local {
            progress.record_applied(inputs.server.index, now);
        } else if let Some(report) = report {
            progress.record_applied(applied(report), now);
        } else {
            progress.record_missed_report(responds, now);
        }
        progress.record_acknowledgement(evidence.acknowledging.get(id).copied(), now);

        // A member is cut off if it knows no leader although the cluster has one. That is checked only for a server
        // without a built-in driver: for any other, `knows_leader` is always `None`.
        let knows_leader = knows_leader(member, inputs, evidence);
        let is_leaderless = match knows_leader {
            // The report counts only for a voter whose liveness the server does not state. Some servers, such as
            // dqlite, never name the leader on a learner.
            Some(knows_leader) => !knows_leader && member.is_voter && member.is_up.is_none(),
            // Without a report, a member that was leaderless and still responds stays leaderless, so that one missed
            // report does not restart the wait for a repair.
            None => progress.leaderless_since.is_some() && responds == Some(true) && has_surveyed,
        };
        let is_cut_off = is_leaderless && inputs.has_leader() && !is_local;
        run_timer(&mut progress.leaderless_since, is_cut_off, now);

        // Progress in catching up restarts the timer after which a slow learner gives way to another server.
        let stored_bytes = report.and_then(|report| report.host()?.stored_bytes);
        let leader_index = self.indexes.back().map(|(index, _)| *index);
        progress.record_catch_up(stored_bytes, leader_index, now);

        let state = self.judge(id, member, &progress, responds, inputs, evidence);
        progress.record_judgement(state, member.is_voter, now);

        // A current member is promotable if it shows that it follows the leader: by an index or, if this kind of server
        // has none, by any report of its agent on it. Even "no leader" counts, because some servers never name the
        // leader on a learner. A server that promotes itself is never promotable by the agents.
        let abilities = inputs.server.abilities;
        let reports_only_leader = abilities.is_progress_unknown() && knows_leader.is_some();
        let follows = progress.applied.is_some() || reports_only_leader;
        let is_promotable =
            progress.state == Some(MemberState::Current) && follows && !abilities.promotes_itself();
        progress.track_stability(is_promotable, has_surveyed, now);
        progress
    }

    pub(super) fn state(&self, id: &ServerId) -> MemberState {
        self.members
            .get(id)
            .and_then(|member| member.state)
            .unwrap_or(MemberState::Unknown)
    }

    /// Returns the state to show to operators. It differs from [`Self::state`] in one case: a member that is down is
    /// shown as unknown if it was heard within [`TIMEOUT_GRACE`] and its live agent still announces it as up, because
    /// it may only be slow. The rules for changes use [`Self::state`], and have their own waits.
    pub(super) fn reported_state(&self, id: &ServerId, inputs: &Inputs<'_>) -> MemberState {
        let state = self.state(id);
        if state != MemberState::Down {
            return state;
        }

        let member = inputs.server.members.get(id);
        let agent = member.and_then(|member| inputs.agent_of(member));
        let is_announced_up = agent.is_some_and(|agent| {
            agent.status.is_active() && agent.bootstrap.server_up == Some(true)
        });
        let heard_at = self.members.get(id).and_then(|progress| progress.heard_at);
        let was_just_heard = heard_at.is_some_and(|at| inputs.now < at + TIMEOUT_GRACE);

        if is_announced_up && was_just_heard {
            MemberState::Unknown
        } else {
            MemberState::Down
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
        Some(self.members.get(id)?.applied?.index)
    }

    /// Returns true once a majority of the other voters is current and has shown progress since the decision to remove
    /// `voter`. Being current is not enough, because a disk may have hung within the last [`MAX_LAG`]. The proof is
    /// a later log entry, except where there is no such entry or no index to compare.
    ///
    /// The first call for `voter` counts as the decision, and so does the first one after [`PROOF_LIFETIME`] has
    /// passed.
    pub(super) fn confirm_removal(&mut self, voter: &ServerId, inputs: &Inputs<'_>) -> bool {
        let Inputs { server, now, .. } = *inputs;

        // Without comparable indexes, there is no proof to wait for.
        let Some(index) = server.index else {
            return true;
        };
        if !server.abilities.has_comparable_index {
            return true;
        }

        let is_pending = self.pending_removal.as_ref().is_some_and(|pending| {
            pending.voter == *voter && now <= pending.decided_at + PROOF_LIFETIME
        });
        if !is_pending {
            self.pending_removal = None;
        }
        let pending = self.pending_removal.get_or_insert_with(|| PendingRemoval {
            voter: voter.clone(),
            index,
            decided_at: now,
        });

        // The write check does not advance the log of every server version. If the local index has not moved since the
        // decision, that index is therefore enough, but only in a later round.
        let needed_index = index.min(pending.index + 1);
        let is_later_round = pending.decided_at < now;

        let other_voters: Vec<_> = server
            .members
            .iter()
            .filter(|(id, member)| member.is_voter && *id != voter)
            .collect();
        // A current voter whose index is not reported counts too, because it was judged by its contact with the leader.
        let proven = other_voters
            .iter()
            .filter_map(|(id, _)| self.members.get(*id))
            .filter(|progress| progress.state == Some(MemberState::Current))
            .filter(|progress| {
                progress
                    .applied
                    .is_none_or(|applied| applied.index >= needed_index)
            })
            .count();
        is_later_round && proven > other_voters.len() / 2
    }

    /// Sets `advanced_after` if the local server has led since the last round and its index has grown meanwhile. A
    /// round with an alarm does not count, because the log can then advance while writes are blocked.
    fn record_leadership(&mut self, inputs: &Inputs<'_>, evidence: &Evidence) {
        let last_round = self.led.take();
        if !inputs.is_leader() || evidence.has_alarm {
            return;
        }
        let Some(index) = inputs.server.index else {
            return;
        };

        self.led = Some((index, inputs.now));
        if let Some((last_index, last_at)) = last_round
            && last_index < index
        {
            self.advanced_after = Some(last_at);
        }
    }

    /// Records the leader's index, and drops expired ones. If the local server is not the leader, the highest known
    /// index of any voter stands for the leader's.
    fn record_index(&mut self, inputs: &Inputs<'_>, evidence: &Evidence) {
        let now = inputs.now;
        let Some(index) = highest_voter_index(inputs, evidence) else {
            return;
        };

        // The indexes stay in ascending order, even if the highest known one has fallen.
        self.indexes.retain(|(earlier, _)| *earlier <= index);
        if self.indexes.back().is_none_or(|(last, _)| *last < index) {
            self.indexes.push_back((index, now));
        }

        // The newest of the expired indexes is kept, so that a member that lacks it is still seen to lag.
        while let Some(&(_, second_seen_at)) = self.indexes.get(1)
            && now > second_seen_at + MEMORY
        {
            self.indexes.pop_front();
        }
    }

    /// Returns the lowest index that a member must have applied to count as current, or `None` if no index can show
    /// that yet. It is normally the first index seen after the log last stood still, because a member that failed
    /// during that outage still has all the earlier ones.
    fn baseline(&self, inputs: &Inputs<'_>, evidence: &Evidence) -> Option<u64> {
        let first_after_halt = self
            .indexes
            .iter()
            .find(|(_, seen_at)| self.halted_at.is_none_or(|halted_at| *seen_at > halted_at));
        if let Some((index, _)) = first_after_halt {
            return Some(*index);
        }

        // Just after an outage has ended, wait for a new index. During the outage, or if no new index comes, the oldest
        // known one has to do.
        let was_just_halted = self.halted_at.is_some_and(|at| inputs.now < at + MAX_LAG);
        if was_just_halted && !is_halted(inputs, evidence) {
            return None;
        }
        self.indexes.front().map(|(index, _)| *index)
    }

    /// Returns a member's state according to this round's evidence. `answers` says whether the member responds, and is
    /// `None` if that is unknown.
    fn judge(
        &self,
        id: &ServerId,
        member: &ListedMember,
        progress: &MemberProgress,
        answers: Option<bool>,
        inputs: &Inputs<'_>,
        evidence: &Evidence,
    ) -> MemberState {
        let age = |at: Instant| inputs.now.saturating_duration_since(at);
        let is_comparable = inputs.server.abilities.has_comparable_index;
        let acknowledges = evidence.acknowledging.get(id).copied();

        // A member that fails its probe still runs if it acknowledges the leader or, where that is unknown, advances.
        let has_recent_index = progress
            .applied
            .is_some_and(|applied| age(applied.first_reported_at) <= STALL_TIME);
        let advances = is_comparable && progress.has_advanced && has_recent_index;
        let is_running = answers == Some(true) || acknowledges.unwrap_or(advances);
        if !is_running {
            return match answers {
                None => MemberState::Unknown,
                // A server without a built-in driver may not respond while it copies the initial data.
                Some(_) if may_be_copying(member, inputs, evidence) => MemberState::Behind,
                Some(_) => MemberState::Down,
            };
        }

        // A running member that has long known no leader is stalled. The exception is one that reports no index
        // although its kind of server has one, because it is taken to be copying a snapshot.
        let is_copying = is_comparable && progress.applied.is_none();
        let has_lost_leader = progress
            .leaderless_since
            .is_some_and(|at| age(at) > STALL_TIME);
        if has_lost_leader && !is_copying {
            return MemberState::Stalled;
        }

        // Without comparable indexes, lag cannot be measured, so a running member counts as current.
        if !is_comparable {
            return MemberState::Current;
        }
        let Some(applied) = progress.applied else {
            return judge_without_index(id, member, progress, inputs, evidence);
        };

        // A member that lags is stalled if its own index has stopped too, and otherwise only behind.
        let oldest_missing = self
            .indexes
            .iter()
            .find(|(index, _)| *index > applied.index);
        let lag = oldest_missing.map_or(Duration::ZERO, |(_, seen_at)| age(*seen_at));
        if lag > STALL_TIME && age(applied.first_reported_at) > STALL_TIME {
            return MemberState::Stalled;
        }
        if lag > MAX_LAG {
            return MemberState::Behind;
        }

        // Behind a one-way link, a member applies the log and yet does not count for the quorum.
        let is_heard = acknowledges.unwrap_or(answers != Some(false));
        // A small lag proves nothing just after an outage, so the member must also have reached the baseline.
        let baseline = self.baseline(inputs, evidence);
        if is_heard && baseline.is_some_and(|baseline| applied.index >= baseline) {
            MemberState::Current
        } else {
            MemberState::Unverified
        }
    }
}

impl CatchUp {
    /// Records the size of the member's data. Returns true if it is clearly larger than ever before.
    fn record_size(&mut self, bytes: u64, now: Instant) -> bool {
        let most_bytes = *self.most_bytes.get_or_insert(bytes);
        let has_grown = bytes.saturating_sub(most_bytes) >= MIN_GROWTH_BYTES;
        if has_grown {
            self.most_bytes = Some(bytes);
            self.grown_at = Some(now);
        }
        has_grown
    }

    /// Records the number of entries by which the member is behind. Returns true if it is closer than ever before.
    fn record_gap(&mut self, gap: u64) -> bool {
        let is_closer = self.least_gap.is_none_or(|least| gap < least);
        if is_closer {
            self.least_gap = Some(gap);
        }
        is_closer
    }

    fn is_growing(&self, now: Instant) -> bool {
        self.grown_at.is_some_and(|at| now < at + GROWTH_LIFETIME)
    }
}

impl MemberProgress {
    /// Forgets the applied index of a member without a report, unless it still responds and that index is recent.
    fn record_missed_report(&mut self, responds: Option<bool>, now: Instant) {
        // One missed report is no evidence against a member that still answers.
        let is_recent = self
            .applied
            .is_some_and(|applied| now < applied.last_reported_at + MAX_LAG);
        if responds != Some(true) || !is_recent {
            self.applied = None;
        }
    }

    /// Times how long the member has or has not acknowledged the leader. Both timers stop if that is unknown.
    fn record_acknowledgement(&mut self, acknowledges: Option<bool>, now: Instant) {
        run_timer(
            &mut self.acknowledged_since,
            acknowledges == Some(true),
            now,
        );
        run_timer(
            &mut self.unacknowledged_since,
            acknowledges == Some(false),
            now,
        );
    }

    /// Adopts the judged `state`, except that a learner whose data is growing counts as behind instead of failed.
    fn record_judgement(&mut self, state: MemberState, is_voter: bool, now: Instant) {
        // A copy can fill a learner's link, so that probes time out.
        let seems_failed = matches!(state, MemberState::Down | MemberState::Stalled);
        if seems_failed && !is_voter && self.catch_up.is_growing(now) {
            self.set_state(MemberState::Behind);
        } else {
            self.set_state(state);
        }

        if state != MemberState::Down {
            self.heard_at = Some(now);
        }
    }

    /// A member is stable once it has been promotable for long enough. Until then, it is timed as stuck in the rounds
    /// that have a survey.
    fn track_stability(&mut self, is_promotable: bool, has_surveyed: bool, now: Instant) {
        run_timer(&mut self.current_since, is_promotable, now);

        let is_stable = self.is_stable(now);
        run_timer(&mut self.stuck_since, !is_stable && has_surveyed, now);
        if is_stable {
            self.catch_up = CatchUp::default();
        }
    }

    /// Stores the index in a member's report, and whether it has grown. If it is unchanged, only the time of the report
    /// is renewed. A report without an index (`None`) clears the stored one.
    fn record_applied(&mut self, index: Option<u64>, now: Instant) {
        if let Some(applied) = &mut self.applied
            && Some(applied.index) == index
        {
            applied.last_reported_at = now;
            return;
        }

        self.has_advanced = match (self.applied, index) {
            (Some(before), Some(index)) => before.index < index,
            _ => false,
        };
        self.applied = index.map(|index| AppliedIndex {
            index,
            first_reported_at: now,
            last_reported_at: now,
        });
    }

    /// Restarts the timer of a stuck member if it has come closer to the leader's index than ever before. A server that
    /// is still copying the data has no index, so for it, the growth of its data counts instead.
    fn record_catch_up(
        &mut self,
        stored_bytes: Option<u64>,
        leader_index: Option<u64>,
        now: Instant,
    ) {
        let has_progressed = match (self.applied, leader_index, stored_bytes) {
            (Some(applied), Some(leader_index), _) => self
                .catch_up
                .record_gap(leader_index.saturating_sub(applied.index)),
            (None, _, Some(bytes)) => self.catch_up.record_size(bytes, now),
            _ => false,
        };
        if has_progressed {
            self.stuck_since = None;
        }
    }

    /// Adopts `state`, except that a stalled member stays stalled instead of becoming behind or unverified until it has
    /// made progress. A missed report would otherwise restart the wait for its repair.
    fn set_state(&mut self, state: MemberState) {
        let index = self.applied.map(|applied| applied.index);
        let is_still_stalled = match (self.stalled_at, index) {
            (None, _) => false,
            (Some(stalled_at), Some(index)) => index == stalled_at,
            // Without an index, the stall lasts while the member does not acknowledge the leader.
            (Some(_), None) => self.unacknowledged_since.is_some(),
        };

        self.state = Some(state);
        match state {
            MemberState::Current => self.stalled_at = None,
            MemberState::Stalled => self.stalled_at = index.or(self.stalled_at),
            MemberState::Behind | MemberState::Unverified => {
                if is_still_stalled {
                    self.state = Some(MemberState::Stalled);
                }
            }
            MemberState::Down | MemberState::Unknown => {}
        }
    }

    fn is_stable(&self, now: Instant) -> bool {
        self.current_since
            .is_some_and(|since| now >= since + STABLE_PERIOD)
    }
}

/// Keeps `since` at the start of the unbroken period for which a condition has held, and clears it otherwise.
fn run_timer(since: &mut Option<Instant>, holds: bool, now: Instant) {
    if holds {
        since.get_or_insert(now);
    } else {
        *since = None;
    }
}

/// Returns the highest applied index of the local voter and, unless it is the leader, of the voters that have reported.
fn highest_voter_index(inputs: &Inputs<'_>, evidence: &Evidence) -> Option<u64> {
    let mut indexes = Vec::new();
    if inputs.is_voter() {
        indexes.extend(inputs.server.index);
    }
    if !inputs.is_leader() {
        for (node, report) in &evidence.reports {
            if inputs.cluster.has_voter(*node) {
                indexes.extend(applied(report));
            }
        }
    }
    indexes.into_iter().max()
}

/// Returns the state of a running member whose index is not reported. It is stalled if it has long not acknowledged the
/// leader. It is current if it is the leader and writes commit, or if it is a voter that follows the leader and cannot
/// still be catching up. Otherwise, it is unverified.
fn judge_without_index(
    id: &ServerId,
    member: &ListedMember,
    progress: &MemberProgress,
    inputs: &Inputs<'_>,
    evidence: &Evidence,
) -> MemberState {
    let age = |at: Instant| inputs.now.saturating_duration_since(at);
    if progress
        .unacknowledged_since
        .is_some_and(|at| age(at) > STALL_TIME)
    {
        return MemberState::Stalled;
    }

    let is_leader = inputs.server.leader.as_ref() == Some(id);
    if is_leader && evidence.writes == WriteCheck::Committed {
        return MemberState::Current;
    }

    let acknowledges = evidence.acknowledging.get(id).copied();
    // If the acknowledgements are unknown, the local server's own statement that the member is up stands in for them.
    let follows_leader = acknowledges.or(member.is_up) == Some(true);
    let was_current = progress.state == Some(MemberState::Current);
    let has_just_returned = progress
        .acknowledged_since
        .is_some_and(|at| age(at) < STABLE_PERIOD);
    // A server acknowledges the leader before it has caught up, so an index that its agent can report is awaited.
    let may_be_catching_up = !was_current && (owes_index(member, inputs) || has_just_returned);
    if member.is_voter && follows_leader && !may_be_catching_up {
        MemberState::Current
    } else {
        MemberState::Unverified
    }
}

/// Returns true if an agent can be expected to report the member's index, which must then be awaited, because a server
/// acknowledges the leader before it has caught up. That is so if the member's agent is active and announces whether
/// its server is up, or if the last that it announced was that the server is not up.
fn owes_index(member: &ListedMember, inputs: &Inputs<'_>) -> bool {
    if let Some(agent) = inputs.agent_of(member)
        && let Some(is_up) = agent.bootstrap.server_up
        && (agent.status.is_active() || !is_up)
    {
        return true;
    }

    // A reinstalled host has a new agent, which can be matched to the member only by its address.
    inputs
        .agents
        .active()
        .filter(|agent| agent.bootstrap.server_up == Some(false))
        .any(|agent| inputs.is_at_address_of(agent.id, member))
}

/// Returns true if a member that does not respond may be in a long initial sync. This applies only to servers without a
/// built-in driver, where the only sign is that the member's live agent announces a running server at the member's
/// address, and reports no index for it.
fn may_be_copying(member: &ListedMember, inputs: &Inputs<'_>, evidence: &Evidence) -> bool {
    if !inputs.server.abilities.is_status_optional {
        return false;
    }
    let Some(node) = member.node else {
        return false;
    };

    // `server_up` is what the agent says in gossip about its own server.
    let is_announced_up = inputs
        .agent_of(member)
        .is_some_and(|agent| agent.bootstrap.server_up == Some(true));
    let is_running = inputs.is_active(node) && is_announced_up;
    let reports_no_index = evidence
        .reports
        .get(&node)
        .is_some_and(|report| applied(report).is_none());
    is_running && inputs.is_at_address_of(node, member) && reports_no_index
}

/// Returns whether a server without a built-in driver tells its own agent of a leader. If the server reports neither
/// contact nor progress, nothing else reveals a member that runs but is cut off.
fn knows_leader(member: &ListedMember, inputs: &Inputs<'_>, evidence: &Evidence) -> Option<bool> {
    if !inputs.server.abilities.is_status_optional {
        return None;
    }

    let report = evidence.reports.get(&member.node?)?;
    Some(report.host()?.server?.reaches_quorum)
}

fn is_halted(inputs: &Inputs<'_>, evidence: &Evidence) -> bool {
    !inputs.has_leader() || evidence.writes == WriteCheck::TimedOut
}

/// Returns the applied index in a report.
fn applied(report: &AgentStatusReport) -> Option<u64> {
    report.host()?.server?.applied
}

/// Returns true if better evidence than the probe shows that a member is down. The cloud's proof of termination outranks
/// any answer. An unidentified answer is also outranked if the member's agent is absent and the cluster, which knows its
/// members by their ids, does not hear from it.
fn is_gone(id: &ServerId, member: &ListedMember, inputs: &Inputs<'_>, evidence: &Evidence) -> bool {
    let Some(node) = member.node else {
        return false;
    };
    if inputs.terminated.contains(&node) {
        return true;
    }

    let is_heard = evidence.acknowledging.get(id).copied().or(member.is_up);
    evidence.unknown.contains_key(id) && !inputs.is_active(node) && is_heard == Some(false)
}

/// Returns whether a member responds, or `None` if that is unknown.
///
/// The probe from this host decides, unless it was inconclusive or the server leaves the member's liveness to its
/// agent. In those two cases, the member's live agent is consulted. If that agent says "up", the member responds,
/// unless the agent has missed this round's survey and the server does not leave liveness to it. If it has no opinion,
/// the result is `None`. In every other case, the probe's result stands: `None` if it was inconclusive, and otherwise
/// `Some(false)`. Whatever answers at the address of a member that [is gone](is_gone) is not that member.
fn answers(
    id: &ServerId,
    member: &ListedMember,
    inputs: &Inputs<'_>,
    evidence: &Evidence,
) -> Option<bool> {
    if is_gone(id, member, inputs, evidence) {
        return Some(false);
    }
    if *id == inputs.server.me || evidence.answering.contains(id) {
        return Some(true);
    }

    let is_inconclusive = evidence.unknown.contains_key(id);
    let is_left_to_agent = inputs.server.abilities.is_status_optional && member.is_up.is_none();
    if (is_left_to_agent || is_inconclusive)
        && let Some(agent) = inputs.agent_of(member)
        && agent.status.is_active()
    {
        // An agent reports an applied index only while its server responds, and sooner than gossip would.
        let report = evidence.reports.get(&agent.id);
        let has_index = report.and_then(applied).is_some();
        let is_up = if has_index {
            true
        } else {
            agent.bootstrap.server_up?
        };

        // An agent's "down" does not override an inconclusive probe, because it may have failed for the same
        // reason. Its "up" is ignored if it has missed this round's survey, unless the server leaves liveness to
        // the agents.
        let has_missed_survey = report.is_none() && !evidence.reports.is_empty();
        if is_up && (is_left_to_agent || !has_missed_survey) {
            return Some(true);
        }
    }

    if is_inconclusive { None } else { Some(false) }
}
