//! Offers, grants and ends the [maintenance turns](chronik_core::turn).

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::ServerId,
    node::NodeId,
    shared_state::history::ChangeAction,
    turn::{Ledger, Purpose, Request, Turn},
};

use super::{
    inputs::{Inputs, Safeguard},
    intent,
    turn_guard::TurnGuard,
};
use crate::admission::AgentServerState;

/// Time for which an offer stands. It covers a change of leader, and the confirmations before and after it.
const OFFER_TIMEOUT: Duration = Duration::from_secs(20);
const HANDOVER_INTERVAL: Duration = Duration::from_secs(8);
/// Seconds by which the leader's request counts as younger, so that a rollout moves the leadership only once.
const LEADER_DELAY_S: u64 = 10;
/// Time for which a server must be current before its turn ends, so that one in a crash loop stops the rollout.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Time for which a replaced host must wait outside the cluster to count as back. A needed server is added sooner.
const SURPLUS_TIME: Duration = Duration::from_secs(60);

/// One planner's timers. Every agent runs them, so a change of leader does not extend a turn.
#[derive(Debug, Default)]
pub(super) struct Turns {
    current: Option<CurrentTurn>,
    /// The time since which each host with a turn has seemed to be back in service.
    back_since: BTreeMap<NodeId, Instant>,
    /// The time of the last attempt to transfer the local server's leadership before its turn.
    handed_over_at: Option<Instant>,
}

/// The turn in the ledger, with the time and the local log index at which it was first seen.
#[derive(Debug, Clone)]
struct CurrentTurn {
    turn: Turn,
    since: Instant,
    index: Option<u64>,
}

/// One round's inputs.
#[derive(Clone, Copy)]
pub(super) struct Round<'a> {
    pub(super) guard: TurnGuard<'a>,
    /// True if this agent speaks for a cluster that has a quorum.
    pub(super) may_change_ledger: bool,
    /// True if the placement of the data was read in this round.
    pub(super) is_placement_fresh: bool,
    /// True if the local server leads, and keeps failing to transfer its leadership.
    pub(super) is_handover_failing: bool,
    /// The rule that the simulator has turned off, to show that its checks notice. It is `None` in a real agent.
    pub(super) disabled: Option<Safeguard>,
}

impl Turns {
    /// Returns the next ledger: it drops the turns that are over, and offers, grants or ends the current one. Also
    /// returns the voter to which the local server must transfer its leadership before its own turn, if it must. An
    /// agent that may not change the ledger only runs its timer, and returns the ledger unchanged.
    pub(super) fn advance(&mut self, round: Round<'_>) -> (Ledger, Option<ServerId>) {
        let inputs = round.guard.observer.inputs;
        let ledger = &inputs.shared.turns;

        // The timer restarts whenever the ledger's turn changes, which includes the grant of an offer.
        let known_turn = self.current.as_ref().map(|current| &current.turn);
        if known_turn != ledger.turn.as_ref() {
            self.current = ledger.turn.clone().map(|turn| CurrentTurn {
                turn,
                since: inputs.now,
                index: inputs.server.index,
            });
        }

        if !round.may_change_ledger {
            // This agent does not follow the hosts' return meanwhile, so it times that afresh if it takes over.
            self.back_since.clear();
            return (ledger.clone(), None);
        }
        self.back_since
            .retain(|node, _| ledger.turns().any(|turn| turn.node == *node));

        let mut unfinished = Vec::new();
        for turn in &ledger.unfinished {
            let is_over = self.track_return(turn, round);
            if !is_over {
                unfinished.push(turn.clone());
            }
        }

        // No turn is current. One that a host is already using goes back into the ledger before any new offer.
        let Some(current) = self.current.clone() else {
            let turn = forgotten_turn(&round.guard).or_else(|| offer(round));
            return (ledger.next(turn, unfinished), None);
        };
        if current.turn.is_granted {
            let turn = self.pursue_granted(current, &mut unfinished, round);
            return (ledger.next(turn, unfinished), None);
        }

        let (turn, successor) = self.pursue_offer(current, round);
        (ledger.next(turn, unfinished), successor)
    }

