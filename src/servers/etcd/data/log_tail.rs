//! Reads the log entries that a stopped member's database lacks, and edits the log of a restored member.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::LazyLock,
};

use chronik_os::atomic_file;
use chronik_rules::disaster_recovery::LogEnd;
use prost::encoding::{bytes, uint64};

use crate::etcd::{
    client::messages::{DEACTIVATE, NO_SPACE},
    data::wal::{
        ENTRY, ENTRY_DATA, ENTRY_INDEX, ENTRY_TERM, ENTRY_TYPE, METADATA, RECORD_CHECKSUM,
        RECORD_DATA, SNAPSHOT, SNAPSHOT_INDEX, SNAPSHOT_TERM, field, files, first_index, identity,
        lengths, number, read_next_record,
    },
};

/// The record type of Raft's term, vote and commit index.
const STATE: u64 = 3;
/// The protobuf field numbers of that record, `raftpb.HardState`.
const STATE_TERM: u64 = 1;
const STATE_VOTE: u64 = 2;
const STATE_COMMIT: u64 = 3;
/// The field numbers of an active alarm, `AlarmMember`.
const ALARM_MEMBER: u64 = 1;
pub(crate) const ALARM_TYPE: u64 = 2;
/// The Raft entry type of a request, `raftpb.EntryNormal`.
pub(crate) const NORMAL_ENTRY: u64 = 0;
/// The record type that begins a file with the checksum of the previous one.
const CHECKSUM: u64 = 4;
/// The field of `InternalRaftRequest` that every v3 request has.
pub(crate) const REQUEST_HEADER: u32 = 100;
/// The field of `InternalRaftRequest` for alarms.
pub(crate) const ALARM_REQUEST: u32 = 10;
/// The fields of `InternalRaftRequest` that are not replayed: `AuthStatus`, which changes nothing and crashes 3.4, and
/// those about the old cluster's version, its members' names and its downgrade.
pub(crate) const SKIPPED_REQUESTS: [u64; 4] = [1013, 1300, 1301, 1302];

/// The consecutive, intact entries that follow an applied index.
#[derive(Debug, Default)]
pub(crate) struct LogTail {
    applied: u64,
    applied_term: Option<u64>,
    commit: u64,
    /// Each is an encoded `raftpb.Entry`.
    entries: Vec<Vec<u8>>,
}

impl LogTail {
    /// Reads the entries after the index `applied` from the write-ahead log in `dir`.
    pub(crate) fn read(dir: &Path, applied: u64) -> io::Result<Self> {
        let mut paths = files(dir).map_err(io::Error::other)?;
        paths.sort();
        // Begin with the file that holds the applied index, or with the oldest one.
        let first_needed = paths
            .iter()
            .rposition(|path| first_index(path).is_some_and(|first| first <= applied))
            .unwrap_or(0);

        let mut tail = Self {
            applied,
            ..Self::default()
        };
        for path in paths.iter().skip(first_needed) {
            tail.extend(BufReader::new(File::open(path)?));
        }
        Ok(tail)
    }

    /// Returns the highest index that is both present and known to be committed.
    pub(crate) fn committed_index(&self) -> u64 {
        self.commit.clamp(self.applied, self.last_index())
    }

    /// Returns the term of the entry at [`Self::committed_index`], if the log has it.
    pub(crate) fn committed_term(&self) -> Option<u64> {
        let committed_entries = (self.committed_index() - self.applied) as usize;
        match self.entries[..committed_entries].last() {
            Some(entry) => number(entry, ENTRY_TERM),
            None => self.applied_term,
        }
    }

    fn last_index(&self) -> u64 {
        self.applied.saturating_add(self.entries.len() as u64)
    }

    /// Returns the last entry; `None` if the log does not reach the applied index.
    pub(crate) fn end(&self) -> Option<LogEnd> {
        let term = match self.entries.last() {
            Some(entry) => number(entry, ENTRY_TERM)?,
            None => self.applied_term?,
        };
        Some(LogEnd::new(term, self.last_index()))
    }

    /// Returns the v3 requests to replay. Membership changes and `SKIPPED_REQUESTS` are left out.
    ///
    /// This includes those after the commit index, as Raft would if the member were elected. etcd does not flush a
    /// change of that index alone, so they may have been applied and acknowledged.
    pub(crate) fn requests(&self) -> Vec<Vec<u8>> {
        let mut requests = Vec::new();
        for entry in &self.entries {
            if number(entry, ENTRY_TYPE).unwrap_or_default() != NORMAL_ENTRY {
                continue;
            }
            let Some(request) = field(entry, ENTRY_DATA) else {
                continue;
            };

            let is_v3_request = field(request, REQUEST_HEADER.into()).is_some();
            let is_skipped = SKIPPED_REQUESTS
                .iter()
                .any(|tag| field(request, *tag).is_some());
            if is_v3_request && !is_skipped {
                requests.push(request.to_vec());
            }
        }
        requests
    }

