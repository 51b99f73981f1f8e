//! Defines the response to `GET /v1/statefulset`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The desired size of the StatefulSet that this agent's pod belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StatefulSetStatus {
    /// The desired number of pods, as just read from the Kubernetes API.
    pub(crate) replicas: u32,
    /// True if this pod is being removed by a scale-down. False for a restart, and for scaling to zero.
    pub scaled_down: bool,
}
