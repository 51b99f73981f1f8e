//! Recognises a cluster that has ended with its hosts, and that only a minority remembers.
//!
//! A group that returns from zero hosts bootstraps again. A voter that was stopped then tells it of its
//! predecessor. No server has reported data of that one, so it is dropped once no live member counts as its voter. A
//! voter gives it up only on the platform's proof that it can never have a majority again.

use std::time::{Duration, Instant};

use rand::{Rng as _, rngs::StdRng};

use super::{
    announcement,
    inventory::{Inventory, InventoryRequest},
    voter_hosts::VoterHosts,
    voter_list::VoterList,
};
use crate::{
    bootstrap::{ClusterId, InitialConfig},
    membership::{Member, Membership, ReservedTag},
    node::NodeId,
};

/// Interval at which a voter without a majority asks the platform during a conflict.
const INVENTORY_INTERVAL: Duration = Duration::from_secs(30);

/// This node's search for proof that its own cluster has ended.
#[derive(Debug, Default)]
pub(super) struct EndCheck {
    pub(super) request: Option<InventoryRequest>,
    pub(super) retry_at: Option<Instant>,
    /// The cluster that has ended, and the index of the list whose majority is gone.
    ended: Option<(ClusterId, u64)>,
}

impl EndCheck {
    pub(super) fn ask_if_due(&mut self, hosts: &VoterHosts, rng: &mut StdRng, now: Instant) {
        if self.retry_at.is_some_and(|at| now < at) {
            return;
        }

        self.retry_at = Some(now + INVENTORY_INTERVAL);
        self.request = Some(InventoryRequest {
            number: rng.next_u64(),
            instances: hosts.instances(),
        });
    }

    pub(super) fn stop_asking(&mut self) {
        self.request = None;
        self.retry_at = None;
    }

    pub(super) fn handle_inventory(
        &mut self,
        inventory: &Inventory,
        (cluster_id, list): (ClusterId, &VoterList),
        hosts: &VoterHosts,
        scope: &str,
        membership: &Membership,
    ) {
        self.request = None;

        let gone = inventory.gone_voters(hosts, scope, membership);
        if !list.has_majority(|voter| !gone.contains(voter)) {
            tracing::warn!(
                cluster = %cluster_id,
                "most voters of this host's cluster are terminated, so it joins the one that has replaced it"
            );
            self.ended = Some((cluster_id, list.index));
        }
    }
}

/// Several clusters of one name, none of which has had a server.
#[derive(Debug)]
pub(super) struct Rivalry<'a> {
    pub(super) rivals: &'a [InitialConfig],
    pub(super) membership: &'a Membership,
    pub(super) me: NodeId,
    /// The cluster that this node last belonged to.
    pub(super) own_cluster: Option<ClusterId>,
    pub(super) end_check: &'a EndCheck,
}

impl Rivalry<'_> {
    /// Returns the rivals that have no live voter. Returns none unless exactly one cluster remains, and it replaces its
    /// voters on a platform that lists all its hosts.
    pub(super) fn abandoned_clusters(&self) -> Vec<ClusterId> {
        let (inhabited, abandoned): (Vec<_>, Vec<_>) = self
            .rivals
            .iter()
            .partition(|cluster| self.voters_of(cluster).next().is_some());
        let [remaining] = inhabited[..] else {
            return Vec::new();
        };

        let renews_itself = self
            .voters_of(remaining)
            .any(|member| ReservedTag::Scope.of(&member.tags).is_some());
        if !renews_itself {
            return Vec::new();
        }
        abandoned.into_iter().map(InitialConfig::id).collect()
    }

    /// Returns true if a cluster other than this node's has a live majority. Otherwise, two remnants could each give way
    /// to the other.
    pub(super) fn has_working_rival(&self) -> bool {
        let mut others = self
            .rivals
            .iter()
            .filter(|cluster| Some(cluster.id()) != self.own_cluster);
        others.any(|cluster| self.voters_of(cluster).count() > cluster.founders().len() / 2)
    }

    /// Returns the live members that are or were voters of `cluster`, and have not given it up.
    fn voters_of(&self, cluster: &InitialConfig) -> impl Iterator<Item = &Member> {
        self.membership.active().filter(|member| {
            let index = announcement::list_of(member, cluster.id()).map(|list| list.index);
            let has_voted = cluster.founder(member.id).is_some() || index.is_some();
            let has_ended = self.end_check.ended.is_some_and(|(id, last_index)| {
                id == cluster.id() && index.unwrap_or(0) <= last_index
            });
            has_voted && !has_ended && !self.has_moved_on(member, cluster)
        })
    }

    /// Returns true if `member` has joined a rival of `cluster`.
    fn has_moved_on(&self, member: &Member, cluster: &InitialConfig) -> bool {
        let current = if member.id == self.me {
            self.own_cluster
        } else {
            member.bootstrap.cluster_id
        };

        let mut others = self
            .rivals
            .iter()
            .filter(|other| other.id() != cluster.id());
        others.any(|other| Some(other.id()) == current && other.founder(member.id).is_none())
    }
}