    /// Returns true if the next round should come soon, and read the placement afresh.
    pub(super) fn is_busy(&self) -> bool {
        let Some(CurrentTurn { turn, .. }) = &self.current else {
            return false;
        };
        !turn.is_granted || self.back_since.contains_key(&turn.node)
    }

    /// Returns the ledger's next turn after a granted one: the same turn while it lasts, a new offer, or else `None`.
    /// An offer is made here only if the holder has asked for another turn, and goes to the holder, because the guard
    /// refuses all other hosts while the ledger names it. A turn that is overdue or gives way to a new offer is moved
    /// to `unfinished`, unless it is over.
    fn pursue_granted(
        &mut self,
        current: CurrentTurn,
        unfinished: &mut Vec<Turn>,
        round: Round<'_>,
    ) -> Option<Turn> {
        let CurrentTurn { turn, since, .. } = current;
        let inputs = round.guard.observer.inputs;
        let is_overdue = (inputs.now - since).as_secs() >= turn.request.timeout_s;
        let is_over = self.track_return(&turn, round);

        // A host may take another turn to repair what the last one broke. It gets none if it already seems to be back
        // from that turn, and only has to stay so.
        let has_new_request =
            waiting(&round.guard, turn.node).is_some_and(|request| request != turn.request);
        let new_offer = if has_new_request {
            offer(round).filter(|offered| !self.back_since.contains_key(&offered.node))
        } else {
            None
        };

        if !is_overdue && new_offer.is_none() {
            return if is_over { None } else { Some(turn) };
        }

        // The turn leaves the ledger's current slot, and supersedes any earlier unfinished turn of the same host.
        let holder = inputs.shared.turns.holder();
        unfinished.retain(|earlier| Some(earlier.node) != holder);
        if !is_over {
            unfinished.push(turn);
        }
        new_offer
    }

    /// Returns the offered turn as granted, as still offered, or `None` if the offer has expired or its host no longer
    /// wants it. A leader that can transfer its leadership must do so before the grant. If that is the local server,
    /// the second value is the voter to transfer it to.
    fn pursue_offer(
        &mut self,
        current: CurrentTurn,
        round: Round<'_>,
    ) -> (Option<Turn>, Option<ServerId>) {
        let CurrentTurn {
            mut turn,
            since,
            index,
        } = current;
        let guard = &round.guard;
        let Inputs {
            server, me, now, ..
        } = *guard.observer.inputs;

        let has_expired = now >= since + OFFER_TIMEOUT;
        // A host that has missed this round's survey keeps its offer.
        let is_cancelled =
            guard.report(turn.node).is_some() && waiting(guard, turn.node) != Some(turn.request);
        if has_expired || is_cancelled {
            return (None, None);
        }

        // The host must have confirmed the offer, and so must a quorum of other voters that still replicate. The check
        // of the replicas needs a placement from this round. Until all that holds, the offer stands.
        if !has_confirmed(guard, turn.node) || !round.is_placement_fresh {
            return (Some(turn), None);
        }
        let counts = |node| has_confirmed(guard, node) && has_replicated_since(guard, node, index);
        let other_voters = match guard.check(turn.node, turn.request.purpose, counts) {
            Ok(voters) => voters,
            // Only the simulator disables this safeguard.
            Err(_) if round.disabled == Some(Safeguard::TurnTolerance) => Vec::new(),
            Err(_) => return (Some(turn), None),
        };

        let must_hand_over = guard.leads(turn.node) && server.abilities.can_hand_over;
        if !must_hand_over {
            turn.is_granted = true;
            return (Some(turn), None);
        }

        // Only the leader's own agent transfers the leadership, and at a limited rate.
        let has_just_tried = self
            .handed_over_at
            .is_some_and(|at| now < at + HANDOVER_INTERVAL);
        if turn.node != me || has_just_tried {
            return (Some(turn), None);
        }
        self.handed_over_at = Some(now);

        // Prefer a voter that is not waiting for a turn itself, because it would have to pass the leadership on again.
        let not_waiting = other_voters
            .iter()
            .find(|(_, node)| waiting(guard, *node).is_none());
        let successor = not_waiting.or(other_voters.first());
        (Some(turn), successor.map(|&(id, _)| id.clone()))
    }

