//! Defines the controller's inputs and outputs.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::{
    bootstrap::{ClusterId, Reason, ServerId},
    node::NodeId,
};
use rand::{RngExt as _, rngs::StdRng};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    disaster_recovery::{
        data_dirs::ResolvedDirs,
        evidence::{Census, HostReport, StoredBackup},
        local::{Hold, Staged, Task},
        ownership::StoreHead,
        record::{ClusterRecord, Encoding, RecordedMember},
        request::{Plan, Request},
    },
    launch::{EtcdClusterId, LogEnd, unshared_writes::ClusterHistory},
};

/// Work for the caller. Actions run concurrently. If an action "ends with" an event, the caller must pass that event to
/// the controller when the work is over, whether or not it has succeeded.
#[derive(Debug)]
pub enum Action {
    /// Read the store's latest record. Ends with [`Event::Record`].
    ReadRecord,
    /// Create the record with this number unless it exists, and then read the store. Ends with [`Event::Record`].
    WriteRecord(u64, ClusterRecord),
    /// Replace the record's copy in the state directory. Ends with [`Event::Saved`].
    SaveRecord(Option<ClusterRecord>),
    /// Apply this update to bootstrap and gossip. Ends with [`Event::Applied`].
    Apply(HostUpdate),
    /// Ask the cloud for the volumes of these instances. Ends with [`Event::Volumes`].
    FindVolumes(Vec<String>),
    /// Ask the providers what is left of these absent members, and list the backups. Ends with [`Event::Surveyed`] and the same id.
    Survey(u64, Vec<RecordedMember>),
    /// List the backups and, if set, ask the server for its data version. Ends with [`Event::Reviewed`].
    Review { with_version: bool },
    /// Back up the running server, read the backup back, and expire old ones. Ends with [`Event::BackedUp`].
    BackUp(ClusterId, BackupKind),
    /// Read this backup, to check that it is intact. Ends with [`Event::Verified`] and the same id.
    Verify(u64, String),
    /// Copy the source of `--restore-from` into the store. Ends with [`Event::Imported`].
    Import,
    /// Answer [`Event::BackupRequested`] with this reason why no backup is taken.
    RefuseBackup(String),
    /// The response to [`Event::RestoreRequested`] with this id.
    Planned(u64, Result<Plan, String>),
    /// The response to [`Event::CancelRequested`] with this id.
    Cancelled(u64, Result<(), String>),
}

/// The reason why a backup is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupKind {
    Scheduled,
    /// An operator has asked for it, or a restore needs it in order to be undone.
    Requested,
    /// The server is stopping, and no majority keeps serving.
    Final,
}

/// The result of an [`Action`], a report or a client's request.
#[derive(Debug)]
pub enum Event {
    /// Holds what a read of the store has found.
    Record(Result<Box<StoreHead>, String>),
    /// The record's copy in the state directory has been written, or that has failed.
    Saved(Result<(), String>),
    /// Holds the cluster in which the local server was last started, and the branch of its data.
    Applied(Option<ClusterId>, Option<u64>),
    /// Holds the volumes of each instance that a provider describes.
    Volumes(BTreeMap<String, Vec<String>>),
    /// Holds the survey's id, the providers' answers and the stored backups.
    Surveyed(u64, Result<(Census, Vec<StoredBackup>), String>),
    Reviewed {
        /// `None` if the backups could not be listed.
        backups: Option<Vec<StoredBackup>>,
        data_version: Option<String>,
    },
    /// Holds the id of the verified backup, and any reason why old ones were not deleted.
    BackedUp(Result<(String, Option<String>), String>),
    /// Holds false if the backup is corrupt.
    Verified(u64, Result<bool, String>),
    /// Holds the id under which the imported snapshot is stored.
    Imported(Result<String, String>),
    Launcher(Box<Launcher>),
    /// The local server has asked to leave its cluster.
    Leaving,
    BackupRequested,
    /// Holds an id for the response, and the request.
    RestoreRequested(u64, Request),
    /// Holds an id for the response.
    CancelRequested(u64),
    /// The client of the request with this id has gone.
    Withdrawn(u64),
}

/// What the agent must apply to bootstrap and gossip, all at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostUpdate {
    /// The reason why the local server must not start.
    pub hold: Option<Reason>,
    /// The clusters that recoveries have replaced, and that must never run again.
    pub replaced: BTreeSet<ClusterId>,
    /// The restored cluster, if the agent must now declare its server the only voter.
    pub adopt: Option<ClusterId>,
    /// The report to gossip.
    pub report: HostReport,
    /// True if the latest backup is gossiped too, for the hosts that do not list the store.
    pub announces_backup: bool,
}

