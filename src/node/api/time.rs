//! Defines the timestamp format used in API responses.

use std::time::Instant;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::snapshot::AgentStartupInfo;

/// An RFC 3339 timestamp in UTC, with millisecond precision.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(try_from = "String", into = "String")]
pub struct Time(#[schemars(with = "String")] pub jiff::Timestamp);

impl Time {
    /// Converts an instant on the core's monotonic clock to a wall-clock timestamp.
    pub(crate) fn at(about: &AgentStartupInfo, instant: Instant) -> Self {
        // The conversion fails only for a clock outside the years -9999 to 9999; fall back to the Unix epoch.
        Self(
            about
                .started
                .wall_at(instant)
                .try_into()
                .unwrap_or_default(),
        )
    }
}

impl TryFrom<String> for Time {
    type Error = jiff::Error;
    fn try_from(text: String) -> Result<Self, jiff::Error> {
        text.parse().map(Self)
    }
}

impl From<Time> for String {
    fn from(time: Time) -> Self {
        time.to_string()
    }
}

impl std::fmt::Display for Time {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.3}", self.0)
    }
}
