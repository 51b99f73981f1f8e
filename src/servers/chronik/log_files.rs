//! Reads which offsets of a partition are in Chronik's files. It reads no message.
//!
//! No request shows that: a follower serves no fetch, and `/_stats/topics` subtracts one end of the log from the other.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read as _},
    ops::Range,
    path::{Path, PathBuf},
};

use bytes::Buf as _;

use super::admin_api::Partition;

const LOG: &str = "wal";
const ARCHIVE: &str = "segments/segments";
/// A record of the log begins with this magic number and version, and goes on with its flags, length and checksum.
const RECORD_START: [u8; 3] = [0x7e, 0xca, 2];
const HEADER_BYTES: usize = 12;
/// A record ends with its first offset, its last offset and its number of messages.
const TRAILER_BYTES: u8 = 20;

/// Returns the ranges of offsets in the data directory `dir`, in any order. What it cannot parse is left out.
pub(super) fn held_offsets(dir: &Path, partition: &Partition) -> io::Result<Vec<Range<i64>>> {
    let name = Path::new(&partition.topic).join(partition.partition.to_string());
    let mut held = Vec::new();

    // The log comes first, because Chronik deletes one of its files only after it has archived that.
    for path in list(&dir.join(LOG).join(&name), "log")? {
        match read_log(&path, &mut held) {
            Err(error) if is_end(&error) => {}
            result => result?,
        }
    }

    let segments = list(&dir.join(ARCHIVE).join(&name), "segment")?;
    held.extend(segments.iter().filter_map(|path| archived_offsets(path)));
    Ok(held)
}

fn list(dir: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if is_end(&error) => return Ok(Vec::new()),
        entries => entries?,
    };

    let mut paths = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|it| it == extension) {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Adds the offsets of each record to `held`. Fails at the end of the file.
fn read_log(path: &Path, held: &mut Vec<Range<i64>>) -> io::Result<()> {
    let mut file = BufReader::new(File::open(path)?);
    loop {
        let mut header = [0; HEADER_BYTES];
        file.read_exact(&mut header)?;
        let length = i64::from((&header[4..]).get_u32_le());
        if !header.starts_with(&RECORD_START) || length < TRAILER_BYTES.into() {
            return Ok(());
        }

        let mut trailer = [0; TRAILER_BYTES as usize];
        file.seek_relative(length - i64::from(TRAILER_BYTES))?;
        file.read_exact(&mut trailer)?;
        let mut offsets = trailer.as_slice();
        let first = offsets.get_i64_le();
        let end = offsets.get_i64_le().saturating_add(1);

        match held.last_mut() {
            Some(previous) if previous.end == first => previous.end = end,
            Some(_) | None => held.push(first..end),
        }
    }
}

/// An archived segment is named after its first and last offsets. A power cut can leave an empty one.
fn archived_offsets(path: &Path) -> Option<Range<i64>> {
    let (first, last) = path.file_stem()?.to_str()?.split_once('-')?;
    let offsets = first.parse().ok()?..last.parse::<i64>().ok()?.saturating_add(1);
    (fs::metadata(path).ok()?.len() > 0).then_some(offsets)
}

/// The server appends and deletes while this reads.
fn is_end(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof
    )
}

#[cfg(test)]
mod tests {
    use bytes::BufMut as _;
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn offsets_come_from_whole_records_and_segments_with_content() {
        let dir = TempDir::new().unwrap();
        let torn = &record(40, 49)[..60];
        let log = [&record(20, 24), &record(25, 29), &record(35, 39), torn].concat();
        for (path, content) in [
            ("wal/events/0/wal_0_3.log", &log[..]),
            ("wal/events/0/wal_0_4.log", b"another format of the log"),
            ("wal/events/1/wal_1_0.log", &record(0, 99)),
            ("segments/segments/events/0/0-9.segment", b"messages"),
            ("segments/segments/events/0/10-19.segment", b""),
            ("segments/segments/events/0/10-19.tmp", b"messages"),
        ] {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        let of_topic = |topic: &str| {
            let partition = Partition {
                topic: topic.to_owned(),
                ..Partition::default()
            };
            held_offsets(dir.path(), &partition).unwrap()
        };

        assert_eq!(of_topic("events"), [20..30, 35..40, 0..10]);
        assert_eq!(of_topic("other"), []);
    }

    fn record(first: i64, last: i64) -> Vec<u8> {
        let mut bytes = vec![0x7e, 0xca, 2, 1, 70, 0, 0, 0, 0, 0, 0, 0];
        bytes.extend([7; 50]);
        bytes.put_i64_le(first);
        bytes.put_i64_le(last);
        bytes.put_i32_le(5);
        bytes
    }
}
