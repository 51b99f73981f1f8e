//! Finds the hosts that wait for a cluster in a fleet that otherwise uses only discovery.
//!
//! Such a host may be the first of a real cluster, so the plain members no longer stand for the servers.

use chronik_core::{bootstrap::Status, membership::Membership, mode::expects_cluster, node::Role};

/// Returns the sorted names of the live stray hosts. There are none if they would
/// outnumber the plain ones, as in the first start of a cluster.
pub(crate) fn names(membership: &Membership, bootstrap: &Status) -> Vec<String> {
    let cluster = bootstrap.cluster.as_ref();
    if cluster.is_some_and(|cluster| cluster.established) {
        return Vec::new();
    }

    let mut strays = Vec::new();
    let mut plain_count = 0;
    for member in membership.active() {
        if expects_cluster(member, bootstrap) {
            strays.push(member.name.to_string());
        } else if member.role == Role::Server && member.expect.is_none() {
            plain_count += 1;
        }
    }
    if strays.len() > plain_count {
        return Vec::new();
    }

    strays.sort_unstable();
    strays
}
