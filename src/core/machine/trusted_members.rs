//! Applies [`crate::trust`] to the members that gossip reports, and tells gossip which cluster this node belongs to.

use std::time::Instant;

use super::Machine;
use crate::{
    gossip::Affiliation,
    membership::{Member, ReservedTag},
    node::NodeId,
    poll_schedule,
    trust::{Credentials, Trust, TrustSettings},
};

/// Borrows the [`Credentials`] from a machine, and leaves its `trust` free to change.
macro_rules! credentials {
    ($machine:expr) => {
        Credentials {
            gossip: &$machine.gossip,
            discovery: &$machine.seeds.discovery,
            peers: $machine.bootstrap.peers(),
            cluster: $machine.bootstrap_status.cluster.as_ref(),
            may_found: $machine.bootstrap.config().terms.is_some(),
        }
    };
}

impl Machine {
    /// Limits the members that may act in the cluster, unless gossip has a key. Call it before the first input.
    pub fn limit_trust(&mut self, settings: TrustSettings) {
        if self.gossip.keyring().is_none() {
            self.trust = Some(Trust::new(settings));
        }
    }

    /// Returns gossip's entry of the member `id`, as the rest of the agent must see it.
    pub(super) fn admitted_member(&mut self, id: NodeId, now: Instant) -> Option<Member> {
        let member = self.gossip.member(id);
        if id == self.gossip.me().id {
            return member;
        }
        let Some(trust) = &mut self.trust else {
            return member;
        };

        if member.is_none() {
            trust.remove(id);
        }
        member.map(|member| trust.admit(member, credentials!(self), now))
    }

    pub(super) fn trusts_sender(&mut self, id: NodeId, now: Instant) -> bool {
        // The sender may have joined in the same batch of input.
        if self.trust.is_some() && !self.membership.members.contains_key(&id) {
            self.sync_membership(now);
        }
        self.trust.as_ref().is_none_or(|trust| trust.trusts(id))
    }

    pub(super) fn request_trust_review(&mut self) {
        if let Some(trust) = &mut self.trust {
            trust.request_review();
        }
    }

    /// Returns the members whose standing has changed, although gossip's entry of them has not.
    pub(super) fn review_trust(&mut self, now: Instant) -> Vec<NodeId> {
        if self.gossip.take_alias_news() {
            self.request_trust_review();
        }
        match &mut self.trust {
            Some(trust) => trust.review(self.membership.members.values(), credentials!(self), now),
            None => Vec::new(),
        }
    }

    /// Tells the agents for which this one polls about the members that it has found listed.
    pub(super) fn vouch_for_newcomers(&mut self, now: Instant) {
        let Some(trust) = &self.trust else {
            return;
        };
        let polls_for_others =
            poll_schedule::polls_for_others(self.gossip.me().id, &self.membership);
        let vouched = polls_for_others.then(|| trust.vouched()).flatten();

        if vouched.as_deref() != ReservedTag::Vouched.of(&self.gossip.own_metadata().tags) {
            self.set_tag(ReservedTag::Vouched, vouched.as_deref(), now);
        }
    }

    pub(super) fn pass_affiliation_to_gossip(&mut self) {
        let cluster = self.bootstrap_status.cluster.as_ref();
        let is_voter = cluster.is_some_and(|cluster| cluster.has_voter(self.gossip.me().id));
        self.gossip.set_affiliation(Affiliation {
            lineage: self.bootstrap.known_clusters().collect(),
            is_voter,
            has_live_voter: self.quorum.voters_alive > 0,
        });
    }
}
