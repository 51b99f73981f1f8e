//! Stores the entries of the membership view, and maintains its digest, version and set of changed members.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use litemap::LiteMap;

use super::datacenter_key::DatacenterKey;
use crate::{
    gossip::{
        encoding::tcp_messages::{self, EntryHash},
        identity::{
            peer::{Peer, PeerSlot},
            signed_record::Record,
        },
    },
    membership::MemberStatus,
    node::NodeId,
};

/// Time within which all nodes learn that a member has failed or left. Two departure times closer than this are treated
/// as the same.
pub(super) const PROPAGATION_TIME: Duration = Duration::from_secs(5);

/// Table of members, by id.
#[derive(Debug)]
pub(super) struct MemberEntries {
    table: LiteMap<NodeId, MemberTableEntry>,
    /// XOR of the hashes of all entries.
    digest: EntryHash,
    /// Version number of the member table, incremented on each change that API clients can see.
    index: u64,
    /// Members with changes that `poll_change` has not returned yet.
    changes: BTreeSet<NodeId>,
}

/// One member's entry, without its id. Kept small because every node stores one per member, in clusters of 10,000.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemberTableEntry {
    pub(super) slot: PeerSlot,
    pub(super) status: MemberStatus,
    pub(super) incarnation: u16,
    pub(super) degraded: bool,
    pub(super) datacenter: DatacenterKey,
    /// Time at which the status last changed.
    pub(super) since: Instant,
    /// Hash of the entry and its metadata.
    pub(super) hash: EntryHash,
}

/// A member's state before and after a change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemberTransition {
    pub(crate) before: MemberSnapshot,
    pub(crate) after: MemberSnapshot,
}

impl MemberTransition {
    /// Returns true if a member that was suspect or failed has turned out to be running all along.
    pub(crate) fn is_refutation(&self) -> bool {
        self.before.status != MemberStatus::Alive
            && self.after.status == MemberStatus::Alive
            && self.before.peer.epoch() == self.after.peer.epoch()
    }
}

/// The result of synchronising the member table with foca.
#[derive(Debug, Default)]
pub(crate) struct RefreshResult {
    /// Changes to members that were already known.
    pub(crate) changes: Vec<MemberTransition>,
    /// Nodes that foca has removed from its member table.
    pub(crate) gone: Vec<NodeId>,
    /// Number of members that were added or removed, that restarted or rejoined, or whose status changed.
    pub(super) differing: usize,
}

/// A snapshot of one member's state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemberSnapshot {
    pub(crate) peer: Peer,
    pub(crate) status: MemberStatus,
    pub(crate) incarnation: u16,
    /// Time at which the member entered this status.
    pub(crate) since: Instant,
}

impl MemberTableEntry {
    /// Creates an entry whose datacenter and hash are placeholders until `record_change` sets them.
    fn new(snapshot: &MemberSnapshot) -> Self {
        let MemberSnapshot {
            peer: Peer { slot, .. },
            status,
            incarnation,
            since,
        } = *snapshot;
        Self {
            slot,
            status,
            incarnation,
            degraded: false,
            datacenter: DatacenterKey::UNKNOWN,
            since,
            hash: 0,
        }
    }

    pub(super) fn snapshot(&self, id: NodeId) -> MemberSnapshot {
        let Self {
            slot,
            status,
            incarnation,
            since,
            ..
        } = *self;
        MemberSnapshot {
            peer: slot.with_id(id),
            status,
            incarnation,
            since,
        }
    }
}

impl MemberEntries {
    /// Creates an empty table.
    pub(super) fn new() -> Self {
        Self {
            table: LiteMap::new_vec(),
            digest: 0,
            index: 0,
            changes: BTreeSet::new(),
        }
    }

    /// Inserts entries for members that are not in the table yet.
    pub(super) fn insert_new(&mut self, new: &[&MemberSnapshot]) {
        insert_all(
            &mut self.table,
            new.iter()
                .map(|snapshot| (snapshot.peer.id, MemberTableEntry::new(snapshot))),
        );
    }

    /// Updates a member's existing entry. Returns `None` if nothing changed. Otherwise returns the states before and
    /// after, and a flag that is false if only the SWIM incarnation number changed.
    pub(super) fn update(&mut self, seen: &MemberSnapshot) -> Option<(MemberTransition, bool)> {
        let id = seen.peer.id;
        let entry = self.table.get_mut(&id)?;
        let before = entry.snapshot(id);

        // A restart begins a new status, even if the member was alive before and after it.
        let has_new_status =
            before.status != seen.status || before.peer.epoch() != seen.peer.epoch();
        let is_visible = has_new_status || before.peer != seen.peer;
        if !is_visible && before.incarnation == seen.incarnation {
            return None;
        }

        entry.slot = seen.peer.slot;
        entry.status = seen.status;
        entry.incarnation = seen.incarnation;
        if has_new_status {
            entry.since = seen.since;
        }

        let after = entry.snapshot(id);
        Some((MemberTransition { before, after }, is_visible))
    }

