//! Lets an agent without a vote or data follow its seeds to another cluster.
//!
//! Such an agent is *adrift* while it reaches no voter of its cluster, and announces that.
//!
//! 1. It takes no state of another cluster, and no agent with a cluster takes its state.
//! 2. It exchanges members with a seed of another cluster, if no live member holds on to the old one. Its neighbours
//!    come along, so that the services among them stay offered.
//! 3. It forgets its cluster once a trusted member announces another, and then learns that one like a new agent. It does
//!    the same if it has learned both before it missed its voters.

use std::{collections::BTreeSet, time::Instant};

use super::Machine;
use crate::{
    bootstrap::{Body, Cluster, ClusterId, Decision},
    gossip::Affiliation,
    membership::{
        Member, ReservedTag,
        drift::{self, Drift},
        standing,
    },
    node::NodeId,
    seats::Participation,
};

impl Machine {
    /// Forgets this agent's cluster if it is adrift among the members of another.
    pub(super) fn follow_other_cluster(&mut self, now: Instant) {
        let Some(next) = self.cluster_to_follow() else {
            return;
        };

        tracing::info!(
            cluster = %next,
            "no voter of this agent's cluster is left, so it joins the cluster of its seeds"
        );
        self.bootstrap().forget_clusters(now);
        self.gossip.adopt_cluster(next, now);
    }

    fn cluster_to_follow(&self) -> Option<ClusterId> {
        if self.outlived_cluster().is_some() {
            let known = self.bootstrap.named_clusters();
            return self.inhabited_clusters().find(|id| !known.contains(id));
        }

        let is_bystander_of_conflict = matches!(self.start.decision, Decision::Conflict(_))
            && self.bootstrap.cluster().is_none()
            && !self.has_stake()
            && !self.voters.succession.is_voter()
            && !self.bootstrap.is_founder();
        if !is_bystander_of_conflict {
            return None;
        }

        // A member with the same state knows both clusters too, and would only send them again.
        let state = self.bootstrap.replicated_state();
        let is_shared = self
            .inhabitants()
            .any(|(member, _)| member.bootstrap.replicated_state == state);
        // A voter that knows of the conflict announces no cluster, although its own lives on.
        let has_undecided_voter = self.membership.active().any(|member| {
            let may_be_voter = member.bootstrap.may_vote
                || member.bootstrap.has_voted
                || ReservedTag::Succession.of(&member.tags).is_some();
            member.id != self.gossip.me().id
                && member.bootstrap.cluster_id.is_none()
                && may_be_voter
        });
        let inhabited = BTreeSet::from_iter(self.inhabited_clusters());
        if inhabited.len() > 1 || has_undecided_voter || is_shared || self.awaits_seed() {
            return None;
        }
        inhabited.first().copied()
    }

    /// Returns false for a peer's state that would carry a cluster to those who have left it behind, or never had it.
    pub(super) fn takes_state(&self, from: NodeId, body: &Body) -> bool {
        let Body::Answer(response) = body else {
            return true;
        };
        let state = &response.replicated_state;
        let unknown = &state.named_clusters() - &self.bootstrap.named_clusters();
        if unknown.is_empty() {
            return true;
        }
        if self.outlived_cluster().is_some() {
            return false;
        }

        let Some(sender) = self.membership.members.get(&from) else {
            return true;
        };
        if !drift::is_bystander(sender) {
            return true;
        }

        // Empty hosts must not create a cluster in place of one with data. A spare's cluster can be renewed.
        let is_of_use = !self.bootstrap.may_vote() || state.has_data() || sender.bootstrap.may_vote;
        let is_only_cluster = self.bootstrap.cluster().is_none()
            && self.inhabited_clusters().all(|id| unknown.contains(&id));
        is_of_use && is_only_cluster
    }

    /// Returns true if this agent's cluster is of no use to new hosts, so that announcing it would only hold their bootstrap.
    pub(super) fn withholds_cluster(&self) -> bool {
        self.announces_drift() && !self.bootstrap.may_vote() && !self.bootstrap.has_had_server()
    }

    /// Announces whether this agent is adrift, and tells gossip with whom it may exchange members.
    pub(super) fn update_affiliation(&mut self, now: Instant) {
        let drift = self.announces_drift().then(|| self.drift());
        self.set_tags_if_changed([(ReservedTag::Adrift, drift.map(Drift::word))], now);

        let cluster = self.bootstrap_status.cluster.as_ref();
        let may_follow = match drift {
            Some(drift) => drift == Drift::Free && self.may_neighbours_follow(),
            // A new agent may have met the neighbours before their seeds.
            None => {
                let mut members = self.membership.active();
                cluster.is_none()
                    && members.any(|member| Drift::of(member).is_some())
                    && self.may_neighbours_follow()
            }
        };

        self.gossip.set_affiliation(Affiliation {
            lineage: self.bootstrap.known_clusters().collect(),
            is_voter: cluster.is_some_and(|cluster| cluster.has_voter(self.gossip.me().id)),
            may_follow,
        });
    }

