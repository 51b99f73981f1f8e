//! Recognises the data of a standalone etcd that no client has changed, such as the one that Debian's package starts.

use std::{fs::File, io::BufReader, path::Path};

use crate::etcd::data::{
    database,
    log_tail::{ALARM_REQUEST, NORMAL_ENTRY, REQUEST_HEADER, SKIPPED_REQUESTS},
    wal::{ENTRY, ENTRY_DATA, ENTRY_INDEX, ENTRY_TYPE, field, files, number, read_next_record},
};

/// Returns true only if the log reaches back to the creation of a single member, and neither it nor the database holds
/// anything from a client. Data that cannot be opened counts as used, and so does a log of several files. The log is
/// read up to its first record that does not parse.
pub fn is_unused(dir: &Path) -> bool {
    let logs = files(&dir.join("member/wal")).unwrap_or_default();
    let [log] = logs.as_slice() else { return false };
    let Ok(mut log) = File::open(log).map(BufReader::new) else {
        return false;
    };

    let mut index = 0;
    let mut buffer = Vec::new();
    while let Some((kind, entry)) = read_next_record(&mut log, &mut buffer) {
        if kind != ENTRY {
            continue;
        }

        index += 1;
        if number(entry, ENTRY_INDEX) != Some(index) {
            return false;
        }
        // The first entry adds the member itself.
        if index > 1 && !is_housekeeping(entry) {
            return false;
        }
    }
    if index == 0 {
        return false;
    }

    // A restored snapshot has keys that are not in its log.
    let path = dir.join("member/snap/db");
    ["key", "lease", "authUsers", "authRoles"]
        .into_iter()
        .all(|bucket| database::is_empty(&path, bucket.as_bytes()).unwrap_or(false))
}

/// Returns true if a log entry changes neither the members nor a client's data.
fn is_housekeeping(entry: &[u8]) -> bool {
    if number(entry, ENTRY_TYPE).unwrap_or_default() != NORMAL_ENTRY {
        return false;
    }
    let request = field(entry, ENTRY_DATA).unwrap_or_default();

    let is_v3_request = field(request, REQUEST_HEADER.into()).is_some();
    if is_v3_request {
        // Health checks list the alarms through the log. The skipped requests read the auth status, or record the
        // cluster's version, a member's name or a downgrade.
        let is_about_alarms = field(request, ALARM_REQUEST.into()).is_some();
        let is_skipped = SKIPPED_REQUESTS
            .into_iter()
            .any(|tag| field(request, tag).is_some());
        return is_about_alarms || is_skipped;
    }

    // A v2 request has a method and a path. etcd keeps its own records below /0, and the clients' below /1.
    let is_read = field(request, 2) == Some(b"QGET");
    let is_internal = field(request, 3).is_some_and(|path| path.starts_with(b"/0/"));
    request.is_empty() || is_read || is_internal
}
