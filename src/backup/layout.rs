//! The names of the objects in a store. Objects with other names are ignored and never deleted.

use std::collections::BTreeMap;

use chronik_core::{bootstrap::ClusterId, node::ClusterName};
use chronik_rules::disaster_recovery::Encoding;

use super::backend::Entry;

/// The objects that exist of one backup.
pub(super) type BackupObjects = BTreeMap<Kind, Entry>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Partial(Format),
    Snapshot(Format),
    Manifest,
    CorruptMark,
}

/// What an object's name says about its encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Format {
    Plain,
    Compressed,
    Encrypted,
}

impl Format {
    const ALL: [Self; 3] = [Self::Plain, Self::Compressed, Self::Encrypted];

    pub(super) fn of(encoding: &Encoding) -> Self {
        match encoding {
            Encoding::Plain => Self::Plain,
            Encoding::Compressed => Self::Compressed,
            Encoding::Encrypted(_) => Self::Encrypted,
        }
    }

    /// The content cannot decide, because a hook's own snapshot may be a zstd or age file.
    pub(super) fn of_file(name: &str) -> Self {
        let matches =
            |format: &Self| name.ends_with(&format!(".{}", Kind::Snapshot(*format).extension()));
        Self::ALL.into_iter().find(matches).unwrap_or(Self::Plain)
    }
}

impl Kind {
    fn all() -> impl Iterator<Item = Self> {
        let data = Format::ALL
            .into_iter()
            .flat_map(|format| [Self::Partial(format), Self::Snapshot(format)]);
        data.chain([Self::Manifest, Self::CorruptMark])
    }

    fn extension(self) -> &'static str {
        match self {
            Self::Partial(Format::Plain) => "partial",
            Self::Partial(Format::Compressed) => "zst.partial",
            Self::Partial(Format::Encrypted) => "zst.age.partial",
            Self::Snapshot(Format::Plain) => "snapshot",
            Self::Snapshot(Format::Compressed) => "snapshot.zst",
            Self::Snapshot(Format::Encrypted) => "snapshot.zst.age",
            Self::Manifest => "json",
            Self::CorruptMark => "corrupt",
        }
    }
}

/// Identifies a backup. Its objects are named `CLUSTER_ID.ID.EXTENSION`, and its id is `NUMBER-RANDOM`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BackupKey {
    pub(super) cluster_id: ClusterId,
    pub(super) number: u64,
    pub(super) id: String,
}

impl BackupKey {
    /// Returns a new key. Concurrent uploads may share a number, but not an id.
    pub(super) fn next(cluster_id: ClusterId, existing: &BTreeMap<Self, BackupObjects>) -> Self {
        let latest = existing.keys().rfind(|key| key.cluster_id == cluster_id);
        let number = latest.map_or(1, |key| key.number.saturating_add(1));
        Self {
            cluster_id,
            number,
            id: format!("{number}-{}", random_suffix()),
        }
    }

    pub(super) fn name(&self, kind: Kind) -> String {
        format!("{}.{}.{}", self.cluster_id, self.id, kind.extension())
    }

    /// Splits an object's name into its backup and its kind. Returns `None` for any name that is not a backup's.
    fn parse(name: &str) -> Option<(Self, Kind)> {
        let mut parts = name.split('.');
        let cluster_id = parts.next()?.parse().ok()?;
        let (number, suffix) = parts.next()?.split_once('-')?;
        let number = number.parse().ok()?;
        let suffix = u32::from_str_radix(suffix, 16).ok()?;
        let key = Self {
            cluster_id,
            number,
            id: format!("{number}-{suffix:08x}"),
        };

        // Comparing whole names also rejects other spellings of the same numbers.
        let kind = Kind::all().find(|kind| key.name(*kind) == name)?;
        Some((key, kind))
    }
}

pub(super) fn group(entries: Vec<Entry>) -> BTreeMap<BackupKey, BackupObjects> {
    let mut backups = BTreeMap::<_, BackupObjects>::new();
    for entry in entries {
        if let Some((key, kind)) = BackupKey::parse(&entry.name) {
            backups.entry(key).or_default().insert(kind, entry);
        }
    }
    backups
}

/// Returns the version of a stored record or manifest. Version 1 has only plain snapshots, and version 2 adds the
/// other encodings.
pub(super) fn version(encoding: &Encoding) -> u32 {
    if encoding.is_plain() { 1 } else { 2 }
}

pub(super) fn cluster_folder(cluster: &ClusterName) -> String {
    match cluster.as_str() {
        // Valid cluster names that would lead out of the folder. No name contains `=`.
        name @ ("." | "..") => format!("={name}="),
        name => name.to_owned(),
    }
}

/// Pads the number, so that names sort as numbers do.
pub(super) fn record_name(number: u64) -> String {
    format!("{number:020}.json")
}

pub(super) fn record_number(name: &str) -> Option<u64> {
    name.strip_suffix(".json")?
        .parse()
        .ok()
        .filter(|number| record_name(*number) == name)
}

pub(super) fn random_suffix() -> String {
    format!("{:08x}", rand::random::<u32>())
}
