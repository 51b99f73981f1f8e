//! Defines user events, and the gossip tag in which their sender announces them.
//!
//! The rules in `inbox` and `outbox` do no I/O. Their times are milliseconds on the local clock, and are never compared
//! with those of another host.
//!
//! The tag is part of the sender's record, so an event is signed, and anti-entropy brings it to a member that was away.

pub(crate) mod inbox;
pub(crate) mod outbox;
#[cfg(test)]
mod tests;

use chronik_core::{
    escape::is_plain,
    node::{NodeId, NodeName, TagKey},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Time for which a sender announces an event. It covers a reboot, and a deployment that is much later is a surprise.
pub(crate) const RETENTION_MS: u64 = 300_000;
/// Longest time for which a sender leaves its tag unchanged.
const MAX_RENEWAL_MS: u64 = 60_000;
/// Enough for a version or a URL. Every member stores every payload.
const MAX_PAYLOAD_BYTES: usize = 512;

/// An event that a user has sent to all members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserEvent {
    /// The event's name, such as `deploy`.
    pub name: String,
    /// The event's text, which may be empty.
    pub(crate) payload: String,
    /// A logical time, higher than that of every event that the sender had sent or received.
    pub(crate) ltime: u64,
}

/// A user event with its sender.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReceivedEvent {
    pub(crate) sender: NodeId,
    pub(crate) sender_name: NodeName,
    pub(crate) event: UserEvent,
}

/// One element of the JSON array in the tag.
#[derive(Serialize, Deserialize)]
struct AnnouncedEvent {
    #[serde(flatten)]
    event: UserEvent,
    /// The age that the event will have when the sender next renews the tag.
    max_age_s: u32,
}

/// The reason why a name or a payload cannot be sent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidEvent {
    #[error("{0:?} is not a valid event name: use 1 to 64 of the characters a-z A-Z 0-9 - _ .")]
    Name(String),
    #[error(
        "the payload has {0} bytes, and the limit is {MAX_PAYLOAD_BYTES}: \
         send a version or a URL instead of the data"
    )]
    PayloadSize(usize),
    #[error("the payload has the control or invisible character {0:?}: encode it, as with base64")]
    PayloadCharacter(char),
}

pub(crate) fn check_name(name: &str) -> Result<(), InvalidEvent> {
    match name.parse::<TagKey>() {
        Ok(_) => Ok(()),
        Err(_) => Err(InvalidEvent::Name(name.to_owned())),
    }
}

/// Validates an event, whether it comes from a local client or from a peer.
pub(crate) fn check(name: &str, payload: &str) -> Result<(), InvalidEvent> {
    check_name(name)?;
    if payload.len() > MAX_PAYLOAD_BYTES {
        return Err(InvalidEvent::PayloadSize(payload.len()));
    }

    let is_text = |char: char| is_plain(char) || matches!(char, '\n' | '\r' | '\t');
    match payload.chars().find(|char| !is_text(*char)) {
        Some(char) => Err(InvalidEvent::PayloadCharacter(char)),
        None => Ok(()),
    }
}
