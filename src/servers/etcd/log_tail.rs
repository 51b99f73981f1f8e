//! Reads the log entries that a stopped member's database lacks, and adds entries to the log of a restored member.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::LazyLock,
};

use chronik_core::disaster_recovery::LogEnd;
use prost::encoding::{bytes, uint64};

use super::{
    messages::{DEACTIVATE, NO_SPACE},
    wal::{ENTRY, SNAPSHOT, field, files, first_index, lengths, number, read_next_record},
};
use crate::os::atomic_file;

/// The record type of Raft's term, vote and commit index.
const STATE: u64 = 3;
/// The record type that begins a file with the checksum of the previous one.
const CHECKSUM: u64 = 4;
/// The field of `InternalRaftRequest` that every v3 request has.
pub(super) const REQUEST_HEADER: u32 = 100;
/// The fields of `InternalRaftRequest` that are not replayed: `AuthStatus`, which changes nothing and crashes 3.4, and
/// those about the old cluster's version, its members' names and its downgrade.
pub(super) const SKIPPED_REQUESTS: [u64; 4] = [1013, 1300, 1301, 1302];

/// The consecutive, intact entries that follow an applied index.
#[derive(Debug, Default)]
pub(super) struct LogTail {
    applied: u64,
    applied_term: Option<u64>,
    commit: u64,
    /// Each is an encoded `raftpb.Entry`.
    entries: Vec<Vec<u8>>,
}

impl LogTail {
    pub(super) fn read(dir: &Path, applied: u64) -> io::Result<Self> {
        let mut tail = Self {
            applied,
            ..Self::default()
        };
        let mut paths = files(dir).map_err(io::Error::other)?;
        paths.sort();
        let needed = paths
            .iter()
            .rposition(|path| first_index(path).is_some_and(|first| first <= applied));
        for path in paths.iter().skip(needed.unwrap_or_default()) {
            tail.extend(BufReader::new(File::open(path)?));
        }
        Ok(tail)
    }

    /// Returns the highest index that is both present and known to be committed.
    pub(super) fn committed_index(&self) -> u64 {
        self.commit.clamp(
            self.applied,
            self.applied.saturating_add(self.entries.len() as u64),
        )
    }

    /// Returns the last entry; `None` if the log does not reach the applied index.
    pub(super) fn end(&self) -> Option<LogEnd> {
        let term = self
            .entries
            .last()
            .map_or(self.applied_term, |entry| number(entry, 2))?;
        Some(LogEnd::new(
            term,
            self.applied.saturating_add(self.entries.len() as u64),
        ))
    }

    /// Returns the clients' requests.
    ///
    /// This includes those after the commit index, as Raft would if the member were elected. etcd does not flush a
    /// change of that index alone, so they may have been applied and acknowledged.
    pub(super) fn requests(&self) -> Vec<Vec<u8>> {
        let normal = self
            .entries
            .iter()
            .filter(|entry| number(entry, 1).unwrap_or_default() == 0);
        normal
            .filter_map(|entry| field(entry, 4))
            .filter(|request| field(request, REQUEST_HEADER.into()).is_some())
            .filter(|request| {
                SKIPPED_REQUESTS
                    .iter()
                    .all(|tag| field(request, *tag).is_none())
            })
            .map(<[u8]>::to_vec)
            .collect()
    }

    fn extend(&mut self, log: impl Read) {
        scan(log, |kind, data, is_intact| {
            self.add(kind, data, is_intact);
            true
        });
    }

