//! Defines the response to `GET /v1/server/old-data`.

use chronik_rules::launch::unshared_writes::ClusterHistory;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response to `GET /v1/server/old-data`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OldDataVerdict {
    /// The id of the server whose data was checked; null if no server has sent its id to this agent.
    pub server_id: Option<String>,
    /// True if the data may be moved aside now, so that the server joins as a new member.
    pub may_move: bool,
    /// The evidence that allows the move, or else the reason why the data must stay.
    pub message: String,
    /// True if the data stays until an operator acts.
    #[serde(default)]
    pub needs_operator: bool,
    /// What has become of the data's cluster. It decides about the writes of a server that ran without its agent.
    #[serde(default)]
    pub history: ClusterHistory,
}
