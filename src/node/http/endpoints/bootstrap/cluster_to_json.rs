//! Converts a cluster's founders and voters, and the local server's role, to their API form.

use std::net::SocketAddr;

use chronik_core::{
    bootstrap::{Group, LocalServerRole, Voter},
    membership::Membership,
    seats::announced_ip,
};

use crate::api::bootstrap as schema;

/// Converts the local server's role in the cluster to its API form.
pub(crate) fn local_role(role: LocalServerRole) -> schema::LocalClusterRole {
    schema::LocalClusterRole {
        founder: role.founder,
        voter: role.voter,
        ordinal: role.ordinal,
    }
}

/// Converts the initial cluster members to their API form, sorted by member number.
pub(crate) fn founders(group: &Group) -> Vec<schema::Founder> {
    let founders = (1..)
        .zip(&group.founders)
        .map(|(ordinal, founder)| schema::Founder {
            ordinal,
            id: founder.id,
            name: founder.name.clone(),
            addr: founder.addr,
            endpoints: founder.endpoints.clone(),
        });
    founders.collect()
}

/// Converts `list`, which has voters or members of `group`, to its API form.
pub(crate) fn voters(
    list: &[Voter],
    group: &Group,
    membership: &Membership,
) -> Vec<schema::AddressedVoter> {
    let voters = list.iter().map(|entry| schema::AddressedVoter {
        voter: voter(entry),
        addr: gossip_addr(entry, group, membership),
    });
    voters.collect()
}

/// Returns the address in the member list, or else the one that the voter had as an initial member or in its seat.
fn gossip_addr(voter: &Voter, group: &Group, membership: &Membership) -> Option<SocketAddr> {
    if let Some(agent) = membership.agent_of(voter) {
        return Some(agent.addr);
    }

    let id = voter.id?;
    if let Some(founder) = group.founders.iter().find(|it| it.id == id) {
        return Some(founder.addr);
    }

    // A seat has no port, so that must be the same throughout the cluster.
    let ip = announced_ip(id, group.cluster_id, membership)?;
    let mut ports = group.founders.iter().map(|founder| founder.addr.port());
    let port = ports.next()?;
    ports
        .all(|other| other == port)
        .then(|| SocketAddr::new(ip, port))
}

fn voter(voter: &Voter) -> schema::Voter {
    schema::Voter {
        ordinal: voter.ordinal,
        id: voter.id,
        name: voter.name.as_ref().map(|name| name.0.clone()),
        endpoints: voter.endpoints.clone(),
    }
}