    fn extend(&mut self, log: impl Read) {
        scan(log, |kind, data, is_intact| {
            self.add(kind, data, is_intact);
            true
        });
    }

    /// Applies one record. `is_intact` computes its checksum, so it is called only for a record that matters.
    fn add(&mut self, kind: u64, data: &[u8], is_intact: &dyn Fn() -> bool) {
        match kind {
            ENTRY => self.add_entry(data, is_intact),
            SNAPSHOT => self.add_snapshot(data, is_intact),
            STATE => {
                if let Some(commit) = number(data, STATE_COMMIT)
                    && commit > self.applied
                    && is_intact()
                {
                    self.commit = commit;
                }
            }
            _ => {}
        }
    }

    /// Adds an entry, which replaces those that an earlier leader wrote from its index on.
    fn add_entry(&mut self, entry: &[u8], is_intact: &dyn Fn() -> bool) {
        let Some(index) = number(entry, ENTRY_INDEX) else {
            return;
        };

        if index <= self.applied {
            // The database already has this entry. Its term is the one that `end` reports if no entry follows.
            if index == self.applied && is_intact() {
                self.applied_term = number(entry, ENTRY_TERM);
            }
            // A new leader has rewritten the log from this index on, which discards every entry collected so far.
            if !self.entries.is_empty() && is_intact() {
                self.entries.clear();
            }
            return;
        }

        // An entry after a missing or damaged one is ignored, because it cannot be replayed without that one.
        let preceding_entries = index - self.applied - 1;
        let leaves_gap = preceding_entries > self.entries.len() as u64;
        if !leaves_gap && is_intact() {
            self.entries.truncate(preceding_entries as usize);
            self.entries.push(entry.to_vec());
        }
    }

    /// Applies a snapshot record. It drops all collected entries if the first one follows the snapshot's index but is
    /// from an earlier term, because a deposed leader wrote them. Otherwise they all stay, including those up to the
    /// snapshot's index: the database lacks them, even if it is the most advanced one that the member has.
    fn add_snapshot(&mut self, snapshot: &[u8], is_intact: &dyn Fn() -> bool) {
        if !is_intact() {
            return;
        }

        // The log's entry at the applied index may be a deposed leader's, which the snapshot has overruled.
        self.applied_term = None;

        let Some(first) = self.entries.first() else {
            return;
        };
        let is_after_snapshot =
            is_greater(number(first, ENTRY_INDEX), number(snapshot, SNAPSHOT_INDEX));
        let is_from_earlier_term =
            is_greater(number(snapshot, SNAPSHOT_TERM), number(first, ENTRY_TERM));
        if is_after_snapshot && is_from_earlier_term {
            self.entries.clear();
        }
    }
}

/// Compares two protobuf fields. A missing field is less than any value.
fn is_greater(field: Option<u64>, other: Option<u64>) -> bool {
    field.is_some_and(|value| other.is_none_or(|other| value > other))
}

/// Sets the cluster id in the log that the restore tool has just created in `dir`. etcd stores that id nowhere else, and
/// passes it on to the members that join.
pub(crate) fn set_cluster_id(dir: &Path, cluster: u64) -> io::Result<()> {
    let ids = identity(dir).map_err(io::Error::other)?;
    let member = ids.ok_or_else(|| unknown_format(dir))?.member;
    let file = open_restored(dir)?;

    // Each checksum continues the previous one, so all records are written again.
    let mut writer = RecordWriter::default();
    let mut is_log_intact = true;
    let (end, _) = scan(BufReader::new(&file), |kind, data, is_intact| {
        is_log_intact &= is_intact();
        if kind == METADATA {
            writer.push(kind, message(&[member, cluster], &[]));
        } else {
            writer.push(kind, data.to_vec());
        }
        true
    });
    if !is_log_intact {
        return Err(unknown_format(dir));
    }

    // The new records may be shorter than the old ones.
    let length = writer.log.len().max(end as usize);
    writer.log.resize(length, 0);
    file.write_all_at(&writer.log, 0)?;
    file.sync_all()
}

/// Opens the only file of the log that the restore tool has just created in `dir`.
fn open_restored(dir: &Path) -> io::Result<File> {
    let mut paths = files(dir).map_err(io::Error::other)?;
    let path = paths.pop().ok_or_else(|| unknown_format(dir))?;
    File::options().read(true).write(true).open(path)
}

