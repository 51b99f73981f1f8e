//! Identifies the author of an operator directive. The name is informational, and the time only orders the expiry.

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::{bootstrap::cbor, node::PersonName};

/// The person who issued an administrative command, such as `forget`, and when.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Encode,
    Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct Author {
    /// The name given in the request, which is not authenticated; `None` if there was none.
    #[n(0)]
    pub by: Option<AuthorName>,
    /// Unix time in milliseconds, by the clock of the node where the operator's command was issued.
    #[n(1)]
    pub at_ms: u64,
}

/// The name of the person who issued an administrative command, such as `forget`.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(transparent)]
#[cbor(transparent)]
pub struct AuthorName(#[cbor(n(0), with = "cbor::text")] pub PersonName);

/// The name under which a recovery abandons the old cluster in gossip.
pub const RECOVERY_AUTHOR: &str = "recovery";

impl Author {
    /// The signed directives of a recovery differ from an operator's only in this name.
    pub(crate) fn is_recovery(&self) -> bool {
        self.to_string() == RECOVERY_AUTHOR
    }
}

impl std::fmt::Display for Author {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.by {
            Some(AuthorName(name)) => name.fmt(f),
            None => f.write_str("somebody"),
        }
    }
}
