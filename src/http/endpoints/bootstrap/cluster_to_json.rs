//! Converts a cluster's founders and voters, and the local server's role, to their API form.

use chronik_core::bootstrap::{Group, Voter};

use crate::api::bootstrap as schema;

/// Converts the local server's role in the cluster to its API form.
pub(crate) fn local_role(group: &Group) -> schema::LocalClusterRole {
    schema::LocalClusterRole {
        founder: group.me.founder,
        voter: group.me.voter,
        ordinal: group.me.ordinal,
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

/// Converts a voter to its API form.
pub(crate) fn voter(voter: &Voter) -> schema::Voter {
    schema::Voter {
        ordinal: voter.ordinal,
        id: voter.id,
        name: voter.name.as_ref().map(|name| name.0.clone()),
        endpoints: voter.endpoints.clone(),
    }
}
