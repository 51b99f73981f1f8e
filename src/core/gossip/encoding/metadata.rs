//! Wire encoding of node metadata.

use std::{collections::BTreeMap, num::NonZeroU16, sync::Arc};

use minicbor::{Decode, Encode};

use crate::{
    cluster_id::ClusterId,
    membership::{Attestation, BootstrapSummary, Metadata, ReservedTag},
    node::{Endpoints, MAX_ENDPOINTS, MAX_TAGS, Role, Tags, check_endpoint, check_tag_value},
};

/// Maximum size in bytes of node metadata that is gossiped over UDP; larger metadata is fetched over TCP instead. The
/// limit leaves room in each datagram for membership updates. It must stay below the datagram size, because the SWIM
/// engine would keep an oversized item queued forever.
pub const MAX_RUMOUR: usize = 600;
/// Maximum size of encoded metadata in bytes. Metadata is replicated to every member, so it is not meant for
/// application data.
pub const MAX_METADATA: usize = 16 << 10;
/// Maximum number of tags beyond `MAX_TAGS`, which the reserved ones need. Peers refuse a record with more.
const MAX_EXTRA_TAGS: usize = 32;
/// Longest agent version that is shown, in bytes.
const MAX_VERSION_LEN: usize = 64;

/// The wire format of metadata. Fields are numbered and unknown ones are skipped, so that a cluster can mix versions.
/// Fields may be added, but numbers must never be reused.
#[derive(Encode, Decode)]
#[cbor(map)]
struct EncodedMetadata {
    #[n(0)]
    name: String,
    #[n(1)]
    observer: bool,
    #[n(2)]
    expect: Option<NonZeroU16>,
    #[n(3)]
    endpoints: BTreeMap<String, String>,
    #[n(4)]
    tags: BTreeMap<String, String>,
    #[n(5)]
    cluster_id: Option<ClusterId>,
    #[n(6)]
    config_index: Option<u64>,
    #[n(7)]
    established: Option<bool>,
    /// True if the node's server has data, false if it has none, and `None` if the server has not said.
    #[n(8)]
    holds_data: Option<bool>,
    #[n(9)]
    server_up: Option<bool>,
    #[n(10)]
    named: Option<u64>,
    #[n(11)]
    state_digest: Option<u64>,
    /// True if the node may not vote in the bootstrap protocol.
    #[n(12)]
    has_no_vote: Option<bool>,
    /// True if the node has not yet voted in the bootstrap protocol.
    #[n(13)]
    has_not_voted: Option<bool>,
    /// The version of the agent, by which outdated releases are refused.
    #[n(14)]
    agent_version: Option<String>,
    /// The operator's tags that the reserved ones displace from `tags`, which holds at most `MAX_TAGS`.
    #[n(15)]
    extra_tags: Option<BTreeMap<String, String>>,
}

/// An error decoding or verifying node metadata.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid metadata: {0}")]
pub struct MetadataError(pub(crate) String);

/// The error for encoded metadata that exceeds `MAX_METADATA`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "name, endpoints and tags take {0} bytes together, more than the {MAX_METADATA} allowed: \
     shorten the tags"
)]
pub struct MetadataTooLarge(usize);

/// Encodes node metadata.
///
/// # Errors
/// Fails if the result exceeds `MAX_METADATA` bytes.
pub fn encode(metadata: &Metadata) -> Result<Vec<u8>, MetadataTooLarge> {
    encode_with_version(metadata, None)
}

/// Encodes node metadata together with the agent's version.
pub(crate) fn encode_with_version(
    metadata: &Metadata,
    version: Option<&str>,
) -> Result<Vec<u8>, MetadataTooLarge> {
    let endpoints = metadata
        .endpoints
        .iter()
        .map(|(name, addr)| (name.to_string(), addr.clone()))
        .collect();
    // A decoder accepts only `MAX_TAGS` tags in one field, so the rest go into another.
    let (tags, extra_tags) = split_tags(&metadata.tags);

    // An optional field is left out if it has the value that decoding assumes.
    let summary = &metadata.bootstrap;
    let encoded = EncodedMetadata {
        name: metadata.name.as_str().to_owned(),
        observer: metadata.role == Role::Observer,
        expect: metadata.expect,
        endpoints,
        tags,
        extra_tags: (!extra_tags.is_empty()).then_some(extra_tags),
        cluster_id: summary.cluster_id,
        config_index: (summary.config_index > 0).then_some(summary.config_index),
        established: summary.established.then_some(true),
        holds_data: match summary.attestation {
            Attestation::Silent => None,
            Attestation::Empty => Some(false),
            Attestation::HoldsData => Some(true),
        },
        server_up: summary.server_up,
        named: summary.named,
        state_digest: summary.replicated_state,
        has_no_vote: (!summary.may_vote).then_some(true),
        has_not_voted: (!summary.has_voted).then_some(true),
        agent_version: version.map(str::to_owned),
    };

    let bytes = super::cbor::write(&encoded);
    if bytes.len() > MAX_METADATA {
        return Err(MetadataTooLarge(bytes.len()));
    }
    Ok(bytes)
}

