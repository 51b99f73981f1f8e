//! Defines the operator's decision about a possible copy, and the work that it leaves for `exec`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The request of `POST /v1/clone`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CloneRequest {
    /// What to do with the state.
    pub action: CloneAction,
    /// Allows `resume` although the original has run since the copy was made.
    #[serde(default)]
    pub i_will_lose_data: bool,
}

/// What to do with state that belongs elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CloneAction {
    /// Make an independent cluster from this copy's data, which the other copies join.
    Detach,
    /// Move the data aside, and join a cluster as a new node.
    Rejoin,
    /// Continue as the same node, because the state was moved.
    Resume,
}

/// An instruction to the launcher to move copied data aside.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CloneTask {
    /// The id of the server from whose data it must also make a new cluster, if any.
    pub detach: Option<String>,
}
