//! Decides which server `voters recover` may keep, and finds the servers that a recovery has left behind. Both follow
//! from gossip, so every host gives the same answer.
//!
//! Agents gossip their servers' positions only while those do not follow the cluster's leader.
//!
//! `unmanaged` says whether voters without an agent may still be running, for the status and for every kind of
//! recovery. `operator/repair/{unmanaged_ports,ejections}` supply its evidence, and `listener` and `client_port` tell
//! a voter from a neighbour.

mod client_port;
mod listener;
#[cfg(test)]
mod model_check;
mod position;
mod returning_majority;
mod unmanaged;
mod unmanaged_majority;

use std::cmp::Reverse;

pub use client_port::{client_port_reply, cluster_by_member_ids, known_servers};
pub use listener::Listener;
pub use position::{LocalServer, Outlived, Position};
pub use returning_majority::MajorityWatch;
pub use unmanaged::{Ejected, PortCheck, Unmanaged, servers_to_check};
pub use unmanaged_majority::UnmanagedMajority;

use chronik_core::{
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
    /// This voter's agent does not answer, but has not failed yet, so its last reports still stand in the way.
    Silent(&'a Member),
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

    let cluster = bootstrap.cluster.as_ref();
    let Some(cluster) = cluster.filter(|cluster| cluster.established) else {
        return Err(Refusal::NoCluster);
    };
    // Most voters are ejected or run without an agent. No agent could stop them, so a recovery would make a second
    // cluster.
    if let Some(majority) = unmanaged.majority(&cluster.voters, membership) {
        return Err(Refusal::Unmanaged(majority));
    }

    let live_voters: Vec<_> = cluster
        .voters
        .iter()
        .filter_map(|voter| membership.agent_of(voter))
        .filter(|agent| agent.status.is_active())
        .collect();
    // Gossip can show a quorum while the servers have no leader, so the recovery is refused only if a majority of the
    // voters also reports a leader.
    let with_leader = live_voters.iter().filter(|voter| has_leader(voter)).count();
    if quorum.has_quorum() && with_leader >= quorum.required {
        return Err(Refusal::HasLeader);
    }

    // An id that gossip does not know counts as none. `compare` refuses if the kept data is unusable, if another copy
    // may be better, or if another voter's server may still run.
    let named = named.and_then(|id| membership.members.get(&id));
    compare(&live_voters, named, is_ranked).map_err(|refusal| {
        let is_about_running = matches!(refusal, Refusal::HasLeader | Refusal::Running { .. });
        let silent = live_voters.iter().find(|voter| is_silent(voter, quorum));
        match silent {
            Some(voter) if is_about_running => Refusal::Silent(voter),
            Some(_) | None => refusal,
        }
    })
}

/// Says why a recovery waits for the silent agent `name`, and for how long. An agent that hears from nobody holds its
/// declarations of failure back for 25 s.
pub fn describe_silence(name: &str) -> String {
    format!(
        "a recovery must wait until the silent agent of {name} counts as failed, which takes about \
         30 s from its last answer"
    )
}

/// Returns true if the quorum misses a live voter whose last report says that its server runs.
fn is_silent(voter: &Member, quorum: &Quorum) -> bool {
    let mut missing = quorum.missing.iter();
    may_run(voter) && missing.any(|missing| missing.id == Some(voter.id))
}

/// Returns the servers that still run, with a leader, in a configuration that a recovery has replaced.
pub fn second_cluster(membership: &Membership) -> Vec<&Member> {
    membership
        .active_servers()
        .filter(|member| Position::of(member) == Some(Position::SecondCluster))
        .collect()
}

/// Returns the cluster that a recovery has made, if none of its voters' agents is alive.
///
/// Only their reports show that this cluster exists. If they were forgotten, the hosts that have moved their data aside
/// for it would bootstrap an empty one.
pub fn lost_successor<'a>(membership: &Membership, bootstrap: &'a Status) -> Option<&'a Cluster> {
    let cluster = bootstrap.cluster.as_ref()?;
    let has_replaced_cluster = bootstrap
        .directives
        .iter()
        .any(|directive| directive.replaced_cluster().is_some());
    let is_made_by_recovery = cluster.initial_config.is_none() && has_replaced_cluster;

    let has_live_voter = membership.active().any(|agent| cluster.has_voter(agent.id));
    (is_made_by_recovery && !has_live_voter).then_some(cluster)
}

/// Returns true if gossip shows that the local server's cluster has a successor, so that its writes would be lost.
pub(crate) fn is_superseded(machine: &Machine) -> bool {
    let membership = machine.membership();
    let status = machine.bootstrap_status();
    // The local data belongs to a cluster that a recovery has replaced with one under a new id.
    if status.replaced_data().is_some() {
        return true;
    }

    let me = membership.members.get(&machine.me().id);
    if me.and_then(Position::of) != Some(Position::SecondCluster) {
        return false;
    }

    // The local server runs in a configuration that a recovery has replaced under the same cluster id. Such a recovery
    // can be cancelled until the kept server leads, so it counts only once a voter of the new configuration has a
    // leader.
    let Some(cluster) = &status.cluster else {
        return false;
    };
    membership
        .active()
        .any(|agent| cluster.has_voter(agent.id) && has_leader(agent))
}

