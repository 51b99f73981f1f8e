//! Protocol versions, and the recognition of agents that speak another one. `src/core/gossip/PROTOCOL.md` has the rules
//! that later versions must follow.
//!
//! The releases before [`OLDEST_RELEASE`] have other rules for the same messages, so they are refused too. They are
//! identified by the version in their signed record.

use minicbor::{Decode, Encode};

use super::cbor;
use crate::{
    release::OLDEST_RELEASE,
    server_version::MinorVersion,
    wire::{Kind, OpenedPacket},
};

/// The version of the requests and replies that this agent speaks.
const PROTOCOL: u32 = 2;

/// The TCP reply that reveals which protocol versions a peer speaks. It shares its variant numbers with `Reply`.
#[derive(Debug, Encode, Decode)]
enum VersionReply {
    /// The request is unknown to the peer, which speaks this range of protocol versions.
    #[n(8)]
    Unsupported {
        #[n(0)]
        oldest: u32,
        #[n(1)]
        newest: u32,
    },
}

/// Encodes the reply to a request that this agent does not understand. It lists the protocol versions that this agent
/// supports.
pub(crate) fn unsupported() -> Vec<u8> {
    cbor::write(&VersionReply::Unsupported {
        oldest: PROTOCOL,
        newest: PROTOCOL,
    })
}

/// Encodes the reply to an outdated release. It names a later protocol, because only that makes such an agent hold its
/// bootstrap and tell its operator to upgrade it.
pub(crate) fn upgrade_required() -> Vec<u8> {
    cbor::write(&VersionReply::Unsupported {
        oldest: PROTOCOL + 1,
        newest: PROTOCOL + 1,
    })
}

/// Returns true if the agent `version` is of a release that this agent refuses.
pub(crate) fn is_outdated(version: &str) -> bool {
    let oldest = MinorVersion::parse(OLDEST_RELEASE).expect("the constant is a version");
    MinorVersion::parse(version).is_some_and(|release| release < oldest)
}

/// Returns true if `response` shows that the peer speaks only later protocol versions.
pub(crate) fn is_newer(response: &OpenedPacket<'_>) -> bool {
    response.kind == Kind::Reply
        && minicbor::decode(&response.payload)
            .is_ok_and(|VersionReply::Unsupported { oldest, .. }| oldest > PROTOCOL)
}
