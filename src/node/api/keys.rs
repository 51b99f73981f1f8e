//! Defines the request and response bodies for gossip encryption status and key management. Responses identify keys by
//! id and never contain key material.

use std::{fmt, net::SocketAddr};

use chronik_core::node::{NodeId, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::time::Time;

/// The gossip encryption status. Keys are identified by id only.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Encryption {
    /// True if gossip is encrypted.
    pub enabled: bool,
    /// The id of the primary key, which encrypts outgoing gossip; null if there are no keys.
    pub sends: Option<String>,
    /// The ids of all keys accepted for decryption, primary key first.
    pub keys: Vec<String>,
    /// The error from the last keyring change or key file reload; null if it succeeded.
    pub trouble: Option<String>,
    /// The last packet that could not be decrypted; null if there was none.
    pub last_undecryptable: Option<Undecryptable>,
}

/// A packet that could not be decrypted with any installed key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Undecryptable {
    /// The packet's source address.
    pub from: SocketAddr,
    /// The reason why decryption failed.
    pub error: String,
    /// The time at which the packet arrived.
    pub at: Time,
}

/// The response to `GET /v1/keys` and `POST /v1/keys/…`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "KeysAnswer")]
pub struct KeysResponse {
    /// True if all members responded and applied the requested change, if any.
    pub done: bool,
    /// The keyring of each member, this agent last.
    pub members: Vec<MemberKeyring>,
}

/// The keyring of one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberKeyring {
    /// The member's id.
    pub id: NodeId,
    /// The member's name; null if it is not known yet.
    pub name: Option<NodeName>,
    /// The member's gossip address.
    pub addr: SocketAddr,
    /// The id of the member's primary key, which encrypts its outgoing gossip; null if it did not respond.
    pub sends: Option<String>,
    /// The ids of all keys that the member accepts for decryption, primary key first.
    pub keys: Vec<String>,
    /// The reason why the member did not respond or did not apply the change; null on success.
    pub error: Option<String>,
}

/// The request body of `POST /v1/keys/install`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InstallRequest {
    /// The key, as `chronik-agent keygen` prints it.
    pub key: String,
}

impl fmt::Debug for InstallRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InstallRequest(a key)")
    }
}

/// The request body of `POST /v1/keys/use` and `POST /v1/keys/remove`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyIdRequest {
    /// The key's id, as `GET /v1/keys` shows it.
    pub id: String,
}