fn unknown_format(dir: &Path) -> io::Error {
    io::Error::other(format!(
        "the restored log in {} has an unknown format",
        dir.display()
    ))
}

/// Adds committed `requests` to the log that the restore tool has just created in `dir`. Returns the last index.
pub(crate) fn append(dir: &Path, requests: &[Vec<u8>]) -> io::Result<u64> {
    let file = open_restored(dir)?;

    let mut last_state = Vec::new();
    let (end, checksum) = scan(BufReader::new(&file), |kind, data, is_intact| {
        if kind == STATE && is_intact() {
            last_state = data.to_vec();
        }
        true
    });
    let term = number(&last_state, STATE_TERM).ok_or_else(|| unknown_format(dir))?;
    let vote = number(&last_state, STATE_VOTE).ok_or_else(|| unknown_format(dir))?;
    let mut index = number(&last_state, STATE_COMMIT).ok_or_else(|| unknown_format(dir))?;

    let mut writer = RecordWriter {
        log: Vec::new(),
        checksum,
    };
    for request in requests {
        index += 1;
        let entry = message(
            &[NORMAL_ENTRY, term, index],
            &[(ENTRY_DATA as u32, request)],
        );
        writer.push(ENTRY, entry);
    }
    // The new state marks the entries as committed.
    writer.push(STATE, message(&[term, vote, index], &[]));

    file.write_all_at(&writer.log, end)?;
    Ok(index)
}

/// Adds a committed snapshot to the log that the restore tool has just created in `dir`.
pub(crate) fn append_snapshot(
    dir: &Path,
    term: u64,
    index: u64,
    conf_state: &[u8],
) -> io::Result<()> {
    const SNAPSHOT_CONF_STATE: u32 = 3;
    const NO_VOTE: u64 = 0;

    let file = open_restored(dir)?;
    let (end, checksum) = scan(BufReader::new(&file), |_, _, _| true);

    let mut writer = RecordWriter {
        log: Vec::new(),
        checksum,
    };
    writer.push(
        SNAPSHOT,
        message(
            &[index, term],
            &[(SNAPSHOT_CONF_STATE, &conf_state.to_vec())],
        ),
    );
    writer.push(STATE, message(&[term, NO_VOTE, index], &[]));
    file.write_all_at(&writer.log, end)
}

/// Records that all of `tail`, which was read from the log in `dir`, is committed, so that `--force-new-cluster` drops
/// none of it. Before that is written, a torn end is cut off as etcd would do it, after the file has been copied.
/// Succeeds without a change if the tail is already committed, or if the newest file does not allow the record.
pub(crate) fn commit_all(dir: &Path, tail: &LogTail) -> io::Result<()> {
    let newest_file = files(dir).map_err(io::Error::other)?.into_iter().max();
    let Some(path) = newest_file else {
        return Ok(());
    };
    let log = fs::read(&path)?;

    // Find the last state and the last entry before the first damaged record.
    let mut last_state = None;
    let mut last_term = 0;
    let mut last_index = first_index(&path).unwrap_or_default().saturating_sub(1);
    let (end, checksum) = scan(&log[..], |kind, data, is_intact| {
        // The checksum record carries over the previous file's checksum, so it cannot be verified here.
        if kind != CHECKSUM && !is_intact() {
            return false;
        }
        if kind == STATE {
            last_state = Some(data.to_vec());
        } else if kind == ENTRY {
            last_term = number(data, ENTRY_TERM).unwrap_or_default();
            last_index = number(data, ENTRY_INDEX).unwrap_or_default();
        }
        true
    });

    // If the newest file does not end where `tail` does, a snapshot has replaced the log, or the log is damaged before
    // its end, which etcd reports. It is left unchanged in both cases.
    let tail_end = tail.applied + tail.entries.len() as u64;
    if last_index != tail_end {
        return Ok(());
    }

    // Without a state record in this file, the term and the vote for a new one are unknown.
    let Some(state) = last_state else {
        return Ok(());
    };
    let committed_index = number(&state, STATE_COMMIT).unwrap_or_default();
    if committed_index >= last_index {
        return Ok(());
    }

    // Anything but zeros after the last intact record is left from an interrupted write.
    let file = File::options().write(true).open(&path)?;
    let has_torn_end = log[end as usize..].iter().any(|byte| *byte != 0);
    if has_torn_end {
        atomic_file::replace(&path.with_extension("wal.broken"), &log, 0o600)?;
        file.set_len(end)?;
    }

    let (term, vote) = term_and_vote(&state, last_term);
    let commit = last_index;
    let mut writer = RecordWriter {
        log: Vec::new(),
        checksum,
    };
    writer.push(STATE, message(&[term, vote, commit], &[]));
    file.write_all_at(&writer.log, end)?;
    file.sync_all()
}

