//! The local membership view: each member's generation, status, metadata and time of last contact. It is updated
//! incrementally, because rebuilding a large cluster's view on every update would dominate CPU time.

mod datacenter_key;
mod entries;
mod liveness;
mod metadata_quota;
mod retention;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use litemap::LiteMap;
use rand::{
    rngs::StdRng,
    seq::{IndexedRandom as _, IteratorRandom as _},
};

pub(super) use self::{
    datacenter_key::DatacenterKey,
    entries::{MemberSnapshot, MemberTransition, RefreshResult},
    liveness::{LastContact, MemberLiveness},
};
use self::{
    entries::{MemberEntries, MemberTableEntry, insert_all},
    metadata_quota::MetadataQuota,
    retention::{Departure, Retention, Room},
};
use super::{
    encoding::{
        packet::UpdateDisposition,
        tcp_messages::{EntryHash, MAX_MEMBERS},
    },
    identity::{
        peer::{GenerationNumber, Peer},
        signed_record::{GenerationProof, LeaveMessage, Record, Stamp},
    },
    swim::{
        foca_adapter::{FocaAdapter, TouchedMembers},
        member::{MemberState, SwimStatus},
    },
    timing_profiles::{REAPED_AFTER, Timing},
};
use crate::{
    membership::{Member, MemberStatus, Metadata},
    node::NodeId,
};

/// Number of nodes that are not members but whose metadata and leave messages are kept anyway, even in the smallest
/// cluster. Both can arrive before the node itself is known as a member.
const MIN_NON_MEMBERS: usize = 64;

/// Number of random entries that are tried for each wanted member, before the whole table is scanned.
const DRAWS_PER_SAMPLE: usize = 8;

/// Everything that this node knows about the members. foca decides who is a member; this table is synchronised with it
/// after each call into foca.
#[derive(Debug)]
pub(super) struct MemberTable {
    entries: MemberEntries,
    /// Metadata of each node, including this one. Some of these nodes may not be members yet.
    records: LiteMap<NodeId, Arc<Record>>,
    /// Bytes of the metadata quota in use.
    quota: MetadataQuota,
    /// Signed statements of start time and address from nodes whose metadata has not arrived yet.
    proofs: BTreeMap<NodeId, GenerationProof>,
    /// The latest leave message from each node.
    left: BTreeMap<NodeId, LeaveMessage>,
    /// For each node that was removed with `forget` or as terminated, its generation and the time of the removal. The
    /// node is ignored until it restarts or rejoins.
    forgotten: BTreeMap<NodeId, (GenerationNumber, Instant)>,
    retention: Retention,
    /// Last direct contact with each node.
    heard: BTreeMap<NodeId, LastContact>,
    /// The latest time in `heard`, which is read after every input.
    last_contact: Option<Instant>,
    own_datacenter: DatacenterKey,
    /// Members whose status must be recomputed when this table is next synchronised with the SWIM library (foca). They
    /// are affected by something that foca does not know about, such as a leave message.
    outdated: BTreeSet<NodeId>,
    /// Number of stale entries that incremental updates missed and a full audit found.
    stale_entries: u64,
}

impl MemberTable {
    /// Creates an empty table. The first refresh adds this node, `me`.
    pub(super) fn new(me: NodeId) -> Self {
        Self {
            entries: MemberEntries::new(),
            records: LiteMap::new_vec(),
            quota: MetadataQuota::default(),
            proofs: BTreeMap::new(),
            left: BTreeMap::new(),
            forgotten: BTreeMap::new(),
            retention: Retention::default(),
            heard: BTreeMap::new(),
            last_contact: None,
            own_datacenter: DatacenterKey::default(),
            outdated: [me].into(),
            stale_entries: 0,
        }
    }

    /// Updates the member table from the SWIM library (foca). Only members that may have changed are updated: those in
    /// `touched`, and those marked as outdated here. `own` is this node's status.
    pub(super) fn update_from_swim(
        &mut self,
        touched: Option<TouchedMembers>,
        swim: &FocaAdapter,
        own: MemberStatus,
        now: Instant,
    ) -> RefreshResult {
        let TouchedMembers { mut ids, all } = touched.unwrap_or_default();
        ids.append(&mut self.outdated);
        if all {
            self.refresh_all(swim, own, now)
        } else if ids.is_empty() {
            RefreshResult::default()
        } else {
            self.refresh_some(&ids.into_iter().collect::<Vec<_>>(), swim, own, now)
        }
    }

    /// Synchronises every entry with foca and counts those that were stale. Any stale entry indicates a bug in the
    /// agent.
    pub(super) fn audit(
        &mut self,
        swim: &FocaAdapter,
        own: MemberStatus,
        now: Instant,
    ) -> RefreshResult {
        let refreshed = self.refresh_all(swim, own, now);
        if refreshed.differing > 0 {
            self.stale_entries += refreshed.differing as u64;
            tracing::warn!(
                overlooked = refreshed.differing,
                "the member list had stale entries; this is a bug in the agent, please report it"
            );
        }
        refreshed
    }

