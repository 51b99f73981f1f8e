//! Validated newtypes for a node's id, names and role, used by all other modules.

use std::{collections::BTreeMap, fmt, net::Ipv6Addr, str::FromStr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::{Uuid, fmt::Hyphenated};

use crate::{escape::is_plain, string_enum::StringEnum};

/// A node's unique id. It is derived from the key that the node generates on first start and keeps in its state
/// directory, so it survives restarts and address changes. It is never the nil UUID.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "Uuid", into = "Uuid")]
pub struct NodeId(Uuid);

/// Orders ids by their bytes, compared as one integer for speed: lookups by id are much of the work in a large cluster.
impl Ord for NodeId {
    #[inline]
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        u128::from_be_bytes(*self.as_bytes()).cmp(&u128::from_be_bytes(*other.as_bytes()))
    }
}

impl PartialOrd for NodeId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl NodeId {
    /// Length on the wire, in bytes.
    pub const LEN: usize = 16;

    /// Returns true if `text` is this id in its display form (lower case, hyphenated).
    pub fn is_printed_as(&self, text: &str) -> bool {
        text.len() == Hyphenated::LENGTH
            && *self.0.hyphenated().encode_lower(&mut Uuid::encode_buffer()) == *text
    }

    /// Returns true for a random id from releases that had no node keys. Those ids are version 7 UUIDs, whereas ids
    /// derived from a key are version 8.
    pub(crate) fn is_legacy(self) -> bool {
        self.0.get_version_num() == 7
    }

    /// Returns the id's sixteen bytes, in network order.
    pub fn as_bytes(&self) -> &[u8; Self::LEN] {
        self.0.as_bytes()
    }
}

/// The error returned when the nil UUID is used as a node id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the nil UUID is not a valid node id")]
pub struct NilId;

impl TryFrom<Uuid> for NodeId {
    type Error = NilId;
    fn try_from(uuid: Uuid) -> Result<Self, NilId> {
        if uuid.is_nil() {
            Err(NilId)
        } else {
            Ok(Self(uuid))
        }
    }
}

impl TryFrom<[u8; 16]> for NodeId {
    type Error = NilId;
    fn try_from(bytes: [u8; 16]) -> Result<Self, NilId> {
        Uuid::from_bytes(bytes).try_into()
    }
}

impl From<NodeId> for Uuid {
    fn from(id: NodeId) -> Self {
        id.0
    }
}

impl FromStr for NodeId {
    type Err = InvalidName;
    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let invalid = || InvalidName {
            what: "node id",
            value: text.to_owned(),
            rule: "a UUID as `chronik-agent members` prints it",
        };
        Uuid::parse_str(text)
            .ok()
            .and_then(|uuid| uuid.try_into().ok())
            .ok_or_else(invalid)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.hyphenated().fmt(f)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.hyphenated().fmt(f)
    }
}

