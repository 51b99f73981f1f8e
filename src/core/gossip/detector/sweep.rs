//! Speeds up the probe schedule while many members fail. At one probe per period, three survivors of sixty would need a
//! minute to reach everyone.
//!
//! A sweep probes the voters first, and then the members that have not been heard from. Each failure pays for a few more
//! probes, so a sweep continues through a mass failure and otherwise ends at once. Its probes raise ordinary suspicions.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Instant,
};

use rand::{rngs::StdRng, seq::SliceRandom as _};

use crate::{
    gossip::{
        identity::peer::Peer,
        members::{DatacenterKey, MemberLiveness},
        read_only_context::GossipContext,
        timing_profiles::Timing,
    },
    node::NodeId,
};

/// Number of probes that a failed one pays for. A sweep grows if more than a quarter of its probes fail.
const FANOUT: usize = 4;
/// Maximum number of probes per gossip period, apart from those of voters: 60 a second with the LAN profile.
const MAX_PER_ROUND: usize = 6;
/// Number of members whose failures within the isolation timeout start a sweep, although this node's probes succeed.
const MIN_FAILURES: usize = 3;
/// Maximum number of voters that are probed first.
const MAX_VOTERS: usize = 16;
/// Minimum number of probe deadlines between two checks of the voters, whom every survivor probes.
const VOTER_CHECK_DEADLINES: u32 = 6;

/// The largest cluster in which the voters are probed at once, and the probe deadlines that a larger one waits.
const MAX_PROMPTLY_CHECKING: usize = 64;
const VOTER_CHECK_DELAY: u32 = 3;

/// The sweep in progress, if any, and what is needed to start one.
#[derive(Debug, Default)]
pub(in crate::gossip) struct Sweeps {
    current: Option<Sweep>,
    voters: Vec<NodeId>,
    /// The times at which the last few members failed, newest first.
    failures: VecDeque<Instant>,
    /// True while a timer for the next round is scheduled.
    has_timer: bool,
    /// Set only by a mutant in the simulator.
    is_disabled: bool,
}

#[derive(Debug)]
struct Sweep {
    began: Instant,
    last_failure: Instant,
    /// Number of probes that failures have paid for.
    budget: usize,
    /// The rest of this pass over the members, taken from the end.
    queue: Vec<Peer>,
    /// The members that others have declared failed faster than this node can check. They go before the queue.
    declared: BTreeSet<NodeId>,
    /// Number of declarations that were checked at once since the last round. They count towards the next one.
    declarations_checked: usize,
    /// A datacenter in which nothing responds. Its members come first.
    outage: Option<DatacenterKey>,
    /// The time at which the voters were last probed.
    voters_checked: Option<Instant>,
    /// The voters that have not answered since this sweep probed them.
    unanswered: BTreeMap<NodeId, VoterProbe>,
}

/// The first of a voter's unanswered probes.
#[derive(Debug, Clone, Copy)]
struct VoterProbe {
    voter: Peer,
    incarnation: u16,
    sent: Instant,
}

impl VoterProbe {
    /// Returns false once the voter has sent a message, refuted a suspicion, restarted or failed.
    fn is_open(&self, context: &GossipContext<'_>) -> bool {
        let Some(known) = context.members.active_state(&self.voter) else {
            return false;
        };
        known.incarnation == self.incarnation
            && !context.members.was_heard_since(&self.voter.id, self.sent)
    }
}

/// Returns true if a member has been suspect for longer than the isolation timeout.
pub(super) fn is_long_suspected(peer: &Peer, context: &GossipContext<'_>) -> bool {
    let MemberLiveness::Suspect { since, .. } = context.members.liveness(peer) else {
        return false;
    };
    has_timed_out(since, context)
}

/// Returns true if more than the isolation timeout has passed after `since`.
fn has_timed_out(since: Instant, context: &GossipContext<'_>) -> bool {
    context.now > since + context.timing.isolation_timeout()
}

