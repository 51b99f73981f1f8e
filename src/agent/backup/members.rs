//! Describes the running cluster for the store's record.

use std::collections::BTreeSet;

use chronik_core::{
    bootstrap::{Cluster, ClusterId, DirectiveAction},
    disaster_recovery::{ClusterRecord, RecordedMember},
    node::NodeId,
};

use super::context;
use crate::snapshot::Snapshot;

/// Returns the voters according to gossip.
pub(super) fn voters(cluster: &Cluster) -> Vec<RecordedMember> {
    cluster.voters.iter().map(|voter| member(voter.id, voter.to_string(), true)).collect()
}

/// Returns the voters and learners. What gossip no longer says about one is taken from the `previous` record.
pub(super) fn list(
    cluster: &Cluster,
    snapshot: &Snapshot,
    previous: Option<&ClusterRecord>,
) -> Vec<RecordedMember> {
    let listed = snapshot.server.iter().flat_map(|seen| &seen.members);
    let listed: Vec<_> = listed.map(|it| member(it.id, it.name.clone(), it.votes)).collect();
    let mut members = if listed.is_empty() { voters(cluster) } else { listed };
    for member in &mut members {
        // A restarted agent cannot name the agent of a learner that is down.
        let is_same = |it: &&RecordedMember| {
            if member.node.is_some() { it.node == member.node } else { it.name == member.name }
        };
        if let Some(known) = previous.iter().flat_map(|it| &it.members).find(is_same) {
            *member = RecordedMember { votes: member.votes, ..known.clone() };
        }
        let agent = member.node.and_then(|node| snapshot.membership.members.get(&node));
        let Some(peer) = agent.map(context::peer) else { continue };
        member.name = peer.name;
        if peer.report.data.is_some() || member.paths.is_none() {
            member.paths = peer.report.paths.or(member.paths.take());
        }
        member.host = peer.report.host.or(member.host.take());
        if peer.instance.is_some() && peer.instance != member.instance {
            (member.instance, member.volumes) = (peer.instance, None);
        }
    }
    members.sort_by(|one, other| (&one.name, one.node).cmp(&(&other.name, other.node)));
    members
}

fn member(node: Option<NodeId>, name: String, votes: bool) -> RecordedMember {
    RecordedMember { node, name, votes, ..RecordedMember::default() }
}

/// Returns the clusters that an operator has given up in favour of `cluster`.
pub(super) fn abandoned(cluster: &Cluster, snapshot: &Snapshot) -> BTreeSet<ClusterId> {
    let operator = cluster.founding.as_ref().and_then(|it| it.operator());
    let mut ids = operator.map(|it| it.overrides.clone()).unwrap_or_default();
    for directive in &snapshot.founding.words {
        if let DirectiveAction::Keep { given_up, .. } = &directive.said {
            ids.extend(given_up);
        }
    }
    ids
}
