//! Decides which server `voters recover` may keep, and finds the servers that a recovery has left behind. Both follow
//! from gossip, so every host gives the same answer.

#[cfg(test)]
mod model_check;
mod position;
mod returning_majority;
mod unmanaged;

use std::cmp::Reverse;

pub use position::{LocalServer, Outlived, Position};
pub use returning_majority::MajorityWatch;
pub use unmanaged::{Ejected, Unmanaged, UnmanagedMajority, addresses_to_check};

use crate::{
    bootstrap::{Cluster, Status},
    machine::Machine,
    membership::{Member, Membership},
    node::NodeId,
    quorum::Quorum,
};

/// What the kind of server and the backup store allow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Support {
    /// The server cannot be made the only voter.
    #[default]
    None,
    /// A recovery through the backup store has begun.
    Preempted,
    /// Any server can be kept, and nothing shows which is the most advanced.
    Unranked,
    /// The copies have comparable positions.
    Ranked,
}

/// The reason why `voters recover` is refused.
#[derive(Debug, Clone, PartialEq)]
pub enum Refusal<'a> {
    Unsupported,
    Preempted,
    NoCluster,
    Unmanaged(UnmanagedMajority),
    /// The quorum is not lost.
    HasLeader,
    /// No live voter has usable data, or the named server has none.
    NoData,
    /// This agent cannot tell whether its server has a leader.
    Unchecked(&'a Member),
    /// This copy may be the best. Its [`Position`] says why that is unknown.
    Uncompared(&'a Member),
    /// This copy is more advanced than the named one.
    Behind(&'a Member),
    /// `keep` can be kept once the server of `other` is stopped.
    Running {
        keep: &'a Member,
        other: &'a Member,
    },
}

/// Returns the server that `voters recover` keeps: `named`, or else the best one.
///
/// A voter that shows no sign of running may still be behind a partition. Only the operator can verify that it is lost.
///
/// # Errors
/// Returns the reason why the command is refused.
pub fn choose<'a>(
    (membership, bootstrap, quorum): (&'a Membership, &Status, &Quorum),
    unmanaged: &Unmanaged,
    support: Support,
    named: Option<NodeId>,
) -> Result<&'a Member, Refusal<'a>> {
    let is_ranked = match support {
        Support::None => return Err(Refusal::Unsupported),
        Support::Preempted => return Err(Refusal::Preempted),
        Support::Unranked => false,
        Support::Ranked => true,
    };
    let cluster = bootstrap
        .cluster
        .as_ref()
        .filter(|it| it.established)
        .ok_or(Refusal::NoCluster)?;
    if let Some(majority) = unmanaged.majority(&cluster.voters, membership) {
        return Err(Refusal::Unmanaged(majority));
    }
    let agents = cluster
        .voters
        .iter()
        .filter_map(|voter| membership.agent_of(voter));
    let voters: Vec<_> = agents.filter(|agent| agent.status.is_active()).collect();
    if quorum.has_quorum()
        && voters.iter().filter(|voter| has_leader(voter)).count() >= quorum.required
    {
        return Err(Refusal::HasLeader);
    }
    compare(
        &voters,
        named.and_then(|id| membership.members.get(&id)),
        is_ranked,
    )
}

/// Returns the servers that still run, with a leader, in a configuration that a recovery has replaced.
pub fn second_cluster(membership: &Membership) -> Vec<&Member> {
    membership
        .active_servers()
        .filter(|it| Position::of(it) == Some(Position::SecondCluster))
        .collect()
}

/// Returns the cluster that a recovery has made, if none of its voters' agents is alive.
///
/// Only their reports show that this cluster exists. If they were forgotten, the hosts that have moved their data aside
/// for it would bootstrap an empty one.
pub fn lost_successor<'a>(membership: &Membership, bootstrap: &'a Status) -> Option<&'a Cluster> {
    let cluster = bootstrap
        .cluster
        .as_ref()
        .filter(|it| it.founding.is_none())?;
    let is_recovered = bootstrap
        .words
        .iter()
        .any(|it| it.replaced_cluster().is_some());
    (is_recovered && !membership.active().any(|it| cluster.has_voter(it.id))).then_some(cluster)
}

/// Returns true if gossip shows that the local server's cluster has a successor, so that its writes would be lost.
pub(crate) fn is_superseded(machine: &Machine) -> bool {
    let (membership, status) = (machine.membership(), machine.founding());
    // A recovery that keeps the cluster id can be cancelled until the kept server leads.
    let is_led =
        |it: &Member| has_leader(it) && status.cluster.as_ref().is_some_and(|c| c.has_voter(it.id));
    status.replaced_data().is_some()
        || membership
            .members
            .get(&machine.me().id)
            .and_then(Position::of)
            == Some(Position::SecondCluster)
            && membership.active().any(is_led)
}

fn compare<'a>(
    voters: &[&'a Member],
    named: Option<&'a Member>,
    is_ranked: bool,
) -> Result<&'a Member, Refusal<'a>> {
    let index = |member: &Member| Position::of(member)?.index();
    let may_run = |member: &Member| member.founding.server_up != Some(false);
    let copies = voters
        .iter()
        .copied()
        .filter(|it| Position::of(it) != Some(Position::NoData));
    let best = copies.clone().max_by_key(|it| {
        (
            index(it),
            Position::of(it) == Some(Position::Unread),
            may_run(it),
            Reverse((&it.name, it.id)),
        )
    });
    let keep = named.or(best).ok_or(Refusal::NoData)?;
    let is_comparable = match Position::of(keep) {
        None if may_run(keep) => return Err(Refusal::HasLeader),
        Some(Position::SecondCluster) => return Err(Refusal::HasLeader),
        None if named.is_some() => return Err(Refusal::NoData),
        Some(Position::NoData) => return Err(Refusal::NoData),
        Some(Position::Unchecked) => return Err(Refusal::Unchecked(keep)),
        None | Some(Position::Unmounted) => return Err(Refusal::Uncompared(keep)),
        // After an earlier recovery, equal indexes stand for different writes.
        Some(Position::Diverged) => false,
        Some(Position::Committed(_) | Position::Unread | Position::Dropped) => is_ranked,
    };
    let mut rivals = copies.filter(|it| is_comparable && it.id != keep.id);
    if let Some(best) = best.filter(|best| is_comparable && index(best) > index(keep)) {
        let is_unread = Position::of(keep) == Some(Position::Unread);
        return Err(if is_unread {
            Refusal::Uncompared(keep)
        } else {
            Refusal::Behind(best)
        });
    }
    if let Some(other) = voters.iter().find(|it| it.id != keep.id && may_run(it)) {
        return Err(Refusal::Running { keep, other });
    }
    rivals
        .find(|it| index(it).is_none())
        .map_or(Ok(keep), |it| Err(Refusal::Uncompared(it)))
}

/// An agent of release 0.3.0 announces no position, so its running server counts as having a leader.
fn has_leader(member: &Member) -> bool {
    member.founding.server_up == Some(true) && Position::of(member).is_none()
}
