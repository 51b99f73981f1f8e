//! Decides which backups, and which remains of interrupted uploads, to delete.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chronik_core::bootstrap::ClusterId;

use super::{
    layout::{BackupKey, BackupObjects, Kind},
    manifest::{Backup, BackupOrigin},
};

/// An hour of backups at the default interval.
const KEEP_NEWEST: usize = 12;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Returns the backups to delete, given all of them in the order of their numbers.
///
/// The rule counts the hours and days that have a backup, and never reads the current time. A clock jump or an outage
/// of any length therefore uses up one hour and one day.
pub(super) fn expired(
    backups: &[Backup],
    cluster_id: ClusterId,
    retention: Duration,
) -> Vec<&Backup> {
    let retention_ms = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
    // A manifest that this version cannot read may belong to a good backup of a later version.
    let own = backups
        .iter()
        .rev()
        .filter(|it| it.origin.cluster_id == cluster_id && it.has_manifest());
    let (corrupt, good): (Vec<_>, Vec<_>) = own.partition(|it| it.is_corrupt);
    let (extra, scheduled): (Vec<&Backup>, Vec<_>) = good
        .iter()
        .partition(|it| it.origin.is_requested || it.origin.is_final);
    let newest = good
        .iter()
        .take(KEEP_NEWEST)
        .chain(scheduled.iter().take(KEEP_NEWEST));
    let current = extra
        .iter()
        .filter(|it| !is_outlived(it, &good, retention_ms) && !is_surplus(it, &extra));
    let mut kept: BTreeSet<_> = newest.chain(current).map(|it| &it.id).collect();
    for (period_ms, span_ms) in [(HOUR_MS, retention_ms.min(DAY_MS)), (DAY_MS, retention_ms)] {
        let mut periods = BTreeSet::new();
        let newest_of_each = scheduled
            .iter()
            .filter(|it| periods.insert(it.origin.unix_ms / period_ms));
        kept.extend(
            newest_of_each
                .zip(0..=span_ms / period_ms)
                .map(|(it, _)| &it.id),
        );
    }
    // A corrupt backup may be partly readable, so it stays until enough others have followed it.
    let first_recent = good.get(KEEP_NEWEST - 1).map_or(0, |it| it.number);
    kept.extend(
        corrupt
            .iter()
            .take(KEEP_NEWEST)
            .filter(|it| it.number >= first_recent)
            .map(|it| &it.id),
    );
    good.into_iter()
        .chain(corrupt)
        .filter(|it| !kept.contains(&it.id))
        .collect()
}

/// Returns true if the cluster has run for the whole retention period since `backup`.
fn is_outlived(backup: &Backup, good: &[&Backup], retention_ms: u64) -> bool {
    let period_ms = if retention_ms > DAY_MS {
        DAY_MS
    } else {
        HOUR_MS
    };
    let later = good
        .iter()
        .filter(|it| it.number > backup.number && !it.origin.is_final);
    let mut periods: BTreeSet<_> = later.map(|it| it.origin.unix_ms / period_ms).collect();
    periods.remove(&(backup.origin.unix_ms / period_ms));
    // The last period has only begun, and a clock jump may have added another.
    periods.len() as u64 >= retention_ms / period_ms + 2
}

/// Limits the final backups of a server that restarts again and again. Only those that are as advanced displace one.
fn is_surplus(backup: &Backup, others: &[&Backup]) -> bool {
    let BackupOrigin {
        index,
        log_end,
        is_requested,
        ..
    } = backup.origin;
    let later = others
        .iter()
        .filter(|it| it.origin.is_final && it.number > backup.number);
    let as_advanced = later.filter(|it| it.origin.index >= index && it.origin.log_end >= log_end);
    !is_requested && as_advanced.count() >= KEEP_NEWEST
}

/// Returns the objects that belong to no backup and to no upload that is still of use when `next` begins.
pub(super) fn leftovers<'a>(
    all: &'a BTreeMap<BackupKey, BackupObjects>,
    next: &BackupOrigin,
) -> Vec<(&'a BackupKey, Kind)> {
    // Stopping hosts upload at the same time, and the slowest may have the most advanced data.
    if next.is_final {
        return Vec::new();
    }
    let (cluster_id, now_unix_ms) = (next.cluster_id, next.unix_ms);
    let is_complete = |objects: &BackupObjects| objects.contains_key(&Kind::Manifest);
    let latest = all
        .iter()
        .rfind(|(key, objects)| key.cluster_id == cluster_id && is_complete(objects));
    let mut found = Vec::new();
    for (key, objects) in all {
        let is_overtaken =
            key.cluster_id == cluster_id && latest.is_some_and(|(it, _)| it.number > key.number);
        for (kind, entry) in objects {
            let is_leftover = if matches!(kind, Kind::Partial(_)) {
                is_overtaken || now_unix_ms.saturating_sub(entry.modified_unix_ms) > HOUR_MS
            } else {
                is_overtaken && !is_complete(objects)
            };
            found.extend(is_leftover.then_some((key, *kind)));
        }
    }
    found
}
