//! Connects the succession of voters to what gossip and bootstrap know. The succession lets the agents replace voters
//! by themselves in a cluster that has no server to report a voter list.

use crate::{
    bootstrap::{Bootstrap, Cluster, Voter, VoterName},
    gossip::Gossip,
    membership::Membership,
    node::{Endpoints, NodeId},
    succession::{Succession, SuccessionView},
};

/// Returns the cluster for API readers, or `None` if none is known.
///
/// If the succession of voters has no list for the cluster, this is bootstrap's cluster unchanged. Otherwise its voters
/// are those that a server has reported or, failing that, those that the succession has chosen.
pub(super) fn cluster(
    bootstrap: &Bootstrap,
    succession: &Succession,
    membership: &Membership,
) -> Option<Cluster> {
    let cluster = bootstrap.cluster()?;
    let Some(successors) = succession.voters(cluster.id) else {
        return Some(cluster.clone());
    };

    if let Some((config_index, voters)) = bootstrap.voters_listed_by(successors) {
        return Some(Cluster {
            voters,
            config_index,
            established: true,
            ..cluster.clone()
        });
    }

    let voters = successors
        .iter()
        .map(|id| describe_voter(*id, cluster, membership))
        .collect();
    Some(Cluster {
        voters,
        ..cluster.clone()
    })
}

fn describe_voter(id: NodeId, cluster: &Cluster, membership: &Membership) -> Voter {
    if let Some(founder) = cluster.voters.iter().find(|voter| voter.id == Some(id)) {
        return founder.clone();
    }

    let member = membership.members.get(&id);
    Voter {
        id: Some(id),
        ordinal: None,
        name: member.map(|member| VoterName(member.name.clone())),
        endpoints: member.map_or_else(Endpoints::new, |member| member.endpoints.clone()),
    }
}

/// Returns what the succession needs to know, or `None` if there is no cluster.
pub(super) fn view<'a>(
    bootstrap: &'a Bootstrap,
    gossip: &Gossip,
    membership: &'a Membership,
    succession: &Succession,
    is_duplicate: bool,
) -> Option<SuccessionView<'a>> {
    let cluster = bootstrap.cluster()?;

    // Once the succession has a list, this finds a voter list from the server of any trusted node, or of a successor.
    let is_listed_by_successor = succession
        .voters(cluster.id)
        .is_some_and(|voters| bootstrap.voters_listed_by(voters).is_some());
    // The succession may not change the voters once a server reports them, while another agent uses this node's id, or
    // while the agent's state has a fault.
    let may_change = !is_listed_by_successor && !is_duplicate && bootstrap.fault().is_none();

    Some(SuccessionView {
        cluster,
        membership,
        has_key: gossip.keyring().is_some(),
        may_change,
        has_had_server: bootstrap.has_had_server(),
    })
}