/// Returns true if a member has been both suspect and silent for longer than the isolation timeout.
fn ignores_suspicion(id: &NodeId, context: &GossipContext<'_>) -> bool {
    let Some(peer) = context.members.peer(id) else {
        return false;
    };
    if !is_long_suspected(&peer, context) {
        return false;
    }

    let heard = context.members.heard(id);
    heard.is_none_or(|heard| has_timed_out(heard.at, context))
}

impl Sweeps {
    #[cfg(feature = "simulation")]
    pub(in crate::gossip) fn disable(&mut self) {
        self.is_disabled = true;
    }

    pub(in crate::gossip) fn is_enabled(&self) -> bool {
        !self.is_disabled
    }

    pub(in crate::gossip) fn set_voters(&mut self, voters: impl Iterator<Item = NodeId>) {
        self.voters = voters.take(MAX_VOTERS).collect();
    }

    pub(super) fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    pub(in crate::gossip) fn began(&self) -> Option<Instant> {
        self.current.as_ref().map(|sweep| sweep.began)
    }

    /// Adds `probes` to the budget of the sweep, which is started if necessary. `outage` names a datacenter in which
    /// nothing responds, and `None` keeps an earlier one. Only a mutant in the simulator disables sweeps.
    fn extend(&mut self, probes: usize, outage: Option<DatacenterKey>, now: Instant) {
        if self.is_disabled {
            return;
        }

        let sweep = self.current.get_or_insert_with(|| Sweep {
            began: now,
            last_failure: now,
            budget: 0,
            queue: Vec::new(),
            declared: BTreeSet::new(),
            declarations_checked: 0,
            outage: None,
            voters_checked: None,
            unanswered: BTreeMap::new(),
        });

        sweep.last_failure = now;
        sweep.budget += probes;
        sweep.outage = outage.or(sweep.outage);
    }

    /// Starts or extends a sweep, after a failed probe that suggests more failures.
    pub(super) fn record_failed_probe(&mut self, outage: Option<DatacenterKey>, now: Instant) {
        self.extend(FANOUT, outage, now);
    }

    /// Records that a member was declared failed, here or by another node. `MIN_FAILURES` within the isolation timeout
    /// start or extend a sweep.
    pub(super) fn record_failure(&mut self, timing: &Timing, now: Instant) {
        self.failures.truncate(MIN_FAILURES - 1);
        self.failures.push_front(now);

        let oldest_needed = self.failures.get(MIN_FAILURES - 1);
        if oldest_needed.is_some_and(|at| now <= *at + timing.isolation_timeout()) {
            self.extend(1, None, now);
        }
    }

    /// Takes back what a false suspicion has paid for. More probes would only add to packet loss or overload.
    pub(super) fn record_refutation(&mut self) {
        if let Some(sweep) = &mut self.current {
            sweep.budget = sweep.budget.saturating_sub(FANOUT);
        }
    }

    /// Returns true if the sweep will probe a member that another node has declared failed, because checking that at once
    /// would exceed its limits.
    ///
    /// Returns false if the caller must check the declaration itself: no sweep is running, or this round still has
    /// capacity. `has_room` is true if the caller may open another suspicion.
    pub(super) fn try_defer(&mut self, declared: NodeId, has_room: bool) -> bool {
        let Some(sweep) = &mut self.current else {
            return false;
        };
        if has_room && sweep.declarations_checked < MAX_PER_ROUND {
            sweep.declarations_checked += 1;
            return false;
        }

        let is_new = sweep.declared.insert(declared);
        if is_new {
            sweep.budget += 1;
        }
        true
    }

    pub(super) fn record_answer(&mut self, id: &NodeId) {
        if let Some(sweep) = &mut self.current {
            sweep.unanswered.remove(id);
        }
    }

    /// Returns true if the caller must schedule the first round of a new sweep.
    pub(in crate::gossip) fn take_start(&mut self) -> bool {
        if self.current.is_none() || self.has_timer {
            return false;
        }
        self.has_timer = true;
        true
    }