    /// Synchronises every entry with foca, and removes those that foca no longer has.
    fn refresh_all(
        &mut self,
        swim: &FocaAdapter,
        own: MemberStatus,
        now: Instant,
    ) -> RefreshResult {
        let seen = self.observe(|_| true, usize::MAX, swim, own, now);
        let mut refreshed = self.upsert(&seen);

        // Every observed member now has an entry, so any further entries belong to members that foca has removed.
        if seen.len() < self.entries.len() {
            let present: BTreeSet<_> = seen.iter().map(|snapshot| snapshot.peer.id).collect();
            let ids = self.entries.iter().map(|(id, _)| *id);
            refreshed.gone = ids.filter(|id| !present.contains(id)).collect();
            refreshed.differing += refreshed.gone.len();
            self.remove(&refreshed.gone);
        }
        refreshed
    }

    /// Synchronises the entries for `ids` with foca. `ids` must be sorted.
    fn refresh_some(
        &mut self,
        ids: &[NodeId],
        swim: &FocaAdapter,
        own: MemberStatus,
        now: Instant,
    ) -> RefreshResult {
        // A datagram usually updates one or two members, for which a linear scan costs half as much as a binary search.
        let is_selected = |id: &NodeId| {
            if ids.len() <= 4 {
                ids.contains(id)
            } else {
                ids.binary_search(id).is_ok()
            }
        };
        let seen = self.observe(is_selected, ids.len(), swim, own, now);
        let mut refreshed = self.upsert(&seen);

        // An id that foca did not report has been removed there, or was never a member. Few entries are removed at a
        // time, so a linear search for each is cheap enough.
        if seen.len() < ids.len() {
            for id in ids {
                let is_gone = self.entries.contains(id)
                    && !seen.iter().any(|snapshot| snapshot.peer.id == *id);
                if is_gone {
                    refreshed.gone.push(*id);
                }
            }
            self.remove(&refreshed.gone);
        }
        refreshed
    }

    /// Reads from the SWIM library (foca) the current state of each member for which `selects` returns true. foca also
    /// lists this node's own earlier identities, which are skipped. This node's current entry is added with the status
    /// `own`. The search ends after `limit` members.
    fn observe(
        &self,
        selects: impl Fn(&NodeId) -> bool,
        limit: usize,
        swim: &FocaAdapter,
        own: MemberStatus,
        now: Instant,
    ) -> Vec<MemberSnapshot> {
        let me = swim.me();
        let mut seen: Vec<_> = swim
            .states()
            .filter(|member| selects(&member.peer.id) && member.peer.id != me.id)
            .take(limit)
            .map(|member| self.snapshot_of(&member, now))
            .collect();

        if selects(&me.id) {
            seen.push(MemberSnapshot {
                peer: me,
                status: own,
                incarnation: 0,
                since: now,
            });
        }
        seen
    }

    /// Converts foca's state of a member. A member that is down counts as left if its leave message is known, and as
    /// failed otherwise.
    fn snapshot_of(&self, member: &MemberState, now: Instant) -> MemberSnapshot {
        let status = match member.status {
            SwimStatus::Alive => MemberStatus::Alive,
            SwimStatus::Suspect => MemberStatus::Suspect,
            SwimStatus::Down if self.has_left(&member.peer) => MemberStatus::Left,
            SwimStatus::Down => MemberStatus::Failed,
        };
        MemberSnapshot {
            peer: member.peer,
            status,
            incarnation: member.incarnation,
            since: now,
        }
    }

    /// Inserts or updates the entries for the observed members, and returns what changed.
    fn upsert(&mut self, seen: &[MemberSnapshot]) -> RefreshResult {
        let new: Vec<_> = seen
            .iter()
            .filter(|snapshot| !self.entries.contains(&snapshot.peer.id))
            .collect();
        self.entries.insert_new(&new);
        for snapshot in &new {
            self.record_change(snapshot.peer.id);
        }

        let mut refreshed = RefreshResult {
            differing: new.len(),
            ..RefreshResult::default()
        };
        for snapshot in seen {
            // `update` returns `None` if nothing differs, as for the entries just inserted. A change is not visible if
            // only the incarnation has changed.
            let Some((change, is_visible)) = self.entries.update(snapshot) else {
                continue;
            };
            refreshed.changes.push(change);
            if is_visible {
                self.record_change(snapshot.peer.id);
                refreshed.differing += 1;
            }
        }
        refreshed
    }

    /// Sets or clears a member's degraded flag.
    pub(super) fn set_degraded(&mut self, id: NodeId, degraded: bool) {
        let has_changed = self.entries.set_degraded(id, degraded);
        if has_changed {
            self.record_change(id);
        }
    }

    /// Records that a member has changed in a way that API clients can see, which increases the member table's version.
    fn record_change(&mut self, id: NodeId) {
        self.entries
            .record_change(id, self.records.get(&id).map(Arc::as_ref));
    }

    fn remove(&mut self, gone: &[NodeId]) {
        if gone.is_empty() {
            return;
        }

        for id in gone {
            self.entries.remove(*id);
        }
        self.heard.retain(|id, _| self.entries.contains(id));
        self.last_contact = self.heard.values().map(|heard| heard.at).max();
    }

