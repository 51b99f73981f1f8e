//! What a host reports about a server that reads its peers' addresses only at startup.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How the running server was started, and how it can be restarted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ServerStart {
    /// The peer address that it has for each ordinal. `None` until `exec` has had time to report them.
    #[n(0)]
    pub peers: Option<BTreeMap<u16, String>>,
    /// True if it may have started without a voter list, and has not counted the voters since. As the leader, it would
    /// take their number for a change.
    #[n(1)]
    pub is_settling: bool,
    /// True if `exec` supervises it, and restarts it on request.
    #[n(2)]
    pub is_supervised: bool,
    /// True if its turn needs `--i-will-lose-data`.
    #[n(3)]
    pub needs_consent: bool,
    /// True if the agent has `--auto-replace`.
    #[n(4)]
    pub is_automatic: bool,
    /// Why that flag does not restart the server.
    #[n(5)]
    pub hold: Option<String>,
    /// `None` if its copy of the data is whole, or the servers' own word for that counts.
    #[n(6)]
    pub copy_doubt: Option<CopyDoubt>,
}

/// Why a server's copy of the data is not known to be whole.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CopyDoubt {
    /// No comparison with the other servers has found it whole since the server's start.
    #[n(0)]
    Uncompared,
    /// It lacks the data of this name, and will not copy that.
    #[n(1)]
    Gap(#[n(0)] String),
    /// The comparison does not work for this reason, and the server's version is not known to be safe without it.
    #[n(2)]
    Incomparable(#[n(0)] String),
}
