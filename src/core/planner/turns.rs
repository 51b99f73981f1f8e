//! Offers, grants and ends the [maintenance turns](crate::turn).

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::{
    inputs::{Inputs, Safeguard},
    intent,
    turn_guard::TurnGuard,
};
use crate::{
    admission::AgentServerState,
    bootstrap::ServerId,
    node::NodeId,
    shared_state::history::ChangeAction,
    turn::{Ledger, Purpose, Request, Turn},
};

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
    /// The current turn, with the time and the log index at which it was first seen.
    seen: Option<(Turn, Instant, Option<u64>)>,
    back_since: BTreeMap<NodeId, Instant>,
    handed_over_at: Option<Instant>,
}

/// One round's inputs.
#[derive(Clone, Copy)]
pub(super) struct Round<'a> {
    pub(super) guard: TurnGuard<'a>,
    /// True if this agent speaks for a cluster that has a quorum.
    pub(super) decides: bool,
    pub(super) is_placement_fresh: bool,
    pub(super) disabled: Option<Safeguard>,
}

impl Turns {
    /// Returns the next ledger, and the voter to which the local server must first transfer its leadership.
    pub(super) fn advance(&mut self, round: Round<'_>) -> (Ledger, Option<ServerId>) {
        let (guard, inputs) = (&round.guard, round.guard.observer.inputs);
        let ledger = &inputs.shared.turns;
        let seen = self
            .seen
            .take()
            .filter(|(turn, ..)| Some(turn) == ledger.turn.as_ref());
        self.seen = seen.or_else(|| Some((ledger.turn.clone()?, inputs.now, inputs.server.index)));
        self.back_since
            .retain(|node, _| round.decides && ledger.turns().any(|it| it.node == *node));
        if !round.decides {
            return (ledger.clone(), None);
        }
        let mut unfinished = ledger.unfinished.clone();
        unfinished.retain(|turn| !self.is_over(turn, round));
        let (turn, successor) = match self.seen.clone() {
            None => (forgotten_turn(guard).or_else(|| offer(round)), None),
            Some((turn, since, _)) if turn.is_granted => {
                let is_overdue = (inputs.now - since).as_secs() >= turn.request.timeout_s;
                let has_new_request =
                    waiting(guard, turn.node).is_some_and(|it| it != turn.request);
                let turn = Some(turn).filter(|turn| !self.is_over(turn, round));
                // A host may take another turn to repair what the last one broke.
                let again = offer(round)
                    .filter(|it| has_new_request && !self.back_since.contains_key(&it.node));
                if is_overdue || again.is_some() {
                    unfinished.retain(|it| Some(it.node) != ledger.holder());
                    unfinished.extend(turn);
                    (again, None)
                } else {
                    (turn, None)
                }
            }
            Some((_, since, _)) if inputs.now >= since + OFFER_TIMEOUT => (None, None),
            Some((turn, _, index)) => self.pursue_offer(turn, index, round),
        };
        (ledger.next(turn, unfinished), successor)
    }

    /// Returns true if the next round should come soon, and read the placement afresh.
    pub(super) fn is_busy(&self) -> bool {
        self.seen
            .as_ref()
            .is_some_and(|(it, ..)| !it.is_granted || self.back_since.contains_key(&it.node))
    }

    fn pursue_offer(
        &mut self,
        turn: Turn,
        index: Option<u64>,
        round: Round<'_>,
    ) -> (Option<Turn>, Option<ServerId>) {
        let guard = &round.guard;
        let Inputs {
            server,
            shared,
            me,
            now,
            ..
        } = *guard.observer.inputs;
        if guard.report(turn.node).is_some() && waiting(guard, turn.node) != Some(turn.request) {
            return (None, None);
        }
        // A disk may have hung a moment ago. The write check does not advance the log of every server version.
        let needed = server
            .index
            .min(index.map(|it| it + 1))
            .filter(|_| server.abilities.has_comparable_index);
        let confirms = |node| {
            guard
                .report(node)
                .is_some_and(|it| it.confirms(&shared.turns))
        };
        let replicates = |node| guard.applied(node) >= Some(needed);
        let others = match guard.check(turn.node, turn.request.purpose, |it| {
            confirms(it) && replicates(it)
        }) {
            _ if !confirms(turn.node) || !round.is_placement_fresh => return (Some(turn), None),
            Err(_) if round.disabled != Some(Safeguard::TurnTolerance) => {
                return (Some(turn), None);
            }
            others => others.unwrap_or_default(),
        };
        if !guard.leads(turn.node) || !server.abilities.can_hand_over {
            return (
                Some(Turn {
                    is_granted: true,
                    ..turn
                }),
                None,
            );
        }
        if turn.node != me
            || self
                .handed_over_at
                .is_some_and(|at| now < at + HANDOVER_INTERVAL)
        {
            return (Some(turn), None);
        }
        self.handed_over_at = Some(now);
        let successor = others
            .into_iter()
            .min_by_key(|(_, node)| waiting(guard, *node).is_some());
        (Some(turn), successor.map(|(id, _)| id.clone()))
    }

