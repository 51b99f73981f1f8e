//! The description of a backup, and the format in which it is stored.

use std::ops::Not;

use bytes::Bytes;
use chronik_core::{bootstrap::ClusterId, node::NodeName};
use chronik_rules::disaster_recovery::{Encoding, LogEnd, StoredBackup};
use serde::{Deserialize, Serialize};

use super::layout::{self, BackupKey, BackupObjects, Format, Kind};

/// Where and when a snapshot was taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupOrigin {
    /// The cluster whose data the backup holds.
    pub cluster_id: ClusterId,
    /// The name of the host that took the backup.
    pub node: String,
    /// The time of the backup, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// The server's applied index.
    pub index: Option<u64>,
    /// A text that changes whenever the server's data does.
    pub data_version: Option<String>,
    /// True if an operator asked for it, so that it is kept for the whole retention period.
    pub is_requested: bool,
    /// True if it was taken from a stopping server, which may have lagged behind the others.
    pub is_final: bool,
    /// The last entry in that server's log.
    pub log_end: Option<LogEnd>,
    /// The branch of the cluster's history, which `voters recover` advances.
    pub branch: Option<u64>,
}

/// A backup whose upload has finished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// The backup's id in the store.
    pub id: String,
    /// Rises within a cluster id, whatever the clocks do.
    pub number: u64,
    /// Where and when the backup was taken.
    pub origin: BackupOrigin,
    /// Whether the stored object is compressed or encrypted.
    pub encoding: Encoding,
    /// The size of the stored object.
    pub stored_bytes: u64,
    /// The size and the hash are those of the snapshot as the server produced it.
    pub bytes: u64,
    /// In hexadecimal. Empty if the manifest is invalid.
    pub sha256: String,
    /// True if the backup has failed a verification.
    pub is_corrupt: bool,
}

/// The cluster id and the backup's id are in the object's name.
#[derive(Serialize, Deserialize)]
struct Manifest {
    version: u32,
    node: String,
    unix_ms: u64,
    index: Option<u64>,
    data_version: Option<String>,
    bytes: u64,
    sha256: String,
    #[serde(rename = "requested", default, skip_serializing_if = "Not::not")]
    is_requested: bool,
    #[serde(rename = "final", default, skip_serializing_if = "Not::not")]
    is_final: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    log_end: Option<LogEnd>,
    #[serde(skip_serializing_if = "Option::is_none")]
    branch: Option<u64>,
    #[serde(default, skip_serializing_if = "Encoding::is_plain")]
    encoding: Encoding,
    #[serde(skip_serializing_if = "Option::is_none")]
    stored_bytes: Option<u64>,
}

/// Describes the backups that can be restored.
pub fn intact(backups: &[Backup]) -> Vec<StoredBackup> {
    backups
        .iter()
        .filter(|backup| !backup.is_corrupt)
        .map(Backup::to_stored)
        .collect()
}

impl BackupOrigin {
    /// Describes a backup that `node` takes at `unix_ms`.
    pub fn new(cluster_id: ClusterId, node: &NodeName, unix_ms: u64) -> Self {
        Self {
            cluster_id,
            node: node.to_string(),
            unix_ms,
            index: None,
            data_version: None,
            is_requested: false,
            is_final: false,
            log_end: None,
            branch: None,
        }
    }
}

impl Backup {
    /// Returns `None` if the manifest is damaged or has an unknown version.
    pub(super) fn from_manifest(key: &BackupKey, json: &[u8]) -> Option<Self> {
        let manifest: Manifest = serde_json::from_slice(json).ok()?;
        // The version must be the one that goes with the encoding: 1 for a plain backup, and 2 for any other.
        let has_known_version = manifest.version == layout::version(&manifest.encoding);
        if !has_known_version || manifest.bytes == 0 || manifest.sha256.is_empty() {
            return None;
        }

        let origin = BackupOrigin {
            cluster_id: key.cluster_id,
            node: manifest.node,
            unix_ms: manifest.unix_ms,
            index: manifest.index,
            data_version: manifest.data_version,
            is_requested: manifest.is_requested,
            is_final: manifest.is_final,
            log_end: manifest.log_end,
            branch: manifest.branch,
        };
        Some(Self {
            id: key.id.clone(),
            number: key.number,
            origin,
            encoding: manifest.encoding,
            stored_bytes: manifest.stored_bytes.unwrap_or(manifest.bytes),
            bytes: manifest.bytes,
            sha256: manifest.sha256,
            is_corrupt: false,
        })
    }

    /// Describes a backup with an invalid manifest from the listing alone. It counts as corrupt, and its empty hash
    /// makes `has_manifest` false, so it is neither downloaded nor deleted as expired.
    pub(super) fn without_manifest(key: &BackupKey, objects: &BackupObjects) -> Self {
        let unix_ms = objects
            .get(&Kind::Manifest)
            .map_or(0, |entry| entry.modified_unix_ms);
        let snapshot = objects
            .iter()
            .find(|(kind, _)| matches!(kind, Kind::Snapshot(_)));
        let bytes = snapshot.map_or(0, |(_, entry)| entry.bytes);

        let origin = BackupOrigin {
            cluster_id: key.cluster_id,
            node: String::new(),
            unix_ms,
            index: None,
            data_version: None,
            is_requested: false,
            is_final: false,
            log_end: None,
            branch: None,
        };
        Self {
            id: key.id.clone(),
            number: key.number,
            origin,
            bytes,
            stored_bytes: bytes,
            encoding: Encoding::Plain,
            sha256: String::new(),
            is_corrupt: true,
        }
    }

    pub(super) fn has_manifest(&self) -> bool {
        !self.sha256.is_empty()
    }

    /// Returns the JSON that is stored beside the snapshot. A plain backup omits `stored_bytes`, which equals `bytes`.
    pub(super) fn to_manifest(&self) -> Bytes {
        let origin = &self.origin;
        let is_encoded = !self.encoding.is_plain();
        let manifest = Manifest {
            version: layout::version(&self.encoding),
            node: origin.node.clone(),
            unix_ms: origin.unix_ms,
            index: origin.index,
            data_version: origin.data_version.clone(),
            bytes: self.bytes,
            sha256: self.sha256.clone(),
            is_requested: origin.is_requested,
            is_final: origin.is_final,
            log_end: origin.log_end,
            branch: origin.branch,
            encoding: self.encoding.clone(),
            stored_bytes: is_encoded.then_some(self.stored_bytes),
        };

        let json = serde_json::to_string_pretty(&manifest).expect("strings and numbers serialise");
        (json + "\n").into()
    }

    /// Describes this backup for the controller.
    fn to_stored(&self) -> StoredBackup {
        let origin = &self.origin;
        StoredBackup {
            id: self.id.clone(),
            cluster_id: origin.cluster_id,
            number: self.number,
            unix_ms: origin.unix_ms,
            index: origin.index,
            bytes: self.bytes,
            data_version: origin.data_version.clone(),
            is_final: origin.is_final,
            branch: origin.branch,
            log_end: origin.log_end,
            encoding: self.encoding.clone(),
        }
    }

    pub(super) fn snapshot_kind(&self) -> Kind {
        Kind::Snapshot(Format::of(&self.encoding))
    }

    pub(super) fn key(&self) -> BackupKey {
        BackupKey {
            cluster_id: self.origin.cluster_id,
            number: self.number,
            id: self.id.clone(),
        }
    }
}
