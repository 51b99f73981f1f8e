//! Finds out from a peer's entry hashes what each side lacks.
//!
//! A hash does not name its member. But a differing entry is usually one step ahead of the local one or behind it, so
//! hashing those few variants identifies it. An outdated record is then not sent at all, and a change of status travels
//! without the record.

use std::collections::BTreeSet;

use super::buckets::Buckets;
use crate::{
    gossip::{
        encoding::tcp_messages::{self, EntryHash, MAX_BATCH_ENTRIES, entry_hash},
        identity::signed_record::Stamp,
        members::MemberTable,
    },
    membership::MemberStatus,
    node::NodeId,
};

/// Maximum number of entries whose variants are tried. It bounds the hashing in one event-loop iteration.
const MAX_EXAMINED: usize = 2_048;

/// Maximum number of statuses that one sync sends in each direction. Later syncs deliver the rest.
const MAX_STATUSES: usize = 400;

/// The difference between this node's table and a peer's.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SyncDifference {
    /// Members whose entries the peer lacks, limited to one batch.
    pub(crate) lacking: BTreeSet<NodeId>,
    /// Hashes of the entries that this node lacks, in the order in which to request them.
    pub(crate) wanted: Vec<EntryHash>,
    /// Members of which the peer has the same record, but lacks this node's status.
    pub(crate) lacking_statuses: BTreeSet<NodeId>,
    /// Hashes of the entries of which this node lacks only the status.
    pub(crate) wanted_statuses: Vec<EntryHash>,
    /// The numbers of hashes that only one side has.
    pub(crate) only_ours: usize,
    pub(crate) only_theirs: usize,
}

/// How a peer's entry for a member relates to the local one.
#[derive(Debug, Clone, Copy)]
enum Variant {
    /// The same generation is active on one side, and down on the other.
    OtherStatus,
    EarlierRejoin,
    LaterRejoin,
    OlderRecord,
    NewerRecord,
}

impl SyncDifference {
    /// Compares the sorted hashes of a peer's entries in `buckets` with the local ones.
    ///
    /// The order of the result depends on this node's id, `me`. If all nodes fetched entries in the same order, they
    /// would all lack the same remainder, and would have to fetch it from the one or two nodes that have it.
    pub(crate) fn find(
        theirs: &[EntryHash],
        buckets: Buckets,
        members: &MemberTable,
        me: NodeId,
    ) -> Self {
        let (only_ours, mut only_theirs) = unshared(theirs, buckets, members);
        let mut difference = Self {
            only_ours: only_ours.len(),
            only_theirs: only_theirs.len(),
            ..Self::default()
        };

        let mut lacking = Vec::new();
        for (index, id) in rotate_to(me, only_ours).into_iter().enumerate() {
            let found = if index < MAX_EXAMINED {
                find_variant(&id, &only_theirs, members)
            } else {
                None
            };

            match found {
                None => lacking.push(id),
                Some((Variant::NewerRecord, _)) => {}
                Some((Variant::OlderRecord, hash)) => {
                    only_theirs.remove(&hash);
                    lacking.push(id);
                }
                Some((Variant::EarlierRejoin, hash)) => {
                    only_theirs.remove(&hash);
                    difference.offer_status(id);
                }
                Some((Variant::LaterRejoin, hash)) => {
                    only_theirs.remove(&hash);
                    difference.request_status(hash);
                }
                Some((Variant::OtherStatus, hash)) => {
                    only_theirs.remove(&hash);
                    difference.offer_status(id);
                    difference.request_status(hash);
                }
            }
        }

        // Live members go first, because the peer may not want the departed ones.
        lacking.sort_by_cached_key(|id| !members.is_active(id));
        difference.lacking = lacking.into_iter().take(MAX_BATCH_ENTRIES).collect();
        difference.wanted = rotate_to(tcp_messages::start_offset(me), Vec::from_iter(only_theirs));
        difference
    }

    /// Adds the members whose entries are equal, although one side lacks their leave messages. `their_failed` are the sorted
    /// hashes of the peer's failed members, and `theirs` those of all its entries in `buckets`.
    pub(crate) fn add_missed_leaves(
        &mut self,
        their_failed: &[EntryHash],
        theirs: &[EntryHash],
        buckets: Buckets,
        members: &MemberTable,
    ) {
        for ((id, hash), (status, _)) in members.hashes().zip(members.hashes_by_status()) {
            let is_shared = !buckets.contains(&id) || theirs.binary_search(&hash).is_ok();
            let has_failed_there = their_failed.binary_search(&hash).is_ok();

            if status == MemberStatus::Left && has_failed_there {
                self.offer_status(id);
            } else if status == MemberStatus::Failed && is_shared && !has_failed_there {
                self.request_status(hash);
            }
        }
    }

    /// Returns a difference that only requests the entries with these hashes.
    pub(crate) fn wanting(wanted: Vec<EntryHash>) -> Self {
        Self {
            only_theirs: wanted.len(),
            wanted,
            ..Self::default()
        }
    }

    fn offer_status(&mut self, id: NodeId) {
        if self.lacking_statuses.len() < MAX_STATUSES {
            self.lacking_statuses.insert(id);
        }
    }

    fn request_status(&mut self, hash: EntryHash) {
        if self.wanted_statuses.len() < MAX_STATUSES {
            self.wanted_statuses.push(hash);
        }
    }
}

/// Returns the members whose local hashes are not among `theirs`, and those of `theirs` that no local entry has.
fn unshared(
    theirs: &[EntryHash],
    buckets: Buckets,
    members: &MemberTable,
) -> (Vec<NodeId>, BTreeSet<EntryHash>) {
    let mut only_ours = Vec::new();
    let mut only_theirs: Vec<_> = theirs.iter().copied().map(Some).collect();

    for (id, hash) in buckets.hashes(members) {
        match theirs.binary_search(&hash) {
            Ok(index) => only_theirs[index] = None,
            Err(_) => only_ours.push(id),
        }
    }
    (only_ours, only_theirs.into_iter().flatten().collect())
}

/// Looks among `theirs` for an entry of the member `id` that is close to the local one.
fn find_variant(
    id: &NodeId,
    theirs: &BTreeSet<EntryHash>,
    members: &MemberTable,
) -> Option<(Variant, EntryHash)> {
    if theirs.is_empty() {
        return None;
    }
    let peer = members.peer(id)?;
    let stamp = members.record(id)?.stamp();
    let is_active = members.is_active(id);

    // Each row has the rejoins and the record versions by which the peer is ahead, and whether its entry is active.
    let variants = [
        (Variant::OtherStatus, 0, 0, !is_active),
        (Variant::OlderRecord, 0, -1, is_active),
        (Variant::NewerRecord, 0, 1, is_active),
        (Variant::EarlierRejoin, -1, 0, false),
        (Variant::EarlierRejoin, -1, 0, true),
        (Variant::LaterRejoin, 1, 0, true),
    ];
    variants
        .into_iter()
        .find_map(|(variant, rejoins, versions, is_active)| {
            let rejoins = peer.rejoins().checked_add_signed(rejoins)?;
            let version = stamp.version.checked_add_signed(versions)?;
            let their_peer = peer.with_generation(peer.epoch(), rejoins);

            let hash = entry_hash(&their_peer, is_active, Some(Stamp { version, ..stamp }));
            theirs.contains(&hash).then_some((variant, hash))
        })
}

/// Rotates a sorted list so that it starts at `place` and wraps around.
fn rotate_to<T: Ord>(place: T, mut sorted: Vec<T>) -> Vec<T> {
    let first = sorted.partition_point(|one| *one < place);
    sorted.rotate_left(first);
    sorted
}
