//! Reads the member and cluster ids, the peer URLs and the last entry index from etcd's write-ahead log (WAL).
//!
//! Each WAL file begins with a checksum record and a metadata record that holds the two ids. A record
//! (`server/storage/wal`) is an eight-byte little-endian length, whose top byte encodes the padding, followed by a
//! protobuf message with a type, a checksum and data.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
};

use serde::Deserialize;
use serde_json::Value;

use crate::driver::{DataError, ServerDataDirs};

/// The record types that begin every file of etcd's write-ahead log (WAL).
const CHECKSUM: u64 = 4;
pub(crate) const METADATA: u64 = 1;
/// The record types that carry a Raft index: a log entry, and a snapshot that replaces all earlier entries.
pub(crate) const ENTRY: u64 = 2;
pub(crate) const SNAPSHOT: u64 = 5;
/// Number of bytes read from the start of a WAL file to find the ids. The first two records take about a hundred.
const HEADER_READ_BYTES: u64 = 4_096;

/// The Raft entry type of a configuration change, `raftpb.EntryConfChange`.
const CONF_CHANGE: u64 = 1;

/// The protobuf field numbers of a record.
const RECORD_TYPE: u64 = 1;
pub(crate) const RECORD_CHECKSUM: u64 = 2;
pub(crate) const RECORD_DATA: u64 = 3;
/// The field numbers of a log entry, `raftpb.Entry`.
pub(crate) const ENTRY_TYPE: u64 = 1;
pub(crate) const ENTRY_TERM: u64 = 2;
pub(crate) const ENTRY_INDEX: u64 = 3;
pub(crate) const ENTRY_DATA: u64 = 4;
/// The field numbers of a snapshot record, `walpb.Snapshot`.
pub(crate) const SNAPSHOT_INDEX: u64 = 1;
pub(crate) const SNAPSHOT_TERM: u64 = 2;

#[derive(Deserialize)]
struct Member {
    #[serde(rename = "peerURLs")]
    urls: Vec<String>,
}

/// The member id and cluster id recorded in etcd's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ids {
    pub(crate) member: u64,
    pub(crate) cluster: u64,
}

/// Reads the ids from the WAL in `dir`. Returns `None` if there is no WAL, which etcd treats as having no data.
pub(crate) fn identity(dir: &Path) -> Result<Option<Ids>, DataError> {
    let Some(first) = files(dir)?.into_iter().min() else {
        return Ok(None);
    };

    let mut bytes = Vec::new();
    let file = File::open(&first).map_err(DataError::at(&first))?;
    file.take(HEADER_READ_BYTES)
        .read_to_end(&mut bytes)
        .map_err(DataError::at(&first))?;

    match ids(&bytes) {
        Some(ids) => Ok(Some(ids)),
        None => Err(DataError {
            path: first,
            problem: "it does not start with a valid etcd WAL header".to_owned(),
        }),
    }
}

/// Returns the index of the last entry in the WAL in `dir`; `None` if there is no WAL.
pub(crate) fn last_entry(dir: &Path) -> Result<Option<u64>, DataError> {
    let Some(last) = files(dir)?.into_iter().max() else {
        return Ok(None);
    };
    let file = File::open(&last).map_err(DataError::at(&last))?;

    // For a newly created file, the name is the only source of an index.
    let index_before = first_index(&last).unwrap_or_default().saturating_sub(1);
    Ok(Some(last_index(BufReader::new(file), index_before)))
}

/// Returns the index at which a WAL file begins, according to its name.
pub(crate) fn first_index(file: &Path) -> Option<u64> {
    u64::from_str_radix(file.file_stem()?.to_str()?.split_once('-')?.1, 16).ok()
}

impl ServerDataDirs {
    /// Returns the etcd member's id and peer URLs; `None` if the data does not record them.
    ///
    /// Like etcd at startup, this takes the members from the newest snapshot and replays the configuration changes in
    /// the log.
    ///
    /// # Errors
    /// The log cannot be read.
    pub(crate) fn etcd_peer_urls(&self) -> Result<Option<(u64, Vec<String>)>, DataError> {
        let dir = self
            .log_dir
            .clone()
            .unwrap_or_else(|| self.dir.join("member/wal"));
        let Some(id) = identity(&dir)?.map(|ids| ids.member) else {
            return Ok(None);
        };
        Ok(self.etcd_peer_urls_of(id)?.map(|urls| (id, urls)))
    }

    /// Like [`Self::etcd_peer_urls`], for any member that this cluster has had since the newest snapshot. The last
    /// logged change that carries its URLs wins, even if it is not committed, and a removal is ignored.
    pub(crate) fn etcd_peer_urls_of(&self, id: u64) -> Result<Option<Vec<String>>, DataError> {
        let dir = self
            .log_dir
            .clone()
            .unwrap_or_else(|| self.dir.join("member/wal"));
        let (snapshot_index, mut member) =
            member_from_snapshot(&self.dir.join("member/snap"), id).unzip();

        let mut paths = files(&dir)?;
        paths.sort();
        let mut buffer = Vec::new();
        for path in paths {
            let mut log = BufReader::new(File::open(&path).map_err(DataError::at(&path))?);
            while let Some((kind, entry)) = read_next_record(&mut log, &mut buffer) {
                if kind != ENTRY || number(entry, ENTRY_TYPE) != Some(CONF_CHANGE) {
                    continue;
                }
                let Some(index) = number(entry, ENTRY_INDEX) else {
                    continue;
                };

                let is_after_snapshot = snapshot_index.is_none_or(|snapshot| index > snapshot);
                if is_after_snapshot && let Some(changed) = member_from_entry(entry, id) {
                    member = Some(changed);
                }
            }
        }
        Ok(member.map(|member| member.urls))
    }
}