/// Splits tags into the `MAX_TAGS` that every release reads, and the rest. Essential tags go into the first part.
fn split_tags(tags: &Tags) -> (BTreeMap<String, String>, BTreeMap<String, String>) {
    let mut essential_first: Vec<_> = tags.iter().collect();
    essential_first.sort_by_key(|(key, _)| !ReservedTag::is_essential(key));

    let mut first = BTreeMap::new();
    let mut rest = BTreeMap::new();
    for (key, value) in essential_first {
        if first.len() < MAX_TAGS {
            first.insert(key.to_string(), value.clone());
        } else {
            rest.insert(key.to_string(), value.clone());
        }
    }
    (first, rest)
}

/// Decodes metadata that this or another version of the agent encoded.
///
/// # Errors
/// Fails if the input is too large or malformed, or if a name, endpoint or tag breaks the validation rules in `node`.
pub fn decode(bytes: &[u8]) -> Result<Metadata, MetadataError> {
    decode_with_version(bytes).map(|(metadata, _)| metadata)
}

/// Decodes node metadata and the agent's version. A version that is not safe to display is ignored.
pub(crate) fn decode_with_version(
    bytes: &[u8],
) -> Result<(Metadata, Option<Arc<str>>), MetadataError> {
    if bytes.len() > MAX_METADATA {
        return Err(MetadataError(format!("{} bytes", bytes.len())));
    }
    let encoded: EncodedMetadata =
        super::cbor::read(bytes).map_err(|error| MetadataError(error.to_string()))?;

    let invalid = |error: crate::node::InvalidName| MetadataError(error.to_string());
    let mut metadata = Metadata {
        name: encoded.name.try_into().map_err(invalid)?,
        role: if encoded.observer {
            Role::Observer
        } else {
            Role::Server
        },
        expect: encoded.expect,
        endpoints: Endpoints::new(),
        tags: Tags::new(),
        bootstrap: BootstrapSummary {
            cluster_id: encoded.cluster_id,
            config_index: encoded.config_index.unwrap_or(0),
            established: encoded.established.unwrap_or(false),
            attestation: match encoded.holds_data {
                None => Attestation::Silent,
                Some(false) => Attestation::Empty,
                Some(true) => Attestation::HoldsData,
            },
            server_up: encoded.server_up,
            named: encoded.named,
            replicated_state: encoded.state_digest,
            may_vote: encoded.has_no_vote != Some(true),
            has_voted: encoded.has_not_voted != Some(true),
        },
    };

    let too_many = |what| Err(MetadataError(format!("more {what} than a node may have")));
    if encoded.endpoints.len() > MAX_ENDPOINTS {
        return too_many("endpoints");
    }
    let extra_tags = encoded.extra_tags.unwrap_or_default();
    if encoded.tags.len() > MAX_TAGS || extra_tags.len() > MAX_EXTRA_TAGS {
        return too_many("tags");
    }

    for (name, addr) in encoded.endpoints {
        check_endpoint(&addr).map_err(invalid)?;
        let name = name.try_into().map_err(invalid)?;
        metadata.endpoints.insert(name, addr);
    }
    // If a key is in both maps, the value in `tags` wins.
    for (key, value) in extra_tags.into_iter().chain(encoded.tags) {
        check_tag_value(&value).map_err(invalid)?;
        let key = key.try_into().map_err(invalid)?;
        metadata.tags.insert(key, value);
    }

    let version = encoded
        .agent_version
        .filter(|text| is_displayable_version(text));
    Ok((metadata, version.map(Arc::from)))
}

