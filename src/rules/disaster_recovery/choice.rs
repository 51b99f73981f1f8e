//! Chooses the copy of the data from which a cluster is rebuilt, and the host that restores it.
//!
//! The candidates are the hosts' data directories and the stored backups. A later generation beats an earlier one, and
//! within a generation the copy that has got furthest in the log wins. A recovery that kept the cluster id starts a new
//! *branch* instead of a generation, and copies on an earlier branch are passed over.

use chronik_core::{bootstrap::ClusterId, node::NodeId};

use super::{
    evidence::{DataCopy, Evidence, Peer, ServerState, StoredBackup},
    record::{ClusterRecord, Encoding, KnownCopy, Order, Restoration},
};
use crate::launch::{LogEnd, unshared_writes::LogPosition};

/// The committed index of a copy, and the end of its log.
pub(super) type Position = (Option<u64>, Option<LogEnd>);

/// A copy from which the cluster can be rebuilt, and the host that would do it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Source<'a> {
    pub(super) node: NodeId,
    /// `None` for that host's own data.
    pub(super) backup: Option<&'a StoredBackup>,
    /// 0 for a backup of an unrelated cluster.
    pub(super) generation: usize,
    pub(super) index: Option<u64>,
}

/// The data on a host, with what ranks it against other copies.
#[derive(Clone)]
struct HostCopy<'a> {
    source: Source<'a>,
    log_end: Option<LogEnd>,
    is_voter: bool,
}

impl Source<'_> {
    /// Fails if the source is a host whose data differed from the majority's. Only an operator may choose that copy.
    pub(super) fn check_undisputed(&self, evidence: &Evidence) -> Result<(), String> {
        let host = &evidence.peers[&self.node];
        if self.backup.is_some() || !host.report.has_odd_data {
            return Ok(());
        }

        Err(format!(
            "the data of {} is the most advanced, but differed from the majority's; \
             `backup restore` uses it unless you name a backup",
            host.name
        ))
    }

    /// Returns what to stage for the record with the token `order`.
    pub(super) fn restoration(&self, record: &ClusterRecord, order: u64) -> Restoration {
        let new_generation = record.generations.len() + 1;
        let generations = new_generation - self.generation;
        Restoration {
            order,
            backup: self.backup.map(|backup| backup.id.clone()),
            generations: generations.try_into().unwrap_or(u32::MAX),
        }
    }
}

/// Returns a cluster's most advanced backup. Several hosts take final backups at once, so their numbers do not rank them.
pub fn latest_backup(backups: &[StoredBackup], cluster_id: ClusterId) -> Option<&StoredBackup> {
    let mut candidates: Vec<_> = backups
        .iter()
        .filter(|backup| backup.cluster_id == cluster_id)
        .collect();

    // The last backup of a running server supersedes all that were taken before it.
    let regular = candidates.iter().filter(|backup| !backup.is_final);
    if let Some(last_regular) = regular.map(|backup| backup.number).max() {
        candidates.retain(|backup| backup.number >= last_regular);
    }

    // Indexes are comparable only on the same branch.
    let last_branch = candidates.iter().filter_map(|backup| backup.branch).max();
    candidates.retain(|backup| backup.branch.is_none() || backup.branch == last_branch);

    // The highest committed index wins, unless another backup has a longer log from the same leader. An unknown index
    // or log end (`None`) ranks lowest.
    let most_committed = candidates
        .iter()
        .copied()
        .max_by_key(|backup| (backup.index, backup.log_end, backup.number))?;
    let longest = candidates
        .into_iter()
        .filter(|backup| extends(backup.log_end, most_committed.log_end))
        .max_by_key(|backup| backup.log_end);
    Some(longest.unwrap_or(most_committed))
}

