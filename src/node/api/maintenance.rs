//! Defines the request and response bodies of `/v1/maintenance` and of the FleetLock routes.

use std::time::Duration;

use chronik_core::turn::{State, Until};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Time;

/// The paths that take and release the lock.
pub(crate) const FLEET_LOCK_PATHS: [&str; 2] = ["/v1/pre-reboot", "/v1/steady-state"];

/// The longest window. A forgotten one leaves the cluster without repair for at most a day.
pub(crate) const MAX_DURATION: Duration = Duration::from_secs(24 * 60 * 60);

/// Parses the duration of maintenance mode or of a turn.
///
/// # Errors
/// Fails if the text is not a duration from one second to `MAX_DURATION`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let is_allowed =
        |duration: &Duration| (Duration::from_secs(1)..=MAX_DURATION).contains(duration);
    let duration = humantime::parse_duration(text).ok().filter(is_allowed);
    duration.ok_or_else(|| {
        format!("{text:?} is not a duration between 1s and 24h: write 30m, for example")
    })
}

/// The request body of `PUT /v1/maintenance`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MaintenanceRequest {
    /// The time from now after which maintenance mode ends, such as `30m`; from `1s` to `24h`.
    pub duration: String,
}

/// The response of `/v1/maintenance`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceStatus {
    /// True while automatic replacement of voters is paused.
    pub(crate) active: bool,
    /// The time at which maintenance mode ends, by the responding agent's clock; null if it is off.
    pub until: Option<Time>,
    /// The whole seconds until it ends; null if it is off.
    pub remaining_s: Option<u64>,
    /// The names of the servers' live agents that have not confirmed this state. Agents without maintenance mode never
    /// confirm that it is on.
    pub unconfirmed: Vec<String>,
}

/// The time for which a turn holds off the repair of its host, unless the request sets one.
pub const DEFAULT_TURN_TIMEOUT: &str = "15m";

/// The request body of `PUT /v1/maintenance/turn`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TurnRequest {
    /// Tells this client from others on the same host; up to 256 bytes.
    pub owner: String,
    /// The time within which the host must be back, from `1s` to `24h`; `15m` by default.
    pub timeout: Option<String>,
    #[serde(default)]
    pub until: Until,
    /// True to ask for the turn even if a restart of this server can make its data unreadable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub i_will_lose_data: bool,
}

/// The response of `/v1/maintenance/turn`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TurnStatus {
    pub state: State,
    /// The client on this host that has asked for the turn, or holds it.
    pub owner: Option<String>,
    /// Why the turn is not granted or has not ended, if something is in the way.
    pub reason: Option<String>,
    /// The name of the host whose turn it is.
    pub(crate) holder: Option<String>,
    /// The names of the hosts that have not come back from their turns.
    pub(crate) overdue: Vec<String>,
    /// The id of the server's launch, if `exec` can restart it in a turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub launch: Option<u32>,
}

/// The request body of the FleetLock protocol.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct FleetLockRequest {
    pub(crate) client_params: FleetLockClient,
}

/// A FleetLock client.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct FleetLockClient {
    /// Identifies the holder of the lock.
    pub(crate) id: String,
    /// Letters, digits, dots and hyphens. All groups share the cluster's one turn. The group `i-will-lose-data`
    /// accepts that a restart can make data unreadable.
    pub(crate) group: String,
}
