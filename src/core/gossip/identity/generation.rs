//! Generation handling: decides which generations of other nodes to accept, and starts a new generation of this node. A
//! new one is needed if peers remember a later one, if they declared this node failed, or if another process has used
//! its id.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    duplicate_challenge::{
        Challenge, ChallengeOutcome, ChallengeProof, Challenger, DuplicateProcess,
    },
    duplicates::{DuplicateChange, EpochConflict},
    peer::Peer,
    signed_record::{GenerationProof, LeaveMessage, Record, Stamp},
};
use crate::{
    gossip::{
        component_dispatch::{GossipComponents, GossipPhase},
        encoding::{
            cbor,
            packet::SwimPacket,
            tcp_messages::{EntryHash, Reply, Request, SharedState, entry_hash},
        },
        inter_component_action::{Action, DialPurpose, Dissemination, SwimMessage},
        net::request_content::DialContent,
        output::Event,
        read_only_context::gossip_context,
        swim::{
            member::{MemberState, SwimStatus},
            message::{MessageType, SwimHeader},
        },
        sync::{
            anti_entropy::spare_rumour_capacity,
            partition_recovery::{PartitionCheck, merge_suspicions},
            relay::MAX_RELAYED_PER_MERGE,
            rumours::{self, Rumour},
        },
        timer_queue::{TimerDelay, TimerEvent},
    },
    membership::MemberStatus,
    node::{Epoch, NodeId},
    signing::SignatureWithKey,
    wire::{Kind, OpenedPacket},
};

/// Number of probes for whose time this node stops raising its start timestamp (epoch) after another process with the
/// same key has outbid it. That process is assumed to be running for this long.
const QUIET_PROBES: u32 = 10;

/// Who sent a membership state that this node has received.
pub(crate) enum StateSender {
    /// Another node.
    Peer,
    /// This node itself, reached through another address.
    Myself,
    /// Another process that claims this node's id.
    Duplicate,
}

impl GossipComponents {
    /// Handles the entry that a peer's member list has for this node. If it shows this node's current generation as
    /// suspect, the SWIM engine refutes it. (A state that shows it as failed is handled earlier, as a partition.) If it
    /// shows another run as active at a different address, that address is checked for another process that uses this
    /// node's key.
    ///
    /// If the entry would take precedence over this node's identity, because it shows a later rejoin of this run or the
    /// same generation at another address, this node raises its start timestamp (epoch) above it.
    pub(crate) fn handle_own_entry(
        &mut self,
        claim: MemberState,
        out: &mut Vec<Action>,
        now: Instant,
    ) {
        let claimed = claim.peer;
        // An epoch that lies implausibly far in the future is ignored.
        if !self.epoch_limit.allows(claimed.epoch(), now) {
            self.link.count_refused();
            return;
        }

        let me = self.swim.me();
        // Equality of peers ignores the address.
        let is_current_generation = claimed == me;
        let is_current_run = claimed.epoch() == me.epoch();
        let has_other_addr = claimed.addr() != me.addr();

        // Another process used this same generation at a different address, and peers would keep sending to that
        // address.
        let is_generation_taken = is_current_generation && has_other_addr;
        let is_later_rejoin = is_current_run && claimed.is_later_than(&me);
        if is_generation_taken || is_later_rejoin {
            self.advance_epoch_past(claimed.epoch());
        } else if is_current_generation {
            self.swim.apply(claim, Dissemination::Gossiped);
        }

        if has_other_addr && !is_current_run && claim.status != SwimStatus::Down {
            // This is either this node's former address or a running duplicate. A challenge shows which.
            out.push(Action::Challenge(claimed.addr()));
        }
    }

