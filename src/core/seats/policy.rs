//! Decides which change of the voters a node proposes, and which it agrees to.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{
    announcement::Readiness,
    copies::PlannedStop,
    copy_state::CopyState,
    notes::Notes,
    schedule::Proposal,
    seat_list::Seats,
    voter_hosts::VoterHosts,
    voter_list::{VoterList, Voters},
};
use crate::{
    bootstrap::{Bootstrap, Cluster, ClusterId},
    membership::{Member, MemberStatus, Membership, ReservedTag, check_results},
    node::{NodeId, Role},
};

/// Time after which a voter that has failed may be replaced. It lets a short network fault pass.
const FAILED_DELAY: Duration = Duration::from_secs(5);
/// The same for a voter that is not in the member list, counted from this agent's start.
const UNKNOWN_DELAY: Duration = Duration::from_secs(10);

/// Returns true if `member` runs with `--replace-voters`.
pub fn replaces_voters(member: &Member) -> bool {
    Readiness::of(member).is_some()
}

/// Returns true if `member` takes a free vote by itself. One that has only the default role may be a client.
pub fn seeks_vote(member: &Member) -> bool {
    member.expect.is_some() || replaces_voters(member)
}

/// Returns the hosts that take votes, but have not found themselves on the platform, although others have.
pub fn unlisted_hosts(membership: &Membership) -> Vec<&Member> {
    let hosts = membership
        .active_servers()
        .filter(|host| replaces_voters(host));
    let (listed, unlisted): (Vec<_>, Vec<_>) =
        hosts.partition(|host| ReservedTag::Scope.of(&host.tags).is_some());
    if listed.is_empty() {
        Vec::new()
    } else {
        unlisted
    }
}

/// Returns the live server agents that are not voters, except those whose servers may not start.
pub fn waiting_hosts<'a>(
    cluster: &'a Cluster,
    membership: &'a Membership,
) -> impl Iterator<Item = &'a Member> {
    let is_waiting = |member: &&Member| {
        member.status == MemberStatus::Alive
            && !cluster.has_voter(member.id)
            && ReservedTag::Held.of(&member.tags).is_none()
    };
    membership.active_servers().filter(is_waiting)
}

/// Returns the number of voters to aim for: the live voters' `--bootstrap-expect`, or else that of the initial members.
///
/// While any of them asks for the present number, that stays. Otherwise a change is under way, and the most common value
/// counts, so that a newcomer with another one cannot reverse it.
pub(super) fn target_size(list: &VoterList, cluster: &Cluster, membership: &Membership) -> usize {
    let voters = list
        .voters
        .iter()
        .filter_map(|id| membership.members.get(id));
    let mut hosts: Vec<_> = voters.filter(|voter| voter.status.is_active()).collect();
    if hosts.is_empty() {
        hosts.extend(membership.active_servers());
    }

    let mut requests = BTreeMap::<usize, usize>::new();
    for expect in hosts.iter().filter_map(|host| host.expect) {
        *requests.entry(expect.get().into()).or_default() += 1;
    }
    if requests.contains_key(&list.voters.len()) {
        return list.voters.len();
    }

    let most_common = requests.into_iter().max_by_key(|(_, hosts)| *hosts);
    most_common.map_or(cluster.voters.len(), |(size, _)| size)
}

/// One node's view, from which it judges a change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Policy<'a> {
    pub(super) list: &'a VoterList,
    /// The last known seats. They are those of an earlier list only while this node fits them to the present one.
    pub(super) seats: &'a Seats,
    pub(super) hosts: &'a VoterHosts,
    pub(crate) target_size: usize,
    pub(super) membership: &'a Membership,
    pub(super) bootstrap: &'a Bootstrap,
    pub(super) cluster_id: ClusterId,
    pub(super) started: Instant,
}

