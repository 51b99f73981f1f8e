//! Chooses the most advanced copy of the data.

use super::{
    evidence::{DataCopy, Evidence, LogEnd, ServerState, StoredBackup},
    record::{ClusterRecord, Encoding, Order, Restoration},
};
use crate::{bootstrap::ClusterId, node::NodeId};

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

impl Source<'_> {
    /// Fails for a minority's copy, which only an operator may choose.
    pub(super) fn check_undisputed(&self, evidence: &Evidence) -> Result<(), String> {
        let host = &evidence.peers[&self.node];
        if self.backup.is_some() || !host.report.has_odd_data {
            return Ok(());
        }
        Err(format!(
            "the data of {} is the most advanced, but differed from the majority's; `backup restore` uses it unless you name a backup",
            host.name
        ))
    }

    /// Returns what to stage for the record with the token `order`.
    pub(super) fn restoration(&self, record: &ClusterRecord, order: u64) -> Restoration {
        Restoration {
            order,
            backup: self.backup.map(|backup| backup.id.clone()),
            generations: (record.generations.len() + 1 - self.generation)
                .try_into()
                .unwrap_or(u32::MAX),
        }
    }
}

/// Returns a cluster's most advanced backup. Several hosts take final backups at once, so their numbers do not rank them.
pub fn latest_backup(backups: &[StoredBackup], cluster_id: ClusterId) -> Option<&StoredBackup> {
    let own = backups
        .iter()
        .filter(|backup| backup.cluster_id == cluster_id);
    let regular = own
        .clone()
        .filter(|it| !it.is_final)
        .max_by_key(|it| (it.number, it.index));
    let recent = own.filter(|it| regular.is_none_or(|regular| it.number >= regular.number));
    let branch = recent.clone().filter_map(|it| it.branch).max();
    let recent = recent.filter(|it| it.branch.is_none() || it.branch == branch);
    let best = recent
        .clone()
        .max_by_key(|it| (it.index, it.log_end, it.number))?;
    recent
        .filter(|it| extends(it.log_end, best.log_end))
        .max_by_key(|it| it.log_end)
        .or(Some(best))
}

/// Returns true if the copy at `one` is the better of two.
pub(super) fn is_ahead(one: Position, other: Position) -> bool {
    extends(one.1, other.1) || !extends(other.1, one.1) && one > other
}

/// A longer log from the same leader contains the other one. A log from another leader may lack committed entries.
fn extends(one: Option<LogEnd>, other: Option<LogEnd>) -> bool {
    one.zip(other)
        .is_some_and(|(one, other)| one.term == other.term && one > other)
}

/// Returns the host that restores a backup. It has the oldest server, because older ones could not join its cluster.
fn restorer(Evidence { record, peers, .. }: &Evidence, encoding: &Encoding) -> Option<NodeId> {
    let hosts = peers.iter().filter(|(_, it)| {
        it.report.server != ServerState::Unknown && !it.report.has_foreign_data(record)
    });
    // Agents of release 0.3.0 know no versions, and must choose the same host.
    let has_versions = hosts.clone().all(|(_, it)| it.report.version.is_some());
    let best = hosts
        .filter(|(_, it)| it.report.can_read(encoding))
        .min_by_key(|(_, it)| {
            (
                it.report.error.is_some(),
                has_versions.then_some(it.report.version),
                it.report.data.is_some(),
            )
        });
    best.map(|(node, _)| *node)
}

/// Returns true if the data of `node` should be restored by another host, which has an older server.
pub(super) fn needs_older_restorer(evidence: &Evidence, node: NodeId) -> bool {
    let version = |node| evidence.peers.get(&node)?.report.version;
    evidence
        .peers
        .values()
        .all(|peer| peer.report.version.is_some())
        && restorer(evidence, &evidence.record.encoding)
            .is_some_and(|restorer| version(restorer) < version(node))
}

/// Returns the backup that `order` names, or else the copy of the latest generation with the highest index. If there are
/// no indexes, a voter's data comes before a backup.
///
/// # Errors
/// Returns the reason why there is nothing to restore, or no host to restore it.
pub(super) fn best_source<'a>(evidence: &'a Evidence, order: &Order) -> Result<Source<'a>, String> {
    // A missing key must not make an older copy win.
    let source = best_copy(evidence, order)?;
    let Some(StoredBackup {
        id,
        encoding: encoding @ Encoding::Encrypted(key),
        ..
    }) = source.backup
    else {
        return Ok(source);
    };
    let node = restorer(evidence, encoding).ok_or_else(|| {
        format!("the backup {id} needs the backup key {key}…, which no ready host has: add it to --backup-key-file")
    })?;
    Ok(Source { node, ..source })
}