    /// Returns how long ago `peer` failed or left. Returns zero if it is active, or if the table has no member with
    /// exactly this identity.
    pub(super) fn absent_for(&self, peer: &Peer, now: Instant) -> Duration {
        self.entries
            .absent_since(peer)
            .map_or(Duration::ZERO, |at| now.saturating_duration_since(at))
    }

    /// Backdates the time at which a member failed or left to `since`.
    pub(super) fn backdate_absence(&mut self, id: NodeId, since: Instant) {
        self.entries.backdate_absence(id, since);
    }

    pub(super) fn retention(&mut self) -> &mut Retention {
        &mut self.retention
    }

    /// Returns true if peers may list other departed members than this node, however often they sync.
    pub(super) fn is_selective(&self) -> bool {
        self.retention.is_selective() || !self.forgotten.is_empty()
    }

    /// Returns those of a peer's departed members that this node does not list, and would only remove again.
    /// `left` are those that have left according to the peer.
    pub(super) fn unwanted(
        &self,
        absences: &[(NodeId, Duration)],
        left: &BTreeSet<NodeId>,
        timing: &Timing,
        now: Instant,
    ) -> BTreeSet<NodeId> {
        let mut unwanted = BTreeSet::new();
        for (id, absence) in absences {
            let has_left = left.contains(id) || self.left.contains_key(id);
            let timeout = if has_left {
                timing.reap_left
            } else {
                timing.reap_failed
            };
            if !self.contains(id) && !self.retention.admits(id, *absence, timeout, now) {
                unwanted.insert(*id);
            }
        }
        unwanted
    }

    /// Drops the records of the departed members that are due for removal, and returns those members. The caller must
    /// remove them from foca.
    pub(super) fn reap(&mut self, timing: &Timing, unix_time: Duration, now: Instant) -> Vec<Peer> {
        // By then, no peer lists the forgotten node any more.
        let forgotten_for = REAPED_AFTER.max(timing.reap_failed).max(timing.reap_left);
        self.forgotten
            .retain(|_, (_, at)| now.saturating_duration_since(*at) < forgotten_for);

        if self.free_space().is_short() {
            self.drop_records_of_non_members();
        }

        let departures = self.departures(timing, unix_time, now);
        let live_members = self.entries.len() - departures.len();
        let room = self.free_space();
        let reaped = self.retention.review(departures, live_members, room, now);

        for peer in &reaped {
            self.records.remove(&peer.id);
            self.proofs.remove(&peer.id);

            // A peer that missed the leave message lists the member as failed, and perhaps for longer.
            let may_return_as_failed =
                (timing.reap_left..timing.reap_failed).contains(&self.absent_for(peer, now));
            if !may_return_as_failed {
                self.left.remove(&peer.id);
            }
        }
        if !reaped.is_empty() {
            self.quota.recount(self.records.values().map(Arc::as_ref));
        }
        reaped
    }

    fn free_space(&self) -> Room {
        Room {
            members: self.room(),
            bytes: self.quota.free_bytes(),
        }
    }

    fn departures(&self, timing: &Timing, unix_time: Duration, now: Instant) -> Vec<Departure> {
        let mut departures = Vec::new();
        for (id, entry) in self.entries.iter() {
            let timeout = match entry.status {
                MemberStatus::Failed => timing.reap_failed,
                MemberStatus::Left => timing.reap_left,
                MemberStatus::Alive | MemberStatus::Suspect => continue,
            };

            let peer = entry.slot.with_id(*id);
            let since_start = unix_time.saturating_sub(Duration::from_millis(peer.epoch().0));
            let absence = now.saturating_duration_since(entry.since);
            departures.push(Departure {
                peer,
                at: entry.since,
                timeout,
                uptime: since_start.saturating_sub(absence),
                bytes: self
                    .record(id)
                    .map_or(0, |record| metadata_quota::cost(record)),
            });
        }
        departures
    }

    fn drop_records_of_non_members(&mut self) {
        self.records.retain(|id, _| self.entries.contains(id));
        self.quota.recount(self.records.values().map(Arc::as_ref));
    }

    /// Drops the metadata, signed addresses and leave messages of nodes that are not members, once too many have
    /// accumulated.
    pub(super) fn prune_non_members(&mut self) {
        let limit = 2 * self.entries.len() + MIN_NON_MEMBERS;
        if self.records.len() > limit {
            self.drop_records_of_non_members();
        }

        if self.left.len().max(self.proofs.len()) > limit {
            self.left.retain(|id, _| self.entries.contains(id));
            self.proofs.retain(|id, _| self.entries.contains(id));
        }
    }

    /// Records a node's leave message.
    pub(super) fn record_leave(&mut self, left: LeaveMessage) {
        let id = left.peer().id;
        if !self.has_left(left.peer()) {
            self.left.insert(id, left);
        }
        self.outdated.insert(id);
    }

