//! Converts a cluster's founders and voters, and the local server's role, to their API form.

use crate::{
    api::founding as shape,
    bootstrap::{Group, Voter},
};

/// Converts the local server's role in the cluster to its API form.
pub(super) fn me(group: &Group) -> shape::Me {
    shape::Me { founder: group.me.founder, voter: group.me.voter, ordinal: group.me.ordinal }
}

/// Converts the founders to their API form, in ordinal order.
pub(super) fn founders(group: &Group) -> Vec<shape::Founder> {
    let founders = (1..).zip(&group.founders).map(|(ordinal, founder)| shape::Founder {
        ordinal,
        id: founder.id,
        name: founder.name.clone(),
        addr: founder.addr,
        endpoints: founder.endpoints.clone(),
    });
    founders.collect()
}

/// Converts a voter to its API form.
pub(super) fn voter(voter: &Voter) -> shape::Voter {
    shape::Voter {
        ordinal: voter.ordinal,
        id: voter.id,
        name: voter.name.as_ref().map(|name| name.0.clone()),
        endpoints: voter.endpoints.clone(),
    }
}