    /// Handles a start time and address that were signed with this node's key, but not by this process. They come from
    /// an earlier run of this node, possibly one that a restored state directory does not record, or from a copy of
    /// this node.
    pub(crate) fn handle_foreign_generation(
        &mut self,
        proof: &GenerationProof,
        out: &mut Vec<Action>,
        now: Instant,
    ) {
        let other = proof.peer();
        let me = self.swim.me();
        // An epoch that lies implausibly far in the future is ignored.
        if !self.epoch_limit.allows(other.epoch(), now) {
            self.link.count_refused();
            return;
        }

        // This is true only once per process, and only for a run that is later than any recorded on disk. The event
        // makes the agent restart under a new id, unless the bootstrap state depends on the current one.
        let is_first_unrecorded_run = self.local_key.record_foreign(proof);
        if is_first_unrecorded_run {
            let is_known_to_run = false;
            out.push(Action::Emit(Event::ForeignLife(is_known_to_run)));
        }

        // Peers prefer the later generation, so this node outbids it unless that process keeps doing the same.
        let is_later = other.is_later_than(&me);
        if is_later {
            let instance = proof.claimed().instance;
            let quiet = self.timing.time_for_probes(QUIET_PROBES);
            let duplicates = &mut self.local_key.duplicates;
            match duplicates.resolve_conflict(instance, other.epoch(), quiet, now) {
                EpochConflict::Supersede => self.advance_epoch_past(other.epoch()),
                // The other process has outbid this node in turn. This node keeps its epoch, and reports that once.
                EpochConflict::StillRunning(is_first_time) => {
                    if is_first_time {
                        let is_known_to_run = true;
                        out.push(Action::Emit(Event::ForeignLife(is_known_to_run)));
                    }
                }
            }
        }

        // If that process may still be running at another address, a challenge shows whether it is a duplicate.
        let may_be_running = is_later || is_first_unrecorded_run;
        if may_be_running && other.addr() != me.addr() {
            out.push(Action::Challenge(other.addr()));
        }
    }

    /// Raises this node's start timestamp (epoch) above `epoch`, so that peers prefer its current identity to the one
    /// that they have recorded.
    pub(crate) fn advance_epoch_past(&mut self, epoch: Epoch) {
        // The maximum epoch cannot be exceeded, so ignore a claim that this node has reached it.
        if epoch >= Epoch::LAST {
            return;
        }

        let me = self.swim.me();
        // The first epoch is remembered, because it decides which of two duplicates started later.
        self.local_key.duplicates.record_epoch(me.epoch());
        let epoch = Epoch::next(Some(epoch), me.epoch().0);
        tracing::warn!(
            %epoch,
            "peers have recorded a start timestamp for this node that is newer than its current one; advancing the \
             timestamp so that they accept this node"
        );

        self.events.push_back(Event::SaveEpoch(epoch));
        self.swim.change_identity(me.with_generation(epoch, 0));
        // The metadata is signed and gossiped again, to prove the new epoch to peers. This cannot fail: the epoch does
        // not affect the size of the metadata.
        let _fits = self.write_metadata(self.own_metadata().clone());
    }

    /// Restarts the SWIM engine under the new identity `me`, so that this node can rejoin the cluster. The engine
    /// starts with the members that are active now, plus those from the `other_side` of a partition. Members that this
    /// node had marked as failed are dropped, because they may only have been unreachable. One that `other_side` lists
    /// as down, and that is active on neither side, is added as down.
    pub(crate) fn renew(
        &mut self,
        me: Peer,
        mut other_side: Vec<MemberState>,
        out: &mut Vec<Action>,
        now: Instant,
    ) {
        // A peer's member list is not enough: each generation must be proven by its own node's signature.
        other_side.retain(|member| {
            self.members.is_proven(&member.peer) && !self.members.is_forgotten(&member.peer)
        });

        let doubtful = merge_suspicions(&mut other_side, &gossip_context!(self, now));

        let rng = StdRng::seed_from_u64(self.timers.rng().random());
        self.timers.cancel_foca_timers();
        self.swim.restart(me, other_side, &self.timing, rng);
        self.detector.clear_suspicions();
        // This starts the settling period, in which other nodes' failure declarations are checked by a ping first.
        self.partition.record_renewal(now);

        out.extend([
            Action::BroadcastMetadata(me),
            Action::Gossip,
            Action::SyncSoon,
        ]);
        out.extend(doubtful.into_iter().map(Action::SuspectDeclared));
    }