    /// Times the return of a turn's host. Returns true once the turn is over, because the host has been back for long
    /// enough or is not expected back.
    fn track_return(&mut self, turn: &Turn, round: Round<'_>) -> bool {
        let guard = &round.guard;
        let inputs = guard.observer.inputs;

        // The turn is not over while the host holds a granted turn (`active`), or has yet to learn of this grant.
        let is_active = guard
            .report(turn.node)
            .is_some_and(|report| report.active.is_some());
        let is_about_to_begin = waiting(guard, turn.node) == Some(turn.request);
        if is_active || is_about_to_begin {
            self.back_since.remove(&turn.node);
            return false;
        }

        if let Some(settle_time) = time_to_settle(turn, guard) {
            let back_since = *self.back_since.entry(turn.node).or_insert(inputs.now);
            return inputs.now >= back_since + settle_time;
        }
        self.back_since.remove(&turn.node);

        // The host is not back. Nobody has changed the software of a host that fails while it defragments, so that turn
        // ends once it has left the ledger's current slot or its agent is gone, and ordinary repair takes over. A
        // restart's turn stays open, so that it stops the rollout; only a mutation test ends it here.
        let is_current_turn = inputs.shared.turns.turn.as_ref() == Some(turn);
        let is_ordinary_failure = match turn.request.purpose {
            Purpose::Defragment => !is_current_turn || !inputs.is_active(turn.node),
            Purpose::Restart => {
                !is_current_turn && round.disabled == Some(Safeguard::StoppedRollout)
            }
        };
        is_retired(turn, guard) || is_ordinary_failure
    }
}

/// Returns true if a host's report shows that it has seen the present ledger, and that it is using no turn.
fn has_confirmed(guard: &TurnGuard<'_>, node: NodeId) -> bool {
    let ledger = &guard.observer.inputs.shared.turns;
    guard
        .report(node)
        .is_some_and(|report| report.confirms(ledger))
}

/// Returns true if a host's server has answered its last poll and, where indexes can be compared, has applied an entry
/// from after the offer, or all entries if there is none yet. Being current is not enough, because a disk may have hung
/// a moment ago.
fn has_replicated_since(guard: &TurnGuard<'_>, node: NodeId, index_at_offer: Option<u64>) -> bool {
    let server = guard.observer.inputs.server;
    let Some(applied) = guard.applied(node) else {
        return false;
    };

    if server.abilities.has_comparable_index
        && let Some(index_at_offer) = index_at_offer
        && let Some(index_now) = server.index
    {
        // The write check does not advance the log of every server version.
        let needed = index_now.min(index_at_offer + 1);
        return applied.is_some_and(|applied| applied >= needed);
    }
    true
}

/// Returns true if a turn's host has been terminated, removed on request, dropped by a recovery or taken over.
fn is_retired(turn: &Turn, guard: &TurnGuard<'_>) -> bool {
    let inputs = guard.observer.inputs;
    let last_change = intent::recent(inputs).find(|record| record.node == Some(turn.node));
    let is_removed_on_request = last_change
        .is_some_and(|record| record.action == ChangeAction::Remove && record.is_requested());

    // A member whose agent is unknown may be this host's.
    let mut members = inputs.server.members.values();
    let may_be_listed = members.any(|member| member.node.is_none_or(|node| node == turn.node));
    let is_gone = turn.was_member && !inputs.is_active(turn.node) && !may_be_listed;

    // Only a recovery drops a member without a record in the history.
    let is_dropped = is_gone && inputs.shared.history.never_changed(turn.node);
    // A timeout alone causes no takeover, so this host is not expected back. The others may need turns to learn its
    // successor's address.
    let is_taken_over = is_gone && guard.observer.evidence.placement.is_pinned;

    inputs.terminated.contains(&turn.node) || is_removed_on_request || is_dropped || is_taken_over
}