    /// Returns true if this generation (start or rejoin) of the node, or a later one, has sent a leave message.
    pub(super) fn has_left(&self, peer: &Peer) -> bool {
        self.left
            .get(&peer.id)
            .is_some_and(|left| left.peer().generation() >= peer.generation())
    }

    /// Returns the latest leave message from each node that has not returned since.
    pub(super) fn left(&self) -> impl Iterator<Item = &LeaveMessage> {
        self.left.keys().filter_map(|id| self.leave_of(id))
    }

    /// Returns a node's latest leave message, unless it has returned since.
    pub(super) fn leave_of(&self, id: &NodeId) -> Option<&LeaveMessage> {
        let leave = self.left.get(id)?;
        let has_returned = self
            .peer(id)
            .is_some_and(|current| current.is_later_than(leave.peer()));

        (!has_returned).then_some(leave)
    }

    /// Returns true if the node itself has signed the start time and address in `peer`, so that another node cannot
    /// have forged them.
    pub(super) fn is_proven(&self, peer: &Peer) -> bool {
        self.records
            .get(&peer.id)
            .is_some_and(|record| record.generation().proves(peer))
            || self
                .proofs
                .get(&peer.id)
                .is_some_and(|proof| proof.proves(peer))
    }

    /// Returns true if `id` is an active member of a release that this agent refuses. A departed one stays listed.
    pub(crate) fn runs_outdated_release(&self, id: &NodeId) -> bool {
        self.record(id).is_some_and(|record| record.is_outdated()) && self.is_active(id)
    }

    /// Returns true if this run of `peer` is of a release that this agent refuses. `received` are the records in its
    /// message that this node lacks.
    pub(crate) fn is_outdated(&self, peer: &Peer, received: &[Arc<Record>]) -> bool {
        match received.iter().find(|record| record.owner() == peer.id) {
            Some(record) => record.is_outdated(),
            None => self
                .record(&peer.id)
                .is_some_and(|record| record.generation().proves(peer) && record.is_outdated()),
        }
    }

    /// Stores a node's signed statement of its start time and address until its metadata arrives.
    pub(super) fn store_proof(&mut self, proof: GenerationProof) {
        let owner = proof.owner();
        let record = self.records.get(&owner);
        let is_newer_than_record = record.is_none_or(|known| known.stamp() < proof.stamp());
        let stored_proof = self.proofs.get(&owner);
        let is_newer_than_proof = stored_proof.is_none_or(|known| known.stamp() < proof.stamp());

        if is_newer_than_record && is_newer_than_proof {
            self.proofs.insert(owner, proof);
        }
    }

    /// Returns true if this version of a record, or a later one, has been announced and has not arrived yet.
    pub(super) fn awaits_record(&self, owner: NodeId, stamp: Stamp) -> bool {
        self.proofs
            .get(&owner)
            .is_some_and(|proof| proof.stamp() >= stamp)
    }

    /// Returns true if the latest record of an active member has only been announced.
    pub(super) fn awaits_any_record(&self) -> bool {
        self.proofs.keys().any(|id| self.is_active(id))
    }

    /// Records that an operator has removed this generation (start or rejoin) of a node, and all earlier ones, with
    /// `forget`.
    pub(super) fn mark_forgotten(&mut self, peer: &Peer, now: Instant) {
        if !self.is_forgotten(peer) {
            self.forgotten.insert(peer.id, (peer.generation(), now));
        }
    }

    /// Returns true if an operator has removed this generation (start or rejoin) of the node, or a later one, with
    /// `forget`.
    pub(super) fn is_forgotten(&self, peer: &Peer) -> bool {
        self.forgotten
            .get(&peer.id)
            .is_some_and(|(generation, _)| *generation >= peer.generation())
    }

    /// Records that a message arrived directly from this generation (start or rejoin) of a node.
    pub(super) fn record_contact(&mut self, peer: Peer, now: Instant) {
        self.heard.insert(peer.id, LastContact { at: now, peer });
        if self.last_contact.is_none_or(|last| last < now) {
            self.last_contact = Some(now);
        }
    }

    /// Returns the last direct contact with a node, if there was any.
    pub(super) fn heard(&self, id: &NodeId) -> Option<LastContact> {
        self.heard.get(id).copied()
    }

    /// Returns true if a message arrived directly from the node after `since`.
    pub(super) fn was_heard_since(&self, id: &NodeId, since: Instant) -> bool {
        self.heard.get(id).is_some_and(|heard| heard.at > since)
    }

    /// Returns the time of the last direct contact with any node, or `None` if there was none.
    pub(super) fn last_contact(&self) -> Option<Instant> {
        self.last_contact
    }

    /// Returns the time elapsed since the last direct contact with any node, or `None` if there was none.
    pub(super) fn silence(&self, now: Instant) -> Option<Duration> {
        self.last_contact()
            .map(|at| now.saturating_duration_since(at))
    }

