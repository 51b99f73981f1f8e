//! Defines the request and response bodies of `/v1/maintenance`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Time;

/// The request body of `PUT /v1/maintenance`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MaintenanceRequest {
    /// The time from now after which maintenance mode ends, such as `30m`; from `1s` to `24h`.
    pub(crate) duration: String,
}

/// The response of `/v1/maintenance`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct MaintenanceStatus {
    /// True while automatic replacement of voters is paused.
    pub(crate) active: bool,
    /// The time at which maintenance mode ends, by the responding agent's clock; null if it is off.
    pub(crate) until: Option<Time>,
    /// The whole seconds until it ends; null if it is off.
    pub(crate) remaining_s: Option<u64>,
    /// The names of the servers' live agents that have not confirmed this state. Agents without maintenance mode never
    /// confirm that it is on.
    pub(crate) unconfirmed: Vec<String>,
}