/// Returns true if the copy at `one` is the better of two.
pub(super) fn is_ahead(one: Position, other: Position) -> bool {
    let (_, one_log_end) = one;
    let (_, other_log_end) = other;
    if extends(one_log_end, other_log_end) {
        return true;
    }
    if extends(other_log_end, one_log_end) {
        return false;
    }

    // Otherwise the committed index decides, and then the end of the log. An unknown one (`None`) ranks lowest.
    one > other
}

/// Returns true if the log that ends at `one` is longer than the other, and ends in the same term.
///
/// A longer log from the same leader contains the other one. A log from another leader may lack committed entries.
fn extends(one: Option<LogEnd>, other: Option<LogEnd>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.term == other.term && one.index > other.index,
        _ => false,
    }
}

/// Returns the host that restores a backup with this `encoding`, among those that have its key, know the state of their
/// server and hold no other cluster's data. It prefers a host without an error, and then the oldest server, because
/// older ones could not join the cluster that a newer one creates.
fn restorer(evidence: &Evidence, encoding: &Encoding) -> Option<NodeId> {
    let ready_hosts: Vec<_> = evidence
        .peers
        .iter()
        .map(|(node, peer)| (*node, &peer.report))
        .filter(|(_, report)| {
            report.server != ServerState::Unknown && !report.has_foreign_data(&evidence.record)
        })
        .collect();

    // Versions count only if every ready host reports one.
    let are_versions_known = ready_hosts
        .iter()
        .all(|(_, report)| report.version.is_some());

    let (node, _) = ready_hosts
        .into_iter()
        .filter(|(_, report)| report.can_read(encoding))
        .min_by_key(|(_, report)| {
            // Prefer a host without an error, then the oldest server, then a host without data (`false` sorts first).
            let version = if are_versions_known {
                report.version
            } else {
                None
            };
            (report.error.is_some(), version, report.data.is_some())
        })?;
    Some(node)
}

/// Returns true if the data of `node` should be restored by another host, which has an older server, because older
/// servers could not join the cluster that a newer one creates. The data reaches that host as a backup. Returns false
/// if any host's version is unknown.
pub(super) fn needs_older_restorer(evidence: &Evidence, node: NodeId) -> bool {
    let are_versions_known = evidence
        .peers
        .values()
        .all(|peer| peer.report.version.is_some());
    if !are_versions_known {
        return false;
    }
    let Some(restorer) = restorer(evidence, &evidence.record.encoding) else {
        return false;
    };

    let version_of = |node| evidence.peers.get(&node)?.report.version;
    match (version_of(restorer), version_of(node)) {
        (Some(restorers_version), Some(own_version)) => restorers_version < own_version,
        _ => false,
    }
}

/// Returns the copy to restore, and the host that restores it. That is the backup that the operator has chosen in
/// `order`, or else the most advanced copy of the latest generation. If there are no indexes, a voter's data comes
/// before a backup. An order to reinstate a cluster names only a placeholder, so it gets the most advanced copy,
/// leaving out the generations after that cluster.
///
/// # Errors
/// Returns the reason why there is nothing to restore, or no host to restore it.
pub(super) fn best_source<'a>(evidence: &'a Evidence, order: &Order) -> Result<Source<'a>, String> {
    // The copy is chosen without regard to encryption, so that a missing key cannot make an older one win.
    let source = best_copy(evidence, order)?;
    // A host's own data, or an unencrypted backup, needs no key, so the host that was chosen for it stands.
    let Some(backup) = source.backup else {
        return Ok(source);
    };
    let Some(key) = backup.encoding.key() else {
        return Ok(source);
    };

    // Only a host that has the key can restore an encrypted backup.
    let Some(node) = restorer(evidence, &backup.encoding) else {
        let id = &backup.id;
        return Err(format!(
            "the backup {id} needs the backup key {key}…, which no ready host has: add it to \
             --backup-key-file"
        ));
    };
    Ok(Source { node, ..source })
}