/// Returns the server to keep, `named` or else the best of the live `voters`, unless another may have better data or is
/// still running. `is_ranked` is true if this kind of server has indexes by which copies can be compared.
fn compare<'a>(
    voters: &[&'a Member],
    named: Option<&'a Member>,
    is_ranked: bool,
) -> Result<&'a Member, Refusal<'a>> {
    let copies: Vec<_> = voters
        .iter()
        .copied()
        .filter(|voter| Position::of(voter) != Some(Position::NoData))
        .collect();
    let best = most_advanced(&copies);
    let keep = named.or(best).ok_or(Refusal::NoData)?;
    check_keepable(keep, named.is_some())?;

    // The kept copy's index cannot be compared if that copy has diverged in an earlier recovery, because equal indexes
    // then stand for different writes.
    let is_comparable = is_ranked && Position::of(keep) != Some(Position::Diverged);

    // No other copy may have a higher index. If the kept one has yet to be read, it is not known to be behind.
    if is_comparable
        && let Some(best) = best
        && is_ahead(best, keep)
    {
        if Position::of(keep) == Some(Position::Unread) {
            return Err(Refusal::Uncompared(keep));
        }
        return Err(Refusal::Behind(best));
    }

    // Every other voter's server must be known to be stopped.
    let running = voters
        .iter()
        .find(|voter| voter.id != keep.id && may_run(voter));
    if let Some(other) = running {
        return Err(Refusal::Running { keep, other });
    }

    // A copy without an index may be ahead of the kept one.
    let mut rivals = copies.into_iter().filter(|copy| copy.id != keep.id);
    let unranked_rival = rivals.find(|rival| committed_index(rival).is_none());
    if is_comparable && let Some(rival) = unranked_rival {
        return Err(Refusal::Uncompared(rival));
    }
    Ok(keep)
}

/// Checks that the state of a server's own data allows it to be kept. `is_named` is true if the operator has chosen it.
fn check_keepable(keep: &Member, is_named: bool) -> Result<(), Refusal<'_>> {
    let Some(position) = Position::of(keep) else {
        // A server that follows the cluster's leader announces no position.
        if may_run(keep) {
            return Err(Refusal::HasLeader);
        }
        // A stopped server has no position if it is empty and not a voter, or if its agent announces none
        // yet. A named server is taken to be of the first kind. One that was chosen automatically is a voter,
        // so it is of the second, and its copy cannot be ranked.
        if is_named {
            return Err(Refusal::NoData);
        }
        return Err(Refusal::Uncompared(keep));
    };

    match position {
        // This server still has a leader, in a configuration that an earlier recovery has replaced.
        Position::SecondCluster => Err(Refusal::HasLeader),
        Position::NoData => Err(Refusal::NoData),
        Position::Unchecked => Err(Refusal::Unchecked(keep)),
        // The data's volume is missing, so nothing is known about the copy.
        Position::Unmounted => Err(Refusal::Uncompared(keep)),
        // These copies have data, even if an earlier recovery has left them out. `compare` checks for a better one.
        Position::Committed(_) | Position::Unread | Position::Dropped | Position::Diverged => {
            Ok(())
        }
    }
}

/// Returns the copy with the highest committed index. Among equals, it prefers one that has yet to be read, then one whose
/// server may be running, and then the first by name.
fn most_advanced<'a>(copies: &[&'a Member]) -> Option<&'a Member> {
    copies.iter().copied().max_by_key(|copy| {
        // `None` and `false` rank lowest.
        let is_unread = Position::of(copy) == Some(Position::Unread);
        let name_order = Reverse((&copy.name, copy.id));
        (committed_index(copy), is_unread, may_run(copy), name_order)
    })
}

/// Returns true if `one` announces a committed index, and `other` a lower one or none.
fn is_ahead(one: &Member, other: &Member) -> bool {
    let Some(index) = committed_index(one) else {
        return false;
    };
    committed_index(other).is_none_or(|other_index| other_index < index)
}

fn committed_index(member: &Member) -> Option<u64> {
    Position::of(member)?.index()
}

/// Returns true unless the agent says that its server is down.
fn may_run(member: &Member) -> bool {
    member.bootstrap.server_up != Some(false)
}

/// A running server counts as having a leader until its agent announces a position, which it does without one.
fn has_leader(member: &Member) -> bool {
    member.bootstrap.server_up == Some(true) && Position::of(member).is_none()
}
