//! Makes a restored member continue at a later Raft index than the old cluster has reached.
//!
//! A login token names the index at which it was issued, and etcd waits for that index before it checks the token. The
//! restore tool starts again at 1, so a client that is logged in would hang instead of logging in again.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use prost::Message;

use crate::etcd::{
    backup::restore_tools::{DATABASE, LOG},
    data::{
        database,
        log_tail::{self, crc32c},
    },
};

/// `snappb.Snapshot`.
#[derive(Message)]
struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    checksum: u32,
    #[prost(message, required, tag = "2")]
    snapshot: Snapshot,
}

/// `raftpb.Snapshot`.
#[derive(Message)]
struct Snapshot {
    #[prost(bytes = "vec", tag = "1")]
    data: Vec<u8>,
    #[prost(message, required, tag = "2")]
    metadata: Metadata,
}

/// `raftpb.SnapshotMetadata`.
#[derive(Message)]
struct Metadata {
    #[prost(bytes = "vec", tag = "1")]
    conf_state: Vec<u8>,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
}

/// Moves the data that the restore tool has just created in `dir` to `index`, as if a leader had sent it as a snapshot.
/// Data of an unknown layout stays as it is, because it is still worth restoring.
pub(crate) fn advance(dir: &Path, index: u64) -> io::Result<()> {
    let database_path = dir.join(DATABASE);
    let applied = database::applied_index(&database_path)?;
    let Some((path, mut snapshot)) = read_snapshot(dir, applied) else {
        return Ok(());
    };

    let term = snapshot.metadata.term;
    database::set_applied_index(&database_path, applied, index)?;
    log_tail::append_snapshot(&dir.join(LOG), term, index, &snapshot.metadata.conf_state)?;

    snapshot.metadata.index = index;
    let checksum = crc32c(0, &snapshot.encode_to_vec());
    // Reusing the file keeps its owner.
    fs::write(&path, SnapshotFile { checksum, snapshot }.encode_to_vec())?;
    fs::rename(path, snapshot_path(dir, term, index))
}

fn read_snapshot(dir: &Path, index: u64) -> Option<(PathBuf, Snapshot)> {
    let first_term = 1;
    let path = snapshot_path(dir, first_term, index);

    let file = SnapshotFile::decode(fs::read(&path).ok()?.as_slice()).ok()?;
    Some((path, file.snapshot))
}

fn snapshot_path(dir: &Path, term: u64, index: u64) -> PathBuf {
    dir.join(DATABASE)
        .with_file_name(format!("{term:016x}-{index:016x}.snap"))
}