/// Returns the term and the vote for the state record that follows `state`, if the last entry has `last_term`.
fn term_and_vote(state: &[u8], last_term: u64) -> (u64, u64) {
    let term = number(state, STATE_TERM).unwrap_or_default();
    if last_term > term {
        // A vote holds only for the term in which it was cast.
        return (last_term, 0);
    }
    (term, number(state, STATE_VOTE).unwrap_or_default())
}

/// Returns the request that clears `alarm`, if that is about space. etcd raises it again if the database is still full.
pub(crate) fn disarm_request(alarm: &[u8]) -> Option<Vec<u8>> {
    if number(alarm, ALARM_TYPE) != Some(NO_SPACE) {
        return None;
    }

    let member = number(alarm, ALARM_MEMBER).unwrap_or_default();
    let disarm = message(&[DEACTIVATE, member, NO_SPACE], &[]);
    let request_id = 1;
    let header = message(&[request_id], &[]);
    Some(message(
        &[],
        &[(ALARM_REQUEST, &disarm), (REQUEST_HEADER, &header)],
    ))
}

/// Calls `visit` with each record's type, its data and a test of its checksum, until it returns false. Returns the offset
/// and the checksum at the end of the last accepted record.
fn scan(
    mut log: impl Read,
    mut visit: impl FnMut(u64, &[u8], &dyn Fn() -> bool) -> bool,
) -> (u64, u32) {
    let mut end = 0;
    let mut previous_checksum = 0;
    let mut buffer = Vec::new();

    while let Some((kind, _)) = read_next_record(&mut log, &mut buffer) {
        let Some(record) = unframe(&buffer) else {
            break;
        };
        let checksum = number(record, RECORD_CHECKSUM).unwrap_or_default() as u32;
        let data = field(record, RECORD_DATA).unwrap_or_default();

        // Each checksum continues that of the previous record.
        let is_intact = || crc32c(previous_checksum, data) == checksum;
        let is_accepted = visit(kind, data, &is_intact);
        if !is_accepted {
            break;
        }

        end += buffer.len() as u64;
        previous_checksum = checksum;
    }
    (end, previous_checksum)
}

/// Returns a record's protobuf message, without the length before it and the padding after it.
fn unframe(framed: &[u8]) -> Option<&[u8]> {
    let (head, rest) = framed.split_first_chunk()?;
    let (length, _) = lengths(*head)?;
    rest.get(..length)
}

#[derive(Default)]
struct RecordWriter {
    log: Vec<u8>,
    /// The checksum of the data of all records so far.
    checksum: u32,
}

impl RecordWriter {
    /// Appends a record of this type to `log`, in etcd's framing. Its checksum continues that of the previous record.
    fn push(&mut self, kind: u64, data: Vec<u8>) {
        self.checksum = crc32c(self.checksum, &data);
        let record = message(
            &[kind, self.checksum.into()],
            &[(RECORD_DATA as u32, &data)],
        );

        // Records are padded to a multiple of eight bytes, and the top byte of the length says by how much.
        let padding = record.len().next_multiple_of(8) - record.len();
        let top_byte = if padding == 0 {
            0
        } else {
            0x80 | padding as u64
        };
        let head = (top_byte << 56) | record.len() as u64;

        self.log.extend(head.to_le_bytes());
        self.log.extend(record);
        self.log.resize(self.log.len() + padding, 0);
    }
}

/// Encodes a protobuf message that has `numbers` in its first fields, followed by length-delimited fields.
pub(crate) fn message(numbers: &[u64], nested: &[(u32, &Vec<u8>)]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for (tag, number) in (1..).zip(numbers) {
        uint64::encode(tag, number, &mut encoded);
    }
    for (tag, value) in nested {
        bytes::encode(*tag, *value, &mut encoded);
    }
    encoded
}

/// Continues a CRC-32C.
pub(crate) fn crc32c(previous: u32, data: &[u8]) -> u32 {
    static TABLE: LazyLock<[u32; 256]> = LazyLock::new(|| {
        let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82F6_3B78);
        std::array::from_fn(|byte| (0..8).fold(byte as u32, shift))
    });
    let table = &*TABLE;

    let mut crc = !previous;
    for byte in data {
        crc = (crc >> 8) ^ table[usize::from(crc as u8 ^ *byte)];
    }
    !crc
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
