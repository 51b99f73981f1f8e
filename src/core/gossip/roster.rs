//! The local membership view: each member's generation, status, metadata and time of last contact. It is updated
//! incrementally, because rebuilding a large cluster's view on every update would dominate CPU time.

mod entries;
mod life;
mod room;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use litemap::LiteMap;

pub(super) use self::{
    entries::{Change, Refreshed, Sight},
    life::{Heard, Life},
};
use self::{
    entries::{Entries, Entry, insert_all},
    room::Room,
};
use super::{
    packet::Fate,
    peer::{LifeNumber, Peer},
    record::{Goodbye, LifeProof, Record, Stamp},
    state::{EntryHash, MAX_MEMBERS},
    swim::{
        foca_adapter::{Engine, Touched},
        member::{MemberState, SwimStatus},
    },
};
use crate::{
    membership::{Member, MemberStatus, Metadata},
    node::NodeId,
};

/// Minimum number of non-members whose metadata and leave messages are kept, since both may arrive before the member
/// itself is known.
const HEARSAY: usize = 64;

/// Everything that this node knows about the members. foca decides who is a member; the roster is synchronised with it
/// after each call into foca.
#[derive(Debug)]
pub(super) struct Roster {
    entries: Entries,
    /// Metadata of each node, including this one. Some of these nodes may not be members yet.
    records: LiteMap<NodeId, Arc<Record>>,
    /// Bytes of the metadata quota in use.
    room: Room,
    /// Signed proofs of generations whose metadata has not arrived yet.
    proofs: BTreeMap<NodeId, LifeProof>,
    /// The latest leave message from each node.
    left: BTreeMap<NodeId, Goodbye>,
    /// For each node that an operator has removed with `forget`, the latest generation removed.
    forgotten: BTreeMap<NodeId, LifeNumber>,
    /// Last direct contact with each node.
    heard: BTreeMap<NodeId, Heard>,
    /// Members to re-evaluate at the next refresh, because information held outside foca (such as a leave message) may
    /// have changed their status.
    outdated: BTreeSet<NodeId>,
    /// Number of stale entries that incremental updates missed and a full audit found.
    overlooked: u64,
}

impl Roster {
    /// Creates an empty roster. The first refresh adds this node, `me`.
    pub(super) fn new(me: NodeId) -> Self {
        Self {
            entries: Entries::new(),
            records: LiteMap::new_vec(),
            room: Room::default(),
            proofs: BTreeMap::new(),
            left: BTreeMap::new(),
            forgotten: BTreeMap::new(),
            heard: BTreeMap::new(),
            outdated: [me].into(),
            overlooked: 0,
        }
    }

    /// Synchronises with foca the entries in `touched` and those marked as outdated. `own` is this node's status.
    pub(super) fn refresh(
        &mut self,
        touched: Option<Touched>,
        engine: &Engine,
        own: MemberStatus,
        now: Instant,
    ) -> Refreshed {
        let Touched { mut ids, all } = touched.unwrap_or_default();
        ids.append(&mut self.outdated);
        if all {
            self.refresh_all(engine, own, now)
        } else if ids.is_empty() {
            Refreshed::default()
        } else {
            self.refresh_some(&ids.into_iter().collect::<Vec<_>>(), engine, own, now)
        }
    }

    /// Synchronises every entry with foca and counts those that were stale. Any stale entry indicates a bug in the
    /// agent.
    pub(super) fn audit(&mut self, engine: &Engine, own: MemberStatus, now: Instant) -> Refreshed {
        let refreshed = self.refresh_all(engine, own, now);
        if refreshed.differing > 0 {
            self.overlooked += refreshed.differing as u64;
            tracing::warn!(
                overlooked = refreshed.differing,
                "the member list had stale entries; this is a bug in the agent, please report it"
            );
        }
        refreshed
    }

