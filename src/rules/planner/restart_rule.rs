//! Decides whether a restart can cost data, if the placement is pinned.
//!
//! A restart can move the leadership of the cluster, and of each group that the server leads. Neither move is safe while
//! a new server is still copying. But a server that has an old address of a group's leader cannot become current in that
//! group until it restarts, so a rule that waited for every replica would wait forever.

#[cfg(test)]
mod model_check;

use crate::admission::ReplicaGroup;

/// Why a server must keep running.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum RestartDanger {
    #[error("not every replica of {0} is in sync")]
    OutOfSync(String),
    #[error("{0} has just started, and might reassign all data if it were elected")]
    NewServer(String),
}

/// Checks that every group is either complete, or does without the members that `stops` selects.
pub(super) fn check_groups<M: Ord>(
    groups: &[ReplicaGroup<M>],
    stops: impl Fn(&M) -> bool,
) -> Result<(), RestartDanger> {
    for group in groups {
        let is_complete = group.holders.is_subset(&group.current);
        if !is_complete && !is_served_without(group, &stops) {
            return Err(RestartDanger::OutOfSync(group.name.clone()));
        }
    }
    Ok(())
}

/// Returns true if `group` has a leader, and none of the members that `stops` selects is current in it.
pub(super) fn is_served_without<M: Ord>(
    group: &ReplicaGroup<M>,
    stops: impl Fn(&M) -> bool,
) -> bool {
    let has_leader = !group.current.is_empty();
    has_leader && !group.current.iter().any(stops)
}

/// Checks that an election is safe. `others` has the name of each voter that keeps running, and whether it is
/// [settling](chronik_core::shared_state::server_start::ServerStart::is_settling).
pub(super) fn check_election<'a>(
    mut others: impl Iterator<Item = (&'a str, bool)>,
) -> Result<(), RestartDanger> {
    match others.find(|(_, is_settling)| *is_settling) {
        Some((name, _)) => Err(RestartDanger::NewServer(name.to_owned())),
        None => Ok(()),
    }
}
