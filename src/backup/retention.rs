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

/// Returns the backups of `cluster_id` to delete, given all backups in the order of their numbers. A final backup is
/// one that was taken from a stopping server, and a requested one was asked for by an operator.
///
/// The rule counts the hours and days that have a backup, and never reads the current time. A clock jump or an outage
/// of any length therefore uses up one hour and one day.
pub(super) fn expired(
    backups: &[Backup],
    cluster_id: ClusterId,
    retention: Duration,
) -> Vec<&Backup> {
    let retention_ms = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);

    // A backup whose manifest this version cannot read is never deleted, because it may be a good backup of a later
    // version.
    let newest_first = backups
        .iter()
        .rev()
        .filter(|backup| backup.origin.cluster_id == cluster_id && backup.has_manifest());
    let (corrupt, good): (Vec<&Backup>, Vec<&Backup>) =
        newest_first.partition(|backup| backup.is_corrupt);
    let (unscheduled, scheduled): (Vec<&Backup>, Vec<&Backup>) = good
        .iter()
        .partition(|backup| backup.origin.is_requested || backup.origin.is_final);

    // The newest scheduled backups stay even if many others have followed them.
    let mut kept: Vec<&Backup> = Vec::new();
    kept.extend(good.iter().take(KEEP_NEWEST));
    kept.extend(scheduled.iter().take(KEEP_NEWEST));

    // Older scheduled backups are thinned out to one an hour for a day, and then to one a day.
    kept.extend(newest_per_period(
        &scheduled,
        HOUR_MS,
        retention_ms.min(DAY_MS),
    ));
    kept.extend(newest_per_period(&scheduled, DAY_MS, retention_ms));

    // Requested and final backups are not thinned out. They stay for the whole retention period, unless there are too
    // many final ones.
    for backup in &unscheduled {
        if !is_outlived(backup, &good, retention_ms) && !is_surplus(backup, &unscheduled) {
            kept.push(backup);
        }
    }

    // A corrupt backup may be partly readable, so it stays until `KEEP_NEWEST` good ones, or as many corrupt ones, have
    // followed it.
    let first_recent = good.get(KEEP_NEWEST - 1).map_or(0, |backup| backup.number);
    for backup in corrupt.iter().take(KEEP_NEWEST) {
        if backup.number >= first_recent {
            kept.push(backup);
        }
    }

    let kept_ids: BTreeSet<_> = kept.into_iter().map(|backup| &backup.id).collect();
    good.into_iter()
        .chain(corrupt)
        .filter(|backup| !kept_ids.contains(&backup.id))
        .collect()
}

/// Returns the newest backup of each period that has one: of the latest such period, and of as many more as fit into
/// `span_ms`.
fn newest_per_period<'a>(
    newest_first: &[&'a Backup],
    period_ms: u64,
    span_ms: u64,
) -> Vec<&'a Backup> {
    let max_periods = span_ms / period_ms + 1;
    let mut periods = BTreeSet::new();
    let mut chosen = Vec::new();
    for backup in newest_first {
        if periods.len() as u64 == max_periods {
            break;
        }
        let is_new_period = periods.insert(backup.origin.unix_ms / period_ms);
        if is_new_period {
            chosen.push(*backup);
        }
    }
    chosen
}

/// Returns true if the cluster has run for the whole retention period since `backup`. The time is measured by counting
/// the other days, or hours for a retention of up to a day, in which a later backup among `good` was taken from a
/// running server. `backup` itself may be final.
fn is_outlived(backup: &Backup, good: &[&Backup], retention_ms: u64) -> bool {
    let period_ms = if retention_ms > DAY_MS {
        DAY_MS
    } else {
        HOUR_MS
    };

    let mut later_periods: BTreeSet<_> = good
        .iter()
        .filter(|other| other.number > backup.number && !other.origin.is_final)
        .map(|later| later.origin.unix_ms / period_ms)
        .collect();
    later_periods.remove(&(backup.origin.unix_ms / period_ms));

    // Two more periods than the retention are required: the last one has only begun, and a clock jump may have added
    // another.
    later_periods.len() as u64 >= retention_ms / period_ms + 2
}

/// Returns true if `backup` was not requested by an operator, and `others` has at least [`KEEP_NEWEST`] later final
/// backups whose data is at least as advanced. This limits the final backups of a server that restarts again and again.
fn is_surplus(backup: &Backup, others: &[&Backup]) -> bool {
    if backup.origin.is_requested {
        return false;
    }

    let displacing = others.iter().filter(|other| {
        other.origin.is_final
            && other.number > backup.number
            && is_at_least(other.origin.index, backup.origin.index)
            && is_at_least(other.origin.log_end, backup.origin.log_end)
    });
    displacing.count() >= KEEP_NEWEST
}

/// Compares two positions in a log. An unknown position is behind every known one.
fn is_at_least<T: PartialOrd>(position: Option<T>, other: Option<T>) -> bool {
    match (position, other) {
        (Some(position), Some(other)) => position >= other,
        (None, Some(_)) => false,
        (_, None) => true,
    }
}

/// Returns the objects that belong to no backup and to no upload that is still of use when `next` begins.
pub(super) fn leftovers<'a>(
    all: &'a BTreeMap<BackupKey, BackupObjects>,
    next: &BackupOrigin,
) -> Vec<(&'a BackupKey, Kind)> {
    // A final backup cleans up nothing. Stopping hosts upload at the same time, and the slowest may have the most
    // advanced data.
    if next.is_final {
        return Vec::new();
    }

    let is_complete = |objects: &BackupObjects| objects.contains_key(&Kind::Manifest);
    let latest_complete = all
        .iter()
        .rfind(|(key, objects)| key.cluster_id == next.cluster_id && is_complete(objects))
        .map(|(key, _)| key.number);

    let mut found = Vec::new();
    for (key, objects) in all {
        // An upload is of no more use once a later one of its cluster is complete.
        let is_overtaken = key.cluster_id == next.cluster_id
            && latest_complete.is_some_and(|latest| latest > key.number);

        for (kind, entry) in objects {
            // A partial object is also a leftover after an hour without a change. Any other object is one only if its
            // backup was overtaken before it got a manifest.
            let is_leftover = if matches!(kind, Kind::Partial(_)) {
                let is_abandoned = next.unix_ms.saturating_sub(entry.modified_unix_ms) > HOUR_MS;
                is_overtaken || is_abandoned
            } else {
                is_overtaken && !is_complete(objects)
            };
            if is_leftover {
                found.push((key, *kind));
            }
        }
    }
    found
}
