//! Determines which cluster the local server belongs to, even if several clusters are active.

use std::{collections::BTreeSet, net::SocketAddr};

use super::{
    cluster::Cluster,
    config::Admission,
    decision::Facts,
    founding::{ClusterId, Founding},
    knowledge::Words,
    known::Standing,
    notes::Notes,
    offer,
    record::FoundingRecord,
    rollback,
    situation::Situation,
};
use crate::node::NodeId;

/// Returns the cluster that this node selects as its own, or `None` if there is none or the choice is ambiguous.
pub(super) fn meant(
    saved: &FoundingRecord,
    situation: &Situation,
    standing: &Standing<'_>,
) -> Option<ClusterId> {
    Facts { saved, situation, standing }.meant()
}

/// Returns true if an override issued at this join-only agent names only join-only servers, although another server is
/// alive that may bootstrap or is a voter. It would create a second cluster next to that server's.
pub(super) fn bypasses_founders(
    founders: &BTreeSet<NodeId>,
    situation: &Situation,
    cluster: Option<&Cluster>,
) -> bool {
    let is_eligible = |id: &NodeId| {
        let may_bootstrap = *id != situation.founder().id && situation.counted().ids.contains_key(id);
        may_bootstrap || cluster.is_some_and(|cluster| cluster.has_voter(*id))
    };
    situation.config().admission != Admission::Found
        && !founders.iter().any(is_eligible)
        && situation.alive_servers().any(|node| is_eligible(&node.founder.id))
}

impl Facts<'_> {
    /// Selects this node's cluster. With `--cluster-id`, only that cluster qualifies. Otherwise the order of preference
    /// is the local server's own cluster, the only active cluster, and a cluster with this node as a founder whose
    /// rivals can be ignored.
    pub(super) fn meant(&self) -> Option<ClusterId> {
        let clusters = &self.standing.clusters;
        if let Some(pinned) = self.situation.pinned() {
            return clusters.contains_key(&pinned).then_some(pinned);
        }
        let only = || (clusters.len() == 1).then(|| clusters.keys().next().copied()).flatten();
        self.own().or_else(only).or_else(|| self.unchallenged())
    }

    /// Returns the cluster of which this node is a founder, if its only rivals are overrides by live join-only members
    /// whose servers have not started. Older agents accept such overrides.
    fn unchallenged(&self) -> Option<ClusterId> {
        let Self { saved, situation, standing } = self;
        let only_joins = |id| situation.is_in_view(id) && !situation.counted().ids.contains_key(&id);
        let is_bypass = |founding: &Founding| founding.operator().is_some() && founding.ids().all(only_joins);
        let mut rest = standing
            .clusters
            .values()
            .filter(|it| !(it.by.is_empty() && it.founding.as_deref().is_some_and(is_bypass)));
        let founding = rest.next()?.founding.as_deref()?;
        (rest.next().is_none() && founding.founder(saved.node_id()).is_some()).then(|| founding.id())
    }

    /// Returns true if the local server has data and nothing links that data to this cluster. Joining could discard the
    /// data or merge two clusters.
    pub(super) fn holds_unidentified_data(&self, cluster: &Cluster) -> bool {
        let Self { saved, situation, standing } = self;
        let Some(server) = situation.server().filter(|it| it.has_state && it.cluster_id.is_none()) else {
            return false;
        };
        let has_joined = saved.notes_of(cluster.id).is_some_and(Notes::is_own)
            || situation.admittance(cluster.id).is_some_and(|word| word.is_listed);
        // An agent that has lost its own state recognises a member by its server id or its endpoints.
        let is_local = |voter| rollback::agent_of(voter, cluster, situation) == Some(saved.node_id());
        let holders = standing.holders(cluster.id, &|id| situation.is_alive(id));
        !(has_joined || holders.contains_key(&server.server_id) || cluster.voters.iter().any(is_local))
    }

    /// Returns the active cluster that the local server belongs to. A rival cluster never displaces it.
    ///
    /// Clusters with a known initial configuration come first, in this order:
    ///
    /// 1. This node has accepted the override that creates the cluster.
    /// 2. The local server holds its data, was told to bootstrap it, or has reported it.
    /// 3. The cluster is established and this node is one of its founders.
    ///
    /// Otherwise the result is the cluster that the local server has reported.
    fn own(&self) -> Option<ClusterId> {
        let Self { saved, situation, standing } = self;
        let held = situation.server().filter(|server| server.has_state).and_then(|server| server.cluster_id);
        let noted = saved.notes.as_ref().filter(|notes| notes.is_own()).map(|notes| notes.cluster_id);
        let reported =
            saved.own_report().and_then(|report| report.group.as_ref()).map(|group| group.cluster_id);
        let is_alive = |id| situation.is_alive(id);
        let founded = standing.clusters.iter().find_map(|(id, claimed)| {
            let is_founder = claimed.founding.as_ref()?.founder(saved.node_id()).is_some();
            (is_founder && standing.cluster(*id, &is_alive)?.established).then_some(*id)
        });
        let is_proven =
            |id: &ClusterId| standing.clusters.get(id).is_some_and(|claimed| claimed.founding.is_some());
        let accepted = offer::accepted(&saved.knowledge, saved.node_id(), &standing.spoken);
        let accepted = accepted.into_iter().map(Founding::id).find(is_proven);
        let proven = [accepted, held, noted, reported, founded].into_iter().flatten().find(is_proven);
        proven.or(reported.filter(|id| standing.clusters.contains_key(id)))
    }

    /// Returns true if this node consents to being a founder of the cluster: it accepted the initial configuration, its
    /// server was already told to start, or the configuration matches its own bootstrap settings. Other nodes'
    /// signatures are not enough, because any node can sign a configuration that names others.
    pub(super) fn has_agreed(&self, cluster: &Cluster) -> bool {
        let Self { saved, situation, .. } = self;
        let is_operators = cluster.founding.as_ref().is_some_and(|founding| founding.operator().is_some());
        let proof = saved.knowledge.foundings.get(&cluster.id);
        let terms = proof.map(|proof| proof.terms().1);
        let own_terms = situation.config().terms.as_ref();
        let is_acceptable = match cluster.founding.as_ref().filter(|_| proof.is_none()) {
            None => is_operators || terms == own_terms,
            // Without a certificate there are no bootstrap settings to compare, and no founder has consented to an
            // override.
            Some(founding) => {
                saved.reading().former_ids().own().is_some_and(|own| own.cluster_id == Some(cluster.id))
                    || is_operators && saved.words == Words::Everywhere
                    || own_terms.is_some_and(|terms| terms.expect() == founding.founders().len())
            }
        };
        is_acceptable
            || saved.has_accepted(cluster.id)
            || saved.notes_of(cluster.id).is_some_and(Notes::is_own)
    }

    /// Returns the address of a live agent that was migrated from a copy of this node's record. Without a gossip key
    /// any host can claim that, so it does not hold back a server that has data.
    pub(super) fn namesake(&self) -> Option<SocketAddr> {
        let Self { saved, situation, .. } = self;
        let applies = saved.words == Words::Everywhere || !situation.server_holds_data();
        let mut claimants = saved.reading().former_ids().claimants(saved.former_id().filter(|_| applies)?);
        let other = claimants.find(|id| *id != saved.node_id() && situation.is_alive(*id))?;
        Some(situation.sightings().nodes.get(&other)?.founder.addr)
    }
}
