//! Narrows a sync down to the parts of the table that differ.
//!
//! The hashes of 5,000 entries take 40 KB, and so large a fleet nearly always has a change in flight. The members are
//! therefore divided into buckets by id. A digest comes with a short digest of each bucket, and the reply lists only the
//! buckets that differ.

use crate::{
    gossip::{encoding::tcp_messages::EntryHash, members::MemberTable},
    node::NodeId,
};

const BUCKETS: usize = 64;

/// The largest table that is compared as a whole. Its hashes fit in one TCP segment.
const MAX_UNDIVIDED_ENTRIES: usize = 128;

type BucketDigest = [u8; 2];

/// A set of buckets, with one bit for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Buckets(u64);

impl Buckets {
    pub(crate) const ALL: Self = Self(u64::MAX);
    pub(crate) const NONE: Self = Self(0);

    /// Returns the buckets in which `members` differs from a peer's result of [`encode_digests`].
    ///
    /// The tables are known to differ. If no bucket shows that, two short digests have collided, and all are returned.
    pub(crate) fn differing(theirs: &[u8], members: &MemberTable) -> Self {
        let (theirs, _) = theirs.as_chunks();
        let mut bits = 0;

        for (index, ours) in digests(members).iter().enumerate() {
            if theirs.get(index) != Some(ours) {
                bits |= 1 << index;
            }
        }
        if bits == 0 { Self::ALL } else { Self(bits) }
    }

    pub(crate) fn decode(bits: Option<u64>) -> Self {
        bits.map_or(Self::ALL, Self)
    }

    pub(crate) fn encode(self) -> Option<u64> {
        (self != Self::ALL).then_some(self.0)
    }

    /// Returns the hashes of the entries in these buckets, in id order.
    pub(crate) fn hashes(self, members: &MemberTable) -> impl Iterator<Item = (NodeId, EntryHash)> {
        members.hashes().filter(move |(id, _)| self.contains(id))
    }

    pub(crate) fn contains(self, id: &NodeId) -> bool {
        self.0 & (1 << bucket_of(id)) != 0
    }
}

/// Returns the digests of all buckets, or `None` if the table is small.
pub(crate) fn encode_digests(members: &MemberTable) -> Option<Vec<u8>> {
    (members.len() > MAX_UNDIVIDED_ENTRIES).then(|| digests(members).concat())
}

fn digests(members: &MemberTable) -> [BucketDigest; BUCKETS] {
    let mut combined: [EntryHash; BUCKETS] = [0; BUCKETS];
    for (id, hash) in members.hashes() {
        combined[bucket_of(&id)] ^= hash;
    }

    combined.map(|hash| {
        let [.., high, low] = hash.to_be_bytes();
        [high, low]
    })
}

fn bucket_of(id: &NodeId) -> usize {
    usize::from(id.as_bytes()[0]) % BUCKETS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::{
        encoding::{cbor, tcp_messages::Request},
        fixture::ClusterFixture,
    };

    #[test]
    fn only_differing_bucket_is_listed() {
        let view = ClusterFixture::of([]);
        let members = view.context().members;
        let mut theirs = digests(members);

        theirs[5][0] ^= 1;

        assert_eq!(
            Buckets::differing(&theirs.concat(), members),
            Buckets(1 << 5)
        );
    }

    #[test]
    fn all_buckets_are_listed_without_digests_or_after_a_collision() {
        let view = ClusterFixture::of([]);
        let members = view.context().members;

        assert_eq!(Buckets::differing(&[], members), Buckets::ALL);
        assert_eq!(
            Buckets::differing(&digests(members).concat(), members),
            Buckets::ALL
        );
    }

    #[test]
    fn earlier_release_reads_a_digest_with_buckets() {
        #[derive(minicbor::Decode)]
        enum EarlierRequest {
            #[n(1)]
            SyncDigest(#[n(0)] u64),
        }
        let request = Request::SyncDigest(7, Some(vec![0; 2 * BUCKETS].into()), Some(9));

        let EarlierRequest::SyncDigest(digest) = minicbor::decode(&cbor::write(&request)).unwrap();

        assert_eq!(digest, 7);
    }
}
