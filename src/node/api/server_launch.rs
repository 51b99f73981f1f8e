//! Defines the request and response bodies of `/v1/server/launch`.

use std::collections::BTreeMap;

use chronik_core::shared_state::server_start::CopyDoubt;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const LAUNCH_PATH: &str = "/v1/server/launch";

/// How `exec` has started the server that it supervises.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LaunchReport {
    /// Differs from one start to the next.
    pub id: u32,
    /// The peer address that the server was given for each member number.
    pub peers: BTreeMap<u16, String>,
    /// True if it has started in an existing cluster, without the list of voters.
    #[serde(default)]
    pub is_joining: bool,
    /// True if it has the settings that `--auto-replace` relies on.
    #[serde(default)]
    pub has_replacement_settings: bool,
    /// True while `exec` would stop it if another server failed.
    #[serde(default)]
    pub is_copy_unconfirmed: bool,
    /// True if `exec` can stop it without a loss of data.
    #[serde(default)]
    pub stops_safely: bool,
    /// Why its copy of the data is not known to be whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_doubt: Option<CopyDoubt>,
    /// True if it has long stopped answering, while the other servers work.
    #[serde(default)]
    pub is_hung: bool,
    /// True if it holds schemas, which a restart loses.
    #[serde(default)]
    pub has_schemas: bool,
    /// The counter that `exec` has last stored with the data. A snapshot of that data has a lower one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counter: Option<u64>,
    /// True if the present seats would give the server another command, so that it needs a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_new_command: bool,
    /// The `restart_for` that has caused this start; null if none has.
    pub restarted_for: Option<String>,
}

/// The response to `PUT /v1/server/launch`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LaunchInstruction {
    /// The purpose for which the launcher must restart the server now; null if it must not.
    pub restart_for: Option<String>,
}