/// Extracts member `id` from the context of a `raftpb.ConfChange` entry. Promotions and removals carry no URLs.
fn member_from_entry(entry: &[u8], id: u64) -> Option<Member> {
    let change = field(entry, ENTRY_DATA)?;
    let changed_id = number(change, 3)?;
    if changed_id != id {
        return None;
    }

    let context = field(change, 4)?;
    serde_json::from_slice(context).ok()
}

/// Returns the index of the newest snapshot, and member `id` as recorded in it. The snapshot's payload is the v2 store
/// as JSON. Returns `None` if there is no snapshot, or the newest is unreadable or lacks that member.
fn member_from_snapshot(dir: &Path, id: u64) -> Option<(u64, Member)> {
    let newest = fs::read_dir(dir)
        .ok()?
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "snap")
        })
        .max()?;
    let file = fs::read(newest).ok()?;

    // The file wraps a `raftpb.Snapshot`.
    let snapshot = field(&file, 2)?;
    let payload = field(snapshot, 1)?;
    let metadata = field(snapshot, 2)?;
    let index = number(metadata, 2)?;

    let store: Value = serde_json::from_slice(payload).ok()?;
    let key =
        format!("/Root/Children/0/Children/members/Children/{id:x}/Children/raftAttributes/Value");
    let member = serde_json::from_str(store.pointer(&key)?.as_str()?).ok()?;
    Some((index, member))
}

/// Returns the contents of a length-delimited field of a protobuf message.
pub(crate) fn field(message: &[u8], wanted: u64) -> Option<&[u8]> {
    fields(message).find_map(|field| match field {
        Field::Bytes(number, bytes) if number == wanted => Some(bytes),
        Field::Number(..) | Field::Bytes(..) => None,
    })
}

/// Returns the last Raft index in a WAL file, ignoring a truncated final record. `before` is the last index before this
/// file.
fn last_index(mut log: impl Read, before: u64) -> u64 {
    let mut last = before;
    let mut bytes = Vec::new();

    // The rest of the file is preallocated with zeros, which do not parse as a record.
    while let Some((kind, data)) = read_next_record(&mut log, &mut bytes) {
        match kind {
            // The index can go backwards, because an uncommitted entry may have been overwritten.
            ENTRY => last = number(data, ENTRY_INDEX).unwrap_or(last),
            SNAPSHOT => last = last.max(number(data, SNAPSHOT_INDEX).unwrap_or_default()),
            _ => {}
        }
    }
    last
}

/// Reads the next record into `bytes`, and returns its type and its data.
pub(crate) fn read_next_record<'a>(
    log: &mut impl Read,
    bytes: &'a mut Vec<u8>,
) -> Option<(u64, &'a [u8])> {
    let mut head = [0; 8];
    log.read_exact(&mut head).ok()?;
    bytes.clear();
    bytes.extend(head);

    let (length, padding) = lengths(head)?;
    let padded_length = u64::try_from(length.checked_add(padding)?).ok()?;
    log.take(padded_length).read_to_end(bytes).ok()?;
    record(&mut bytes.as_slice())
}

/// Lists the WAL files in `dir`. Sorting them by name puts them in log order.
pub(crate) fn files(dir: &Path) -> Result<Vec<PathBuf>, DataError> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(DataError::at(dir)(error)),
    };

    let mut files = Vec::new();
    for entry in entries {
        let path = entry.map_err(DataError::at(dir))?.path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            files.push(path);
        }
    }
    Ok(files)
}

/// Parses the member and cluster ids from the start of a WAL file.
fn ids(mut bytes: &[u8]) -> Option<Ids> {
    let (first_kind, _) = record(&mut bytes)?;
    let (second_kind, metadata) = record(&mut bytes)?;
    if first_kind != CHECKSUM || second_kind != METADATA {
        return None;
    }

    let member = number(metadata, 1)?;
    let cluster = number(metadata, 2)?;
    if member == 0 || cluster == 0 {
        return None;
    }
    Some(Ids { member, cluster })
}

/// Consumes the next record from `bytes`, and returns its type and its data, which may be empty.
fn record<'a>(bytes: &mut &'a [u8]) -> Option<(u64, &'a [u8])> {
    let (head, rest) = bytes.split_first_chunk::<8>()?;
    let (length, padding) = lengths(*head)?;
    let message = rest.get(..length)?;
    *bytes = rest.get(length.checked_add(padding)?..)?;

    let kind = number(message, RECORD_TYPE)?;
    let data = field(message, RECORD_DATA).unwrap_or_default();
    Some((kind, data))
}