    fn add(&mut self, kind: u64, data: &[u8], is_intact: &dyn Fn() -> bool) {
        match kind {
            ENTRY => {
                let Some(index) = number(data, 3) else { return };
                if index == self.applied && is_intact() {
                    self.applied_term = number(data, 2);
                }
                let position = index.saturating_sub(self.applied);
                let is_relevant = position > 0 || !self.entries.is_empty();
                if is_relevant && position <= self.entries.len() as u64 + 1 && is_intact() {
                    // An entry replaces those that an earlier leader wrote from its index on.
                    self.entries.truncate(position.saturating_sub(1) as usize);
                    self.entries.extend((position > 0).then(|| data.to_vec()));
                }
            }
            // So does a snapshot.
            SNAPSHOT if is_intact() => {
                // The log's entry at the applied index may be a deposed leader's, which the snapshot has overruled.
                self.applied_term = None;
                let is_stale = |it: &Vec<u8>| {
                    number(it, 3) > number(data, 1) && number(it, 2) < number(data, 2)
                };
                if self.entries.first().is_some_and(is_stale) {
                    self.entries.clear();
                }
            }
            STATE if number(data, 3) > Some(self.applied) && is_intact() => {
                self.commit = number(data, 3).unwrap_or_default()
            }
            _ => {}
        }
    }
}

/// Adds committed `requests` to the log that the restore tool has just created in `dir`. Returns the last index.
pub(super) fn append(dir: &Path, requests: &[Vec<u8>]) -> io::Result<u64> {
    let unknown = || {
        io::Error::other(format!(
            "the restored log in {} has an unknown format",
            dir.display()
        ))
    };
    let path = files(dir)
        .map_err(io::Error::other)?
        .pop()
        .ok_or_else(unknown)?;
    let file = File::options().read(true).write(true).open(path)?;
    let mut state = [None; 3];
    let (end, checksum) = scan(BufReader::new(&file), |kind, data, is_intact| {
        if kind == STATE && is_intact() {
            state = [1, 2, 3].map(|tag| number(data, tag));
        }
        true
    });
    let [Some(term), Some(vote), Some(mut index)] = state else {
        return Err(unknown());
    };
    let mut writer = RecordWriter {
        log: Vec::new(),
        checksum,
    };
    for request in requests {
        index += 1;
        writer.push(ENTRY, message(&[0, term, index], &[(4, request)]));
    }
    writer.push(STATE, message(&[term, vote, index], &[]));
    file.write_all_at(&writer.log, end).map(|()| index)
}

/// Records that all of `tail`, which was read from the log in `dir`, is committed. A torn end is cut off as etcd would do
/// it, after the file has been copied.
pub(super) fn commit_all(dir: &Path, tail: &LogTail) -> io::Result<()> {
    let Some(path) = files(dir).map_err(io::Error::other)?.into_iter().max() else {
        return Ok(());
    };
    let log = fs::read(&path)?;
    let (mut state, mut last) = (
        None,
        (0, first_index(&path).unwrap_or_default().saturating_sub(1)),
    );
    let (end, checksum) = scan(&log[..], |kind, data, is_intact| {
        let get = |tag| number(data, tag).unwrap_or_default();
        match kind {
            CHECKSUM => {}
            _ if !is_intact() => return false,
            STATE => state = Some([1, 2, 3].map(get)),
            ENTRY => last = (get(2), get(3)),
            _ => {}
        }
        true
    });
    // Otherwise a snapshot has replaced the log, or it is damaged before its end, which etcd reports.
    let is_whole = last.1 == tail.applied + tail.entries.len() as u64;
    let Some([term, vote, _]) = state.filter(|[.., commit]| is_whole && *commit < last.1) else {
        return Ok(());
    };
    let file = File::options().write(true).open(&path)?;
    if log[end as usize..].iter().any(|byte| *byte != 0) {
        atomic_file::replace(&path.with_extension("wal.broken"), &log, 0o600)?;
        file.set_len(end)?;
    }
    let mut writer = RecordWriter {
        log: Vec::new(),
        checksum,
    };
    writer.push(
        STATE,
        message(
            &[
                term.max(last.0),
                if last.0 > term { 0 } else { vote },
                last.1,
            ],
            &[],
        ),
    );
    file.write_all_at(&writer.log, end)
        .and_then(|()| file.sync_all())
}