    /// Returns the liveness state of this specific generation (start or rejoin) of a node.
    pub(super) fn liveness(&self, peer: &Peer) -> MemberLiveness {
        let Some(entry) = self.entries.get(&peer.id) else {
            return MemberLiveness::Unknown;
        };
        if entry.slot.with_id(peer.id) != *peer {
            return MemberLiveness::OtherGeneration;
        }

        let MemberTableEntry {
            status,
            incarnation,
            since,
            ..
        } = *entry;
        match status {
            MemberStatus::Alive => MemberLiveness::Alive { incarnation },
            MemberStatus::Suspect => MemberLiveness::Suspect { incarnation, since },
            MemberStatus::Failed => MemberLiveness::Failed,
            MemberStatus::Left => MemberLiveness::Left,
        }
    }

    /// Returns the member's current gossip identity and address, or `None` if the node is not a member.
    pub(super) fn peer(&self, id: &NodeId) -> Option<Peer> {
        self.entries.get(id).map(|entry| entry.slot.with_id(*id))
    }

    /// Returns a member's SWIM state.
    pub(super) fn member_state(&self, id: &NodeId) -> Option<MemberState> {
        let entry = self.entries.get(id)?;
        let state = match entry.status {
            MemberStatus::Alive => SwimStatus::Alive,
            MemberStatus::Suspect => SwimStatus::Suspect,
            MemberStatus::Failed | MemberStatus::Left => SwimStatus::Down,
        };
        Some(MemberState::new(
            entry.slot.with_id(*id),
            entry.incarnation,
            state,
        ))
    }

    /// Returns a member's SWIM state, if `peer` is its current identity and it is alive or suspect.
    pub(super) fn active_state(&self, peer: &Peer) -> Option<MemberState> {
        if self.liveness(peer).is_active() {
            self.member_state(&peer.id)
        } else {
            None
        }
    }

    /// Decides what to do with a received membership update about another node: pass it to the SWIM library (foca),
    /// drop it because it says nothing new, or check its claim that an active member has failed. Most updates say
    /// nothing new, and dropping them saves foca a scan of all members for each.
    pub(super) fn classify_update(&self, update: &MemberState) -> UpdateDisposition {
        let known = self.liveness(&update.peer);
        if update.status == SwimStatus::Down && known.is_active() {
            return UpdateDisposition::Declaration;
        }

        let is_redundant = match known {
            MemberLiveness::Alive { incarnation } => {
                update.status == SwimStatus::Alive && update.incarnation == incarnation
            }
            MemberLiveness::Suspect { incarnation, .. } => {
                update.status == SwimStatus::Suspect && update.incarnation == incarnation
            }
            // Failed and left are final states for a generation.
            MemberLiveness::Failed | MemberLiveness::Left => true,
            // This node may already have reaped the member. Anti-entropy sync will report it along with how long it has
            // been down.
            MemberLiveness::Unknown => update.status == SwimStatus::Down,
            MemberLiveness::OtherGeneration => false,
        };

        if is_redundant {
            UpdateDisposition::Drop
        } else {
            UpdateDisposition::Keep
        }
    }

    /// Returns true if a member has this node id.
    pub(super) fn contains(&self, id: &NodeId) -> bool {
        self.entries.contains(id)
    }

    /// Returns true if a member has the address `addr`, or has failed or left there `within` the given time.
    pub(super) fn had_member_at(&self, addr: SocketAddr, within: Duration, now: Instant) -> bool {
        self.entries.iter().any(|(id, entry)| {
            let is_recent = entry.status.is_active() || now < entry.since + within;
            is_recent && entry.slot.with_id(*id).addr() == addr
        })
    }

