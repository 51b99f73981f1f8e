//! Defines the request and response of `PUT /v1/server/disk`.

use std::collections::BTreeMap;

use chronik_core::server_version::MinorVersion;
use chronik_rules::launch::{Disk, LaunchStage, Obstacle, ObstacleKind, volume::DirLocation};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::storage::{disk_space::OldCopies, location::request::CloneTask};

/// The request of `PUT /v1/server/disk`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct DiskReport {
    /// What the launcher is doing.
    pub stage: LaunchStage,
    /// The server's data and log directories, by absolute path.
    #[serde(default)]
    pub dirs: BTreeMap<String, DirLocation>,
    /// The free space in the data directory.
    pub free_bytes: Option<u64>,
    /// The last committed index in the stopped server's data, by which `voters recover` compares the survivors.
    pub committed_index: Option<u64>,
    /// The version of the server that the launcher would start.
    pub installed_version: Option<MinorVersion>,
    /// The cluster version that is recorded in the server's data.
    pub stored_version: Option<MinorVersion>,
    /// True if the launcher has found the server's data, and has yet to report it with `PUT /v1/server`.
    #[serde(default)]
    pub has_data: bool,
    /// True if the launcher has checked that it could move the data aside, and has room for a new copy.
    #[serde(default)]
    pub can_move_data: bool,
    /// The launcher's own reason not to start the server, and its fix, for `GET /v1/status`.
    pub start_refusal: Option<String>,
    /// Why the launcher waits or exits. At a start, an observation that is shown only if the server then fails.
    pub obstacle: Option<Obstacle>,
    /// True if the launcher exits because of `obstacle`.
    #[serde(default)]
    pub is_exiting: bool,
    /// At a start, the sizes in bytes of the copies that were moved aside, by path.
    pub old_copies: Option<OldCopies>,
}

/// The response to `PUT /v1/server/disk`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DiskVerdict {
    /// The reason why the directories must not be used, and its fix; null if no volume is missing.
    pub missing_volume: Option<String>,
    /// The reason why the server must not start on this data, which it might erase, and its fix; null if it may.
    pub(crate) start_refusal: Option<String>,
    /// True if the server has not stayed up since its last start.
    pub has_start_failed: bool,
    /// True if the agent is set up to rebuild this server from the other members.
    pub allows_rebuild: bool,
    /// The work that `POST /v1/clone` has left for the launcher, if any.
    pub clone: Option<CloneTask>,
    /// True if the launcher should report to `PUT /v1/server/recovery`, even while the server runs.
    #[serde(default)]
    pub can_recover: bool,
    /// The same for an agent without a backup store, which needs to know only what the launcher has staged.
    #[serde(default)]
    pub(crate) can_recover_without_store: bool,
    /// True if a recovery has replaced the cluster of the data, so that `GET /v1/server/old-data` applies.
    #[serde(default)]
    pub is_replaced: bool,
    /// True if the launcher should report to `PUT /v1/server/space` while the server runs.
    #[serde(default)]
    pub can_defragment: bool,
}

impl DiskVerdict {
    pub fn has_recovery_tasks(&self) -> bool {
        self.can_recover || self.can_recover_without_store
    }

    pub fn disk(&self) -> Disk {
        Disk {
            volume: self
                .missing_volume
                .as_ref()
                .map(|why| ObstacleKind::VolumeMissing.because(why)),
            refusal: self
                .start_refusal
                .as_ref()
                .map(|why| ObstacleKind::Refused.because(why)),
            is_replaceable: self.allows_rebuild || self.can_recover,
        }
    }
}