/// Returns the most advanced copy that the recovery `order` has compared, even if the operator chose an older backup.
/// Returns `None` after a recovery that kept the cluster id, because its branches use the same indexes.
pub(super) fn last_known_copy(evidence: &Evidence, order: &Order) -> Option<KnownCopy> {
    let unnamed = Order {
        backup: None,
        ..order.clone()
    };
    let best = best_copy(evidence, &unnamed).ok()?;

    let (cluster_id, end, branch) = match best.backup {
        Some(backup) => (backup.cluster_id, backup.log_end, backup.branch),
        None => {
            let data = evidence.peers.get(&best.node)?.report.data?;
            (data.cluster_id?, data.log_end, data.branch)
        }
    };
    if branch.is_some_and(|branch| branch > 0) {
        return None;
    }

    let position = LogPosition {
        committed: best.index?,
        end,
    };
    Some(KnownCopy {
        cluster_id,
        position,
    })
}

/// Does the work of [`best_source`], as if no backup were encrypted.
fn best_copy<'a>(evidence: &'a Evidence, order: &Order) -> Result<Source<'a>, String> {
    let Evidence {
        record, backups, ..
    } = evidence;
    let restorer = restorer(evidence, &Encoding::Plain).ok_or(
        "no host is ready to restore: mount a data volume, and start a server through `exec`",
    )?;
    let from_backup = |backup: &'a StoredBackup| Source {
        node: restorer,
        backup: Some(backup),
        generation: record.generation(backup.cluster_id).unwrap_or(0),
        index: backup.index,
    };

    // A backup that the order names is used without a comparison. The exception is an order to reinstate a cluster,
    // whose backup id is only a placeholder.
    if let Some(id) = &order.backup
        && order.reinstated().is_none()
    {
        return match backups.iter().find(|backup| backup.id == *id) {
            Some(backup) => Ok(from_backup(backup)),
            None => Err(format!("the backup {id} does not exist or is corrupt")),
        };
    }

    // To reinstate a cluster, the generations that came after it are left out.
    let reinstated_generation = order.reinstated().and_then(|id| record.generation(id));
    let newest_generation = reinstated_generation.unwrap_or(record.generations.len());

    let best_backup = record.generations[..newest_generation]
        .iter()
        .flatten()
        .filter_map(|cluster_id| latest_backup(backups, *cluster_id))
        .filter(|backup| {
            !is_abandoned(
                evidence,
                record.generation(backup.cluster_id),
                backup.branch,
            )
        })
        .map(from_backup)
        .max_by_key(|source| (source.generation, source.index));

    match (best_host_copy(evidence, newest_generation), best_backup) {
        (Some(on_host), Some(stored)) if beats_backup(evidence, &on_host, &stored) => {
            Ok(on_host.source)
        }
        (_, Some(stored)) => Ok(stored),
        (Some(on_host), None) => Ok(on_host.source),
        (None, None) => Err("no live host has the data, and there is no intact backup".to_owned()),
    }
}

/// Returns true if the best copy on a host is to be restored rather than the best backup, `stored`.
fn beats_backup(evidence: &Evidence, on_host: &HostCopy<'_>, stored: &Source<'_>) -> bool {
    // Without an index, nothing shows that a non-voter has received the data.
    let local = &on_host.source;
    if local.index.is_none() && !on_host.is_voter {
        return false;
    }
    if local.generation != stored.generation {
        return local.generation > stored.generation;
    }
    // Copies without an index cannot be compared. A voter's data is then taken to be newer than any backup.
    if local.index.is_none() || stored.index.is_none() {
        return on_host.is_voter;
    }

    // If the backup holds the same data, it lets a host with an older server do the restore.
    let data = evidence.peers[&local.node].report.data.unwrap_or_default();
    let stored_log_end = stored.backup.and_then(|backup| backup.log_end);
    let is_same_data =
        data.log_end == stored_log_end && (data.log_end.is_some() || data.index == stored.index);
    if is_same_data && needs_older_restorer(evidence, local.node) {
        return false;
    }

    !is_ahead((stored.index, stored_log_end), (local.index, data.log_end))
}

