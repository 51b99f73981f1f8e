//! Recognises a cluster that has ended with its last host, and that only a bystander remembers.
//!
//! A group that returns from zero hosts bootstraps again, and an observer then tells it of its predecessor. Dropping that
//! one loses nothing: it had no server, and any of its voters that still exists reports the conflict when it returns.

use super::announcement;
use crate::{
    bootstrap::{ClusterId, InitialConfig},
    membership::{Member, Membership, ReservedTag},
};

/// Returns those of the `rivals`, none of which has had a server, that no live member has been a voter of. Returns none
/// unless exactly one cluster remains, and it replaces its voters on a platform that lists all its hosts.
pub(crate) fn abandoned_clusters(
    rivals: &[InitialConfig],
    membership: &Membership,
) -> Vec<ClusterId> {
    let (inhabited, abandoned): (Vec<_>, Vec<_>) = rivals.iter().partition(|cluster| {
        membership
            .active()
            .any(|member| has_voted_in(member, cluster))
    });
    let [remaining] = inhabited[..] else {
        return Vec::new();
    };

    let renews_itself = membership
        .active()
        .filter(|member| has_voted_in(member, remaining))
        .any(|member| ReservedTag::Scope.of(&member.tags).is_some());
    if !renews_itself {
        return Vec::new();
    }
    abandoned.into_iter().map(InitialConfig::id).collect()
}

fn has_voted_in(member: &Member, cluster: &InitialConfig) -> bool {
    let initial_index = 0;
    cluster.founder(member.id).is_some()
        || announcement::later_list(member, cluster.id(), initial_index).is_some()
}
