//! Identifies the last entry of a Raft log, by which copies of the data are compared.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The last entry of a stopped server's Raft log. It may be committed without that server knowing.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[non_exhaustive]
pub struct LogEnd {
    /// The term of the leader that wrote the entry.
    pub term: u64,
    /// The entry's position in the log.
    pub index: u64,
}

impl LogEnd {
    pub fn new(term: u64, index: u64) -> Self {
        Self { term, index }
    }
}