/// Returns true if a host has a copy of this generation on a later branch. That copy has the latest writes, whatever its
/// index, so copies on `branch` are passed over.
fn is_abandoned(evidence: &Evidence, generation: Option<usize>, branch: Option<u64>) -> bool {
    let Some(branch) = branch else {
        return false;
    };

    evidence
        .peers
        .values()
        .filter(|peer| peer.report.generation(&evidence.record) == generation)
        .filter_map(|peer| peer.report.readable_data()?.branch)
        .any(|other_branch| other_branch > branch)
}

/// Returns true if a recovery that kept the cluster id has gone on without the host `node`, and has been backed up.
/// Such a recovery starts a higher branch. Data of no recorded generation has no backups to compare with.
///
/// A host that the record lists as a member is never left behind. Its branch may be lower only because its agent has lost
/// its state, and counts the branches from zero again.
fn is_left_behind(evidence: &Evidence, node: NodeId, data: DataCopy) -> bool {
    let Evidence {
        record, backups, ..
    } = evidence;
    let is_member = record
        .members
        .iter()
        .any(|member| member.node == Some(node));
    if is_member {
        return false;
    }
    let Some(generation) = data.cluster_id.and_then(|id| record.generation(id)) else {
        return false;
    };

    let own_branch = data.branch.unwrap_or(0);
    record.generations[generation - 1]
        .iter()
        .filter_map(|cluster_id| latest_backup(backups, *cluster_id)?.branch)
        .any(|backed_up_branch| backed_up_branch > own_branch)
}

/// Returns the best copy on any live host, leaving out the generations after `newest`.
fn best_host_copy<'a>(evidence: &Evidence, newest: usize) -> Option<HostCopy<'a>> {
    let copies: Vec<_> = evidence
        .peers
        .iter()
        .filter_map(|(node, peer)| usable_copy(evidence, *node, peer, newest))
        .collect();

    // The earlier criteria take precedence. `false` and `None` rank lowest.
    let best = copies.iter().max_by_key(|copy| {
        let Source {
            generation, index, ..
        } = copy.source;
        let is_known_to_have_data = index.is_some() || copy.is_voter;
        (
            is_known_to_have_data,
            generation,
            index,
            copy.log_end,
            copy.is_voter,
        )
    })?;

    // A longer log from the same leader has all that the best copy has committed, so it takes over that index.
    let longest = copies
        .iter()
        .filter(|copy| {
            copy.source.generation == best.source.generation && extends(copy.log_end, best.log_end)
        })
        .max_by_key(|copy| copy.log_end);
    let mut chosen = longest.unwrap_or(best).clone();
    chosen.source.index = best.source.index;
    Some(chosen)
}

/// Returns the copy on a host, unless it is unreadable, empty, superseded by a later branch, of no recorded generation,
/// or later than the generation `newest`. A host whose server's state is unknown has no usable copy either.
fn usable_copy<'a>(
    evidence: &Evidence,
    node: NodeId,
    peer: &Peer,
    newest: usize,
) -> Option<HostCopy<'a>> {
    let record = &evidence.record;
    let data = peer.report.readable_data()?;
    let generation = peer.report.generation(record)?;

    // A learner has a log before it has received any data.
    let is_empty = data.index == Some(0);
    let is_superseded = is_left_behind(evidence, node, data)
        || is_abandoned(evidence, Some(generation), data.branch);
    if is_empty || is_superseded || generation > newest {
        return None;
    }

    let is_voter = record
        .members
        .iter()
        .any(|member| member.votes && evidence.host_of(member) == Some(peer));
    Some(HostCopy {
        source: Source {
            node,
            backup: None,
            generation,
            index: data.index,
        },
        log_end: data.log_end,
        is_voter,
    })
}
