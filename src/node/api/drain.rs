//! Defines the request and response bodies of `POST /v1/drain`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The request body of `POST /v1/drain`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainRequest {
    /// True to take this host out of service, and false to put it back.
    pub draining: bool,
}

/// The response to `POST /v1/drain`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct DrainResponse {
    /// True if this host is out of service.
    pub draining: bool,
    /// What limits the effect, such as members that could not be told.
    pub warnings: Vec<String>,
}