/// Returns the request that clears `alarm`, if that is about space. etcd raises it again if the database is still full.
pub(super) fn disarm_request(alarm: &[u8]) -> Option<Vec<u8>> {
    let disarm = message(
        &[DEACTIVATE, number(alarm, 1).unwrap_or_default(), NO_SPACE],
        &[],
    );
    let request = message(&[], &[(10, &disarm), (REQUEST_HEADER, &message(&[1], &[]))]);
    (number(alarm, 2) == Some(NO_SPACE)).then_some(request)
}

/// Calls `visit` with each record's type, its data and a test of its checksum, until it returns false. Returns the offset
/// and the checksum at the end of the last accepted record.
fn scan(
    mut log: impl Read,
    mut visit: impl FnMut(u64, &[u8], &dyn Fn() -> bool) -> bool,
) -> (u64, u32) {
    let (mut end, mut previous, mut buffer) = (0, 0, Vec::new());
    while let Some((kind, _)) = read_next_record(&mut log, &mut buffer)
        && let Some((head, rest)) = buffer.split_first_chunk()
        && let Some(record) = lengths(*head).and_then(|(length, _)| rest.get(..length))
    {
        let (checksum, data) = (
            number(record, 2).unwrap_or_default() as u32,
            field(record, 3).unwrap_or_default(),
        );
        if !visit(kind, data, &|| crc32c(previous, data) == checksum) {
            break;
        }
        (end, previous) = (end + buffer.len() as u64, checksum);
    }
    (end, previous)
}

#[derive(Default)]
struct RecordWriter {
    log: Vec<u8>,
    /// The checksum of the data of all records so far.
    checksum: u32,
}

impl RecordWriter {
    fn push(&mut self, kind: u64, data: Vec<u8>) {
        self.checksum = crc32c(self.checksum, &data);
        let record = message(&[kind, self.checksum.into()], &[(3, &data)]);
        let padding = record.len().next_multiple_of(8) - record.len();
        let top_byte = if padding == 0 {
            0
        } else {
            0x80 | padding as u64
        };
        self.log
            .extend((top_byte << 56 | record.len() as u64).to_le_bytes());
        self.log.extend(record);
        self.log.resize(self.log.len() + padding, 0);
    }
}

/// Encodes a protobuf message that has `numbers` in its first fields, followed by length-delimited fields.
pub(super) fn message(numbers: &[u64], nested: &[(u32, &Vec<u8>)]) -> Vec<u8> {
    let mut encoded = Vec::new();
    (1..)
        .zip(numbers)
        .for_each(|(tag, number)| uint64::encode(tag, number, &mut encoded));
    nested
        .iter()
        .for_each(|(tag, value)| bytes::encode(*tag, *value, &mut encoded));
    encoded
}

