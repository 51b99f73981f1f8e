//! Decides how soon a change to one member must be evaluated.
//!
//! Bootstrap's table of peers follows every change at once. Evaluating the decision, the succession and the quorum reads
//! all members, however, and in a large fleet nearly all of them are bystanders, on which none of those depends.

use crate::{
    bootstrap::{Attestation, Bootstrap, Reason, Status, Successors},
    membership::{Member, MemberStatus, Membership, ReservedTag},
    node::{NodeId, Role, TagKey},
    quorum::Quorum,
};

/// Largest number of members for which every change is evaluated at once.
pub(super) const MAX_EAGERLY_REFRESHED_MEMBERS: usize = 16;

/// The reserved tags that may change often, and that no evaluation reads, except for the checks of a voter.
const UNREAD_TAGS: [ReservedTag; 5] = [
    ReservedTag::CheckFailures,
    ReservedTag::CheckSpecs,
    ReservedTag::Checks,
    ReservedTag::EndpointIps,
    ReservedTag::Events,
];
/// The reserved tags by which any member can affect what is known about the voters.
const VOTER_TAGS: [ReservedTag; 5] = [
    ReservedTag::Adrift,
    ReservedTag::Held,
    ReservedTag::Succession,
    ReservedTag::Terminated,
    ReservedTag::VoterNotes,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// An evaluation would change nothing.
    None,
    /// The change can wait for the periodic check.
    Deferred,
    Immediate,
}

/// The results of the last evaluation, against which a change is judged.
pub(super) struct Evaluation<'a> {
    pub(super) me: NodeId,
    pub(super) bootstrap: &'a Bootstrap,
    pub(super) successors: Option<&'a Successors>,
    pub(super) membership: &'a Membership,
    pub(super) status: &'a Status,
    pub(super) quorum: &'a Quorum,
    pub(super) is_succession_idle: bool,
}

impl Evaluation<'_> {
    /// Judges the change of the member `id` to `after`, which has not been applied yet.
    pub(super) fn urgency(&self, id: NodeId, after: Option<&Member>) -> Urgency {
        if self.membership.members.len() <= MAX_EAGERLY_REFRESHED_MEMBERS {
            return Urgency::Immediate;
        }

        let before = self.membership.members.get(&id);
        if before.zip(after).is_some_and(|(before, after)| {
            is_equivalent(before, after) && !self.changes_copy(before, after)
        }) {
            return Urgency::None;
        }

        let mut versions = before.into_iter().chain(after);
        if !versions
            .clone()
            .all(|member| self.is_bystander(member) && self.displaces_only_bystanders(member))
        {
            return Urgency::Immediate;
        }

        // An address that a member gives up may be a seed, which then counts as silent.
        let keeps_addr =
            before.is_none_or(|before| after.is_some_and(|after| after.addr == before.addr));
        let has_no_effect = if self.status.cluster.is_some() {
            self.has_all_voters()
        } else {
            // Without a cluster, the quorum lists every server that is down, and may list one that is suspect.
            self.only_discovers() && versions.all(|member| member.status == MemberStatus::Alive)
        };
        if keeps_addr && has_no_effect && self.status.server.is_none() && !self.quorum.stale {
            Urgency::None
        } else {
            Urgency::Deferred
        }
    }

    /// Returns true if the results of a voter's checks differ, which decide whether its copy is complete.
    fn changes_copy(&self, before: &Member, after: &Member) -> bool {
        let cluster = self.status.cluster.as_ref();
        cluster.is_some_and(|cluster| cluster.has_voter(after.id))
            && ReservedTag::Checks.of(&before.tags) != ReservedTag::Checks.of(&after.tags)
    }

    /// Returns true for a member that has no vote and no server, and announces nothing that this node does not know.
    fn is_bystander(&self, member: &Member) -> bool {
        let summary = &member.bootstrap;
        let cluster_id = self.bootstrap.cluster().map(|cluster| cluster.id);

        // A member whose metadata is missing looks like an observer that may vote.
        let is_server = member.role == Role::Server;
        let affects_ballot = if self.bootstrap.may_vote() {
            is_server || summary.may_vote || !member.status.is_active()
        } else {
            member.expect.is_some() || (is_server && summary.may_vote)
        };
        let has_server = summary.attestation != Attestation::Silent || summary.server_up.is_some();
        if member.id == self.me || has_server || (cluster_id.is_none() && affects_ballot) {
            return false;
        }

        let has_news = (summary.cluster_id.is_some() && summary.cluster_id != cluster_id)
            || (summary.replicated_state.is_some()
                && summary.replicated_state != self.bootstrap.replicated_state())
            || VOTER_TAGS.iter().any(|tag| tag.of(&member.tags).is_some());
        !has_news
            && !self
                .bootstrap
                .refers_to(self.successors, member.id, member.addr, &member.endpoints)
    }

    /// Only one node at an address counts as alive, so a change to one concerns all.
    fn displaces_only_bystanders(&self, member: &Member) -> bool {
        let ids = self.bootstrap.peers().at(member.addr).iter();
        ids.filter(|id| **id != member.id)
            .filter_map(|id| self.membership.members.get(id))
            .all(|other| self.is_bystander(other))
    }

    /// Returns true if the voters need no successor, and meet `--bootstrap-expect` by themselves.
    fn has_all_voters(&self) -> bool {
        let quorum = self.quorum;
        let expected = quorum.expect.map_or(0, |expect| usize::from(expect.get()));
        quorum.has_quorum()
            && quorum.missing.is_empty()
            && quorum.voters_alive >= expected
            && self.is_succession_idle
    }

    /// Returns true if this node expects no cluster, and is not alone.
    fn only_discovers(&self) -> bool {
        let reasons = self.status.decision.reasons();
        self.quorum.expect.is_none() && matches!(reasons, [Reason::ExpectNotSet | Reason::Observer])
    }
}

/// Returns true if two versions of a member differ in nothing that an evaluation reads.
fn is_equivalent(before: &Member, after: &Member) -> bool {
    let liveness = |member: &Member| (member.addr, member.epoch, member.status, member.since);
    let settings = |member: &Member| (member.role, member.expect, member.bootstrap);

    liveness(before) == liveness(after)
        && settings(before) == settings(after)
        && before.name == after.name
        && before.endpoints == after.endpoints
        && read_tags(before).eq(read_tags(after))
}

fn read_tags(member: &Member) -> impl Iterator<Item = (&TagKey, &String)> {
    member.tags.iter().filter(|(key, _)| {
        ReservedTag::is_essential(key) && UNREAD_TAGS.iter().all(|tag| tag.name() != key.as_str())
    })
}
