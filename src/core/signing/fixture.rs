//! Deterministic node keys for tests and fuzzing, numbered in ascending order of node id.

use std::sync::OnceLock;

use zeroize::Zeroizing;

use super::{KEY_LEN, NodeKey};

/// Returns the test key with the given number.
pub(crate) fn key(number: u8) -> NodeKey {
    static KEYS: OnceLock<Vec<NodeKey>> = OnceLock::new();
    let keys = KEYS.get_or_init(|| {
        let secrets = (0..=u8::MAX).map(|byte| Zeroizing::new([byte; KEY_LEN]));
        let mut keys: Vec<_> = secrets.map(|secret| NodeKey::new(&secret)).collect();
        keys.sort();
        keys
    });
    keys[usize::from(number)].clone()
}