/// Continues a CRC-32C.
fn crc32c(previous: u32, data: &[u8]) -> u32 {
    static TABLE: LazyLock<[u32; 256]> = LazyLock::new(|| {
        let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82F6_3B78);
        std::array::from_fn(|byte| (0..8).fold(byte as u32, shift))
    });
    let table = &*TABLE;
    !data.iter().fold(!previous, |crc, byte| {
        (crc >> 8) ^ table[usize::from(crc as u8 ^ *byte)]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_matches_the_standard_check_value() {
        assert_eq!(crc32c(crc32c(0, b"1234"), b"56789"), 0xE306_9283);
    }

    #[test]
    fn tail_has_uncommitted_entries_but_no_replaced_ones() {
        let old = [
            entry(1, 4),
            entry(1, 5),
            entry(1, 6),
            entry(1, 7),
            commit(5),
        ];
        let after = |record| read(&log(&[&old[..], &[record]].concat()));
        assert_eq!(read(&log(&old)), (5, vec![15, 16, 17]));
        assert_eq!(after(entry(2, 6)), (5, vec![15, 26]));
        assert_eq!(after(entry(2, 4)), (4, vec![]));
        assert_eq!(after((SNAPSHOT, message(&[4, 2], &[]))), (4, vec![]));
        assert_eq!(
            after((SNAPSHOT, message(&[4, 1], &[]))),
            (5, vec![15, 16, 17])
        );
    }

    #[test]
    fn end_has_the_term_of_the_last_valid_entry() {
        let end = |records: &[_]| tail(&log(records)).end().map(|end| (end.term, end.index));
        assert_eq!(
            end(&[entry(1, 4), entry(1, 5), entry(1, 6), entry(2, 5)]),
            Some((2, 5))
        );
        assert_eq!(end(&[entry(1, 4), entry(1, 5), entry(2, 4)]), Some((2, 4)));
        assert_eq!(end(&[entry(1, 4), entry(1, 6)]), Some((1, 4)));
        assert_eq!(end(&[entry(1, 3)]), None);
        assert_eq!(end(&[entry(1, 4), (SNAPSHOT, message(&[4, 2], &[]))]), None);
    }

    #[test]
    fn tail_ends_before_a_damaged_entry() {
        let mut bytes = log(&[entry(1, 5), entry(9, 6), entry(9, 7), commit(7)]);
        let at = bytes.windows(2).position(|id| id == [0x08, 96]).unwrap();
        bytes[at + 1] = 0;
        assert_eq!(read(&bytes), (5, vec![15]));
    }

    #[test]
    fn whole_log_is_committed_and_a_torn_end_is_saved() {
        let (dir, intact) = (
            tempfile::tempdir().unwrap(),
            log(&[entry(1, 5), commit(4), entry(2, 6)]),
        );
        let path = dir.path().join("0000000000000000-0000000000000000.wal");
        let mut torn = log(&[entry(1, 5), commit(4), entry(2, 6), entry(9, 7)]);
        let at = torn.windows(2).position(|id| id == [0x08, 97]).unwrap();
        torn[at + 1] = 0;
        for bytes in [[&intact[..], &[0; 64]].concat(), torn.clone()] {
            fs::write(&path, &bytes).unwrap();
            commit_all(dir.path(), &tail(&bytes)).unwrap();
            assert_eq!(read(&fs::read(&path).unwrap()), (6, vec![15, 26]));
            assert_eq!(
                fs::read(path.with_extension("wal.broken")).ok(),
                (bytes == torn).then_some(bytes)
            );
        }
    }

    #[test]
    fn requests_about_the_old_members_are_left_out() {
        let publish = message(&[1], &[(REQUEST_HEADER, &vec![]), (1301, &vec![])]);
        let publish_v2 = message(&[2], &[(2, &b"PUT".to_vec())]);
        let record = |index, request| (ENTRY, message(&[0, 1, index], &[(4, &request)]));
        assert_eq!(
            read(&log(&[
                record(5, publish),
                record(6, publish_v2),
                entry(1, 7)
            ])),
            (4, vec![17])
        );
    }

    /// Builds an entry whose request has the term and the index as the digits of its id.
    fn entry(term: u64, index: u64) -> (u64, Vec<u8>) {
        let request = message(&[term * 10 + index], &[(REQUEST_HEADER, &vec![])]);
        (ENTRY, message(&[0, term, index], &[(4, &request)]))
    }

    fn commit(index: u64) -> (u64, Vec<u8>) {
        (STATE, message(&[1, 1, index], &[]))
    }

    fn log(records: &[(u64, Vec<u8>)]) -> Vec<u8> {
        let mut writer = RecordWriter::default();
        records
            .iter()
            .for_each(|(kind, data)| writer.push(*kind, data.clone()));
        writer.log
    }

    /// Reads a log for a database at index 4.
    fn tail(log: &[u8]) -> LogTail {
        let mut tail = LogTail {
            applied: 4,
            ..LogTail::default()
        };
        tail.extend(log);
        tail
    }

    /// Returns the committed index and the requests' ids.
    fn read(log: &[u8]) -> (u64, Vec<u64>) {
        let tail = tail(log);
        (
            tail.committed_index(),
            tail.requests()
                .iter()
                .filter_map(|it| number(it, 1))
                .collect(),
        )
    }
}
