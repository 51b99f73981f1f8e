//! Decides which change of the voters a node proposes, and which it agrees to.

use std::time::{Duration, Instant};

use super::consensus::{VoterList, Voters};
use crate::{
    bootstrap::{Attestation, Cluster},
    membership::{Member, MemberStatus, Membership},
    node::{NodeId, Role},
};

/// Time after which a voter that has left may be replaced. A voter without a server holds no data, so an early
/// replacement costs nothing, and a late one risks the quorum during a rolling replacement.
const LEFT_DELAY: Duration = Duration::from_secs(1);
/// The same for a voter that has failed. It lets a short network fault pass.
const FAILED_DELAY: Duration = Duration::from_secs(5);
/// The same for a voter that is not in the member list, counted from this agent's start.
const UNKNOWN_DELAY: Duration = Duration::from_secs(10);

/// Returns true if the agents bootstrapped `cluster`, and no server has shown itself since. The voters are then the
/// agents' own affair.
pub fn is_serverless(cluster: &Cluster, membership: &Membership) -> bool {
    let has_no_server = |member: &Member| {
        member.founding.attestation == Attestation::Silent && member.founding.server_up.is_none()
    };
    cluster.founding.is_some()
        && cluster.config_index == 0
        && membership.active_servers().all(has_no_server)
}

/// Returns the live server agents that are not voters.
pub fn waiting_hosts<'a>(
    cluster: &'a Cluster,
    membership: &'a Membership,
) -> impl Iterator<Item = &'a Member> {
    let is_waiting =
        |member: &&Member| member.status == MemberStatus::Alive && !cluster.has_voter(member.id);
    membership.active_servers().filter(is_waiting)
}

/// Returns the number of voters that a serverless cluster keeps, which is that of its initial members.
pub fn target_size(cluster: &Cluster) -> usize {
    cluster
        .founding
        .as_ref()
        .map_or(0, |founding| founding.founders().len())
}

/// One node's view, from which it judges a change.
#[derive(Debug, Clone, Copy)]
pub(super) struct Policy<'a> {
    pub(super) list: &'a VoterList,
    pub(super) target_size: usize,
    pub(super) membership: &'a Membership,
    pub(super) started: Instant,
}

impl Policy<'_> {
    /// Returns true if this node agrees to `next`, which differs from the list in at most one voter.
    pub(super) fn agrees(&self, proposer: NodeId, next: &Voters, now: Instant) -> bool {
        let is_full = self.list.voters.len() >= self.target_size;

        if let Some(removed) = self.list.voters.difference(next).next() {
            return is_full && self.replaceable_at(*removed).is_some_and(|at| at <= now);
        }
        if let Some(added) = next.difference(&self.list.voters).next() {
            return !is_full && self.may_join(*added);
        }
        // A voter proposes the same voters again to settle an interrupted ballot.
        self.list.voters.contains(&proposer)
    }

    /// Returns the next list on the way to making `successor` a voter, and the time from which that list may be
    /// proposed.
    ///
    /// If the list has a vacancy, the step adds `successor`, and is allowed at once. Otherwise it makes a vacancy by
    /// removing a voter that is gone: `predecessor` if one is given, or else the voter that may be replaced first.
    /// Returns `None` if `successor` is already a voter or cannot join, or if there is no voter to remove.
    pub(super) fn next_step(
        &self,
        successor: NodeId,
        predecessor: Option<NodeId>,
    ) -> Option<(Voters, Instant)> {
        if self.list.voters.contains(&successor) || !self.may_join(successor) {
            return None;
        }

        let mut next = self.list.voters.clone();
        if next.len() < self.target_size {
            next.insert(successor);
            return Some((next, self.started));
        }

        let candidates = next
            .iter()
            .filter(|voter| predecessor.is_none_or(|id| id == **voter));
        let (at, gone) = candidates
            .filter_map(|voter| Some((self.replaceable_at(*voter)?, *voter)))
            .min()?;
        next.remove(&gone);
        Some((next, at))
    }

    pub(super) fn has_live_majority(&self) -> bool {
        let is_live = |id: &NodeId| {
            self.membership
                .members
                .get(id)
                .is_some_and(|member| member.status.is_active())
        };
        self.list.has_majority(is_live)
    }

    /// Returns the time from which a voter may be removed, or `None` if it is alive.
    fn replaceable_at(&self, voter: NodeId) -> Option<Instant> {
        let Some(member) = self.membership.members.get(&voter) else {
            return Some(self.started + UNKNOWN_DELAY);
        };

        match member.status {
            MemberStatus::Alive | MemberStatus::Suspect => None,
            MemberStatus::Left => Some(member.since + LEFT_DELAY),
            MemberStatus::Failed => Some(member.since + FAILED_DELAY),
        }
    }

    fn may_join(&self, id: NodeId) -> bool {
        let member = self.membership.members.get(&id);
        member.is_some_and(|member| {
            member.status == MemberStatus::Alive && member.role == Role::Server
        })
    }
}
