//! Holds what the operator wants of this node, and derives the change that it proposes.

use std::time::{Duration, Instant};

use super::{
    copies::PlannedStop, copy_state::CopyState, departures::evidence_from, notes::Notes,
    policy::Policy, route::Route, schedule::Proposal, seat_list::Creation,
};
use crate::{
    bootstrap::DataLoss,
    membership::{Member, MemberStatus},
    node::NodeId,
};

/// An agent's part in the succession of voters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Participation {
    /// It only learns the list, because it cannot use its stored votes.
    #[default]
    Learner,
    /// It only learns the list, because its driver reports the server's.
    Driver,
    /// It also votes while it is a voter, and takes the place of one that is permanently gone.
    Voter,
    /// It also takes the place of a voter that is stopping or has just failed, and hands its own vote over.
    Successor,
}

impl Participation {
    pub(crate) fn votes(self) -> bool {
        matches!(self, Self::Voter | Self::Successor)
    }
}

/// An operator's request to make `successor` a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SuccessionRequest {
    pub successor: NodeId,
    /// The voter to remove first, unless the list has a vacancy.
    pub predecessor: Option<NodeId>,
    /// The time after which no further ballot is started.
    pub until: Instant,
}

/// What the local server and the operator have asked for. None of it is a safeguard: after a restart, they ask again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ServerIntent {
    /// True once a request has asked for this host's seat.
    pub(super) has_asked: bool,
    pub(crate) route: Route,
    /// The time until which the server counts as waiting for the choice of a creator.
    pub(super) waits_until: Option<Instant>,
    /// True while the creator's report of data waits for its ballot.
    pub(super) is_creating: bool,
    /// The ordinal with which a launcher starts the empty server, until that server reports again.
    pub(super) joins_as: Option<u32>,
    /// True if the server's last request was refused because of its directory.
    pub(super) has_other_directory: bool,
    /// When the server first presented its present identity to this run of the agent.
    pub(super) presented_at: Option<Instant>,
    pub(super) order: Option<CreatorOrder>,
}

/// An operator's command to make this node the creator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CreatorOrder {
    /// The state that the command was checked against. It lapses with that, so that only one of two commands succeeds.
    pub(super) replaces: Creation,
    pub(super) loss: DataLoss,
    pub(super) until: Instant,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Intent {
    pub(super) server: ServerIntent,
    pub(crate) participation: Participation,
    /// The value of `--replace-failed`; `None` for `never`.
    pub(crate) replace_after: Option<Duration>,
    pub(crate) request: Option<SuccessionRequest>,
    /// True once this node offers its vote to the waiting hosts.
    pub(crate) is_stopping: bool,
    /// Set while this host wants to take its server out of service.
    pub(crate) planned_stop: Option<PlannedStop>,
    pub(crate) is_in_maintenance: bool,
    /// True if the local server may not start because of its data, so that its host would make a useless voter.
    pub(crate) is_held_back: bool,
}

impl Intent {
    /// Returns true if `--replace-voters` is in effect.
    pub(crate) fn is_eager(&self) -> bool {
        self.participation == Participation::Successor && !self.is_in_maintenance
    }

    /// Returns the change that `me` proposes next. An operator's request takes precedence over an automatic replacement.
    pub(super) fn proposal(
        &self,
        me: NodeId,
        policy: &Policy<'_>,
        now: Instant,
    ) -> Option<Proposal> {
        if policy.has_surplus() {
            return self.removal_of_surplus(me, policy);
        }
        if let Some(request) = self.request.filter(|request| now < request.until) {
            return policy.next_step(request.successor, request.predecessor);
        }
        if let Some((seat, _)) = policy.inheritance_of(me) {
            return policy.next_step(me, Some(seat.holder));
        }
        if self.is_in_maintenance || self.is_held_back {
            return None;
        }
        if policy.stranded_copy() == Some(me) {
            // A holder that has not spoken may have data too, so one that has said that it is empty gives way first.
            let seats = policy.seats.occupied();
            let weakest = seats
                .filter(|seat| !policy.has_data(seat) && policy.heir_of(seat).is_none())
                .max_by_key(|seat| {
                    (
                        !policy.is_live(&seat.holder),
                        seat.copy_state == CopyState::Empty,
                    )
                });
            return policy.next_step(me, weakest.map(|seat| seat.holder));
        }
        if policy.keeps_vacancies_for_data() || self.may_become_heir(me, policy) {
            return None;
        }

        if self.is_eager() {
            // A voter with data is replaced only on evidence.
            let mut proposal = policy
                .next_step(me, None)
                .or_else(|| policy.next_step(me, Some(policy.gone_voter()?)))?;
            proposal.turn = turn_among(me, policy.ready_hosts(), policy);
            return Some(proposal);
        }

        if !policy.seeks_vote(&me) {
            return None;
        }
        let mut proposal = if policy.has_vacancy() {
            // An operator may have made the vacancy for another host.
            let step = policy.next_step(me, None)?;
            Proposal { turn: 1, ..step }
        } else if self.replace_after.is_some() {
            policy.next_step(me, Some(policy.gone_voter()?))?
        } else {
            return None;
        };
        proposal.turn += turn_among(me, policy.membership.active_servers(), policy);
        Some(proposal)
    }

    /// Returns true if this host may have the data of a seat, which must not start under the ordinal of another.
    fn may_become_heir(&self, me: NodeId, policy: &Policy<'_>) -> bool {
        let Some(own) = policy.membership.members.get(&me) else {
            return false;
        };
        policy.seat_in_doubt(own).is_some_and(|seat| {
            !self.server.has_asked || evidence_from(own, seat.holder, policy).is_some()
        })
    }

    fn removal_of_surplus(&self, me: NodeId, policy: &Policy<'_>) -> Option<Proposal> {
        let mut staying = policy
            .live_voters()
            .filter(|voter| !policy.is_stopping(&voter.id));

        // A waiting host steps in only if the voters do not.
        let turn = match staying.position(|voter| voter.id == me) {
            Some(0) => 0,
            Some(_) => 1,
            None if self.is_eager() => 2,
            None => return None,
        };
        Some(Proposal {
            voters: policy.without_surplus()?,
            earliest: policy.started,
            turn,
        })
    }
}

/// Returns the turn in which `me` asks for a vote: the best of the waiting `hosts` first, then its equals, then the rest.
fn turn_among<'a>(me: NodeId, hosts: impl Iterator<Item = &'a Member>, policy: &Policy<'_>) -> u32 {
    let vacated = policy.vacated_addresses();

    // Data outranks an empty host. A host without `--bootstrap-expect` may be a client. A new agent at an earlier one's address may have that one's
    // server. The end of a host that is not listed yet is hard to prove.
    let drawbacks = |host: &Member| {
        (
            !policy.is_full(&host.id),
            host.expect.is_none(),
            !vacated.contains(&host.addr),
            Notes::of(host).awaits_listing,
        )
    };

    let best = hosts
        .filter(|host| host.status == MemberStatus::Alive && !policy.list.voters.contains(&host.id))
        .min_by_key(|host| (drawbacks(host), host.id));
    let own = policy.membership.members.get(&me);

    match best.zip(own) {
        Some((best, _)) if best.id == me => 0,
        Some((best, own)) if drawbacks(best) == drawbacks(own) => 1,
        Some(_) | None => 2,
    }
}
