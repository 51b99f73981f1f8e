//! Defines the request and response bodies for reading and changing the configuration under `/v1/config`.

use std::collections::BTreeMap;

use chronik_core::node::TagKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response to `GET /v1/config`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Configuration {
    /// The number of times the configuration has been loaded.
    pub index: u64,
    /// One entry per flag, in the order of `--help`.
    pub settings: Vec<Setting>,
}

/// The value of one flag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Setting {
    /// The flag name, without leading dashes.
    pub flag: String,
    /// The current value, written as flag arguments; empty if the flag is unset. Secrets are masked.
    pub values: Vec<String>,
    /// The source of the value: `the command line`, an environment variable, a file, `said to the running agent` (set
    /// at run time), or `default`.
    pub origin: String,
    /// The value that will apply after a restart; null if no change is pending.
    pub after_restart: Option<Vec<String>>,
}

/// The response to `POST /v1/config/reload` and `POST /v1/config/set`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Changed")]
pub struct ConfigChangeResponse {
    /// One entry for each flag whose value changed.
    pub changes: Vec<Change>,
}

/// A change to the value of one flag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// The flag name, without leading dashes.
    pub flag: String,
    /// The previous value.
    pub was: Vec<String>,
    /// The new value.
    pub now: Vec<String>,
    /// True if the change takes effect only after the agent restarts.
    pub needs_restart: bool,
    /// A human-readable description of the change.
    pub text: String,
}

/// The request body of `POST /v1/config/set`. Omitted settings are left unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetRequest {
    /// The tags to set. A null value removes the tag.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<TagKey, Option<String>>,
    /// The log level, in the syntax of `--log-level`, or `configured` to restore the configured level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_level: Option<String>,
}
