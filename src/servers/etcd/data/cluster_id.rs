//! Computes the id that etcd assigns to a new cluster. It depends only on the cluster token and the members' peer URLs,
//! so it can be predicted from the initial configuration.
//!
//! As in `server/etcdserver/api/membership`, a member's id is the first eight bytes of a SHA-1 over its URLs and the
//! token, and the cluster's id is the first eight bytes of a SHA-1 over the member ids.

use sha1::{Digest as _, Sha1};

/// Returns the id of a new cluster with this token and one member for each of these peer URLs.
pub(crate) fn compute_cluster_id(urls: impl Iterator<Item = String>, token: &str) -> u64 {
    let mut members: Vec<u64> = urls
        .map(|url| hash_to_id(Sha1::new().chain_update(url).chain_update(token)))
        .collect();
    members.sort_unstable();

    let mut hash = Sha1::new();
    for member in members {
        hash.update(member.to_be_bytes());
    }
    hash_to_id(hash)
}

fn hash_to_id(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    digest
        .iter()
        .take(8)
        .fold(0, |id, byte| id << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computed_id_matches_real_etcd() {
        // Seen with etcd 3.4.23, --initial-cluster default=http://127.0.0.1:33380 --initial-cluster-token tok.
        let url = "http://127.0.0.1:33380".to_owned();
        assert_eq!(
            compute_cluster_id([url].into_iter(), "tok"),
            18_442_473_120_952_679_702
        );
    }
}
