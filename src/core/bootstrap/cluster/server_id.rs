//! Defines the id by which a server identifies itself to its agent.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::node::InvalidName;

/// An id that a server chooses for itself. It is stored with the server's data, so a server that loses its data gets a
/// new id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ServerId(String);

impl TryFrom<String> for ServerId {
    type Error = InvalidName;
    fn try_from(value: String) -> Result<Self, InvalidName> {
        if value.is_empty() || value.len() > 128 || value.chars().any(char::is_control) {
            return Err(InvalidName {
                what: "server id",
                value,
                rule: "1 to 128 bytes without control characters",
            });
        }
        Ok(Self(value))
    }
}

impl From<ServerId> for String {
    fn from(id: ServerId) -> Self {
        id.0
    }
}

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}