/// A report of `exec`.
#[derive(Debug, Clone, Default)]
pub struct Launcher {
    /// True from the server's start until `exec` ends or waits again.
    pub is_running: bool,
    /// A digest that identifies the host even after its agent has lost its state.
    pub host: Option<String>,
    /// A digest of the paths of the data and log directories.
    pub paths: String,
    /// `None` if the directories cannot be resolved.
    pub resolved: Option<ResolvedDirs>,
    /// `None` if the stopped server has no readable data.
    pub server_id: Option<ServerId>,
    pub is_unreadable: bool,
    pub index: Option<u64>,
    pub log_end: Option<LogEnd>,
    pub staged: Option<Staged>,
    pub error: Option<String>,
    /// The token of the order for which staging has failed, if `error` is about that.
    pub failed_order: Option<u64>,
    pub version: Option<(u32, u32)>,
    /// True if it stages a backup while the server runs.
    pub can_prepare: bool,
    /// True if it can upload the stopped server's data, and has not tried that yet.
    pub can_export: bool,
    /// The free space for a copy of the data. The launcher measures it only while [`Instruction::is_urgent`] is set.
    pub free_bytes: Option<u64>,
    pub shutdown: Option<Shutdown>,
}

/// How far `exec` has got since it was told to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Shutdown {
    /// The server has not exited yet.
    Begun,
    /// The report describes the stopped server's data.
    Exited,
    /// `exec` is exiting.
    Finished,
}

/// The response to `PUT /v1/server/recovery`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LauncherInstruction")]
pub struct Instruction {
    /// What the launcher must do; null if nothing.
    pub task: Option<Task>,
    /// True around a recovery. The launcher then reports more often, and keeps what it has staged.
    #[serde(default)]
    pub is_urgent: bool,
    /// The launcher's part in a backup of a stopping or stopped server; null if it has none.
    pub last_backup: Option<LastBackup>,
    /// The etcd cluster that a staged one replaces, if the backup store records it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaces: Option<EtcdClusterId>,
    /// What has become of the cluster of the launcher's data, according to the backup store.
    #[serde(default)]
    pub history: ClusterHistory,
}

/// The launcher's part in a backup of a stopping or stopped server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LastBackup {
    /// The agent is deciding, or taking the backup itself.
    Wait,
    /// Upload the stopped server's data.
    Export,
}

/// The description of the data that the launcher may upload.
#[derive(Debug, Clone, Copy)]
pub struct Export {
    pub cluster_id: ClusterId,
    pub index: Option<u64>,
    pub log_end: Option<LogEnd>,
}

/// What the controller shows to the rest of the agent.
#[derive(Debug, Clone, Default)]
pub struct ControllerState {
    pub record: Option<ClusterRecord>,
    /// The reason why the record cannot be read or kept up to date.
    pub store_error: Option<String>,
    /// The other cluster to which the store belongs.
    pub conflict: Option<ClusterId>,
    /// The reason why this agent's last backup failed, or why it may take none.
    pub backup_error: Option<String>,
    /// True if that error concerns only the deletion of old backups.
    pub has_only_expiry_failed: bool,
    /// How this agent stores backups; `None` if it may take none.
    pub encoding: Option<Encoding>,
    /// The voter that polls the store in this host's place.
    pub watcher: Option<NodeId>,
    pub is_overdue: bool,
    pub hold: Option<Hold>,
    /// True if a request to restore the most advanced copy would be accepted, unless the cloud objects.
    pub can_restore: bool,
    /// What a recovery that is needed, or has begun, is waiting for.
    pub waiting: Option<String>,
    /// The names of the hosts that would hold up a recovery, each with the reason.
    pub unprepared: Vec<(String, String)>,
    /// The names of the hosts whose servers still run in a replaced cluster.
    pub replaced_servers: Vec<String>,
    /// The response to the launcher's latest report.
    pub instruction: Instruction,
    pub export: Option<Export>,
    /// The branch of the local data, which its backups name.
    pub branch: Option<u64>,
    /// True while the launcher is stopping, and may need the agent for a last backup.
    pub is_shutting_down: bool,
}

/// Collects the components' actions.
#[derive(Debug)]
pub(super) struct Outbox {
    pub(super) actions: Vec<Action>,
    pub(super) rng: StdRng,
}

impl Outbox {
    /// Returns a random token or id. It has only 32 bits, so that JSON numbers represent it exactly.
    pub(super) fn token(&mut self) -> u64 {
        self.rng.random::<u32>().into()
    }
}
