//! Defines the requests and responses about backups and recovery.

use chronik_backup::{Backup, backup_state::timestamp};
use chronik_core::bootstrap::ClusterId;
use chronik_rules::disaster_recovery::HostReport;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Time;

/// The response to `GET /v1/backups`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupList {
    /// The complete backups under this cluster name, oldest first.
    pub backups: Vec<BackupEntry>,
}

/// One backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupEntry {
    /// The id, for `backup restore`.
    pub id: String,
    /// The cluster that it was taken from.
    pub cluster_id: ClusterId,
    /// The name of the agent that took it.
    pub node: String,
    /// The time at which it was begun.
    pub taken: Time,
    /// The log index that the server had applied by then.
    pub index: Option<u64>,
    /// The snapshot's size.
    pub bytes: u64,
    /// The snapshot's SHA-256 digest, in hexadecimal.
    pub(crate) sha256: String,
    /// The size in the store; null if the snapshot is stored as it is.
    pub compressed_bytes: Option<u64>,
    /// The first 16 characters of the public key for which it is encrypted; null if it is not.
    pub key: Option<String>,
    /// True if it has failed verification, and is never restored.
    pub corrupt: bool,
    /// True if it was taken on request, and is kept for the whole retention period.
    #[serde(default)]
    pub requested: bool,
    /// True if it was taken from a stopping server.
    #[serde(default, rename = "final")]
    pub is_final: bool,
}

/// The value of the reserved tag for recovery.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RecoveryTag {
    #[serde(flatten)]
    pub(crate) report: HostReport,
    /// For the status of the hosts that do not list the store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) latest: Option<BackupEntry>,
}

/// The state of the backups and of any recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStatus {
    /// False if the agent cannot back up this kind of server, so that the store only records the cluster.
    pub supported: bool,
    /// False if the store's record cannot be read or written, or if the store failed this agent's last backup.
    pub(crate) store_up: bool,
    /// The cluster's latest intact backup.
    pub latest: Option<BackupEntry>,
    /// True if changes have gone without a backup for over two intervals. Only a working voter's agent can tell.
    pub(crate) overdue: bool,
    /// The cluster that the store records.
    pub recorded_cluster_id: Option<ClusterId>,
    /// True if the store belongs to another cluster, so that this one is not backed up.
    #[serde(default)]
    pub(crate) conflict: bool,
    /// True while the recorded cluster is closed for a recovery.
    pub recovering: bool,
    /// The reason why the agents cancelled the latest recovery; null unless they did.
    #[serde(default)]
    pub cancelled: Option<String>,
    /// The latest recovery.
    pub last_recovery: Option<LastRecovery>,
}

/// A completed recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastRecovery {
    /// The time at which it was committed.
    pub(crate) at: Time,
    /// False if an operator asked for it.
    pub(crate) automatic: bool,
    /// The id of the backup that was restored; null for a host's data.
    pub backup: Option<String>,
    /// The id of the backup of the stopped cluster, which undoes the recovery; null if none was taken.
    #[serde(default)]
    pub undo_backup: Option<String>,
    /// A description of the recovery and of its possible loss.
    pub message: String,
}

/// The request of `POST /v1/recovery`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreRequest {
    /// The id of the backup to restore; null for the most advanced copy.
    pub backup: Option<String>,
    /// True to begin the recovery; false only returns the plan.
    #[serde(default)]
    pub i_will_lose_data: bool,
    /// The id of the cluster to replace. Required on hosts that were never in contact with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replace: Option<ClusterId>,
    /// True to proceed although unidentified programs answer at the voters' addresses, or although the
    /// cloud lists a majority of the voters as running.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Like `force`, but only for the unidentified programs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_unidentified: bool,
    /// True to skip the backup of the present data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_backup: bool,
    /// True to undo the replacement of this host's cluster, from the data on its disks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reinstate: bool,
    /// True to plan the restore of a snapshot that has not been uploaded yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub import: bool,
}

impl From<&Backup> for BackupEntry {
    fn from(backup: &Backup) -> Self {
        let Backup {
            id,
            origin,
            bytes,
            sha256,
            is_corrupt,
            ..
        } = backup.clone();
        // A plain snapshot is neither compressed nor encrypted, so it has no separate size in the store.
        let compressed_bytes = if backup.encoding.is_plain() {
            None
        } else {
            Some(backup.stored_bytes)
        };

        Self {
            id,
            cluster_id: origin.cluster_id,
            node: origin.node,
            taken: Time(timestamp(origin.unix_ms)),
            index: origin.index,
            bytes,
            sha256,
            compressed_bytes,
            key: backup.encoding.key().map(str::to_owned),
            corrupt: is_corrupt,
            requested: origin.is_requested,
            is_final: origin.is_final,
        }
    }
}