    /// Returns the number of members, including this node and the departed ones.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_voter(&self, id: &NodeId) -> bool {
        self.retention.is_voter(id)
    }

    /// Returns true if the member limit has been reached.
    pub(super) fn is_full(&self) -> bool {
        self.room() == 0
    }

    /// Returns how many more members fit within the member limit.
    pub(super) fn room(&self) -> usize {
        MAX_MEMBERS.saturating_sub(self.entries.len())
    }

    /// Returns true if the node is already a member or can be added within the member limit.
    pub(super) fn has_room_for(&self, id: &NodeId) -> bool {
        !self.is_full() || self.contains(id)
    }

    /// Returns the other members that have failed, excluding those that left gracefully.
    pub(super) fn failed(&self, me: NodeId) -> impl Iterator<Item = Peer> {
        let failed = self
            .entries
            .iter()
            .filter(move |(id, entry)| entry.status == MemberStatus::Failed && **id != me);
        failed.map(|(id, entry)| entry.slot.with_id(*id))
    }

    /// Returns the addresses of the failed members, those that are most worth dialling first: the voters, and then the
    /// latest failures.
    pub(super) fn failed_addrs(&self, me: NodeId) -> Vec<SocketAddr> {
        let mut failed: Vec<_> = self.failed(me).collect();
        failed.sort_by_cached_key(|peer| {
            let is_voter = self.retention.is_voter(&peer.id);
            (is_voter, self.entries.absent_since(peer))
        });
        failed.iter().rev().map(Peer::addr).collect()
    }

    /// Returns the members that are alive or suspect, including this node, in id order.
    pub(super) fn active(&self) -> impl Iterator<Item = Peer> {
        self.active_with_datacenters().map(|(peer, _)| peer)
    }

    /// Returns the other active members in id order, from the successor of `me` round to its predecessor.
    pub(super) fn ring_after(&self, me: NodeId) -> impl DoubleEndedIterator<Item = Peer> {
        let entries = self.entries.as_slice();
        let (lower, higher) = entries.split_at(entries.partition_point(|(id, _)| *id < me));

        higher
            .iter()
            .chain(lower)
            .filter(move |(id, entry)| *id != me && entry.status.is_active())
            .map(|(id, entry)| entry.slot.with_id(*id))
    }

    /// Returns up to `count` random active members that are `eligible`, which may include this node.
    pub(super) fn sample_active(
        &self,
        count: usize,
        eligible: impl Fn(&Peer) -> bool,
        rng: &mut StdRng,
    ) -> Vec<Peer> {
        let draws = self
            .entries
            .as_slice()
            .sample(rng, count * DRAWS_PER_SAMPLE);
        let drawn: Vec<_> = draws
            .filter(|(_, entry)| entry.status.is_active())
            .map(|(id, entry)| entry.slot.with_id(*id))
            .filter(&eligible)
            .take(count)
            .collect();

        if drawn.len() == count {
            return drawn;
        }
        self.active().filter(eligible).sample(rng, count)
    }

    pub(super) fn suspects(&self) -> impl Iterator<Item = Peer> {
        let suspects = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.status == MemberStatus::Suspect);
        suspects.map(|(id, entry)| entry.slot.with_id(*id))
    }

    /// Returns the same members as [`Self::active`], each with its datacenter.
    pub(super) fn active_with_datacenters(&self) -> impl Iterator<Item = (Peer, DatacenterKey)> {
        let active = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.status.is_active());
        active.map(|(id, entry)| (entry.slot.with_id(*id), entry.datacenter))
    }

    pub(super) fn own_datacenter(&self) -> DatacenterKey {
        self.own_datacenter
    }

    /// Returns a member's datacenter if it is not this node's.
    pub(super) fn remote_datacenter(&self, id: &NodeId) -> Option<DatacenterKey> {
        let datacenter = self.entries.get(id)?.datacenter;
        let is_remote = datacenter.is_remote_from(self.own_datacenter);
        is_remote.then_some(datacenter)
    }

    /// Returns the last direct contact with each node.
    pub(super) fn contacts(&self) -> impl Iterator<Item = LastContact> {
        self.heard.values().copied()
    }

    /// Returns true if version `stamp` of the metadata of node `owner` is newer than the stored one. Always false if
    /// `owner` is this node (`me`), because only this node writes its own metadata.
    pub(super) fn wants_record(&self, me: NodeId, owner: NodeId, stamp: Stamp) -> bool {
        owner != me
            && self
                .records
                .get(&owner)
                .is_none_or(|known| known.stamp() < stamp)
    }

    /// Stores metadata records, as far as the quota allows. The caller must ensure that each is newer than the stored
    /// one. Their owners need not be members yet.
    pub(super) fn store_records(&mut self, mut records: Vec<Arc<Record>>) {
        // Sort so that the newer of two records from the same owner comes last and wins.
        records.sort_unstable_by_key(|record| (record.owner(), record.stamp()));

        // Reserve quota for each record, and drop those that do not fit.
        records.retain(|record| {
            let replaced = self.records.get(&record.owner()).map(Arc::as_ref);
            self.quota.try_reserve(record, replaced)
        });

        let owners: Vec<_> = records.iter().map(|record| record.owner()).collect();
        let by_owner = records.into_iter().map(|record| (record.owner(), record));
        insert_all(&mut self.records, by_owner);

        for owner in owners {
            // A proof (a signed start time and address) only stands in for a record that has not arrived.
            if let Some(proof) = self.proofs.get(&owner)
                && let Some(record) = self.records.get(&owner)
                && proof.stamp() <= record.stamp()
            {
                self.proofs.remove(&owner);
            }

            if self.contains(&owner) {
                self.record_change(owner);
            }
        }
    }

    /// Stores this node's own metadata.
    pub(super) fn store_own_record(&mut self, record: Arc<Record>) {
        let owner = record.owner();
        self.own_datacenter = DatacenterKey::of(record.metadata());
        self.records.insert(owner, record);
        self.record_change(owner);
    }

    /// Returns a node's metadata record, which includes its version stamp.
    pub(super) fn record(&self, id: &NodeId) -> Option<&Arc<Record>> {
        self.records.get(id)
    }

    /// Returns all metadata records, ordered by owner.
    pub(super) fn records(&self) -> impl Iterator<Item = (&NodeId, &Arc<Record>)> {
        self.records.iter()
    }

    /// Returns the digest of all entries, which is equal on two nodes whose views agree.
    pub(super) fn digest(&self) -> EntryHash {
        self.entries.digest()
    }

    /// Returns the hash of each member's entry.
    pub(super) fn hashes(&self) -> impl Iterator<Item = (NodeId, EntryHash)> {
        self.entries.iter().map(|(id, entry)| (*id, entry.hash))
    }

    /// Returns the hash of each member's entry, after its status.
    pub(super) fn hashes_by_status(&self) -> impl Iterator<Item = (MemberStatus, EntryHash)> {
        self.entries
            .iter()
            .map(|(_, entry)| (entry.status, entry.hash))
    }

    /// Returns the hashes of the failed members. An entry's hash stays the same when its leave message arrives.
    pub(super) fn failed_hashes(&self) -> impl Iterator<Item = EntryHash> {
        self.hashes_by_status()
            .filter(|(status, _)| *status == MemberStatus::Failed)
            .map(|(_, hash)| hash)
    }

    pub(super) fn failed_digest(&self) -> EntryHash {
        self.failed_hashes().fold(0, |digest, hash| digest ^ hash)
    }

    /// Returns the member table's version number, which increases with each change that API clients can see.
    pub(super) fn index(&self) -> u64 {
        self.entries.index()
    }

    pub(super) fn offset_index(&mut self, base: u64) {
        self.entries.offset_index(base);
    }

    /// Returns the next member whose change has not been passed to the caller yet, and marks that change as delivered.
    pub(super) fn poll_change(&mut self) -> Option<NodeId> {
        self.entries.poll_change()
    }

    /// Returns the number of entries in all tables.
    pub(super) fn stored_entries(&self) -> usize {
        self.entries.len()
            + self.records.len()
            + self.proofs.len()
            + self.left.len()
            + self.forgotten.len()
            + self.heard.len()
    }

    /// Returns the number of stale entries that incremental updates missed and a full audit found.
    pub(super) fn stale_entries(&self) -> u64 {
        self.stale_entries
    }

    /// Returns a member's status, or `None` if the node is not a member.
    pub(super) fn status(&self, id: &NodeId) -> Option<MemberStatus> {
        self.entries.get(id).map(|entry| entry.status)
    }

    /// Returns true if the node is a member that is alive or suspect.
    pub(super) fn is_active(&self, id: &NodeId) -> bool {
        self.status(id).is_some_and(MemberStatus::is_active)
    }

    /// Returns the status of each member, in id order.
    pub(super) fn statuses(&self) -> impl Iterator<Item = (NodeId, MemberStatus)> {
        self.entries.iter().map(|(id, entry)| (*id, entry.status))
    }

    /// Builds the public description of a member, with placeholder metadata if its record has not arrived. Leaves last
    /// contact, round-trip time, reachability and coordinate unset.
    pub(super) fn describe(&self, id: &NodeId) -> Option<Member> {
        let MemberTableEntry {
            slot,
            status,
            degraded,
            since,
            ..
        } = *self.entries.get(id)?;
        let peer = slot.with_id(*id);
        let metadata = self.record(id).map(|record| Arc::clone(record.metadata()));

        Some(Member {
            id: *id,
            addr: peer.addr(),
            status,
            metadata: metadata.unwrap_or_else(|| Metadata::placeholder(*id).into()),
            epoch: peer.epoch(),
            since,
            last_heard: None,
            degraded,
            rtt: None,
            reach: None,
            coordinate: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        gossip::fixture::{ClusterFixture, peer, record, signed_leave},
        node::Epoch,
    };

    const LOCAL: u8 = 1;
    const UNKNOWN: u8 = 9;

    #[test]
    fn liveness_reports_state_of_each_generation() {
        const FAILED: u8 = 2;
        const SUSPECT: u8 = 3;
        const LEFT: u8 = 4;
        let mut view = ClusterFixture::of([FAILED, SUSPECT, LEFT]);

        // Time passes first, so that the start of the suspicion differs from the time at which the members joined.
        let joined_at = view.now;
        view.advance(Duration::from_secs(1));
        let suspected_at = view.now;
        assert!(joined_at < suspected_at);

        let incarnation = 0;
        view.suspect(SUSPECT, incarnation);
        view.members.record_leave(signed_leave(LEFT));
        view.apply(MemberState::down(peer(LEFT)));
        view.apply(MemberState::down(peer(FAILED)));

        let state = |peer: Peer| view.members.liveness(&peer);
        assert_eq!(
            state(peer(LOCAL)),
            MemberLiveness::Alive { incarnation: 0 },
            "this node itself"
        );
        assert_eq!(state(peer(FAILED)), MemberLiveness::Failed);

        let after_rejoining = peer(FAILED).with_generation(Epoch(1), 1);
        assert_eq!(state(after_rejoining), MemberLiveness::OtherGeneration);
        assert_eq!(
            state(peer(SUSPECT)),
            MemberLiveness::Suspect {
                incarnation,
                since: suspected_at
            }
        );

        assert_eq!(state(peer(LEFT)), MemberLiveness::Left);
        assert_eq!(state(peer(UNKNOWN)), MemberLiveness::Unknown);
        assert_eq!(
            view.members.failed(peer(LOCAL).id).collect::<Vec<_>>(),
            [peer(FAILED)]
        );
    }

    #[test]
    fn classifies_updates_against_known_state() {
        const ALIVE: u8 = 2;
        const SUSPECT: u8 = 3;
        let mut view = ClusterFixture::of([ALIVE, SUSPECT]);
        view.suspect(SUSPECT, 4);
        let classify = |number, incarnation, state| {
            view.members
                .classify_update(&MemberState::new(peer(number), incarnation, state))
        };

        // This member is known as alive at incarnation 0. Only news is kept.
        assert_eq!(
            classify(ALIVE, 0, SwimStatus::Alive),
            UpdateDisposition::Drop
        );
        assert_eq!(
            classify(ALIVE, 1, SwimStatus::Alive),
            UpdateDisposition::Keep
        );
        assert_eq!(
            classify(ALIVE, 0, SwimStatus::Suspect),
            UpdateDisposition::Keep
        );

        // This member is known as suspect at incarnation 4.
        assert_eq!(
            classify(SUSPECT, 4, SwimStatus::Suspect),
            UpdateDisposition::Drop
        );
        assert_eq!(
            classify(SUSPECT, 5, SwimStatus::Alive),
            UpdateDisposition::Keep,
            "a refutation"
        );
        assert_eq!(
            classify(SUSPECT, 4, SwimStatus::Down),
            UpdateDisposition::Declaration
        );

        assert_eq!(
            classify(UNKNOWN, 0, SwimStatus::Alive),
            UpdateDisposition::Keep,
            "an unknown node is passed to foca"
        );
        assert_eq!(
            classify(UNKNOWN, 0, SwimStatus::Down),
            UpdateDisposition::Drop,
            "an unknown node that is down is left to anti-entropy sync"
        );
    }

    #[test]
    fn reports_how_long_failed_member_has_been_absent() {
        let mut view = ClusterFixture::of([2, 3]);

        let failed = peer(2);
        view.apply(MemberState::down(failed));
        view.advance(Duration::from_secs(7));

        let absent_for = |member: Peer| view.members.absent_for(&member, view.now);
        assert_eq!(absent_for(failed), Duration::from_secs(7));
        assert_eq!(
            absent_for(peer(LOCAL)),
            Duration::ZERO,
            "this node itself is never absent"
        );
    }

    #[test]
    fn digest_is_independent_of_update_order_and_suspicions() {
        let mut ours = ClusterFixture::of([2, 3, 4]);
        let mut theirs = ClusterFixture::of([4, 2]);
        assert_ne!(ours.members.digest(), theirs.members.digest());

        theirs.apply(MemberState::alive(peer(3)));
        assert_eq!(ours.members.digest(), theirs.members.digest());

        for view in [&mut ours, &mut theirs] {
            view.members.store_records(vec![record(2, 1)]);
        }
        assert_eq!(ours.members.digest(), theirs.members.digest());

        ours.suspect(3, 0);
        assert_eq!(
            ours.members.digest(),
            theirs.members.digest(),
            "suspicions do not affect the digest"
        );

        // A newer version of a member's metadata does affect it.
        ours.members.store_records(vec![record(2, 2)]);
        assert_ne!(ours.members.digest(), theirs.members.digest());
    }

    #[test]
    fn status_change_is_reported_once_and_raises_the_index() {
        let mut view = ClusterFixture::of([2]);
        // Discard the changes from setting up the table.
        while view.members.poll_change().is_some() {}
        let index = view.members.index();

        let incarnation = 0;
        view.suspect(2, incarnation);

        assert_eq!(view.members.poll_change(), Some(peer(2).id));
        assert_eq!(view.members.poll_change(), None);
        assert!(view.members.index() > index);
    }

    #[test]
    fn audit_repairs_an_entry_that_differs_from_the_swim_engine() {
        let mut view = ClusterFixture::of([2]);
        let incarnation = 0;
        view.suspect(2, incarnation);
        let own_status = MemberStatus::Alive;
        let total_repairs_after_audit = |view: &mut ClusterFixture| {
            view.members.audit(&view.swim, own_status, view.now);
            view.members.stale_entries()
        };
        assert_eq!(total_repairs_after_audit(&mut view), 0);

        // The SWIM engine learns of a member, but the table misses the notification.
        view.swim.apply(
            MemberState::alive(peer(3)),
            crate::gossip::inter_component_action::Dissemination::LocalOnly,
        );
        let _lost_notification = view.swim.take_touched();
        assert_eq!(total_repairs_after_audit(&mut view), 1);
        assert_eq!(
            total_repairs_after_audit(&mut view),
            1,
            "the repaired entry is not counted again"
        );
    }

    #[test]
    fn leave_messages_of_non_members_are_pruned_at_limit() {
        const MEMBER: u8 = 2;
        let mut view = ClusterFixture::of([MEMBER]);
        view.members.record_leave(signed_leave(MEMBER));

        for non_member in 101..=200 {
            view.members.record_leave(signed_leave(non_member));
            view.members.prune_non_members();
        }

        // The limit is twice the number of members, including this node, plus a fixed allowance.
        assert!(view.members.left().count() <= 2 * 2 + MIN_NON_MEMBERS);
        assert!(
            view.members.has_left(&peer(MEMBER)),
            "a member's leave message is kept"
        );
    }
}
