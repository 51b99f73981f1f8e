//! Decides which backups, and which remains of interrupted uploads, to delete.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chronik_core::bootstrap::ClusterId;

use super::{
    layout::{BackupKey, BackupObjects, Kind},
    manifest::Backup,
};

/// An hour of backups at the default interval.
const KEEP_NEWEST: usize = 12;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Returns the backups to delete, given all of them in the order of their numbers.
///
/// The rule counts the hours and days that have a backup, and never reads the current time. A clock jump or an outage
/// of any length therefore uses up one hour and one day.
pub(super) fn expired(backups: &[Backup], cluster_id: ClusterId, retention: Duration) -> Vec<&Backup> {
    let retention_ms = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
    // A manifest that this version cannot read may belong to a good backup of a later version.
    let own = backups.iter().rev().filter(|it| it.origin.cluster_id == cluster_id && it.has_manifest());
    let (corrupt, good): (Vec<_>, Vec<_>) = own.partition(|it| it.is_corrupt);
    let mut kept: BTreeSet<_> = good.iter().take(KEEP_NEWEST).map(|it| &it.id).collect();
    for (period_ms, span_ms) in [(HOUR_MS, retention_ms.min(DAY_MS)), (DAY_MS, retention_ms)] {
        let mut periods = BTreeSet::new();
        let newest_of_each = good.iter().filter(|it| periods.insert(it.origin.unix_ms / period_ms));
        kept.extend(newest_of_each.zip(0..=span_ms / period_ms).map(|(it, _)| &it.id));
    }
    // A corrupt backup may be partly readable, so it stays until enough others have followed it.
    let first_recent = good.get(KEEP_NEWEST - 1).map_or(0, |it| it.number);
    kept.extend(corrupt.iter().take(KEEP_NEWEST).filter(|it| it.number >= first_recent).map(|it| &it.id));
    good.into_iter().chain(corrupt).filter(|it| !kept.contains(&it.id)).collect()
}

/// Returns the objects that belong to no backup and to no upload that is still of use.
pub(super) fn leftovers(
    all: &BTreeMap<BackupKey, BackupObjects>,
    cluster_id: ClusterId,
    now_unix_ms: u64,
) -> Vec<(&BackupKey, Kind)> {
    let is_complete = |objects: &BackupObjects| objects.contains_key(&Kind::Manifest);
    let latest = all.iter().rfind(|(key, objects)| key.cluster_id == cluster_id && is_complete(objects));
    let mut found = Vec::new();
    for (key, objects) in all {
        let is_overtaken =
            key.cluster_id == cluster_id && latest.is_some_and(|(it, _)| it.number > key.number);
        for (kind, entry) in objects {
            let is_leftover = if *kind == Kind::Partial {
                is_overtaken || now_unix_ms.saturating_sub(entry.modified_unix_ms) > HOUR_MS
            } else {
                is_overtaken && !is_complete(objects)
            };
            found.extend(is_leftover.then_some((key, *kind)));
        }
    }
    found
}
