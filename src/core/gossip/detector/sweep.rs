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
/// Minimum number of probe periods between two checks of the voters, whom every survivor probes.
const VOTER_CHECK_PERIODS: u32 = 6;

/// The sweep in progress, if any, and what is needed to start one.
#[derive(Debug, Default)]
pub(in crate::gossip) struct Sweeps {
    current: Option<Sweep>,
    voters: Vec<NodeId>,
    /// The times at which the last few members failed, newest first.
    failures: VecDeque<Instant>,
    has_timer: bool,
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
    checked: usize,
    /// A datacenter in which nothing responds. Its members come first.
    outage: Option<DatacenterKey>,
    voters_checked: Option<Instant>,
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
        context
            .members
            .active_state(&self.voter)
            .is_some_and(|it| it.incarnation == self.incarnation)
            && !context.members.was_heard_since(&self.voter.id, self.sent)
    }
}

fn is_long_suspected(peer: &Peer, context: &GossipContext<'_>) -> bool {
    let timeout = context.timing.isolation_timeout();
    matches!(context.members.liveness(peer), MemberLiveness::Suspect { since, .. } if context.now > since + timeout)
}

impl Sweeps {
    pub(in crate::gossip) fn disable(&mut self) {
        self.is_disabled = true;
    }

    pub(super) fn is_enabled(&self) -> bool {
        !self.is_disabled
    }

    pub(in crate::gossip) fn set_voters(&mut self, voters: impl Iterator<Item = NodeId>) {
        self.voters = voters.take(MAX_VOTERS).collect();
    }