    fn refresh_all(&mut self, engine: &Engine, own: MemberStatus, now: Instant) -> Refreshed {
        let seen = self.look_at(|_| true, engine, own, now);
        let mut refreshed = self.enter(&seen);
        if seen.len() < self.entries.len() {
            let present: BTreeSet<_> = seen.iter().map(|sight| sight.peer.id).collect();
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
        engine: &Engine,
        own: MemberStatus,
        now: Instant,
    ) -> Refreshed {
        // A datagram usually updates one or two members, for which a linear scan costs half as much as a binary search.
        let among =
            |id: &NodeId| if ids.len() <= 4 { ids.contains(id) } else { ids.binary_search(id).is_ok() };
        let seen = self.look_at(among, engine, own, now);
        let mut refreshed = self.enter(&seen);
        // Few entries are removed at a time, so a linear search for each is cheap enough.
        if seen.len() < ids.len() {
            let is_gone =
                |id: &&NodeId| self.entries.contains(id) && !seen.iter().any(|it| it.peer.id == **id);
            refreshed.gone = ids.iter().filter(is_gone).copied().collect();
            self.remove(&refreshed.gone);
        }
        refreshed
    }

    /// Returns the current state of the members selected by `among`, according to foca. Skips this node's earlier
    /// generations, which foca also lists.
    fn look_at(
        &self,
        among: impl Fn(&NodeId) -> bool,
        engine: &Engine,
        own: MemberStatus,
        now: Instant,
    ) -> Vec<Sight> {
        let me = engine.me();
        let others = engine.states().filter(|member| among(&member.peer.id) && member.peer.id != me.id);
        let mut seen: Vec<_> = others.map(|member| self.sight_of(&member, now)).collect();
        if among(&me.id) {
            seen.push(Sight { peer: me, status: own, incarnation: 0, since: now });
        }
        seen
    }

    fn sight_of(&self, member: &MemberState, now: Instant) -> Sight {
        let status = match member.status {
            SwimStatus::Alive => MemberStatus::Alive,
            SwimStatus::Suspect => MemberStatus::Suspect,
            SwimStatus::Down if self.has_left(&member.peer) => MemberStatus::Left,
            SwimStatus::Down => MemberStatus::Failed,
        };
        Sight { peer: member.peer, status, incarnation: member.incarnation, since: now }
    }

    /// Inserts or updates the entries for the observed members, and returns what changed.
    fn enter(&mut self, seen: &[Sight]) -> Refreshed {
        let new: Vec<_> = seen.iter().filter(|sight| !self.entries.contains(&sight.peer.id)).collect();
        self.entries.enter_new(&new);
        new.iter().for_each(|sight| self.note_change(sight.peer.id));
        let mut refreshed = Refreshed { differing: new.len(), ..Refreshed::default() };
        for sight in seen {
            if let Some((change, differs)) = self.entries.update(sight) {
                refreshed.changes.push(change);
                if differs {
                    self.note_change(sight.peer.id);
                    refreshed.differing += 1;
                }
            }
        }
        refreshed
    }

    /// Sets or clears a member's degraded flag.
    pub(super) fn set_degraded(&mut self, id: NodeId, degraded: bool) {
        if self.entries.set_degraded(id, degraded) {
            self.note_change(id);
        }
    }

    /// Records a change to a member that is visible to readers of the view.
    fn note_change(&mut self, id: NodeId) {
        let stamp = self.records.get(&id).map(|record| record.stamp());
        self.entries.note_change(id, stamp);
    }

    fn remove(&mut self, gone: &[NodeId]) {
        gone.iter().for_each(|id| self.entries.remove(*id));
        if !gone.is_empty() {
            let entries = &self.entries;
            self.heard.retain(|id, _| entries.contains(id));
        }
    }

    /// Returns how long ago this generation of a member failed or left. Returns zero if it is active or not in the
    /// view, such as an earlier generation of this node.
    pub(super) fn away_for(&self, life: &Peer, now: Instant) -> Duration {
        self.entries.away_since(life).map_or(Duration::ZERO, |at| now.saturating_duration_since(at))
    }

    /// Backdates the time at which a member failed or left to `since`. Returns the member's current generation if the
    /// time was changed.
    pub(super) fn note_away(&mut self, id: NodeId, since: Instant) -> Option<Peer> {
        self.entries.note_away(id, since)
    }

    /// Drops the metadata, proofs and leave messages of non-members once too many have accumulated.
    pub(super) fn bound_hearsay(&mut self) {
        let entries = &self.entries;
        let bound = 2 * entries.len() + HEARSAY;
        if self.records.len() > bound {
            self.records.retain(|id, _| entries.contains(id));
            self.room.recount(self.records.values().map(|record| &**record));
        }
        if self.left.len().max(self.proofs.len()) > bound {
            self.left.retain(|id, _| entries.contains(id));
            self.proofs.retain(|id, _| entries.contains(id));
        }
    }

    /// Records a node's leave message.
    pub(super) fn note_left(&mut self, left: Goodbye) {
        let id = left.life().id;
        if !self.has_left(left.life()) {
            self.left.insert(id, left);
        }
        self.outdated.insert(id);
    }

    /// Returns true if this generation of the node, or a later one, has sent a leave message.
    pub(super) fn has_left(&self, peer: &Peer) -> bool {
        self.left.get(&peer.id).is_some_and(|left| left.life().life() >= peer.life())
    }

    /// Returns the latest leave message from each node.
    pub(super) fn left(&self) -> impl Iterator<Item = &Goodbye> {
        self.left.values()
    }

    /// Returns true if the node's own signature proves this generation.
    pub(super) fn is_proven(&self, life: &Peer) -> bool {
        self.records.get(&life.id).is_some_and(|record| record.life().proves(life))
            || self.proofs.get(&life.id).is_some_and(|proof| proof.proves(life))
    }

    /// Stores the signed proof of a generation until that generation's metadata arrives.
    pub(super) fn note_proof(&mut self, life: LifeProof) {
        let known = self.records.get(&life.owner()).map(|record| record.stamp());
        if self.proofs.get(&life.owner()).map(LifeProof::stamp).max(known) < Some(life.stamp()) {
            self.proofs.insert(life.owner(), life);
        }
    }

    /// Records that an operator has removed this generation of a node, and all earlier ones, with `forget`.
    pub(super) fn note_forgotten(&mut self, life: &Peer) {
        let known = self.forgotten.entry(life.id).or_insert(life.life());
        *known = life.life().max(*known);
    }

    /// Returns true if an operator has removed this generation of the node, or a later one, with `forget`.
    pub(super) fn is_forgotten(&self, peer: &Peer) -> bool {
        self.forgotten.get(&peer.id).is_some_and(|life| *life >= peer.life())
    }

    /// Records that a message arrived directly from this generation of a node.
    pub(super) fn note_heard(&mut self, life: Peer, now: Instant) {
        self.heard.insert(life.id, Heard { at: now, life });
    }

    /// Returns the last direct contact with a node, if there was any.
    pub(super) fn heard(&self, id: &NodeId) -> Option<Heard> {
        self.heard.get(id).copied()
    }

    /// Returns true if a message arrived directly from the node after `since`.
    pub(super) fn was_heard_since(&self, id: &NodeId, since: Instant) -> bool {
        self.heard.get(id).is_some_and(|heard| heard.at > since)
    }

    /// Returns the time of the last direct contact with any node, or `None` if there was none.
    pub(super) fn last_contact(&self) -> Option<Instant> {
        self.heard.values().map(|heard| heard.at).max()
    }

    /// Returns the time elapsed since the last direct contact with any node, or `None` if there was none.
    pub(super) fn silence(&self, now: Instant) -> Option<Duration> {
        self.last_contact().map(|at| now.saturating_duration_since(at))
    }

    /// Returns the liveness state of this specific generation of a node.
    pub(super) fn state(&self, peer: &Peer) -> Life {
        let Some(entry) = self.entries.get(&peer.id) else { return Life::Unknown };
        if entry.place.of(peer.id) != *peer {
            return Life::Other;
        }
        let Entry { status, incarnation, since, .. } = *entry;
        match status {
            MemberStatus::Alive => Life::Alive { incarnation },
            MemberStatus::Suspect => Life::Suspect { incarnation, since },
            MemberStatus::Failed => Life::Failed,
            MemberStatus::Left => Life::Left,
        }
    }

    /// Returns the member's current generation and address, or `None` if the node is not a member.
    pub(super) fn peer(&self, id: &NodeId) -> Option<Peer> {
        self.entries.get(id).map(|entry| entry.place.of(*id))
    }

    /// Returns a member's SWIM state.
    pub(super) fn member_state(&self, id: &NodeId) -> Option<MemberState> {
        let entry = self.entries.get(id)?;
        let state = match entry.status {
            MemberStatus::Alive => SwimStatus::Alive,
            MemberStatus::Suspect => SwimStatus::Suspect,
            MemberStatus::Failed | MemberStatus::Left => SwimStatus::Down,
        };
        Some(MemberState::new(entry.place.of(*id), entry.incarnation, state))
    }

    /// Returns a member's SWIM state, if this generation of it is alive or suspect.
    pub(super) fn active_state(&self, life: &Peer) -> Option<MemberState> {
        if self.state(life).is_active() { self.member_state(&life.id) } else { None }
    }

    /// Decides whether an update about another node is passed to foca, dropped as redundant, or handled as a failure
    /// declaration. Filtering matters because foca scans all members for each update, and most updates in a datagram
    /// contain nothing new.
    pub(super) fn fate(&self, update: &MemberState) -> Fate {
        let known = self.state(&update.peer);
        if update.status == SwimStatus::Down && known.is_active() {
            return Fate::Verdict;
        }
        let repeats = match known {
            Life::Alive { incarnation } => {
                update.status == SwimStatus::Alive && update.incarnation == incarnation
            }
            Life::Suspect { incarnation, .. } => {
                update.status == SwimStatus::Suspect && update.incarnation == incarnation
            }
            // Failed and left are final states for a generation.
            Life::Failed | Life::Left => true,
            // This node may already have reaped the member. Anti-entropy sync will report it along with how long it has
            // been down.
            Life::Unknown => update.status == SwimStatus::Down,
            Life::Other => false,
        };
        if repeats { Fate::Drop } else { Fate::Keep }
    }

    /// Returns true if any generation of the node is a member.
    pub(super) fn knows(&self, id: &NodeId) -> bool {
        self.entries.contains(id)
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
        !self.is_full() || self.knows(id)
    }

    /// Returns the other members that have failed, excluding those that left gracefully.
    pub(super) fn failed(&self, me: NodeId) -> impl Iterator<Item = Peer> {
        let failed =
            self.entries.iter().filter(move |(id, entry)| entry.status == MemberStatus::Failed && **id != me);
        failed.map(|(id, entry)| entry.place.of(*id))
    }

    /// Returns the members that are alive or suspect, including this node, in id order.
    pub(super) fn active(&self) -> impl Iterator<Item = Peer> {
        let active = self.entries.iter().filter(|(_, entry)| entry.status.is_active());
        active.map(|(id, entry)| entry.place.of(*id))
    }

    /// Returns the last direct contact with each node.
    pub(super) fn contacts(&self) -> impl Iterator<Item = Heard> {
        self.heard.values().copied()
    }

    /// Returns true if metadata with this stamp is newer than what is stored for `owner`. Always false for this node,
    /// which alone writes its own metadata.
    pub(super) fn wants(&self, me: NodeId, owner: NodeId, stamp: Stamp) -> bool {
        owner != me && self.records.get(&owner).is_none_or(|known| known.stamp() < stamp)
    }

    /// Stores metadata records, as far as the quota allows. Each must be newer than the stored one. Their owners need
    /// not be members yet.
    pub(super) fn keep(&mut self, mut records: Vec<Arc<Record>>) {
        // Sort so that the newer of two records from the same owner comes last and wins.
        records.sort_unstable_by_key(|record| (record.owner(), record.stamp()));
        records.retain(|record| {
            self.room.try_take(record, self.records.get(&record.owner()).map(|known| &**known))
        });
        let owners: Vec<_> = records.iter().map(|record| record.owner()).collect();
        insert_all(&mut self.records, records.into_iter().map(|record| (record.owner(), record)));
        for owner in owners {
            let newest = self.records.get(&owner).map(|record| record.stamp());
            if self.proofs.get(&owner).is_some_and(|proof| Some(proof.stamp()) <= newest) {
                self.proofs.remove(&owner);
            }
            if self.knows(&owner) {
                self.note_change(owner);
            }
        }
    }

    /// Stores this node's own metadata.
    pub(super) fn keep_own(&mut self, record: Arc<Record>) {
        let owner = record.owner();
        self.records.insert(owner, record);
        self.note_change(owner);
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

    /// Returns the view's version, which increases with each visible change.
    pub(super) fn index(&self) -> u64 {
        self.entries.index()
    }

    /// Returns the next member with an unreported change, and marks that change as reported.
    pub(super) fn poll_change(&mut self) -> Option<NodeId> {
        self.entries.poll_change()
    }

    /// Returns the number of stale entries that incremental updates missed and a full audit found.
    pub(super) fn overlooked(&self) -> u64 {
        self.overlooked
    }

    /// Returns a member's status, or `None` if the node is not a member.
    pub(super) fn status(&self, id: &NodeId) -> Option<MemberStatus> {
        self.entries.get(id).map(|entry| entry.status)
    }

    /// Returns the status of each member, in id order.
    pub(super) fn statuses(&self) -> impl Iterator<Item = (NodeId, MemberStatus)> {
        self.entries.iter().map(|(id, entry)| (*id, entry.status))
    }

    /// Builds the public description of a member. Leaves last contact, round-trip time, reachability and coordinate
    /// unset.
    pub(super) fn describe(&self, id: &NodeId) -> Option<Member> {
        let Entry { place, status, degraded, since, .. } = *self.entries.get(id)?;
        let peer = place.of(*id);
        let metadata = self.record(id).map(|record| Arc::clone(record.metadata()));
        Some(Member {
            id: *id,
            addr: peer.addr(),
            status,
            metadata: metadata.unwrap_or_else(|| Metadata::nameless(*id).into()),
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
        gossip::fixture::{View, goodbye, peer, record},
        node::Epoch,
    };

    #[test]
    fn one_question_tells_all_that_is_known_of_a_life() {
        let mut view = View::of([2, 3, 4]);
        let begin = view.now;
        view.wait(Duration::from_secs(1));
        view.suspect(3, 0);
        view.roster.note_left(goodbye(4));
        view.apply(MemberState::down(peer(4)));
        view.apply(MemberState::down(peer(2)));
        let state = |peer: Peer| view.roster.state(&peer);
        assert_eq!(state(peer(1)), Life::Alive { incarnation: 0 }, "this node itself");
        assert_eq!(state(peer(2)), Life::Failed);
        assert_eq!(state(peer(2).reborn(Epoch(1), 1)), Life::Other);
        assert_eq!(state(peer(3)), Life::Suspect { incarnation: 0, since: view.now });
        assert!(begin < view.now);
        assert_eq!(state(peer(4)), Life::Left);
        assert_eq!(state(peer(9)), Life::Unknown);
        assert_eq!(view.roster.failed(peer(1).id).collect::<Vec<_>>(), [peer(2)]);
    }

    #[test]
    fn an_update_is_kept_dropped_or_weighed_by_what_is_known() {
        let mut view = View::of([2, 3]);
        view.suspect(3, 4);
        let fate = |number, incarnation, state| {
            view.roster.fate(&MemberState::new(peer(number), incarnation, state))
        };
        assert_eq!(fate(2, 0, SwimStatus::Alive), Fate::Drop);
        assert_eq!(fate(2, 1, SwimStatus::Alive), Fate::Keep);
        assert_eq!(fate(2, 0, SwimStatus::Suspect), Fate::Keep);
        assert_eq!(fate(3, 4, SwimStatus::Suspect), Fate::Drop);
        assert_eq!(fate(3, 5, SwimStatus::Alive), Fate::Keep, "it refutes");
        assert_eq!(fate(3, 4, SwimStatus::Down), Fate::Verdict);
        assert_eq!(fate(9, 0, SwimStatus::Alive), Fate::Keep, "of a stranger the engine is told");
        assert_eq!(
            fate(9, 0, SwimStatus::Down),
            Fate::Drop,
            "unless it is gone: comparisons say for how long"
        );
    }

    #[test]
    fn each_life_that_is_down_is_told_with_the_time_for_which_it_has_been_so() {
        let mut view = View::of([2, 3]);
        view.apply(MemberState::down(peer(2)));
        view.wait(Duration::from_secs(7));
        // foca also lists this node's earlier generations, which are not in the view.
        let told = [peer(1), peer(2)].map(|life| (life.id, view.roster.away_for(&life, view.now)));
        assert_eq!(told, [(peer(1).id, Duration::ZERO), (peer(2).id, Duration::from_secs(7))]);
    }

    #[test]
    fn two_views_with_the_same_entries_have_one_digest_however_they_came_about() {
        let (mut a, mut b) = (View::of([2, 3, 4]), View::of([4, 2]));
        assert_ne!(a.roster.digest(), b.roster.digest());
        b.apply(MemberState::alive(peer(3)));
        assert_eq!(a.roster.digest(), b.roster.digest());
        for view in [&mut a, &mut b] {
            view.roster.keep(vec![record(2, 1)]);
        }
        assert_eq!(a.roster.digest(), b.roster.digest());
        a.suspect(3, 0);
        assert_eq!(a.roster.digest(), b.roster.digest(), "suspicions come and go");
        a.roster.keep(vec![record(2, 2)]);
        assert_ne!(a.roster.digest(), b.roster.digest());
    }

    #[test]
    fn readers_are_told_of_each_change_once_and_an_audit_finds_what_was_overlooked() {
        let mut view = View::of([2]);
        while view.roster.poll_change().is_some() {}
        let index = view.roster.index();
        view.suspect(2, 0);
        assert_eq!((view.roster.poll_change(), view.roster.poll_change()), (Some(peer(2).id), None));
        assert!(view.roster.index() > index);
        let audit = |view: &mut View| {
            view.roster.audit(&view.engine, MemberStatus::Alive, view.now);
            view.roster.overlooked()
        };
        assert_eq!(audit(&mut view), 0);
        view.engine.apply(MemberState::alive(peer(3)), crate::gossip::action::Telling::Quiet);
        let _unread = view.engine.take_touched();
        assert_eq!((audit(&mut view), audit(&mut view)), (1, 1));
    }

    #[test]
    fn metadata_and_goodbyes_of_strangers_are_kept_until_they_are_many() {
        let mut view = View::of([2]);
        view.roster.note_left(goodbye(2));
        for number in 101..=200 {
            view.roster.note_left(goodbye(number));
            view.roster.bound_hearsay();
        }
        assert!(view.roster.left().count() <= 2 * 2 + HEARSAY);
        assert!(view.roster.has_left(&peer(2)), "it is a member");
    }
}
