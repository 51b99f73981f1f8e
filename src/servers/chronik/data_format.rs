//! Refuses to start a Chronik version on data, or beside servers, that it cannot work with.
//!
//! Chronik converts no data. At best it exits on another format, in a loop. Where it finds no catalog of its own, it
//! starts, and loses the messages.

use std::{
    fs,
    io::{self, Read as _},
    path::Path,
};

use chronik_os::atomic_file;
use serde::{Deserialize, Serialize};

use super::versions::{CatalogFormat, NEW_ARCHIVE, NEWEST_TESTED, Version};

/// The name of the `--set` value by which an operator states the version that wrote the data.
const DATA_VERSION: &str = "data_version";
const CATALOG: &str = "catalog-raft";
/// It is in the catalog's directory, so that it never outlasts the data.
const RECORD: &str = "catalog-raft/.chronik-version.json";
const RECORD_VERSION: u32 = 1;
const SNAPSHOT: &str = "catalog-raft/snapshot";
const SNAPSHOT_MAGIC: &[u8] = b"CRN1";
/// The protobuf key of the snapshot's first field, which holds the catalog.
const CATALOG_FIELD: u8 = 0x0a;

const MOVE: &str = "to change the version, see \"Move to a new cluster\" in chronik.md";

/// What the data directory shows about the version that wrote it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stored {
    Nothing,
    /// Files that any version before 2.16.10 may have written.
    Unmarked,
    Data {
        format: Option<CatalogFormat>,
        /// The version that has last run on it.
        version: Option<Version>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    version: u32,
    server: Version,
}

impl Stored {
    /// Inspects `dir`. `set` has the values of `--set`, whose `data_version` counts only where there is no catalog.
    pub(super) fn read(dir: &Path, set: &[(String, String)]) -> Result<Self, String> {
        let has = |name: &str| dir.join(name).exists();
        if has(CATALOG) {
            // The snapshot comes first, because Chronik's release notes explain how to convert it by hand.
            let version = read_record(dir);
            let format = read_snapshot_format(dir).or(version.map(Version::catalog_format));
            return Ok(Self::Data { format, version });
        }
        if !has("metadata_wal") && !has("wal") {
            return Ok(Self::Nothing);
        }

        if let Some((_, text)) = set.iter().find(|(key, _)| key == DATA_VERSION) {
            let version = Version::parse(text).ok_or_else(|| {
                format!("--set {DATA_VERSION}={text:?} is not a version: write one such as 2.16.2")
            })?;
            return Ok(Self::Data {
                format: Some(version.catalog_format()),
                version: Some(version),
            });
        }

        if has("leader-epochs") {
            return Ok(Self::Data {
                format: Some(CatalogFormat::EARLIEST),
                version: None,
            });
        }
        Ok(Self::Unmarked)
    }
}

/// Records that `server` runs on the data in `dir`.
pub(super) fn record(dir: &Path, server: Version) -> io::Result<()> {
    if !dir.join(CATALOG).exists() || read_record(dir) == Some(server) {
        return Ok(());
    }

    let record = Record {
        version: RECORD_VERSION,
        server,
    };
    atomic_file::replace(&dir.join(RECORD), &serde_json::to_vec(&record)?, 0o644)
}

/// Fails if the `installed` version, which a wrapper can hide, must not start. `peers` are the versions of the other
/// voters that answer.
pub(super) fn check(
    installed: Option<Version>,
    stored: Stored,
    peers: &[Version],
) -> Result<(), String> {
    if let Some(reason) = installed.and_then(Version::unsupported) {
        return Err(reason);
    }

    match stored {
        Stored::Nothing => check_peers(installed, peers),
        Stored::Unmarked => Err(format!(
            "the data may be from Chronik 2.10, which is not supported: keep chronik-agent 0.10.0 \
             beside it, and see \"Move to a new cluster\" in chronik.md; if 2.12 or later wrote \
             it, name that version with --set {DATA_VERSION}=VERSION"
        )),
        Stored::Data { format, version } => {
            if let Some(reason) = version.and_then(Version::unsupported) {
                return Err(reason);
            }
            installed.map_or(Ok(()), |installed| check_data(installed, format, version))
        }
    }
}