    /// Returns the members to probe now, or `None` if the sweep has ended and needs no further round. A member may be
    /// listed twice, and is then probed once.
    ///
    /// `room` limits those that are not voters. `is_pending` tells which are already being probed or suspected.
    pub(super) fn next_round(
        &mut self,
        room: usize,
        is_pending: impl Fn(&NodeId) -> bool,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
    ) -> Option<Vec<Peer>> {
        self.end_if_finished(context);
        self.has_timer = self.current.is_some();
        let sweep = self.current.as_mut()?;

        let mut targets = sweep.due_voters(&self.voters, context);

        // A survivor is a member that has been heard from recently, and since the sweep began.
        let needs_probe = |peer: &Peer| {
            peer.id != context.me().id
                && context.members.liveness(peer).is_active()
                && !context.is_survivor(&peer.id)
                && !is_pending(&peer.id)
        };
        // A suspect's accuser has already asked others to probe it. If every node did so too, the probes of a lost
        // zone would grow with the square of its size.
        let is_unexamined = |peer: &Peer| {
            matches!(context.members.liveness(peer), MemberLiveness::Alive { .. })
                && needs_probe(peer)
        };

        // Start another pass over the members if the last one is finished and failures have paid for more probes.
        if sweep.queue.is_empty() && sweep.budget > 0 {
            let members = context.members.active().filter(is_unexamined).collect();
            sweep.begin_pass(members, context, rng);
        }

        let mut room = room.min(MAX_PER_ROUND - sweep.declarations_checked);
        sweep.declarations_checked = 0;
        while room > 0 && sweep.budget > 0 {
            let Some(peer) = sweep.pop_candidate(context) else {
                break;
            };
            if is_unexamined(&peer) {
                targets.push(peer);
                sweep.budget -= 1;
                room -= 1;
            }
        }

        // Use any remaining room, without charging the budget, for members that other nodes have reported as suspect
        // long ago. This node has probably missed the news of their failure, and has no timeout of its own for them.
        let overdue = context
            .members
            .suspects()
            .filter(|peer| is_long_suspected(peer, context) && needs_probe(peer));
        targets.extend(overdue.take(room));

        Some(targets)
    }

    /// Ends the sweep once its budget is spent, no voter's answer is outstanding, and failures have stopped.
    fn end_if_finished(&mut self, context: &GossipContext<'_>) {
        let Some(sweep) = &mut self.current else {
            return;
        };
        sweep
            .unanswered
            .retain(|id, probe| self.voters.contains(id) && probe.is_open(context));

        // The quiet period outlasts an unconfirmed suspicion, which then asks the known survivors.
        let is_quiet = context.now > sweep.last_failure + context.timing.isolation_timeout() * 2;
        if is_quiet && sweep.budget == 0 && sweep.unanswered.is_empty() {
            self.current = None;
        }
    }

    /// Returns the voters that have not answered a sweep or a suspicion for the isolation timeout, but are not declared
    /// failed yet. For a flapping member, that can take half a minute.
    pub(in crate::gossip) fn silent_voters(&self, context: &GossipContext<'_>) -> Vec<NodeId> {
        if self.is_disabled {
            return Vec::new();
        }

        self.voters
            .iter()
            .copied()
            .filter(|id| self.ignores_sweep(id, context) || ignores_suspicion(id, context))
            .collect()
    }

    /// Returns true if a voter has left a probe of this sweep unanswered for longer than the isolation timeout.
    fn ignores_sweep(&self, id: &NodeId, context: &GossipContext<'_>) -> bool {
        let Some(sweep) = &self.current else {
            return false;
        };
        let Some(probe) = sweep.unanswered.get(id) else {
            return false;
        };
        has_timed_out(probe.sent, context) && probe.is_open(context)
    }