/// Decodes a record header into the lengths of the message and of the padding after it.
pub(crate) fn lengths(head: [u8; 8]) -> Option<(usize, usize)> {
    let low_56_bits = u64::from_le_bytes(head) & ((1 << 56) - 1);
    let length = usize::try_from(low_56_bits).ok()?;

    let [.., top_byte] = head;
    let is_padded = top_byte & 0x80 != 0;
    let padding = if is_padded { top_byte & 7 } else { 0 };
    Some((length, usize::from(padding)))
}

/// Returns the value of a varint field of a protobuf message.
pub(crate) fn number(message: &[u8], wanted: u64) -> Option<u64> {
    fields(message).find_map(|field| match field {
        Field::Number(number, value) if number == wanted => Some(value),
        Field::Number(..) | Field::Bytes(..) => None,
    })
}

/// A field of a protobuf message: its field number and its value.
enum Field<'a> {
    Number(u64, u64),
    Bytes(u64, &'a [u8]),
}

/// Iterates over the fields of a protobuf message. It stops at the first field that is malformed, or is neither a
/// varint nor length-delimited.
fn fields(mut message: &[u8]) -> impl Iterator<Item = Field<'_>> {
    const VARINT: u64 = 0;
    const LENGTH_DELIMITED: u64 = 2;

    std::iter::from_fn(move || {
        let tag = varint(&mut message)?;
        let number = tag >> 3;
        let wire_type = tag & 7;
        match wire_type {
            VARINT => Some(Field::Number(number, varint(&mut message)?)),
            LENGTH_DELIMITED => {
                let length = usize::try_from(varint(&mut message)?).ok()?;
                let (bytes, rest) = message.split_at_checked(length)?;
                message = rest;
                Some(Field::Bytes(number, bytes))
            }
            _ => None,
        }
    })
}

/// Consumes a protobuf varint from `bytes`.
fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The start of a WAL file written by etcd 3.4.23.
    const CAPTURED_WAL: [u8; 56] = [
        0x04, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x84, 0x08, 0x04, 0x10, 0x00, 0x00, 0x00, 0x00,
        0x00, 0x20, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x08, 0x01, 0x10, 0x9f, 0xb4, 0xe5,
        0xfc, 0x05, 0x1a, 0x16, 0x08, 0xa8, 0x91, 0xaa, 0x8a, 0xa7, 0xe0, 0xd1, 0xd2, 0xda, 0x01,
        0x10, 0x96, 0xfa, 0xcb, 0x90, 0xf5, 0xf2, 0xb4, 0xf8, 0xff, 0x01,
    ];

    #[test]
    fn reads_ids_from_captured_wal() {
        let expected = Ids {
            member: 15_755_076_947_241_765_032,
            cluster: 18_442_473_120_952_679_702,
        };
        assert_eq!(ids(&CAPTURED_WAL), Some(expected));
        for length in 0..CAPTURED_WAL.len() {
            assert_eq!(
                ids(&CAPTURED_WAL[..length]),
                None,
                "cut after {length} bytes"
            );
        }
    }

    /// Builds a WAL record of type `kind` whose data has `number` in field `at`, aligned as etcd does.
    fn build_record(kind: u8, at: u8, number: u8) -> Vec<u8> {
        let message = [0x08, kind, 0x10, 0x00, 0x1a, 0x02, at << 3, number];
        [&[8, 0, 0, 0, 0, 0, 0, 0], &message[..]].concat()
    }

    #[test]
    fn last_index_comes_from_latest_complete_record() {
        let (entry, snapshot) = (
            |number| build_record(2, 3, number),
            |number| build_record(5, 1, number),
        );
        let last = |records: &[Vec<u8>]| last_index(records.concat().as_slice(), 4);
        assert_eq!(
            last(&[CAPTURED_WAL.to_vec()]),
            4,
            "the file has no entries yet"
        );
        assert_eq!(
            last(&[CAPTURED_WAL.to_vec(), entry(5), entry(6), vec![0; 4_096]]),
            6
        );
        assert_eq!(
            last(&[entry(5), entry(6), entry(7), entry(6)]),
            6,
            "a new leader overwrote two entries"
        );
        assert_eq!(last(&[entry(5), entry(9), snapshot(7)]), 9);
        assert_eq!(
            last(&[entry(5), snapshot(90)]),
            90,
            "a snapshot replaced the earlier entries"
        );
        let whole = [entry(5), entry(6)].concat();
        for length in entry(5).len()..whole.len() {
            assert_eq!(
                last_index(&whole[..length], 4),
                5,
                "cut after {length} bytes"
            );
        }
    }

    #[test]
    fn invalid_wal_has_no_ids() {
        for byte in [0, 0x7f, 0x80, 0xff] {
            assert_eq!(ids(&[byte; 64]), None);
        }
        for at in 0..CAPTURED_WAL.len() {
            let mut bytes = CAPTURED_WAL;
            bytes[at] ^= 0xff;
            // The result does not matter, as long as parsing terminates.
            ids(&bytes);
        }
    }
}
