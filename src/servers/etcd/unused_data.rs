//! Recognises the data of a standalone etcd that no client has changed, such as the one that Debian's package starts.

use std::{fs::File, io::BufReader, path::Path};

use super::{
    database,
    log_tail::{REQUEST_HEADER, SKIPPED_REQUESTS},
    wal::{ENTRY, field, files, number, read_next_record},
};

/// The field of `InternalRaftRequest` for alarms, which health checks list through the log.
const ALARM_REQUEST: u64 = 10;

/// Returns true only if the log reaches back to the creation of a single member, and neither it nor the database holds
/// anything from a client. Unreadable data counts as used.
pub(crate) fn is_unused(dir: &Path) -> bool {
    let logs = files(&dir.join("member/wal")).unwrap_or_default();
    let [log] = logs.as_slice() else { return false };
    let Ok(mut log) = File::open(log).map(BufReader::new) else {
        return false;
    };
    let (mut index, mut buffer) = (0, Vec::new());
    while let Some((kind, entry)) = read_next_record(&mut log, &mut buffer) {
        if kind != ENTRY {
            continue;
        }
        index += 1;
        // The first entry adds the member itself.
        if number(entry, 3) != Some(index) || (index > 1 && !is_housekeeping(entry)) {
            return false;
        }
    }
    // A restored snapshot has keys that are not in its log.
    let is_empty =
        |bucket: &str| database::is_empty(&dir.join("member/snap/db"), bucket.as_bytes());
    index > 0
        && ["key", "lease", "authUsers", "authRoles"]
            .into_iter()
            .all(|it| is_empty(it).unwrap_or(false))
}

fn is_housekeeping(entry: &[u8]) -> bool {
    let request = field(entry, 4).unwrap_or_default();
    if number(entry, 1).unwrap_or_default() != 0 {
        return false;
    }
    if field(request, REQUEST_HEADER.into()).is_some() {
        return SKIPPED_REQUESTS
            .into_iter()
            .chain([ALARM_REQUEST])
            .any(|tag| field(request, tag).is_some());
    }
    // A v2 request has a method and a path. etcd keeps its own records below /0, and the clients' below /1.
    request.is_empty()
        || field(request, 2) == Some(b"QGET")
        || field(request, 3).is_some_and(|path| path.starts_with(b"/0/"))
}