    /// Asks the process at `to` to prove that it holds this node's key. This is rate-limited, because the address came
    /// from an untrusted peer.
    pub(crate) fn challenge_untrusted(&mut self, to: SocketAddr, now: Instant) {
        if self.link.is_pending(to, DialPurpose::DuplicateCheck) {
            return;
        }

        let is_allowed = self.link.dials().try_take_untrusted_token(now);
        if is_allowed {
            self.challenge(to);
        }
    }

    /// Challenges the process at `to` to prove that it holds this node's key. Works even after this node has stopped
    /// because of a duplicate.
    pub(crate) fn challenge(&mut self, to: SocketAddr) {
        if self.link.is_pending(to, DialPurpose::DuplicateCheck) {
            return;
        }
        let me = self.swim.me();
        let Some(challenge) = self.local_key.challenge(to, me, self.timers.rng()) else {
            return;
        };

        let content = DialContent::encode(&Request::Challenge(challenge));
        self.link
            .queue_request(to, DialPurpose::DuplicateCheck, content);
    }

    /// Answers a request to prove that this process holds this node's key. Only a requester that holds the same key
    /// gets an answer, and it gets one even after this node has stopped gossiping. A requester that is not yet known as
    /// a duplicate of this node is asked for the same proof.
    pub(crate) fn answer_challenge(&mut self, challenge: &Challenge) -> Option<ChallengeProof> {
        let challenger = self.local_key.challenger(challenge)?;
        if let Challenger::Duplicate(peer) = challenger
            && self.local_key.duplicates.addr().is_none()
        {
            self.challenge(peer.addr());
        }

        let has_stopped = self.phase != GossipPhase::Running;
        Some(self.local_key.prove(challenge, self.swim.me(), has_stopped))
    }

    /// Handles the response, or lack of one, after the process at `to` was asked to prove that it holds this node's
    /// key.
    ///
    /// If two processes share the key, the one that started later stops gossiping, so that the one known to the cluster
    /// stays. If both started in the same millisecond, the one with the greater address stops. The remaining process
    /// then raises its start timestamp (epoch) above the stopped one's, which peers may still remember.
    pub(crate) fn handle_proof(
        &mut self,
        to: SocketAddr,
        response: Option<&OpenedPacket<'_>>,
        now: Instant,
    ) {
        let proof = response.and_then(decode_proof);
        let outcome = self.local_key.end_challenge(to, proof);
        // The address leads back to this process, so joining stops treating it as another node.
        if outcome == ChallengeOutcome::Myself {
            self.joining.mark_own(to);
        }

        let mut out = Vec::new();
        // A valid proof from another process gives `Found`. Only the third missing proof in a row at the address of the
        // known duplicate gives `Gone`.
        match self.local_key.duplicates.record_outcome(to, outcome) {
            DuplicateChange::Found(duplicate, is_news) => {
                self.handle_duplicate(to, &duplicate, is_news, &mut out, now);
            }
            DuplicateChange::Gone(last_epoch) => {
                self.handle_duplicate_gone(last_epoch, &mut out, now)
            }
            DuplicateChange::Unchanged => {}
        }

        self.actions.push_front(out);
        self.dispatch(now);
        self.finish_input(now);
    }

    /// Reacts to the proof that another process, at `addr`, holds this node's key. If both are still gossiping and this
    /// one started later, it stops. `is_news` is true if no duplicate was known before this proof.
    fn handle_duplicate(
        &mut self,
        addr: SocketAddr,
        duplicate: &DuplicateProcess,
        is_news: bool,
        out: &mut Vec<Action>,
        now: Instant,
    ) {
        let me = self.swim.me();
        let is_running = self.phase == GossipPhase::Running;

        let must_stop =
            is_running && !duplicate.has_stopped && self.local_key.is_later_than(&me, duplicate);
        if must_stop {
            self.phase = GossipPhase::Duplicate;
            self.timers.clear();
            self.detector.clear_suspicions();
        }

        // Peers may still remember the epoch of the process that has stopped.
        if is_running && duplicate.has_stopped && duplicate.peer.epoch() >= me.epoch() {
            self.advance_epoch_past(duplicate.peer.epoch());
        }

        // Start the periodic check of the duplicate. Stopping has cancelled any earlier timer for it.
        if is_news || must_stop {
            let delay = TimerDelay::Exactly(self.timing.probe_deadline);
            self.timers
                .schedule_after(now, delay, TimerEvent::DuplicateCheck);
            out.push(Action::Emit(Event::DuplicateId {
                addr,
                stopped: must_stop,
            }));
        }
    }

