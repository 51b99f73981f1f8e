//! Truncates SHA-256 digests for use as identifiers.

use sha2::{Digest as _, Sha256};

/// Returns the first `N` bytes of the digest.
pub(crate) fn truncate_digest<const N: usize>(hash: Sha256) -> [u8; N] {
    let digest = hash.finalize();
    std::array::from_fn(|index| digest[index])
}