fn is_displayable_version(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".+-".contains(&byte);
    (1..=MAX_VERSION_LEN).contains(&text.len()) && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata() -> Metadata {
        Metadata {
            name: "node-1".parse().unwrap(),
            role: Role::Observer,
            expect: NonZeroU16::new(3),
            endpoints: [("raft".parse().unwrap(), "10.0.0.1:5001".to_owned())].into(),
            tags: [("zone".parse().unwrap(), "a".to_owned())].into(),
            bootstrap: BootstrapSummary {
                cluster_id: Some([7; 16].into()),
                config_index: 3,
                established: true,
                attestation: Attestation::HoldsData,
                server_up: Some(true),
                named: Some(5),
                replicated_state: Some(9),
                may_vote: false,
                has_voted: false,
            },
        }
    }

    #[test]
    fn metadata_round_trips_and_truncated_input_is_rejected() {
        let bytes = encode(&metadata()).unwrap();
        assert_eq!(decode(&bytes), Ok(metadata()));

        for length in 0..bytes.len() {
            assert!(decode(&bytes[..length]).is_err(), "cut to {length} bytes");
        }
    }

    #[test]
    fn received_metadata_is_validated_like_local_metadata() {
        let with = |endpoint: &str, tag: &str| Metadata {
            endpoints: [("raft".parse().unwrap(), endpoint.to_owned())].into(),
            tags: [("zone".parse().unwrap(), tag.to_owned())].into(),
            ..metadata()
        };
        let read = |metadata: Metadata| decode(&encode(&metadata).unwrap());

        // Spaces are allowed, but line breaks and terminal escapes are not.
        assert!(read(with("10.0.0.1:1", "a b")).is_ok());
        assert!(read(with("10.0.0.1:1\n--data-dir=/stolen", "a")).is_err());
        assert!(read(with("10.0.0.1:1", "\u{1b}]0;owned\u{7}")).is_err());

        // The number of tags is limited.
        let many = |count: usize| {
            (0..count).map(|number| (format!("k{number}").parse().unwrap(), String::new()))
        };
        assert!(
            read(Metadata {
                tags: many(MAX_TAGS).collect(),
                ..metadata()
            })
            .is_ok()
        );
        assert!(
            read(Metadata {
                tags: many(MAX_TAGS + MAX_EXTRA_TAGS + 1).collect(),
                ..metadata()
            })
            .is_err()
        );
    }

    #[test]
    fn full_record_has_room_for_every_reserved_tag() {
        // The sample has a `zone` tag. With these user tags and the reserved ones, it exceeds `MAX_TAGS`.
        let mut full = metadata();
        full.tags.extend(
            (0..MAX_TAGS).map(|number| (format!("a{number}").parse().unwrap(), String::new())),
        );
        // An agent never has both `Position` and `Adrift`, which a driver rules out, or both `Scope` and `Anchors`, which
        // an inventory rules out.
        let absent = [
            ReservedTag::Trust,
            ReservedTag::Adrift,
            ReservedTag::Anchors,
        ];
        let gossiped = ReservedTag::ALL.iter().filter(|tag| !absent.contains(tag));
        for tag in gossiped.clone() {
            tag.write(&mut full.tags, Some("v"));
        }

        let bytes = encode(&full).unwrap();
        assert_eq!(decode(&bytes), Ok(full));

        // The excess goes into a second field. The first holds the tags that agents act on.
        let EncodedMetadata { tags, .. } = minicbor::decode(&bytes).unwrap();
        assert_eq!(tags.len(), MAX_TAGS);
        for tag in gossiped {
            assert!(tags.contains_key(tag.name()), "{}", tag.name());
        }
        assert!(tags.contains_key("zone"));
    }

    #[test]
    fn skips_unknown_fields() {
        let mut bytes = encode(&metadata()).unwrap();
        assert_eq!(bytes[0], 0xae, "a CBOR map with 14 entries");

        // Add a 15th entry, `99: "new"`.
        bytes[0] = 0xaf;
        bytes.extend([0x18, 99, 0x63, b'n', b'e', b'w']);

        assert_eq!(decode(&bytes), Ok(metadata()));
    }

    #[test]
    fn ignores_version_that_is_unsafe_to_display() {
        let long = "1".repeat(MAX_VERSION_LEN + 1);
        for (version, is_kept) in [
            ("1.2.3-rc.1+a", true),
            ("", false),
            ("1\t2", false),
            (&long, false),
        ] {
            let bytes = encode_with_version(&metadata(), Some(version)).unwrap();

            assert_eq!(
                decode_with_version(&bytes),
                Ok((metadata(), is_kept.then(|| version.into()))),
                "{version:?}"
            );
        }
    }

    #[test]
    fn oversized_metadata_error_states_the_limit() {
        let tags = [("k".parse().unwrap(), "v".repeat(MAX_METADATA))].into();

        let error = encode(&Metadata { tags, ..metadata() }).unwrap_err();

        assert!(
            error.to_string().contains("more than the 16384 allowed"),
            "{error}"
        );
    }
}