    /// Reports that the duplicate is gone. If this node had stopped for it, it resumes above both their epochs.
    fn handle_duplicate_gone(&mut self, last_epoch: Epoch, out: &mut Vec<Action>, now: Instant) {
        out.push(Action::Emit(Event::DuplicateGone));
        if self.phase != GossipPhase::Duplicate {
            return;
        }

        self.phase = GossipPhase::Running;
        self.advance_epoch_past(last_epoch.max(self.swim.me().epoch()));
        self.renew(self.swim.me(), vec![], out, now);
        self.start_timers(now);
    }

    /// Returns false if a SWIM message must be ignored because a sender could use it to direct traffic to an arbitrary
    /// host.
    ///
    /// An indirect probe message can name a third node to contact. It is accepted only if this node has that node's
    /// signature over its address. Messages that only cause a reply to the sender are accepted, except `Announce` and
    /// `Feed`, which agents never send.
    pub(crate) fn are_targets_proven(&self, header: &SwimHeader) -> bool {
        match &header.message {
            MessageType::PingReq { target: peer, .. }
            | MessageType::IndirectAck { target: peer, .. }
            | MessageType::ForwardedAck { origin: peer, .. } => self.members.is_proven(peer),
            // Any reply goes only to the sender.
            MessageType::IndirectPing { .. }
            | MessageType::Ping(_)
            | MessageType::Ack(_)
            | MessageType::Gossip
            | MessageType::Broadcast
            | MessageType::DeclaredDown => true,
            // Agents never send these messages, and the reply to an announcement is large.
            MessageType::Announce | MessageType::Feed => false,
        }
    }

    /// Removes another node at an operator's request, unless it has restarted or rejoined since the identity `peer`.
    pub(crate) fn forget(&mut self, peer: &Peer, now: Instant) {
        if peer.id == self.swim.me().id {
            return;
        }

        self.members.mark_forgotten(peer, now);
        if let Some(known) = self.members.peer(&peer.id)
            && self.members.is_forgotten(&known)
        {
            self.swim.forget(known);
            self.release(&[known]);
        }
    }

    /// Checks whether an operator has removed `peer` with the `forget` command. If so, returns the action that tells
    /// the peer that it is marked as down, which makes it rejoin under a new identity.
    pub(crate) fn notify_forgotten(&self, peer: Peer) -> Option<Action> {
        if !self.members.is_forgotten(&peer) {
            return None;
        }
        Some(Action::Send(
            peer,
            SwimMessage::update(MemberState::down(peer)),
        ))
    }

    /// Removes unacceptable members from the membership state received from a peer: those whose start time is
    /// implausible, those that an operator has removed with `forget`, and those that are long gone. Returns `None` if
    /// the sender itself has an implausible start time or was removed.
    pub(crate) fn filter_state(&mut self, state: SharedState, now: Instant) -> Option<SharedState> {
        if !self.epoch_limit.allows(state.sender.epoch(), now) {
            self.local_key
                .clock_refusals
                .record_refusal(&state.sender, now);
        }

        let mut state = state.retain_plausible(|epoch| self.epoch_limit.allows(epoch, now))?;
        if let Some(notification) = self.notify_forgotten(state.sender) {
            self.actions.push_front([notification]);
            return None;
        }

        let left = state.left.iter().map(|leave| leave.peer().id).collect();
        let unwanted = self
            .members
            .unwanted(&state.absences, &left, &self.timing, now);
        state.members.retain(|member| {
            !self.members.is_forgotten(&member.peer) && !unwanted.contains(&member.peer.id)
        });
        Some(state)
    }