    /// Returns when this generation (start or rejoin) of a member failed or left, or `None` if it is active or not in
    /// the table.
    pub(super) fn absent_since(&self, peer: &Peer) -> Option<Instant> {
        let entry = self.table.get(&peer.id)?;
        if entry.status.is_active() || entry.slot.with_id(peer.id) != *peer {
            return None;
        }
        Some(entry.since)
    }

    /// Backdates the time at which a member failed or left, if `since` is significantly earlier.
    pub(super) fn backdate_absence(&mut self, id: NodeId, since: Instant) {
        if let Some(entry) = self.table.get_mut(&id)
            && !entry.status.is_active()
            && since + PROPAGATION_TIME < entry.since
        {
            entry.since = since;
        }
    }

    /// Sets or clears a member's degraded flag. Returns true if the flag changed.
    pub(super) fn set_degraded(&mut self, id: NodeId, degraded: bool) -> bool {
        let Some(entry) = self.table.get_mut(&id) else {
            return false;
        };

        let has_changed = entry.degraded != degraded;
        entry.degraded = degraded;
        has_changed
    }

    /// Records that a member has changed in a way that API clients can see, and updates the table's version number and
    /// digest. `record` is the member's metadata. For a member that `remove` has just taken out, only the change and
    /// the version are recorded.
    pub(super) fn record_change(&mut self, id: NodeId, record: Option<&Record>) {
        self.changes.insert(id);
        self.index += 1;

        let Some(entry) = self.table.get_mut(&id) else {
            return;
        };
        entry.datacenter = match record {
            Some(record) => DatacenterKey::of(record.metadata()),
            None => DatacenterKey::UNKNOWN,
        };

        // XOR takes the old hash out of the digest, and puts the new one in.
        let peer = entry.slot.with_id(id);
        let stamp = record.map(Record::stamp);
        let new_hash = tcp_messages::entry_hash(&peer, entry.status.is_active(), stamp);
        self.digest ^= entry.hash ^ new_hash;
        entry.hash = new_hash;
    }

    /// Removes a member's entry.
    pub(super) fn remove(&mut self, id: NodeId) {
        if let Some(entry) = self.table.remove(&id) {
            self.digest ^= entry.hash;
        }
        self.record_change(id, None);
    }

    /// Returns a member's entry.
    pub(super) fn get(&self, id: &NodeId) -> Option<&MemberTableEntry> {
        self.table.get(id)
    }

    /// Returns all entries in id order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&NodeId, &MemberTableEntry)> {
        self.table.iter()
    }

    /// Returns all entries in id order, for access by position.
    pub(super) fn as_slice(&self) -> &[(NodeId, MemberTableEntry)] {
        self.table.as_slice()
    }

    /// Returns true if the table has an entry for the node.
    pub(super) fn contains(&self, id: &NodeId) -> bool {
        self.table.contains_key(id)
    }

    /// Returns the number of entries.
    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns the digest of all entries, which is equal on two nodes whose views agree.
    pub(super) fn digest(&self) -> EntryHash {
        self.digest
    }

    /// Returns the member table's version number, which increases with each change that API clients can see.
    pub(super) fn index(&self) -> u64 {
        self.index
    }

    pub(super) fn offset_index(&mut self, base: u64) {
        self.index += base;
    }

    /// Returns the next member whose change has not been passed to the caller yet, and marks that change as delivered.
    pub(super) fn poll_change(&mut self) -> Option<NodeId> {
        self.changes.pop_first()
    }
}

/// Inserts `entries` into a possibly large map; for duplicate keys the later entry wins. To save memory, capacity grows
/// by an eighth instead of doubling.
pub(super) fn insert_all<V>(
    map: &mut LiteMap<NodeId, V>,
    entries: impl ExactSizeIterator<Item = (NodeId, V)>,
) {
    // Take the map apart to control the capacity of its vector.
    let mut sorted = std::mem::take(map).into_tuple_vec();
    if sorted.capacity() - sorted.len() < entries.len() {
        sorted.reserve_exact(entries.len() + sorted.len() / 8);
    }
    *map = LiteMap::from_sorted_store_unchecked(sorted);

    // A single insert shifts half the map on average, whereas a bulk insert sorts all of it.
    if entries.len() <= 4 {
        for (id, value) in entries {
            map.insert(id, value);
        }
    } else {
        map.extend(entries);
    }
}