/// Returns for how long the host of `turn` must stay back before the turn ends, or `None` if it is not back. To be
/// back, its agent must have reported in this round, and its server, if it is a member, must have caught up.
fn time_to_settle(turn: &Turn, guard: &TurnGuard<'_>) -> Option<Duration> {
    let observation = guard.observation;
    // A reinstalled host has another node id, so it is recognized by its name.
    let may_be_reinstalled = observation.member_of(turn.node).is_none();
    let is_same_host =
        |node: NodeId| node == turn.node || (may_be_reinstalled && guard.name(node) == turn.name);
    let (node, agent) = observation
        .agents
        .iter()
        .find(|(node, _)| guard.observer.host(**node).is_some() && is_same_host(**node))?;

    if let Some((id, member)) = observation.member_of(*node) {
        if !guard.has_caught_up(id, member) {
            return None;
        }
        // A restarted server may be in a crash loop, so it must stay current for a while.
        return match turn.request.purpose {
            Purpose::Defragment => Some(Duration::ZERO),
            Purpose::Restart => Some(SETTLE_TIME),
        };
    }
    // A host that was no member before its turn has nothing to catch up with.
    if !turn.was_member {
        return Some(SETTLE_TIME);
    }

    // The host's member has been removed during the turn. The host is back if its server waits to join, and has no
    // recent failed attempt to do so.
    let is_waiting = agent.server == AgentServerState::Waiting;
    let has_failed = intent::failed_joins(guard.observer.inputs).contains_key(node);
    (is_waiting && !has_failed).then_some(SURPLUS_TIME)
}

/// Returns the request for a turn that a host is waiting on.
fn waiting(guard: &TurnGuard<'_>, node: NodeId) -> Option<Request> {
    guard.report(node)?.waiting.map(|(request, _)| request)
}

/// Returns a turn that is in use although the ledger lacks it, as after a restart of all agents.
fn forgotten_turn(guard: &TurnGuard<'_>) -> Option<Turn> {
    let ledger = &guard.observer.inputs.shared.turns;
    for (node, report) in guard.reports() {
        let is_in_ledger = ledger.turns().any(|turn| turn.node == node);
        // `active` is the granted request that the host says it holds.
        if let Some(request) = report.active
            && !is_in_ledger
        {
            return Some(Turn {
                is_granted: true,
                ..new_turn(guard, node, request)
            });
        }
    }
    None
}

/// Returns an offer for the most urgent and then oldest request that the cluster can grant.
fn offer(round: Round<'_>) -> Option<Turn> {
    let guard = &round.guard;

    let mut allowed = Vec::new();
    for (node, report) in guard.reports() {
        let Some((request, age_s)) = report.waiting else {
            continue;
        };
        // The voters confirm a turn only after its offer, so all of them count for now.
        let every_voter_counts = |_| true;
        let is_safe = guard
            .check(node, request.purpose, every_voter_counts)
            .is_ok();
        if is_safe || round.disabled == Some(Safeguard::TurnTolerance) {
            // The leader goes last among requests of similar age, so that a rollout moves the leadership only once.
            let head_start_s = if guard.leads(node) { 0 } else { LEADER_DELAY_S };
            allowed.push((node, request, age_s.saturating_add(head_start_s)));
        }
    }

    // A leader that cannot give up its leadership would get every offer, and use none.
    let gives_way = round.is_handover_failing && round.disabled != Some(Safeguard::GivingWay);
    let is_ready = |node: NodeId| !(gives_way && guard.leads(node));

    // `Purpose` is ordered by priority, and the age decides between equal purposes.
    let (node, request, _) = allowed
        .into_iter()
        .max_by_key(|(node, request, age_s)| (is_ready(*node), request.purpose, *age_s))?;
    Some(new_turn(guard, node, request))
}

fn new_turn(guard: &TurnGuard<'_>, node: NodeId, request: Request) -> Turn {
    let was_member = guard.observation.member_of(node).is_some();
    Turn {
        node,
        name: guard.name(node),
        request,
        is_granted: false,
        was_member,
    }
}
