//! Entry points for the fuzzers in `fuzz/`. Each decoder's target takes arbitrary bytes and asserts properties that
//! hold for all input; a state machine's target interprets the bytes as the actions of malicious peers. Compiled only
//! for fuzzing and tests.

#[cfg(test)]
#[path = "../../fuzz/replay.rs"]
mod replay;

use std::time::Instant;

use crate::{
    bootstrap::{self, BootstrapRecord},
    gossip,
    node::ClusterName,
    signing::fixture::key,
    wire::{self, Kind, WireError},
};

/// A fuzz target: a function that takes one input.
pub type Target = fn(&[u8]);

/// All fuzz targets in this crate, each with the name of its corpus.
pub const TARGETS: [(&str, Target); 8] = [
    ("envelope", envelope),
    ("sealed", sealed),
    ("swim", swim),
    ("rumour", rumour),
    ("metadata", metadata),
    ("frame", frame),
    ("founding", founding),
    ("gossip", gossip),
];

/// Returns an arbitrary instant to use as the start of simulated time.
#[expect(
    clippy::disallowed_methods,
    reason = "fuzzing needs an arbitrary start time"
)]
fn start() -> Instant {
    Instant::now()
}

/// Fuzzes the unencrypted envelope: a packet that decodes must re-encode to the same bytes, and an encoded packet must
/// decode only in its own cluster.
pub fn envelope(data: &[u8]) {
    let names =
        ["chronik", "c", "a-name-of-thirty-two-bytes-in-all"].map(str::parse::<ClusterName>);
    for name in names.iter().flatten() {
        match wire::open(name, data) {
            Ok((kind, payload)) => assert_eq!(wire::seal(name, kind, payload), data),
            Err(WireError::OtherCluster(other)) => {
                let other: ClusterName = other.parse().expect("the decoded cluster name is valid");
                let (kind, payload) =
                    wire::open(&other, data).expect("the packet decodes in its own cluster");
                assert_eq!(wire::seal(&other, kind, payload), data);
            }
            Err(_) => {}
        }
    }
    let [Ok(ours), Ok(theirs), _] = &names else {
        return;
    };
    let (choice, payload) = data.split_first().unwrap_or((&0, &[]));
    let kind = Kind::ALL[usize::from(*choice) % Kind::ALL.len()];
    let packet = wire::seal(ours, kind, payload);
    assert_eq!(wire::open(ours, &packet), Ok((kind, payload)));
    assert_eq!(
        wire::open(theirs, &packet),
        Err(WireError::OtherCluster("chronik".to_owned()))
    );
}

/// Fuzzes the encrypted envelope; see [`wire::fuzzing::sealed`].
pub fn sealed(data: &[u8]) {
    wire::fuzzing::sealed(data);
}

/// Fuzzes the codec for SWIM headers and member updates.
pub fn swim(data: &[u8]) {
    gossip::fuzzing::swim(data);
}

/// Fuzzes the codec for rumours, which are piggybacked on SWIM messages.
pub fn rumour(data: &[u8]) {
    gossip::fuzzing::rumour(data);
}

/// Fuzzes the codec for node metadata.
pub fn metadata(data: &[u8]) {
    gossip::fuzzing::metadata(data);
}

/// Fuzzes the codecs for TCP requests and replies, including the full membership states that they carry.
pub fn frame(data: &[u8]) {
    gossip::fuzzing::frame(data);
}

/// Fuzzes bootstrap messages: each one that decodes must survive a round trip, and must also be accepted by
/// `Message::decode_and_verify`, which skips some verification.
pub fn founding(data: &[u8]) {
    let record = BootstrapRecord::empty(key(1));
    let open = |bytes: &[u8]| {
        bootstrap::Message::decode_and_verify(bytes, &record, true, |_| true, &|_, _| false).is_ok()
    };
    open(data);
    if let Ok(message) = minicbor::decode::<bootstrap::Message>(data) {
        let bytes = minicbor::to_vec(&message).expect("writing to a vector cannot fail");
        assert!(open(&bytes), "{message:?}");
        assert_eq!(
            minicbor::decode::<bootstrap::Message>(&bytes).ok(),
            Some(message)
        );
    }
}

/// Fuzzes a whole gossip state machine with input from malicious peers of the same cluster.
pub fn gossip(data: &[u8]) {
    gossip::fuzzing::hostile_peers(data, start());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds each fuzz target its saved inputs, so that regressions show without running a fuzzer.
    #[test]
    fn fuzz_corpus_replays_without_panics() {
        for (name, target) in TARGETS {
            replay::replay(name, target);
        }
    }
}