    /// Returns true once the host has been back for long enough, or is not expected back.
    fn is_over(
        &mut self,
        turn: &Turn,
        Round {
            guard, disabled, ..
        }: Round<'_>,
    ) -> bool {
        let inputs = guard.observer.inputs;
        let is_current_turn = inputs.shared.turns.turn.as_ref() == Some(turn);
        let is_in_use = guard
            .report(turn.node)
            .is_some_and(|it| it.active.is_some())
            || waiting(&guard, turn.node) == Some(turn.request);
        let last_change = intent::recent(inputs).find(|it| it.node == Some(turn.node));
        // Only a recovery drops a member without a record.
        let is_left_behind = turn.was_member
            && !inputs.is_active(turn.node)
            && inputs
                .server
                .members
                .values()
                .all(|it| it.node.is_some_and(|node| node != turn.node))
            && inputs.shared.history.never_changed(turn.node);
        let is_retired = is_left_behind
            || inputs.terminated.contains(&turn.node)
            || last_change.is_some_and(|it| it.action == ChangeAction::Remove && it.is_requested());
        // Nobody has changed the software of a host that fails while it defragments, so that is an ordinary failure.
        let is_failure = match turn.request.purpose {
            Purpose::Defragment => !is_current_turn || !inputs.is_active(turn.node),
            Purpose::Restart => !is_current_turn && disabled == Some(Safeguard::StoppedRollout),
        };
        let Some(wait) = time_to_settle(turn, &guard).filter(|_| !is_in_use) else {
            self.back_since.remove(&turn.node);
            return !is_in_use && (is_retired || is_failure);
        };
        inputs.now >= *self.back_since.entry(turn.node).or_insert(inputs.now) + wait
    }
}

/// Returns for how long a host that seems to be back must stay so, or `None` if it is not back. A reinstalled host
/// has another node id, but the same name.
fn time_to_settle(turn: &Turn, guard: &TurnGuard<'_>) -> Option<Duration> {
    let (observation, inputs) = (guard.observation, guard.observer.inputs);
    let is_host = |node: NodeId| {
        node == turn.node
            || observation.member_of(turn.node).is_none() && guard.name(node) == turn.name
    };
    let mut agents = observation
        .agents
        .iter()
        .filter(|(node, _)| guard.observer.host(**node).is_some());
    let (node, agent) = agents.find(|(node, _)| is_host(**node))?;
    match observation.member_of(*node) {
        Some((id, member)) if !guard.has_caught_up(id, member) => None,
        Some(_) if turn.request.purpose == Purpose::Defragment => Some(Duration::ZERO),
        None if turn.was_member => {
            let is_ready = agent.server == AgentServerState::Waiting;
            (is_ready && !intent::failed_joins(inputs).contains_key(node)).then_some(SURPLUS_TIME)
        }
        Some(_) | None => Some(SETTLE_TIME),
    }
}

fn waiting(guard: &TurnGuard<'_>, node: NodeId) -> Option<Request> {
    guard.report(node)?.waiting.map(|(request, _)| request)
}

/// Returns a turn that is in use although the ledger lacks it, as after a restart of all agents.
fn forgotten_turn(guard: &TurnGuard<'_>) -> Option<Turn> {
    let is_listed = |node| {
        guard
            .observer
            .inputs
            .shared
            .turns
            .turns()
            .any(|it| it.node == node)
    };
    let mut unlisted = guard.reports().filter(|(node, _)| !is_listed(*node));
    unlisted.find_map(|(node, report)| {
        Some(Turn {
            is_granted: true,
            ..new_turn(guard, node, report.active?)
        })
    })
}

/// Returns an offer for the most urgent and then oldest request that the cluster can grant.
fn offer(
    Round {
        guard, disabled, ..
    }: Round<'_>,
) -> Option<Turn> {
    let requests = guard
        .reports()
        .filter_map(|(node, report)| Some((node, report.waiting?)));
    let allowed = requests.filter(|(node, (request, _))| {
        guard.check(*node, request.purpose, |_| true).is_ok()
            || disabled == Some(Safeguard::TurnTolerance)
    });
    let (node, (request, _)) = allowed.max_by_key(|(node, (request, age))| {
        (
            request.purpose,
            age.saturating_add(if guard.leads(*node) {
                0
            } else {
                LEADER_DELAY_S
            }),
        )
    })?;
    Some(new_turn(&guard, node, request))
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