    /// Returns true if this agent is adrift and has met another. Every start begins alone, and must not cost an update.
    fn announces_drift(&self) -> bool {
        self.outlived_cluster().is_some()
            && (self.gossip.has_foreign_seed() || self.membership.active().nth(1).is_some())
    }

    /// Returns true if a driver or anything but a vote ties this agent to its cluster.
    fn has_stake(&self) -> bool {
        let has_driver = self.voters.succession.intent.participation == Participation::Driver;
        has_driver || self.bootstrap.has_stake()
    }

    /// Returns this agent's cluster while the agent is adrift.
    fn outlived_cluster(&self) -> Option<&Cluster> {
        let cluster = self.bootstrap_status.cluster.as_ref()?;
        if cluster.has_voter(self.gossip.me().id) || self.has_stake() {
            return None;
        }

        // A voter may have moved on, as after an override.
        let is_present = |voter: &Member| {
            let announced = voter.bootstrap.cluster_id;
            voter.status.is_active() && announced.is_none_or(|id| id == cluster.id)
        };
        let voters = cluster.voters.iter();
        let mut agents = voters.filter_map(|voter| self.membership.agent_of(voter));
        // A server may report its cluster without the voters.
        (!cluster.voters.is_empty() && !agents.any(is_present)).then_some(cluster)
    }

    fn drift(&self) -> Drift {
        // A list that can change may name the voters again, unless it names those who have replaced them.
        let is_settled =
            self.seeds.discovery.has_only_fixed_lists() || self.gossip.has_foreign_seed();
        if is_settled && !self.awaits_seed() {
            Drift::Free
        } else {
            Drift::AwaitsSeed
        }
    }

    /// Returns true if a voter of this agent's cluster may yet answer at a seed.
    fn awaits_seed(&self) -> bool {
        let discovery = &self.seeds.discovery;
        let members = self.membership.members.values();
        let known = BTreeSet::from_iter(members.map(|member| member.addr));
        let live = BTreeSet::from_iter(self.membership.active().map(|member| member.addr));

        // A fixed list may name a voter that this agent has not met. The others list a host only while it exists.
        let is_awaited = |seed| {
            let has_answer = |addr| {
                live.contains(&addr) || self.gossip.is_own(addr) || self.gossip.is_foreign(addr)
            };
            let had_member = |addr| {
                known.contains(&addr)
                    || self.gossip.is_cached(addr)
                    || !self.bootstrap.peers().at(addr).is_empty()
            };
            !discovery.addresses_of(seed).any(has_answer)
                && (discovery.is_fixed(seed) || discovery.addresses_of(seed).any(had_member))
        };
        discovery.has_unheard_provider() || discovery.seeds().keys().copied().any(is_awaited)
    }

    /// Returns true if every live member would accept the cluster of this agent's seeds.
    ///
    /// This agent's seeds may be a mistake, so the others' must agree. Most readers of a provider with a quota rarely poll
    /// it, so one of them speaks for all.
    fn may_neighbours_follow(&self) -> bool {
        // The member list hides what an untrusted member announces, but it would come along too.
        let neighbours = Vec::from_iter(self.membership.active().map(|member| {
            let announced = self.gossip.metadata(member.id).unwrap_or(&member.metadata);
            let consents = match Drift::of(announced) {
                Some(drift) => drift == Drift::Free,
                None => announced.bootstrap.cluster_id.is_none(),
            };
            (announced, consents)
        }));
        let consenting = neighbours.iter().filter(|(_, consents)| *consents);
        let settled_providers = BTreeSet::from_iter(
            consenting.filter_map(|(member, _)| ReservedTag::Seeds.of(&member.tags)),
        );

        neighbours.iter().all(|(member, consents)| {
            let providers = ReservedTag::Seeds.of(&member.tags);
            let is_spoken_for = providers.is_some_and(|it| settled_providers.contains(it));
            *consents || (Drift::of(member).is_some() && is_spoken_for)
        })
    }

    fn inhabited_clusters(&self) -> impl Iterator<Item = ClusterId> {
        self.inhabitants().map(|(_, cluster)| cluster)
    }

    /// Returns each trusted, live member that has a cluster and is not adrift, with that cluster.
    fn inhabitants(&self) -> impl Iterator<Item = (&Member, ClusterId)> {
        self.membership
            .active()
            .filter(|member| standing::is_trusted(member) && Drift::of(member).is_none())
            .filter_map(|member| Some((member, member.bootstrap.cluster_id?)))
    }
}
