//! Reads the system's clocks and its random source, which the core receives as inputs.

use std::time::{Instant, SystemTime};

use chronik_core::signing::NodeKey;
use rand::RngExt as _;
use zeroize::Zeroizing;

use crate::snapshot::Clock;

#[expect(
    clippy::disallowed_methods,
    reason = "the shell reads both clocks, once and together"
)]
pub(super) fn clock() -> Clock {
    Clock {
        instant: Instant::now(),
        wall: SystemTime::now(),
    }
}

#[expect(clippy::disallowed_methods, reason = "the only source of randomness")]
pub(super) fn system_rng() -> rand::rngs::ThreadRng {
    rand::rng()
}

/// Generates the signing key for a new node.
pub(super) fn new_key() -> NodeKey {
    NodeKey::new(&Zeroizing::new(system_rng().random()))
}