    /// Returns this node's own membership status.
    pub(crate) fn own_status(&self) -> MemberStatus {
        match self.phase {
            GossipPhase::Leaving { .. } => MemberStatus::Left,
            GossipPhase::Running | GossipPhase::Duplicate => MemberStatus::Alive,
        }
    }

    /// Records how long failed or departed members have been gone according to a peer.
    pub(crate) fn record_absence(&mut self, absences: Vec<(NodeId, Duration)>, now: Instant) {
        for (id, absence) in absences {
            if let Some(since) = now.checked_sub(absence) {
                self.members.backdate_absence(id, since);
            }
        }
    }

    /// Verifies and processes a leave message sent directly to this node.
    pub(crate) fn handle_leave(&mut self, peer: Peer, seal: SignatureWithKey, now: Instant) {
        if self.members.has_left(&peer) {
            return;
        }
        match self.swim.verifier().verify_leave(peer, seal) {
            Some(leave) => self.handle_rumour(Rumour::Left(leave.into()), now),
            None => self.link.count_refused(),
        }
        self.dispatch(now);
    }

    /// Returns this node's full membership state to send to a peer, after running all pending actions.
    ///
    /// `before` is the metadata record that this node previously held for that peer. It is included if it comes from a
    /// different run of the peer, so that the peer can detect that its state directory was restored from an old copy.
    pub(crate) fn state_for(&mut self, before: Option<Arc<Record>>, now: Instant) -> SharedState {
        self.dispatch(now);
        let mut state = self.shared_state();

        if let Some(before) = before
            && let Some(current) = self.members.record(&before.owner())
            && current.stamp().epoch != before.stamp().epoch
        {
            state.records.push(before);
        }
        state
    }

    /// Stores received metadata records of other nodes. A record under this node's own id is not stored; it is treated
    /// as a sign that another process has used this node's key.
    pub(crate) fn store_records(&mut self, records: Vec<Arc<Record>>) {
        let me = self.swim.me().id;
        let (own, others): (Vec<_>, Vec<_>) =
            records.into_iter().partition(|record| record.owner() == me);
        self.members.store_records(others);
        self.actions.push_front(
            own.iter()
                .map(|record| Action::HandleForeignGeneration(*record.generation())),
        );
    }

    /// Processes the signed metadata records in a SWIM message. This must happen before the message's membership
    /// updates, because an update is accepted only if this node already has that member's signature over its start time
    /// and address.
    ///
    /// Returns the hashes of the entries whose new records the message only announces.
    pub(crate) fn process_records(
        &mut self,
        packet: &SwimPacket<'_>,
        now: Instant,
    ) -> Vec<EntryHash> {
        let mut announced = Vec::new();
        let sender = packet.header.src;
        for item in packet.items() {
            // Items other than metadata are left to the SWIM engine.
            let Some((owner, stamp)) = rumours::peek_proof(item) else {
                continue;
            };

            // Only a new record is worth verifying.
            if self.is_new_item(item, owner.id, stamp)
                && let Ok(rumour) = rumours::read(item, &sender, self.swim.verifier())
            {
                self.handle_rumour(rumour, now);
                if self.members.awaits_record(owner.id, stamp) {
                    // The owner may have left by the time that the sender answers.
                    for is_active in [true, false] {
                        announced.push(entry_hash(&owner, is_active, Some(stamp)));
                    }
                }
            }

            // If the sender has the latest record, that need not be relayed back to it.
            let stored = self.members.record(&owner.id);
            if stored.is_some_and(|record| record.stamp() == stamp) {
                self.anti_entropy.relay().record_sender(owner.id, sender.id);
            }
        }
        announced
    }

    /// Returns true if an item has a record that this node lacks, or announces one for the first time.
    fn is_new_item(&self, item: &[u8], owner: NodeId, stamp: Stamp) -> bool {
        let is_repeated =
            rumours::is_announcement(item) && self.members.awaits_record(owner, stamp);
        self.wants_record(owner, stamp) && !is_repeated
    }

