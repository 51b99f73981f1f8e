//! Chooses the most advanced copy of the data.

use super::evidence::{Evidence, ServerState, StoredBackup};
use crate::node::NodeId;

/// A copy from which the cluster can be rebuilt, and the host that would do it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source<'a> {
    pub node: NodeId,
    /// `None` for that host's own data.
    pub backup: Option<&'a StoredBackup>,
    /// 0 for a backup of an unrelated cluster.
    pub generation: usize,
    pub index: Option<u64>,
}

/// Returns the backup `named`, or else the copy of the latest generation with the highest index. If there are no
/// indexes, a voter's data comes before a backup.
///
/// # Errors
/// Returns the reason why there is nothing to restore, or no host to restore it.
pub fn best_source<'a>(evidence: &'a Evidence<'_>, named: Option<&str>) -> Result<Source<'a>, String> {
    let Evidence { record, peers, backups, .. } = evidence;
    let hosts = peers
        .iter()
        .filter(|(_, it)| it.report.server != ServerState::Unknown && !it.report.has_foreign_data(record));
    let restorer = hosts.min_by_key(|(_, it)| (it.report.error.is_some(), it.report.data.is_some()));
    let (restorer, _) = restorer
        .ok_or("no host is ready to restore: mount a data volume, and start a server through `exec`")?;
    let of_backup = |backup: &'a StoredBackup| Source {
        node: *restorer,
        backup: Some(backup),
        generation: record.generation(backup.cluster_id).unwrap_or(0),
        index: backup.index,
    };
    if let Some(id) = named {
        let backup = backups.iter().find(|backup| backup.id == id).map(of_backup);
        return backup.ok_or_else(|| format!("the backup {id} does not exist or is corrupt"));
    }
    let is_latest = |one: &&StoredBackup| {
        !backups.iter().any(|other| other.cluster_id == one.cluster_id && other.number > one.number)
    };
    let stored = backups.iter().filter(is_latest).map(of_backup).filter(|source| source.generation > 0);
    let stored = stored.max_by_key(|source| (source.generation, source.index));
    match (best_host_copy(evidence), stored) {
        // Without an index, nothing shows that a non-voter has received the data.
        (Some((Source { index: None, .. }, false)), Some(stored)) => Ok(stored),
        (Some((local, is_voter)), Some(stored)) => {
            let is_as_new = local.index.zip(stored.index).map_or(is_voter, |(local, stored)| local >= stored);
            Ok(if (local.generation, is_as_new) > (stored.generation, false) { local } else { stored })
        }
        (Some((only, _)), None) | (None, Some(only)) => Ok(only),
        (None, None) => Err("no live host has the data, and there is no intact backup".to_owned()),
    }
}

/// Returns the best copy on a host, and whether that host is a voter.
fn best_host_copy<'a>(evidence: &Evidence<'_>) -> Option<(Source<'a>, bool)> {
    let Evidence { record, peers, .. } = evidence;
    let hosts = peers.iter().filter(|(_, peer)| peer.report.server != ServerState::Unknown);
    let copies = hosts.filter_map(|(node, peer)| {
        // A learner has a log before it has received any data.
        let data = peer.report.data.filter(|data| !data.is_unreadable && data.index != Some(0))?;
        let is_voter = record.members.iter().any(|it| it.votes && evidence.host_of(it) == Some(peer));
        let generation = peer.report.generation(record)?;
        Some((Source { node: *node, backup: None, generation, index: data.index }, data.log_end, is_voter))
    });
    let (best, best_end, is_voter) = copies.clone().max_by_key(|(it, end, is_voter)| {
        (it.index.is_some() || *is_voter, it.generation, it.index, *end, *is_voter)
    })?;
    // A longer log from the same leader contains this one. A log from another leader may lack committed entries.
    let longer = copies.filter(|(it, end, _)| {
        it.generation == best.generation
            && end.zip(best_end).is_some_and(|(end, best)| end.term == best.term && end > best)
    });
    Some(match longer.max_by_key(|(_, end, _)| *end) {
        Some((longest, _, is_voter)) => (Source { index: best.index, ..longest }, is_voter),
        None => (best, is_voter),
    })
}