impl Policy<'_> {
    /// Returns true if this node agrees to `next`, which differs from the list in at most one voter.
    pub(super) fn agrees(&self, proposer: NodeId, next: &Voters, now: Instant) -> bool {
        if let Some(removed) = self.list.voters.difference(next).next() {
            if self.has_surplus() {
                return self.surplus_voters().contains(removed);
            }
            let is_needed = !self.has_vacancy() || self.heir_of_missing(*removed).is_some();
            return is_needed && self.replaceable_at(*removed).is_some_and(|at| at <= now);
        }
        if let Some(added) = next.difference(&self.list.voters).next() {
            return self.has_room() && self.may_join(*added);
        }
        // A voter proposes the same voters again to settle an interrupted ballot.
        self.list.voters.contains(&proposer)
    }

    /// Returns the next list on the way to making `successor` a voter.
    ///
    /// If the list has room, the step adds `successor`, and is allowed at once. Otherwise it makes a vacancy by
    /// removing a voter that is gone: `predecessor` if one is given, or else the empty voter that may be replaced first.
    /// Returns `None` if `successor` is already a voter or cannot join, or if there is no voter to remove.
    pub(super) fn next_step(
        &self,
        successor: NodeId,
        predecessor: Option<NodeId>,
    ) -> Option<Proposal> {
        if self.list.voters.contains(&successor) || !self.may_join(successor) || self.has_surplus()
        {
            return None;
        }

        // An heir needs the seat of its data, and no other.
        let is_heir = predecessor.and_then(|voter| self.heir_of_missing(voter)) == Some(successor);
        let mut next = self.list.voters.clone();
        if self.has_room() && !is_heir {
            next.insert(successor);
            return Some(Proposal {
                voters: next,
                earliest: self.started,
                turn: 0,
            });
        }

        let candidates = next.iter().filter(|voter| match predecessor {
            Some(id) => id == **voter,
            None => !self.is_full(voter) && !self.is_outranked(**voter),
        });
        let (at, gone) = candidates
            .filter_map(|voter| Some((self.replaceable_at(*voter)?, *voter)))
            .min()?;
        next.remove(&gone);
        Some(Proposal {
            voters: next,
            earliest: at,
            turn: 0,
        })
    }

    /// Returns a missing voter that may be replaced by any host, because it is gone and has no heir.
    pub(super) fn gone_voter(&self) -> Option<NodeId> {
        let mut seats = self.seats.occupied();
        let seat =
            seats.find(|seat| self.is_agreed_gone(&seat.holder) && self.heir_of(seat).is_none());
        Some(seat?.holder)
    }

    /// Returns true if every vacancy is kept for a host that has data.
    pub(super) fn keeps_vacancies_for_data(&self) -> bool {
        let awaited = self
            .awaited_heirs()
            .filter(|heir| !self.is_agreed_gone(heir));
        let kept = awaited.chain(self.stranded_copy()).count();
        self.has_vacancy() && self.list.voters.len() + kept >= self.target_size
    }

    /// Returns the voters, and the heirs for which seats are reserved.
    pub(super) fn holders(&self) -> Voters {
        let voters = self.list.voters.iter().copied();
        voters.chain(self.awaited_heirs()).collect()
    }

    /// Returns true if a majority takes `id` for permanently gone, and is willing to replace it.
    pub(super) fn is_agreed_gone(&self, id: &NodeId) -> bool {
        let notes = self.live_voters().map(Notes::of);
        let consents = notes.filter(|notes| !notes.keeps_voters && notes.gone.contains_key(id));
        !self.is_live(id) && consents.count() > self.list.voters.len() / 2
    }

    /// Returns the next list if this one is too long, as in the middle of a handover. The last seat is given up first.
    pub(super) fn without_surplus(&self) -> Option<Voters> {
        if !self.has_surplus() {
            return None;
        }

        let removable = self.surplus_voters();
        let holders = self.seats.occupied().map(|seat| seat.holder);
        let removed = holders.filter(|id| removable.contains(id)).last()?;

        let mut next = self.list.voters.clone();
        next.remove(&removed);
        Some(next)
    }

    /// Returns true if a voter that is stopping can expect to be relieved.
    pub(super) fn can_relieve(&self) -> bool {
        let has_successor = self
            .ready_hosts()
            .any(|host| self.has_surplus() || !self.list.voters.contains(&host.id));
        has_successor && self.has_live_majority()
    }

    /// Returns the voters of a new list, if `me` is the one to start it and there are enough hosts for a quorum.
    pub(super) fn renewed_by(&self, me: NodeId) -> Option<Voters> {
        if self.has_live_majority() {
            return None;
        }

        // One agent leads, so that the platform is not asked by all.
        let leader = self
            .ready_hosts()
            .find(|host| ReservedTag::Scope.of(&host.tags).is_some())?;
        if leader.id != me {
            return None;
        }

        let survivors = self
            .list
            .voters
            .iter()
            .copied()
            .filter(|id| self.may_join(*id));
        let mut voters: Voters = survivors.collect();
        for host in self.ready_hosts() {
            if voters.len() < self.target_size {
                voters.insert(host.id);
            }
        }
        (voters.len() > self.target_size / 2).then_some(voters)
    }

    /// Returns the live voters that are not `silent`, and as many waiting hosts as there is room for. Those with
    /// data come first.
    pub(super) fn remaining_hosts(&self, silent: &Voters) -> Voters {
        let survivors = self.live_voters().map(|voter| voter.id);
        let mut voters: Voters = survivors.filter(|id| !silent.contains(id)).collect();

        let mut hosts = Vec::from_iter(self.membership.active_servers());
        let vacated = self.vacated_addresses();
        let heirs = self.heirs();
        hosts.sort_by_key(|host| {
            (
                !heirs.contains(&host.id),
                !self.is_full(&host.id),
                !vacated.contains(&host.addr),
            )
        });

        for host in hosts {
            let is_waiting = seeks_vote(host)
                && self.may_join(host.id)
                && !silent.contains(&host.id)
                && ReservedTag::Held.of(&host.tags).is_none()
                && Notes::of(host).refusal.is_none();
            if is_waiting && voters.len() < self.target_size {
                voters.insert(host.id);
            }
        }
        voters
    }

    /// Returns the addresses of the agents that are down. A new agent at one of them may have the old one's server.
    pub(super) fn vacated_addresses(&self) -> BTreeSet<SocketAddr> {
        let members = self.membership.members.values();
        let down = members.filter(|member| !member.status.is_active());
        down.map(|member| member.addr).collect()
    }

    /// Returns true if the server of `id` has data. Its report counts until its seat says so, and if it has no seat.
    pub(crate) fn is_full(&self, id: &NodeId) -> bool {
        match self.seats.entry_of(*id).map(|seat| seat.copy_state) {
            Some(CopyState::Full) => true,
            Some(CopyState::Lost) => false,
            Some(CopyState::Unknown | CopyState::Empty | CopyState::Joining) | None => {
                let is_refused = |member| Notes::of(member).refusal.is_some();
                self.bootstrap.claims_data(*id, self.cluster_id)
                    && !self.membership.members.get(id).is_some_and(is_refused)
            }
        }
    }

    /// Returns true if the server of `id` has reported its data to that very agent. A new agent inherits a full seat on a
    /// plain request, which may have come from a person beside an empty disk.
    pub(super) fn has_reported_copy(&self, id: &NodeId) -> bool {
        self.is_full(id) && self.bootstrap.claims_data(*id, self.cluster_id)
    }

    /// Returns true if the missing voter `id` may have the last complete copy of the data.
    pub(super) fn may_have_last_copy(&self, id: &NodeId) -> bool {
        let mut others = self.list.voters.iter().filter(|voter| *voter != id);
        self.is_full(id) && !others.any(|voter| self.has_certain_copy(voter))
    }

    /// Returns true if a check with the option `copy` shows that `id` has a complete copy that stays. Another check may pass
    /// during a copy. A report comes with the first file, and outlasts the server.
    pub(super) fn has_certain_copy(&self, id: &NodeId) -> bool {
        let Some(seat) = self.seats.entry_of(*id) else {
            return false;
        };
        let Some(member) = self.membership.members.get(id) else {
            return false;
        };

        let notes = Notes::of(member);
        let is_leaving = notes.is_retiring || seat.planned_stop == Some(PlannedStop::Permanent);
        let has_fault = notes.refusal.is_some() || check_results::has_failing_check(member);
        let is_staying = self.is_live(id) && !is_leaving && !has_fault;
        is_staying && self.has_reported_copy(id) && check_results::shows_copy(member)
    }

    fn heirs(&self) -> Voters {
        let heirs = self
            .seats
            .entries
            .iter()
            .filter_map(|seat| self.heir_of(seat));
        heirs.map(|heir| heir.agent).collect()
    }

    pub(crate) fn has_live_majority(&self) -> bool {
        self.list.has_majority(|id| self.is_live(id))
    }

    /// Returns true if this agent has started so recently that it may simply not have met the voters yet.
    pub(crate) fn is_still_joining(&self, now: Instant) -> bool {
        now < self.started + UNKNOWN_DELAY && !self.has_live_majority()
    }

    pub(crate) fn seeks_vote(&self, id: &NodeId) -> bool {
        self.membership.members.get(id).is_some_and(seeks_vote)
    }

    pub(super) fn live_voters(&self) -> impl Iterator<Item = &Member> {
        let members = &self.membership.members;
        let voters = self.list.voters.iter().filter_map(|id| members.get(id));
        voters.filter(|voter| voter.status.is_active())
    }

    pub(crate) fn is_live(&self, id: &NodeId) -> bool {
        let member = self.membership.members.get(id);
        member.is_some_and(|member| member.status.is_active())
    }

    pub(super) fn is_stopping(&self, id: &NodeId) -> bool {
        let readiness = self.membership.members.get(id).and_then(Readiness::of);
        self.is_live(id) && readiness == Some(Readiness::Stopping)
    }

    pub(super) fn ready_hosts(&self) -> impl Iterator<Item = &Member> {
        self.membership
            .active_servers()
            .filter(|host| Readiness::of(host) == Some(Readiness::Ready))
    }

    pub(super) fn has_vacancy(&self) -> bool {
        self.list.voters.len() < self.target_size
    }

    pub(super) fn has_surplus(&self) -> bool {
        self.list.voters.len() > self.target_size
    }

    /// Returns true if a voter may be added. The successor of one that is stopping is added first, because removing a
    /// live voter would end the quorum if another has failed unnoticed.
    fn has_room(&self) -> bool {
        let mut voters = self.list.voters.iter();
        let is_handover_due = voters.any(|id| self.is_stopping(id) && !self.is_full(id));
        self.has_vacancy() || (is_handover_due && !self.has_surplus())
    }

    /// Returns the voters that may be removed from a list that is too long. A voter with data outranks an empty one,
    /// even while it is down. If the one that was stopping has restarted, any empty voter will do.
    fn surplus_voters(&self) -> Voters {
        let voters = &self.list.voters;
        let is_dispensable = |id: &NodeId| !self.is_full(id) || self.is_announced_as_gone(id);
        let is_departing = |id: &NodeId| !self.is_live(id) || self.is_stopping(id);

        let mut candidates = voters.clone();
        if voters.iter().any(is_dispensable) {
            candidates.retain(is_dispensable);
        }
        if candidates.iter().any(|id| !self.is_live(id)) {
            candidates.retain(|id| !self.is_live(id));
        } else if candidates.iter().any(is_departing) {
            candidates.retain(is_departing);
        } else if !self.can_spare_live_voter() {
            candidates.clear();
        }
        candidates
    }

    /// Returns true if most voters are still alive after a live one has been removed.
    fn can_spare_live_voter(&self) -> bool {
        let live = self.live_voters().count().saturating_sub(1);
        live > self.list.voters.len().saturating_sub(1) / 2
    }

    fn is_announced_as_gone(&self, id: &NodeId) -> bool {
        self.live_voters()
            .any(|voter| Notes::of(voter).gone.contains_key(id))
    }

    /// Returns the time from which a voter may be removed, or `None` if it is alive and keeps its seat.
    pub(super) fn replaceable_at(&self, voter: NodeId) -> Option<Instant> {
        let Some(member) = self.membership.members.get(&voter) else {
            return Some(self.started + UNKNOWN_DELAY);
        };

        match member.status {
            MemberStatus::Alive | MemberStatus::Suspect => {
                let gives_way = self.is_outranked(voter) && self.can_spare_live_voter();
                gives_way.then_some(self.started)
            }
            MemberStatus::Left => Some(member.since),
            MemberStatus::Failed => Some(member.since + FAILED_DELAY),
        }
    }

    fn may_join(&self, id: NodeId) -> bool {
        let member = self.membership.members.get(&id);
        member.is_some_and(|member| {
            member.status == MemberStatus::Alive
                && member.role == Role::Server
                && !self.is_stopping(&id)
        })
    }
}
