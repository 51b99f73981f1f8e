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
    let restorer = hosts.clone().min_by_key(|(_, it)| (it.report.error.is_some(), it.report.data.is_some()));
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
    let local = hosts.filter_map(|(node, peer)| {
        // A learner has a log before it has received any data.
        let index = peer.report.data.filter(|data| !data.is_unreadable && data.index != Some(0))?.index;
        let is_voter = record.members.iter().any(|it| it.votes && evidence.host_of(it) == Some(peer));
        Some((
            Source { node: *node, backup: None, generation: peer.report.generation(record)?, index },
            is_voter,
        ))
    });
    match (
        local.max_by_key(|(it, is_voter)| {
            (it.index.is_some() || *is_voter, it.generation, it.index, *is_voter)
        }),
        stored,
    ) {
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
