//! Defines the cluster name under which agents gossip in quarantine, so that they meet only other copies.

use chronik_core::{bootstrap::ClusterId, node::ClusterName};
use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

const PREFIX: &str = "copy-";
const DIGEST_BYTES: usize = 8;

/// Returns the name for the copies of the cluster with this `name`, and with this id if their state has one.
pub(super) fn name_of_copies(name: &ClusterName, id: Option<ClusterId>) -> ClusterName {
    let id = id.map(|id| id.to_string()).unwrap_or_default();
    let digest = Sha256::digest(format!("{name} {id}"));

    let name = format!("{PREFIX}{}", HEXLOWER.encode(&digest[..DIGEST_BYTES]));
    name.parse()
        .expect("letters, digits and a hyphen make a valid name")
}

/// Returns true if `name` has the form of such a name.
pub(crate) fn is_name_of_copies(name: &str) -> bool {
    let digest = name.strip_prefix(PREFIX).map(str::as_bytes);
    digest.is_some_and(|hex| {
        HEXLOWER
            .decode(hex)
            .is_ok_and(|it| it.len() == DIGEST_BYTES)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_derived_name_is_recognised() {
        let derived = name_of_copies(&"blue".parse().unwrap(), None);

        assert!(is_name_of_copies(&derived.to_string()));
        for other in ["blue", "copy-of-blue", "copy-0123"] {
            assert!(!is_name_of_copies(other), "{other}");
        }
    }
}
