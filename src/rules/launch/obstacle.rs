//! Lists what can keep a server from running, apart from the bootstrap decision.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The reason why the local server does not run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Obstacle {
    /// The class of the cause.
    // A later `exec` may send a kind that this agent does not know.
    #[schemars(with = "String")]
    pub kind: ObstacleKind,
    /// What was observed, such as a path and its error. No decision reads it.
    pub detail: String,
}

/// The class of an obstacle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ObstacleKind {
    /// The volume that held the data is not mounted.
    VolumeMissing,
    /// The data volume has no room, and the server has failed to stay up.
    DiskFull,
    /// The data volume returns I/O errors, or is read-only.
    DiskFailing,
    /// The server's data is damaged.
    DataUnreadable,
    /// The installed server is too old or too new for the cluster.
    IncompatibleVersion,
    /// The server has exited after several starts, for no known cause.
    CrashLoop,
    /// The start needs an operator's action, which the detail names.
    Refused,
    /// The start waits for something that normally happens by itself.
    #[serde(other)]
    Delayed,
}

impl ObstacleKind {
    pub fn because(self, detail: impl Into<String>) -> Obstacle {
        Obstacle {
            kind: self,
            detail: detail.into(),
        }
    }
}