fn best_copy<'a>(evidence: &'a Evidence, order: &Order) -> Result<Source<'a>, String> {
    let Evidence {
        record,
        peers,
        backups,
        ..
    } = evidence;
    let restorer = restorer(evidence, &Encoding::Plain).ok_or(
        "no host is ready to restore: mount a data volume, and start a server through `exec`",
    )?;
    let of_backup = |backup: &'a StoredBackup| Source {
        node: restorer,
        backup: Some(backup),
        generation: record.generation(backup.cluster_id).unwrap_or(0),
        index: backup.index,
    };
    if let (Some(id), None) = (&order.backup, order.reinstated()) {
        let backup = backups
            .iter()
            .find(|backup| backup.id == *id)
            .map(of_backup);
        return backup.ok_or_else(|| format!("the backup {id} does not exist or is corrupt"));
    }
    let newest = order
        .reinstated()
        .and_then(|id| record.generation(id))
        .unwrap_or(record.generations.len());
    let stored = record.generations[..newest]
        .iter()
        .flatten()
        .filter_map(|id| latest_backup(backups, *id));
    let stored =
        stored.filter(|it| !is_abandoned(evidence, record.generation(it.cluster_id), it.branch));
    let stored = stored
        .map(of_backup)
        .max_by_key(|source| (source.generation, source.index));
    match (best_host_copy(evidence, newest), stored) {
        // Without an index, nothing shows that a non-voter has received the data.
        (Some((Source { index: None, .. }, false)), Some(stored)) => Ok(stored),
        (Some((local, is_voter)), Some(stored)) => {
            let own = peers[&local.node].report.data.unwrap_or_default();
            let saved = (
                stored.index,
                stored.backup.and_then(|backup| backup.log_end),
            );
            let is_better = match (local.index, stored.index) {
                (None, _) | (_, None) => is_voter,
                _ if (own.log_end.is_some() && own.log_end == saved.1
                    || (own.index, own.log_end) == saved)
                    && needs_older_restorer(evidence, local.node) =>
                {
                    false
                }
                _ => !is_ahead(saved, (local.index, own.log_end)),
            };
            Ok(
                if (local.generation, is_better) > (stored.generation, false) {
                    local
                } else {
                    stored
                },
            )
        }
        (Some((only, _)), None) | (None, Some(only)) => Ok(only),
        (None, None) => Err("no live host has the data, and there is no intact backup".to_owned()),
    }
}

/// Returns true if a host has a copy of this generation on a later branch. It has the latest writes, whatever its index.
fn is_abandoned(
    Evidence { record, peers, .. }: &Evidence,
    generation: Option<usize>,
    branch: Option<u64>,
) -> bool {
    let reports = peers
        .values()
        .map(|peer| &peer.report)
        .filter(|it| it.server != ServerState::Unknown);
    let mut copies = reports.filter_map(|it| {
        Some((
            it.generation(record),
            it.data.filter(|data| !data.is_unreadable)?.branch,
        ))
    });
    branch.is_some() && copies.any(|other| other.0 == generation && other.1 > branch)
}

/// Returns true if a recovery that kept the cluster id has gone on without the host `node`, and has been backed up.
///
/// Agents that have lost their state count the branches from zero again, but then the record lists them.
fn is_left_behind(
    Evidence {
        record, backups, ..
    }: &Evidence,
    node: NodeId,
    data: DataCopy,
) -> bool {
    let generation = data.cluster_id.and_then(|id| record.generation(id));
    let ids = generation
        .into_iter()
        .flat_map(|it| &record.generations[it - 1]);
    let saved = ids
        .filter_map(|id| latest_backup(backups, *id)?.branch)
        .max();
    saved > Some(data.branch.unwrap_or(0)) && record.members.iter().all(|it| it.node != Some(node))
}

/// Returns the best copy on a host up to the generation `newest`, and whether that host is a voter.
fn best_host_copy<'a>(evidence: &Evidence, newest: usize) -> Option<(Source<'a>, bool)> {
    let Evidence { record, peers, .. } = evidence;
    let hosts = peers
        .iter()
        .filter(|(_, peer)| peer.report.server != ServerState::Unknown);
    let copies = hosts.filter_map(|(node, peer)| {
        // A learner has a log before it has received any data.
        let data = peer
            .report
            .data
            .filter(|data| !data.is_unreadable && data.index != Some(0));
        let data = data.filter(|data| !is_left_behind(evidence, *node, *data))?;
        let is_voter = record
            .members
            .iter()
            .any(|it| it.votes && evidence.host_of(it) == Some(peer));
        let generation = peer
            .report
            .generation(record)
            .filter(|it| *it <= newest && !is_abandoned(evidence, Some(*it), data.branch))?;
        Some((
            Source {
                node: *node,
                backup: None,
                generation,
                index: data.index,
            },
            data.log_end,
            is_voter,
        ))
    });
    let (best, best_end, is_voter) = copies.clone().max_by_key(|(it, end, is_voter)| {
        (
            it.index.is_some() || *is_voter,
            it.generation,
            it.index,
            *end,
            *is_voter,
        )
    })?;
    let longer =
        copies.filter(|(it, end, _)| it.generation == best.generation && extends(*end, best_end));
    Some(match longer.max_by_key(|(_, end, _)| *end) {
        Some((longest, _, is_voter)) => (
            Source {
                index: best.index,
                ..longest
            },
            is_voter,
        ),
        None => (best, is_voter),
    })
}
