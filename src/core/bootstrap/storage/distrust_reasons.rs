//! Lists the reasons to distrust a node's own record: another record with the same key may hold Paxos votes that this
//! one lacks.

use serde::{Deserialize, Serialize};

use crate::bootstrap::reason::Reason;

/// The reason why a node has stopped voting. Variants are ordered by severity, and the more severe one is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UntrustedRecord {
    /// The persistent state was rolled back: peers remember a later start of this node than that state shows.
    RolledBack,
    /// Another process runs, or ran, with a copy of this node's persistent state.
    Copied,
}

impl UntrustedRecord {
    /// Returns the corresponding reason to show to users.
    pub(crate) fn reason(self) -> Reason {
        match self {
            Self::RolledBack => Reason::RecordRolledBack,
            Self::Copied => Reason::KeyWasCopied,
        }
    }
}