    /// Returns true if a piggybacked item is another member's metadata that would change nothing here. Most metadata
    /// arrives over TCP first, and its rumour need not be verified a second time.
    pub(crate) fn is_known_record(&self, item: &[u8]) -> bool {
        rumours::peek_proof(item).is_some_and(|(owner, stamp)| {
            owner.id != self.swim.me().id
                && !self.is_new_item(item, owner.id, stamp)
                && self.add_if_new(&owner).is_none()
        })
    }

    /// Returns the live members whose new records in `state` are to be relayed. Their rumours will not be news here, so
    /// this node's neighbours would otherwise miss them.
    ///
    /// Returns none if the state has more than `MAX_RELAYED_PER_MERGE` new records. That indicates a mass join, which
    /// syncs spread.
    fn members_to_relay(&self, state: &SharedState) -> Vec<MemberState> {
        if state.records.len() > MAX_RELAYED_PER_MERGE {
            return Vec::new();
        }

        let mut relayed = Vec::new();
        for record in &state.records {
            if record.owner() == self.swim.me().id {
                continue;
            }
            let Some(owner) = find_member(state, record.owner()) else {
                continue;
            };
            // Relaying sends a record to a few chosen members instead of gossiping it. `should_relay` allows that only
            // for a new or restarted member, or a minor change.
            let is_alive = owner.status == SwimStatus::Alive && !state.has_leave_of(&owner.peer);
            if is_alive && self.should_relay(&owner.peer, record) {
                relayed.push(owner);
            }
        }
        relayed
    }

    /// Returns the members whose new records in `state` are to be gossiped, as far as the rumour queue has room for them.
    ///
    /// A record that was announced always is. So are a few others that are not `relayed`, because whatever made this node
    /// miss them may have affected others. The sender's own counts even among many.
    fn members_to_announce(
        &self,
        state: &SharedState,
        relayed: &[MemberState],
        dissemination: Dissemination,
    ) -> Vec<Peer> {
        let is_few = state.records.len() <= MAX_RELAYED_PER_MERGE;
        let is_to_be_gossiped = |record: &&Arc<Record>| {
            let owner = record.owner();
            let is_relayed = relayed.iter().any(|member| member.peer.id == owner);
            let is_missed = dissemination == Dissemination::Gossiped
                && !is_relayed
                && (owner == state.sender.id || (is_few && self.members.contains(&owner)));

            is_missed || self.members.awaits_record(owner, record.stamp())
        };
        let owner_of = |record: &Arc<Record>| {
            let in_state = find_member(state, record.owner()).map(|member| member.peer);
            in_state.or_else(|| self.members.peer(&record.owner()))
        };

        state
            .records
            .iter()
            .filter(is_to_be_gossiped)
            .filter_map(owner_of)
            .filter(|owner| owner.id != self.swim.me().id)
            .take(spare_rumour_capacity(self.swim.backlog()))
            .collect()
    }

    /// Records the new leave messages in a peer's state. A few about known members are passed on, as records are.
    fn merge_leaves(&self, leaves: &[LeaveMessage], out: &mut Vec<Action>) {
        let is_few = leaves.len() <= MAX_RELAYED_PER_MERGE;

        for leave in leaves {
            let id = leave.peer().id;
            if id == self.swim.me().id {
                continue;
            }

            out.push(Action::RecordLeave(*leave));
            if is_few && self.members.peer(&id) == Some(*leave.peer()) {
                out.push(Action::SpreadLeave(*leave));
            }
        }
    }