    /// Returns true if the silent voters decide whether a majority is alive.
    pub(in crate::gossip) fn is_majority_in_doubt(&self, context: &GossipContext<'_>) -> bool {
        let silent = self.silent_voters(context).len();
        if silent == 0 {
            return false;
        }

        // The silent voters still count as active. The majority is in doubt if it holds with them and not without them.
        let active = self
            .voters
            .iter()
            .filter_map(|id| context.members.status(id))
            .filter(|status| status.is_active())
            .count();
        let majority = self.voters.len() / 2 + 1;
        active >= majority && active < majority + silent
    }

    /// Forgets the sweep and its timer, after all timers were cancelled.
    pub(in crate::gossip) fn reset(&mut self) {
        self.current = None;
        self.has_timer = false;
    }

    /// Ends the sweep, because this node was paused or has rejoined and may have missed acks.
    pub(super) fn abandon(&mut self) {
        self.current = None;
    }
}

impl Sweep {
    /// Returns the voters to probe in this round, and records their probes as unanswered.
    ///
    /// The voters are probed in the first round. They are probed again after `VOTER_CHECK_DEADLINES`, but only if there
    /// has been a further failure or one of them has not answered. A voter that was heard from within the last probe
    /// deadline is skipped.
    fn due_voters(&mut self, voters: &[NodeId], context: &GossipContext<'_>) -> Vec<Peer> {
        let now = context.now;
        let deadline = context.timing.probe_deadline;

        // If all members are short of CPU time, their probes would make the voters fail. That takes a moment to show.
        let is_early = context.size() > MAX_PROMPTLY_CHECKING
            && now < self.began + deadline * VOTER_CHECK_DELAY;
        // The voters are few, so they always probe each other.
        let is_voter = voters.contains(&context.me().id);
        if !is_voter && (is_early || context.cpu.limits_traffic()) {
            return Vec::new();
        }

        if let Some(last_check) = self.voters_checked {
            let is_too_soon = now < last_check + deadline * VOTER_CHECK_DEADLINES;
            let has_cause = self.last_failure > last_check || !self.unanswered.is_empty();
            if is_too_soon || !has_cause {
                return Vec::new();
            }
        }
        self.voters_checked = Some(now);

        let mut targets = Vec::new();
        for id in voters {
            let heard = context.members.heard(id);
            let was_just_heard = heard.is_some_and(|heard| heard.at + deadline >= now);
            if *id == context.me().id || was_just_heard {
                continue;
            }
            let Some(peer) = context.members.peer(id) else {
                continue;
            };
            let Some(known) = context.members.active_state(&peer) else {
                continue;
            };

            // A repeated probe keeps the first one's time, from which the voter's silence is measured.
            let first_probe = self.unanswered.entry(*id).or_insert(VoterProbe {
                voter: known.peer,
                incarnation: known.incarnation,
                sent: now,
            });
            targets.push(first_probe.voter);
        }
        targets
    }

    /// Removes and returns the next member to consider: one that others have declared failed, or else the next in the
    /// queue.
    fn pop_candidate(&mut self, context: &GossipContext<'_>) -> Option<Peer> {
        while let Some(id) = self.declared.pop_first() {
            if let Some(peer) = context.members.peer(&id) {
                return Some(peer);
            }
        }
        self.queue.pop()
    }

    /// Fills the queue with `members` for another pass.
    fn begin_pass(
        &mut self,
        mut members: Vec<Peer>,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
    ) {
        // Survivors that start with different members share the work through gossip.
        members.shuffle(rng);

        // The queue is taken from the end, where `Reverse` puts the members that this sweep has not heard from. Among
        // them, those in the datacenter of the outage go first, or the local ones if there is no outage. The members
        // that it has heard from follow, the longest silent first.
        members.sort_by_cached_key(|peer| {
            let last_heard = context.members.heard(&peer.id).map(|heard| heard.at);
            let heard_in_sweep = last_heard.filter(|at| *at > self.began);
            let is_preferred = context.members.remote_datacenter(&peer.id) == self.outage;
            (Reverse(heard_in_sweep), is_preferred)
        });

        // A budget beyond the number of candidates could never be spent, and would keep the sweep from ending.
        self.budget = self.budget.min(members.len());
        self.queue = members;
    }
}