/// An empty server gets its catalog from the others, so it must read their format.
fn check_peers(installed: Option<Version>, peers: &[Version]) -> Result<(), String> {
    if let Some(reason) = peers.iter().find_map(|peer| peer.unsupported()) {
        return Err(reason);
    }
    let Some(installed) = installed else {
        return Ok(());
    };

    let format = installed.catalog_format();
    match peers.iter().find(|peer| peer.catalog_format() != format) {
        Some(peer) => Err(format!(
            "Chronik {installed} cannot join servers of version {peer}: install {peer} on this \
             host; {MOVE}"
        )),
        None => Ok(()),
    }
}

fn check_data(
    installed: Version,
    format: Option<CatalogFormat>,
    last: Option<Version>,
) -> Result<(), String> {
    if let Some(format) = format {
        let own = installed.catalog_format();
        // A version that is newer than the table may have a format of its own.
        let may_be_its_own = installed > NEWEST_TESTED && format > own;
        if format != own && !may_be_its_own {
            let writer = match last {
                Some(last) if last.catalog_format() == format => last.to_string(),
                Some(_) | None if format < own => "an earlier version".to_owned(),
                Some(_) | None => "a later version".to_owned(),
            };
            return Err(format!(
                "Chronik {installed} cannot read this data, which is from {writer}: install the \
                 version that wrote it; {MOVE}"
            ));
        }
    }

    match last {
        Some(last) if last >= NEW_ARCHIVE && installed < NEW_ARCHIVE => Err(format!(
            "Chronik {installed} cannot read the messages that {last} has archived here: install \
             {last} again"
        )),
        Some(_) | None => Ok(()),
    }
}

/// A record that is damaged, or from a later release, counts as missing. The next start replaces it.
fn read_record(dir: &Path) -> Option<Version> {
    let record: Record = serde_json::from_slice(&fs::read(dir.join(RECORD)).ok()?).ok()?;
    (record.version == RECORD_VERSION).then_some(record.server)
}

