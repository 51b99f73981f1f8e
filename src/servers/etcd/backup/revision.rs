//! Advances the revision of restored data, where the restore tool cannot: before 3.4.27 and 3.5.10.
//!
//! A watch from a revision that the cluster has not reached would silently miss every event until then. etcd never starts
//! below its last finished compaction, so changing that number both advances the revision and ends the older watches.

use std::{io, path::Path};

use crate::etcd::data::{
    database,
    log_tail::{REQUEST_HEADER, message},
    wal::field,
};

/// The field of `InternalRaftRequest` for compactions.
const COMPACTION_REQUEST: u32 = 7;
/// The revision of an empty database.
const FIRST_REVISION: u64 = 1;
const META: &[u8] = b"meta";
const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";

/// Returns the request, if any, that etcd must apply to the database at `path` before [`advance`].
pub(crate) fn preparation(path: &Path) -> io::Result<Option<Vec<u8>>> {
    // Any compaction creates the number to change. A full database gets a complete one, because etcd refuses another
    // until the next write.
    let revision = if database::alarms(path)?.is_empty() {
        FIRST_REVISION
    } else {
        current(path)?
    };
    if stored(path, FINISHED_COMPACTION)? >= Some(revision) {
        return Ok(None);
    }

    let header = message(&[1], &[(2, &b"root".to_vec())]);
    let compaction = message(&[revision], &[]);
    Ok(Some(message(
        &[],
        &[(COMPACTION_REQUEST, &compaction), (REQUEST_HEADER, &header)],
    )))
}

pub(crate) fn is_compaction(request: &[u8]) -> bool {
    field(request, COMPACTION_REQUEST.into()).is_some()
}

/// Returns true unless etcd is still compacting the database, which it does after it has applied the request.
pub(crate) fn is_compacted(path: &Path) -> io::Result<bool> {
    // Reading this first makes a compaction that begins in between count as unfinished.
    let finished = stored(path, FINISHED_COMPACTION)?;
    Ok(finished >= stored(path, SCHEDULED_COMPACTION)?)
}

/// Adds `amount` to the revision. A database that could not be prepared stays as it is, because it is still worth restoring.
pub(crate) fn advance(path: &Path, amount: u64) -> io::Result<()> {
    let Some(compacted) = stored(path, FINISHED_COMPACTION)? else {
        return Ok(());
    };

    let revision = current(path)? + amount;
    database::overwrite(
        path,
        META,
        FINISHED_COMPACTION,
        &compacted.to_be_bytes(),
        &revision.to_be_bytes(),
    )
}

fn current(path: &Path) -> io::Result<u64> {
    let last_change = database::last_key(path, b"key")?.and_then(|key| decode(&key));
    let compacted = stored(path, FINISHED_COMPACTION)?;
    Ok(last_change.max(compacted).unwrap_or(FIRST_REVISION))
}

fn stored(path: &Path, key: &[u8]) -> io::Result<Option<u64>> {
    Ok(database::get(path, META, key)?.and_then(|value| decode(&value)))
}

/// Reads a stored revision, without the position within its transaction that follows.
fn decode(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().copied().map(u64::from_be_bytes)
}
