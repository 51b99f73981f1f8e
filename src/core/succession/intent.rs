//! Holds what the operator wants of this node, and derives the change that it proposes.

use std::time::{Duration, Instant};

use super::{
    notes::Notes,
    policy::Policy,
    schedule::Proposal,
    seats::{Creation, Seats},
};
use crate::{
    membership::{Member, MemberStatus},
    node::NodeId,
};

/// Time for which a node goes on asking for its predecessor's vote once that has been removed.
const INHERITANCE_TIME: Duration = Duration::from_secs(30);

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

/// An operator's request to make `successor` a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SuccessionRequest {
    pub successor: NodeId,
    /// The voter to remove first, unless the list has a vacancy.
    pub predecessor: Option<NodeId>,
    /// The time after which no further ballot is started.
    pub until: Instant,
}

/// What the local server and the operator have asked about the creation of the server's cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CreatorIntent {
    /// True once the local server has asked whether it creates the cluster.
    pub(crate) has_asked: bool,
    /// True while its answer depends on a ballot for this node as the creator.
    pub(crate) awaits_ballot: bool,
    /// True if it has been told to wait for a seat.
    pub(crate) awaits_seat: bool,
    pub(super) order: Option<CreatorOrder>,
}

/// An operator's command to make this node the creator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CreatorOrder {
    /// The state that the command was checked against. It lapses with that, so that only one of two commands succeeds.
    pub(super) replaces: Creation,
    pub(super) until: Instant,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Intent {
    pub(crate) creator: CreatorIntent,
    pub(crate) participation: Participation,
    /// The value of `--replace-failed`; `None` for `never`.
    pub(crate) replace_after: Option<Duration>,
    pub(crate) request: Option<SuccessionRequest>,
    /// This node's claim to the vote of the earlier agent of its server.
    inheritance: Option<SuccessionRequest>,
    /// True once this node offers its vote to the waiting hosts.
    pub(crate) is_stopping: bool,
    pub(crate) is_retiring: bool,
    pub(crate) is_in_maintenance: bool,
    /// True if the local server may not start because of its data, so that its host would make a useless voter.
    pub(crate) is_held_back: bool,
}

impl Intent {
    /// Returns true if `--replace-voters` is in effect.
    pub(super) fn is_eager(&self) -> bool {
        self.participation == Participation::Successor && !self.is_in_maintenance
    }

    pub(super) fn inherit_vote(&mut self, me: NodeId, predecessor: NodeId, now: Instant) {
        self.inheritance = Some(SuccessionRequest {
            successor: me,
            predecessor: Some(predecessor),
            until: now + INHERITANCE_TIME,
        });
    }

    /// Returns the change that `me` proposes next. An operator's request takes precedence over an automatic replacement.
    pub(super) fn proposal(
        &self,
        me: NodeId,
        policy: &Policy<'_>,
        seats: &Seats,
        now: Instant,
    ) -> Option<Proposal> {
        if policy.has_surplus() {
            return self.removal_of_surplus(me, policy, seats);
        }
        let mut requests = self.request.iter().chain(&self.inheritance);
        if let Some(request) = requests.find(|request| now < request.until) {
            return policy.next_step(request.successor, request.predecessor);
        }
        if self.is_in_maintenance || self.is_held_back || self.is_retiring {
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

    fn removal_of_surplus(
        &self,
        me: NodeId,
        policy: &Policy<'_>,
        seats: &Seats,
    ) -> Option<Proposal> {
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
            voters: policy.without_surplus(seats)?,
            earliest: policy.started,
            turn,
        })
    }
}

/// Returns the turn in which `me` asks for a vote: the best of the waiting `hosts` first, then its equals, then the rest.
fn turn_among<'a>(me: NodeId, hosts: impl Iterator<Item = &'a Member>, policy: &Policy<'_>) -> u32 {
    let vacated = policy.vacated_addresses();

    // A host without `--bootstrap-expect` may be a client. A new agent at an earlier one's address may have that one's
    // server. The end of a host that is not listed yet is hard to prove.
    let drawbacks = |host: &Member| {
        (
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