    /// Merges the membership state received from a peer. Returns whether the sender was another node, this node itself,
    /// or another process that claims this node's id. The caller must then run `dispatch`.
    pub(crate) fn merge_state(
        &mut self,
        state: SharedState,
        dissemination: Dissemination,
        now: Instant,
    ) -> StateSender {
        let me = self.swim.me();
        let sender = state.sender;
        if sender.id != me.id {
            self.merge_peer_state(state, dissemination, now);
            return StateSender::Peer;
        }

        // Compare the address too: this node's reply to itself may have been in flight when it started a new
        // generation.
        if sender == me || sender.addr() == me.addr() {
            return StateSender::Myself;
        }

        // Any host can claim this node's id, so the process at that address must prove it first.
        self.challenge_untrusted(sender.addr(), now);
        StateSender::Duplicate
    }

    /// Stores the records in another node's state, and queues the actions that merge its members. Nothing is stored if
    /// the sender is outdated or forgotten, or has an implausible start time. Only the records are stored if it is
    /// unproven (its own signed record is missing). If it has left, or was on the other side of a partition, the leave
    /// messages are too.
    fn merge_peer_state(&mut self, state: SharedState, dissemination: Dissemination, now: Instant) {
        let me = self.swim.me().id;
        let sender = state.sender;

        // This state is from an earlier generation of the sender, which has since corrected it or will do so from this
        // node's reply.
        let known_sender = self.members.peer(&sender.id);
        if known_sender.is_some_and(|known| known.is_later_than(&sender)) {
            return;
        }
        let Some(mut state) = self.filter_state(state, now) else {
            return;
        };

        // Whether to relay a record depends on the one that it replaces, so decide before storing them.
        let relayed = match dissemination {
            Dissemination::Gossiped => self.members_to_relay(&state),
            Dissemination::LocalOnly => Vec::new(),
        };
        let announced = self.members_to_announce(&state, &relayed, dissemination);
        self.store_records(std::mem::take(&mut state.records));
        if !self.members.is_proven(&sender) {
            self.link.count_refused();
            return;
        }

        let mut out = Vec::from_iter(announced.into_iter().map(Action::BroadcastMetadata));
        self.merge_leaves(&state.left, &mut out);
        if state.has_leave_of(&sender) || self.members.has_left(&sender) {
            self.actions.push_front(out);
            return;
        }

        let context = gossip_context!(self, now);
        // If either node has the other marked as failed, `resolve` reports a partition. It then also adds the actions
        // by which this node rejoins, if its side must yield.
        let check = self.partition.resolve(&state, &context, &mut out);
        if check == PartitionCheck::Partitioned {
            self.actions.push_front(out);
            return;
        }

        self.record_contact(sender, now);

        // Queue the merge: first the sender, then the other members, and last the sender's entry for this node.
        out.extend(relayed.into_iter().map(Action::Relay));
        let sender_entry = MemberState::alive(sender);
        match dissemination {
            Dissemination::Gossiped => out.push(Action::AddMember(sender_entry)),
            // The members that this node is joining know the sender already.
            Dissemination::LocalOnly => {
                if self.members.has_room_for(&sender.id) {
                    out.push(Action::Apply(vec![sender_entry], dissemination));
                }
            }
        }

        let mut members = state.members;
        let own_entry = members.iter().copied().find(|member| member.peer.id == me);
        members.retain(|member| member.peer.id != me && self.members.is_proven(&member.peer));
        out.push(Action::MergeMembers(members, dissemination));
        out.push(Action::RecordAbsence(state.absences));
        if let Some(own_entry) = own_entry {
            out.push(Action::HandleOwnEntry(own_entry));
        }

        self.actions.push_front(out);
    }
}

/// Returns the proof in the response to a challenge, if it holds one.
fn decode_proof(response: &OpenedPacket<'_>) -> Option<ChallengeProof> {
    if response.kind != Kind::Reply {
        return None;
    }
    let Ok(Reply::Proof(proof)) = cbor::read(&response.payload) else {
        return None;
    };
    Some(proof)
}

/// Returns a node's entry in a peer's state. The peer itself counts as alive.
fn find_member(state: &SharedState, id: NodeId) -> Option<MemberState> {
    if state.sender.id == id {
        return Some(MemberState::alive(state.sender));
    }
    state
        .members
        .iter()
        .copied()
        .find(|member| member.peer.id == id)
}