    pub(in crate::gossip) fn began(&self) -> Option<Instant> {
        self.current.as_ref().map(|sweep| sweep.began)
    }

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
            checked: 0,
            outage: None,
            voters_checked: None,
            unanswered: BTreeMap::new(),
        });
        (sweep.last_failure, sweep.budget) = (now, sweep.budget + probes);
        sweep.outage = outage.or(sweep.outage);
    }

    /// Starts or extends a sweep, after a failed probe that suggests more failures.
    pub(super) fn record_failed_probe(&mut self, outage: Option<DatacenterKey>, now: Instant) {
        self.extend(FANOUT, outage, now);
    }

    /// Records that a member was declared failed, here or by another node.
    pub(super) fn record_failure(&mut self, timing: &Timing, now: Instant) {
        self.failures.truncate(MIN_FAILURES - 1);
        self.failures.push_front(now);
        if self
            .failures
            .get(MIN_FAILURES - 1)
            .is_some_and(|at| now <= *at + timing.isolation_timeout())
        {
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
    pub(super) fn try_defer(&mut self, declared: NodeId, has_room: bool) -> bool {
        let Some(sweep) = &mut self.current else {
            return false;
        };
        if has_room && sweep.checked < MAX_PER_ROUND {
            sweep.checked += 1;
            return false;
        }
        sweep.budget += usize::from(sweep.declared.insert(declared));
        true
    }

    pub(super) fn record_answer(&mut self, id: &NodeId) {
        if let Some(sweep) = &mut self.current {
            sweep.unanswered.remove(id);
        }
    }

    /// Returns true if the caller must schedule the first round of a new sweep.
    pub(in crate::gossip) fn take_start(&mut self) -> bool {
        self.current.is_some() && !std::mem::replace(&mut self.has_timer, true)
    }

    /// Returns the members to probe now, or `None` if the sweep has ended and needs no further round.
    ///
    /// `room` limits those that are not voters. `is_pending` tells which are already being probed or suspected.
    pub(super) fn next_round(
        &mut self,
        room: usize,
        is_pending: impl Fn(&NodeId) -> bool,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
    ) -> Option<Vec<Peer>> {
        self.current.take_if(|sweep| {
            sweep
                .unanswered
                .retain(|id, probe| self.voters.contains(id) && probe.is_open(context));
            // It outlasts an unconfirmed suspicion, which then asks the known survivors.
            let is_quiet =
                context.now > sweep.last_failure + context.timing.isolation_timeout() * 2;
            is_quiet && sweep.budget == 0 && sweep.unanswered.is_empty()
        });
        self.has_timer = self.current.is_some();
        let sweep = self.current.as_mut()?;
        let mut targets = sweep.due_voters(&self.voters, context);
        let is_due = |peer: &Peer| {
            peer.id != context.me().id
                && context.members.liveness(peer).is_active()
                && !context.is_survivor(&peer.id)
                && !is_pending(&peer.id)
        };
        if sweep.queue.is_empty() && sweep.budget > 0 {
            sweep.begin_pass(
                context.members.active().filter(is_due).collect(),
                context,
                rng,
            );
        }
        let room = room.min(MAX_PER_ROUND - std::mem::take(&mut sweep.checked));
        let declared = std::iter::from_fn(|| sweep.declared.pop_first())
            .filter_map(|id| context.members.peer(&id));
        let queued = declared
            .chain(std::iter::from_fn(|| sweep.queue.pop()))
            .filter(is_due);
        let others = Vec::from_iter(queued.take(room.min(sweep.budget)));
        sweep.budget -= others.len();
        // The declaration of such a member has missed this node, which has no timeout of its own for it.
        let overdue = context
            .members
            .active()
            .filter(|peer| is_long_suspected(peer, context) && is_due(peer));
        let spare = room - others.len();
        targets.extend(others.into_iter().chain(overdue.take(spare)));
        Some(targets)
    }

    /// Returns the voters that have not answered a sweep or a suspicion for the isolation timeout, but are not declared
    /// failed yet. For a flapping member, that can take half a minute.
    pub(in crate::gossip) fn silent_voters(&self, context: &GossipContext<'_>) -> Vec<NodeId> {
        let is_late = |since: Instant| context.now > since + context.timing.isolation_timeout();
        let ignores_sweep = |id: &NodeId| {
            let probe = self
                .current
                .as_ref()
                .and_then(|sweep| sweep.unanswered.get(id));
            probe.is_some_and(|probe| is_late(probe.sent) && probe.is_open(context))
        };
        let ignores_suspicion = |id: &NodeId| {
            context
                .members
                .peer(id)
                .is_some_and(|peer| is_long_suspected(&peer, context))
                && context
                    .members
                    .heard(id)
                    .is_none_or(|heard| is_late(heard.at))
        };
        let is_silent =
            |id: &NodeId| self.is_enabled() && (ignores_sweep(id) || ignores_suspicion(id));
        self.voters.iter().copied().filter(is_silent).collect()
    }

    /// Returns true if the silent voters decide whether a majority is alive.
    pub(in crate::gossip) fn is_majority_in_doubt(&self, context: &GossipContext<'_>) -> bool {
        let silent = self.silent_voters(context).len();
        let is_active = |id: &&NodeId| {
            context
                .members
                .status(id)
                .is_some_and(|status| status.is_active())
        };
        let required = self.voters.len() / 2 + 1;
        silent > 0
            && (required..required + silent).contains(&self.voters.iter().filter(is_active).count())
    }

    /// Forgets the sweep and its timer, after all timers were cancelled.
    pub(in crate::gossip) fn reset(&mut self) {
        (self.current, self.has_timer) = (None, false);
    }

    /// Ends the sweep, because this node was paused or has rejoined and may have missed acks.
    pub(super) fn abandon(&mut self) {
        self.current = None;
    }
}

impl Sweep {
    fn due_voters(&mut self, voters: &[NodeId], context: &GossipContext<'_>) -> Vec<Peer> {
        let (now, period) = (context.now, context.timing.probe_period);
        let is_due = |last| {
            now >= last + period * VOTER_CHECK_PERIODS
                && (self.last_failure > last || !self.unanswered.is_empty())
        };
        if !self.voters_checked.is_none_or(is_due) {
            return Vec::new();
        }
        self.voters_checked = Some(now);
        let others = voters.iter().filter(|id| **id != context.me().id);
        let unheard = others.filter(|id| {
            context
                .members
                .heard(id)
                .is_none_or(|it| it.at + period < now)
        });
        let active =
            unheard.filter_map(|id| context.members.active_state(&context.members.peer(id)?));
        let probes = active.map(|it| VoterProbe {
            voter: it.peer,
            incarnation: it.incarnation,
            sent: now,
        });
        probes
            .map(|probe| self.unanswered.entry(probe.voter.id).or_insert(probe).voter)
            .collect()
    }

    fn begin_pass(
        &mut self,
        mut members: Vec<Peer>,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
    ) {
        // Survivors that start with different members share the work through gossip.
        members.shuffle(rng);
        members.sort_by_cached_key(|peer| {
            let heard = context
                .members
                .heard(&peer.id)
                .map(|it| it.at)
                .filter(|at| *at > self.began);
            (
                Reverse(heard),
                context.members.remote_datacenter(&peer.id) == self.outage,
            )
        });
        (self.budget, self.queue) = (self.budget.min(members.len()), members);
    }
}
