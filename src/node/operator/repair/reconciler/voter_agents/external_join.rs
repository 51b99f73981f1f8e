//! Finds the host of a member that an operator has added with the server's own tools, if members are known by number.

use chronik_core::{
    bootstrap::{Attestation, Cluster},
    membership::Member,
    node::{Endpoints, NodeId, Role},
};

use crate::snapshot::Snapshot;

/// Returns the agent whose empty server must run as member `number`, which the leader lists at `address`.
///
/// There is none while the number's present owner is alive, or if `address` may be that owner's. In the second case,
/// nothing shows that the member has been added again.
pub(super) fn host_of(number: u16, address: &str, snapshot: &Snapshot) -> Option<NodeId> {
    let cluster = snapshot.founding.cluster.as_ref()?;
    let agents = &snapshot.membership;

    let mut voters = cluster.voters.iter();
    if let Some(owner) = voters.find(|voter| voter.ordinal == Some(number)) {
        let agent = agents.members.get(&owner.id?);
        let is_claimed =
            agent.is_some_and(|agent| agent.status.is_active() || has(&agent.endpoints, address));
        if is_claimed || has(&owner.endpoints, address) || was_founded_at(cluster, number, address)
        {
            return None;
        }
    }

    let host = agents
        .active()
        .find(|agent| has(&agent.endpoints, address) && is_waiting(agent, cluster))?;
    Some(host.id)
}

/// A server lists a founder at its first address until it restarts, even if that founder has moved.
fn was_founded_at(cluster: &Cluster, number: u16, address: &str) -> bool {
    let Some(initial_config) = &cluster.initial_config else {
        return false;
    };
    let mut founders = (1..).zip(initial_config.founders());
    founders.any(|(ordinal, founder)| number == ordinal && has(&founder.endpoints, address))
}

fn is_waiting(agent: &Member, cluster: &Cluster) -> bool {
    agent.role == Role::Server
        && agent.bootstrap.attestation == Attestation::Empty
        && !cluster.has_voter(agent.id)
}

fn has(endpoints: &Endpoints, address: &str) -> bool {
    endpoints.values().any(|endpoint| endpoint == address)
}