/// A number that identifies one start of a node: `max(saved + 1, wall clock in milliseconds)`. A later start has a
/// higher epoch even if the clock went backwards.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The highest node start timestamp that the wire format can carry: 48 bits of milliseconds, enough until the year
    /// 10889.
    pub const LAST: Self = Self((1 << 48) - 1);

    /// Returns the epoch (a timestamp that identifies one start of a node) for a start at `unix_ms`, given the previous
    /// start's epoch. It is capped at [`Self::LAST`], because a higher value would be truncated on the wire and look
    /// like an old start.
    pub fn next(previous: Option<Self>, unix_ms: u64) -> Self {
        let next = previous.map_or(unix_ms, |previous| {
            unix_ms.max(previous.0.saturating_add(1))
        });
        Self(next.min(Self::LAST.0))
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The error returned when a name, id or address fails validation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{value:?} is not a valid {what}: {rule}")]
pub struct InvalidName {
    /// The kind of value that was expected, such as "cluster name".
    pub what: &'static str,
    /// The rejected text.
    pub value: String,
    /// The validation rule that the text violates.
    pub rule: &'static str,
}

/// Defines a string newtype that is validated on construction.
macro_rules! name {
    ($(#[$doc:meta])* $type:ident, $what:literal, $rule:literal, $valid:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
        #[serde(try_from = "String", into = "String")]
        pub struct $type(String);

        impl $type {
            /// Returns the name as a string slice.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl TryFrom<String> for $type {
            type Error = InvalidName;
            fn try_from(value: String) -> Result<Self, InvalidName> {
                let valid: fn(&str) -> bool = $valid;
                if valid(&value) { Ok(Self(value)) } else { Err(InvalidName { what: $what, value, rule: $rule }) }
            }
        }

        impl FromStr for $type {
            type Err = InvalidName;
            fn from_str(value: &str) -> Result<Self, InvalidName> {
                value.to_owned().try_into()
            }
        }

        impl From<$type> for String {
            fn from(name: $type) -> Self {
                name.0
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }
    };
}

/// Returns true if `text` has 1 to `longest` ASCII letters, digits, `-`, `_` or `.`, so that it needs no quoting in a
/// shell.
fn is_shell_safe_name(text: &str, longest: usize) -> bool {
    !text.is_empty()
        && text.len() <= longest
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

name!(
    /// The name of a cluster. Every packet is bound to it, so agents of different clusters never merge.
    ClusterName,
    "cluster name",
    "1 to 32 of the characters a-z A-Z 0-9 - _ .",
    |text| is_shell_safe_name(text, 32)
);

name!(
    /// A node's human-readable name. It does not have to be unique.
    NodeName,
    "node name",
    "1 to 128 bytes without control characters, bidirectional marks or invisible characters",
    |text| !text.is_empty() && text.len() <= 128 && text.chars().all(is_plain)
);

name!(
    /// An operator's self-reported name.
    PersonName,
    "name of a person",
    "1 to 64 bytes without control characters, bidirectional marks or invisible characters",
    |text| !text.is_empty() && text.len() <= 64 && text.chars().all(is_plain)
);

name!(
    /// The name of an endpoint of the co-located server, such as `raft` or `kafka`.
    EndpointName,
    "endpoint name",
    "1 to 32 of the characters a-z A-Z 0-9 - _ .",
    |text| is_shell_safe_name(text, 32)
);

name!(
    /// The key of a tag.
    TagKey,
    "tag key",
    "1 to 64 of the characters a-z A-Z 0-9 - _ .",
    |text| is_shell_safe_name(text, 64)
);

/// Maximum number of endpoints per node.
pub const MAX_ENDPOINTS: usize = 32;
/// Maximum number of tags per node.
pub const MAX_TAGS: usize = 64;

/// Validates an endpoint address, whether configured locally or received from a peer. Such addresses end up in servers'
/// command lines and configuration files.
///
/// # Errors
/// Fails if the address is not a valid `HOST:PORT`.
pub fn check_endpoint(addr: &str) -> Result<(), InvalidName> {
    if let Some((host, port)) = addr.rsplit_once(':')
        && is_host(host)
        && is_port(port)
    {
        return Ok(());
    }

    Err(InvalidName {
        what: "endpoint address",
        value: addr.to_owned(),
        rule: "HOST:PORT, such as db1.example.com:5001, 10.0.0.1:5001 or [fd00::1]:5001",
    })
}

/// Returns true for a DNS name, an IPv4 address, or an IPv6 address in brackets with an optional `%zone`.
fn is_host(host: &str) -> bool {
    let bracketed = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let Some(bracketed) = bracketed else {
        return is_shell_safe_name(host, 253);
    };

    match bracketed.split_once('%') {
        Some((ip, zone)) => ip.parse::<Ipv6Addr>().is_ok() && is_shell_safe_name(zone, 15),
        None => bracketed.parse::<Ipv6Addr>().is_ok(),
    }
}

/// Returns true for a port from 1 to 65535, written with digits only.
fn is_port(port: &str) -> bool {
    port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse::<u16>().is_ok_and(|port| port > 0)
}

/// Validates a tag value, whether configured locally or received from a peer.
///
/// # Errors
/// Fails if the value contains control or invisible characters.
pub fn check_tag_value(value: &str) -> Result<(), InvalidName> {
    if value.chars().all(is_plain) {
        return Ok(());
    }
    Err(InvalidName {
        what: "tag value",
        value: value.to_owned(),
        rule: "text without control characters, bidirectional marks or invisible characters",
    })
}

/// The addresses of a co-located server, `HOST:PORT` by name; the host may be a DNS name.
pub type Endpoints = BTreeMap<EndpointName, String>;

/// A node's user-defined key-value tags.
pub type Tags = BTreeMap<TagKey, String>;

/// A node's role in its cluster.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Runs as a server's sidecar: may bootstrap the cluster and vote in it.
    Server,
    /// Gossips and answers queries, but neither bootstraps nor votes.
    Observer,
}

impl StringEnum for Role {
    const ALL: &'static [Self] = &[Self::Server, Self::Observer];

    fn word(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Observer => "observer",
        }
    }

    fn meaning(self) -> &'static str {
        match self {
            Self::Server => {
                "Runs as the sidecar of a server: may bootstrap the cluster and vote in it"
            }
            Self::Observer => {
                "Gossips and answers queries, but takes no part in bootstrap and is never a voter"
            }
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}

/// Returns the ordinal of a StatefulSet's pod, or `None` if `pod` is not the name of one of its pods.
pub fn pod_ordinal(pod: &str, statefulset: &str) -> Option<u32> {
    let digits = pod.strip_prefix(statefulset)?.strip_prefix('-')?;
    digits
        .parse()
        .ok()
        .filter(|ordinal: &u32| ordinal.to_string() == digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_round_trips_through_text_and_nil_is_rejected() {
        let id = NodeId::try_from([7; 16]).unwrap();
        assert_eq!(id.to_string().parse(), Ok(id));

        assert!(NodeId::try_from([0; 16]).is_err());
    }

    /// The next epoch is the time on the clock, unless the previous epoch has already reached it.
    #[test]
    fn epoch_never_decreases() {
        for (case, previous, clock, expected) in [
            ("first start", None, 50, Epoch(50)),
            ("the clock went back", Some(Epoch(70)), 50, Epoch(71)),
            ("the clock is ahead", Some(Epoch(70)), 90, Epoch(90)),
            ("no overflow", Some(Epoch(u64::MAX)), 90, Epoch::LAST),
        ] {
            assert_eq!(Epoch::next(previous, clock), expected, "{case}");
        }
    }

    #[test]
    fn invalid_name_error_states_the_rule() {
        let error = "two words".parse::<ClusterName>().unwrap_err();

        assert_eq!(
            error.to_string(),
            r#""two words" is not a valid cluster name: 1 to 32 of the characters a-z A-Z 0-9 - _ ."#
        );
    }

    #[test]
    fn empty_overlong_or_unprintable_names_are_rejected() {
        assert!("".parse::<NodeName>().is_err());
        assert!("".parse::<ClusterName>().is_err());

        assert!("a".repeat(32).parse::<ClusterName>().is_ok());
        assert!("a".repeat(33).parse::<ClusterName>().is_err());

        for text in ["line\nbreak", "\u{1b}[2J", "n\u{202e}2", "n\u{200b}"] {
            assert!(text.parse::<NodeName>().is_err(), "{text:?}");
            assert!(check_tag_value(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn endpoint_cannot_inject_arguments_lines_or_config_keys() {
        for fine in [
            "db1:5001",
            "10.0.0.1:1",
            "[fd00::1]:65535",
            "[fe80::1%eth0]:1",
            "a_b-c.example.com:80",
        ] {
            assert_eq!(check_endpoint(fine), Ok(()), "{fine}");
        }

        for wrong in [
            "",
            ":1",
            "db1",
            "db1:0",
            "db1:65536",
            "db1:+1",
            "db1: 1",
            "db1:1\n--data-dir=/x",
            "a b:1",
            "a,b:1",
            "a=b:1",
            "a'b:1",
            "a\"b:1",
            "http://a:1",
            "fd00::1:1",
            "[fd00::1:1",
            "[::1%eth0\n]:1",
            "{{ x }}:1",
            "$HOST:1",
        ] {
            let error = check_endpoint(wrong).expect_err(wrong);
            assert_eq!(error.value, wrong);
        }
    }
}
