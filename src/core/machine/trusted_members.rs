//! Applies [`crate::trust`] to the members that gossip reports.

use std::time::Instant;

use super::Machine;
use crate::{
    membership::{Member, ReservedTag, standing},
    node::NodeId,
    poll_schedule,
    trust::{self, Credentials, Findings, Trust, TrustSettings},
};

/// Number of servers that tell an ignored member about its refusal.
const REFUSING_AGENTS: usize = 3;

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

    /// Tells the agents for which this one polls about the listed newcomers, and the unlisted ones about their refusal.
    pub(super) fn announce_trust(&mut self, now: Instant) {
        let Some(trust) = &self.trust else {
            return;
        };
        let me = self.gossip.me().id;
        let vouched = if poll_schedule::polls_for_others(me, &self.membership) {
            trust.vouched()
        } else {
            None
        };
        // A few announcements are enough. The members are sorted by id.
        let is_among_first = || {
            let mut first_servers = self.membership.active_servers().take(REFUSING_AGENTS);
            first_servers.any(|server| server.id == me)
        };
        let refused = trust.refused();
        let refused = if refused.is_some() && is_among_first() {
            refused
        } else {
            None
        };

        let tags = [
            (ReservedTag::Vouched, vouched.as_deref()),
            (ReservedTag::Refused, refused.as_deref()),
        ];
        self.set_tags_if_changed(tags, now);
    }

    /// Returns the members that the next run must trust, most recent first. There are none if gossip has a key.
    pub fn trusted_ids(&self) -> Vec<NodeId> {
        self.trust.as_ref().map(Trust::to_store).unwrap_or_default()
    }

    /// Returns what shows that this agent, or some members, may belong to another deployment.
    pub fn trust_findings(&self) -> Findings {
        if self.trust.is_none() {
            return Findings::default();
        }

        let me = self.gossip.me().id;
        Findings {
            ignored_by: self.ignored_by(),
            unrelated: self.seeds.discovery.unrelated_members(me, &self.membership),
        }
    }

    /// Returns false if the other agents would not offer this host to clients, so that it does not offer itself either.
    pub fn is_trusted_by_others(&self) -> bool {
        // Nobody tells an agent that only reads.
        let is_reader = !trust::has_claims(self.gossip.own_metadata());
        self.ignored_by().is_none() && !(is_reader && self.is_unlisted())
    }

    /// Returns a member that announces that it ignores this agent.
    fn ignored_by(&self) -> Option<NodeId> {
        self.trust.as_ref()?;
        let me = self.gossip.me().id;
        let ignores_me = |member: &&Member| {
            standing::refuses(member, me) || (standing::refuses_more(member) && self.is_unlisted())
        };
        let member = self.membership.active().find(ignores_me)?;
        Some(member.id)
    }

    fn is_unlisted(&self) -> bool {
        let trust = self.trust.as_ref();
        trust.is_some_and(|trust| trust.omits_own_host(credentials!(self)))
    }
}