/// The snapshot has a magic number, a length and a protobuf message. The format is the catalog's first byte.
fn read_snapshot_format(dir: &Path) -> Option<CatalogFormat> {
    let mut head = [0; 24];
    let mut file = fs::File::open(dir.join(SNAPSHOT)).ok()?;
    file.read_exact(&mut head).ok()?;

    let (_length, message) = head.strip_prefix(SNAPSHOT_MAGIC)?.split_at(8);
    let mut field = message.strip_prefix(&[CATALOG_FIELD])?;
    prost::decode_length_delimiter(&mut field).ok()?;
    field.first().copied().map(CatalogFormat::new)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    const GOLDEN: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/golden/state/auxiliary-files"
    );

    #[test]
    fn no_server_starts_across_a_change_of_format() {
        for (installed, format, last, starts) in [
            ("2.23.11", 5, Some("2.23.7"), true),
            ("2.23.7", 5, Some("2.23.11"), true),
            ("2.22.2", 2, Some("2.20.7"), true),
            ("2.20.7", 1, None, true),
            ("2.24.0", 5, None, true),
            ("2.24.0", 6, Some("2.24.0"), true),
            ("2.23.11", 5, Some("2.23.4"), true),
            ("2.23.11", 2, None, false),
            ("2.23.11", 2, Some("2.23.11"), false),
            ("2.23.4", 3, Some("2.23.3"), false),
            ("2.23.7", 4, Some("2.23.6"), false),
            ("2.23.6", 5, Some("2.23.7"), false),
            ("2.24.0", 4, None, false),
            ("2.23.11", 6, Some("2.24.0"), false),
            ("2.20.7", 2, Some("2.21.0"), false),
            ("2.10.4", 2, None, false),
        ] {
            let dir = catalog();
            let mut snapshot = b"CRN1\0\0\0\0\0\0\0\0\x0a\x90\x01".to_vec();
            snapshot.extend([format; 144]);
            fs::write(dir.path().join(SNAPSHOT), snapshot).unwrap();
            if let Some(last) = last {
                record(dir.path(), version(last)).unwrap();
            }

            let result = start(installed, dir.path(), &[]);

            assert_eq!(
                result.is_ok(),
                starts,
                "{installed} on {format} of {last:?}: {result:?}"
            );
        }
    }

    #[test]
    fn record_of_version_1_decides_without_a_snapshot() {
        let dir = catalog();
        let golden = fs::read(format!("{GOLDEN}/server-version-1/.chronik-version.json")).unwrap();
        record(dir.path(), version("2.20.7")).unwrap();
        assert_eq!(fs::read(dir.path().join(RECORD)).unwrap(), golden);

        assert_eq!(start("2.20.11", dir.path(), &[]), Ok(()));
        assert_eq!(
            start("2.23.11", dir.path(), &[]).unwrap_err(),
            "Chronik 2.23.11 cannot read this data, which is from 2.20.7: install the version \
             that wrote it; to change the version, see \"Move to a new cluster\" in chronik.md"
        );
    }

    #[test]
    fn empty_server_joins_only_servers_of_its_format() {
        for (installed, peers, starts) in [
            (Some("2.23.11"), &[][..], true),
            (Some("2.24.0"), &["2.23.7", "2.23.11"], true),
            (None, &["2.20.7"], true),
            (Some("2.23.11"), &["2.20.7"], false),
            (Some("2.20.7"), &["2.23.11"], false),
            (Some("2.20.7"), &["2.10.4"], false),
            (None, &["2.10.4"], false),
        ] {
            let versions = Vec::from_iter(peers.iter().copied().map(version));

            let result = check(installed.map(version), Stored::Nothing, &versions);

            assert_eq!(result.is_ok(), starts, "{installed:?} beside {peers:?}");
        }
    }

    #[test]
    fn stored_topics_of_2_10_are_refused_and_stay_as_they_are() {
        for fixture in ["chronik-segment-1", "chronik-segment-2"] {
            let dir = TempDir::new().unwrap();
            let segment = dir
                .path()
                .join("metadata_wal/__chronik_metadata/0/wal_0_0.log");
            let golden = fs::read(format!("{GOLDEN}/{fixture}/wal_0_0.log")).unwrap();
            fs::create_dir_all(segment.parent().unwrap()).unwrap();
            fs::write(&segment, &golden).unwrap();

            for installed in ["2.10.4", "2.14.0", "2.23.11"] {
                let refusal = start(installed, dir.path(), &[]).unwrap_err();
                assert!(refusal.contains("Move to a new cluster"), "{refusal}");
            }
            let stored = Stored::read(dir.path(), &[]).unwrap();
            assert!(check(None, stored, &[]).is_err());
            assert_eq!(fs::read(segment).unwrap(), golden);
        }
    }

    #[test]
    fn operator_names_the_version_of_data_without_a_catalog() {
        let dir = TempDir::new().unwrap();
        fs::create_dir(dir.path().join("wal")).unwrap();

        for (installed, named, starts) in [
            ("2.20.7", "2.16.2", true),
            ("2.23.11", "2.16.2", false),
            ("2.20.7", "2.10.4", false),
            ("2.20.7", "latest", false),
        ] {
            let set = [(DATA_VERSION.to_owned(), named.to_owned())];
            let result = start(installed, dir.path(), &set);
            assert_eq!(result.is_ok(), starts, "{installed} on {named}");
        }
    }

    fn catalog() -> TempDir {
        let dir = TempDir::new().unwrap();
        fs::create_dir(dir.path().join(CATALOG)).unwrap();
        dir
    }

    fn start(installed: &str, dir: &Path, set: &[(String, String)]) -> Result<(), String> {
        check(Some(version(installed)), Stored::read(dir, set)?, &[])
    }

    fn version(text: &str) -> Version {
        Version::parse(text).unwrap()
    }
}
