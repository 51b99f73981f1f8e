//! Generation handling: decides which generations of other nodes to accept, and starts a new generation of this node. A
//! new one is needed if peers remember a later one, if they declared this node failed, or if another process has used
//! its id.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    duplicate_challenge::{Challenge, ChallengeOutcome, ChallengeProof, Challenger},
    duplicates::{DuplicateChange, EpochConflict},
    peer::Peer,
    signed_record::{GenerationProof, Record},
};
use crate::{
    gossip::{
        component_dispatch::{GossipComponents, GossipPhase},
        encoding::{
            cbor,
            packet::SwimPacket,
            tcp_messages::{Reply, Request, SharedState},
        },
        inter_component_action::{Action, DialPurpose, Dissemination, SwimMessage},
        members::MemberLiveness,
        net::request_content::DialContent,
        output::Event,
        read_only_context::gossip_context,
        swim::{
            member::{MemberState, SwimStatus},
            message::{MessageType, SwimHeader},
        },
        sync::{
            anti_entropy::spare_rumour_capacity,
            partition_recovery,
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

/// Number of probe periods for which this node stops raising its start timestamp (epoch) after another process with the
/// same key has outbid it. That process is assumed to be running for this long.
const QUIET_PERIODS: u32 = 10;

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
    /// Handles the entry that a peer's member list has for this node. If it shows this node as suspect or failed, the
    /// SWIM engine refutes it. If it has a different address, that address is checked for another process that uses
    /// this node's key.
    pub(crate) fn handle_own_entry(
        &mut self,
        claim: MemberState,
        out: &mut Vec<Action>,
        now: Instant,
    ) {
        let (theirs, state) = (claim.peer, claim.status);
        if !self.epoch_limit.allows(theirs.epoch(), now) {
            return self.link.count_refused();
        }
        let me = self.swim.me();
        let is_present = theirs == me;
        // Another process used this same generation at a different address, and peers would keep sending to that
        // address.
        let is_taken = is_present && theirs.addr() != me.addr();
        if is_taken || (theirs.epoch() == me.epoch() && theirs.is_later_than(&me)) {
            self.advance_epoch_past(theirs.epoch());
        } else if is_present {
            self.swim.apply(claim, Dissemination::Gossiped);
        }
        if theirs.addr() != me.addr() && theirs.epoch() != me.epoch() && state != SwimStatus::Down {
            // This is either this node's former address or a running duplicate. A challenge shows which.
            out.push(Action::Challenge(theirs.addr()));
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
        let (peer, me) = (proof.peer(), self.swim.me());
        if !self.epoch_limit.allows(peer.epoch(), now) {
            return self.link.count_refused();
        }
        let is_foreign = self.local_key.record_foreign(proof);
        if is_foreign {
            out.push(Action::Emit(Event::ForeignLife(false)));
        }
        let is_later = peer.is_later_than(&me);
        if is_later {
            let (instance, quiet) = (
                proof.claimed().instance,
                self.timing.probe_period * QUIET_PERIODS,
            );
            match self
                .local_key
                .duplicates
                .resolve_conflict(instance, peer.epoch(), quiet, now)
            {
                EpochConflict::Supersede => self.advance_epoch_past(peer.epoch()),
                EpochConflict::StillRunning(true) => {
                    out.push(Action::Emit(Event::ForeignLife(true)))
                }
                EpochConflict::StillRunning(false) => {}
            }
        }
        if (is_later || is_foreign) && peer.addr() != me.addr() {
            out.push(Action::Challenge(peer.addr()));
        }
    }

    /// Raises this node's start timestamp (epoch) above `epoch`, so that peers prefer its current identity to the one
    /// that they have recorded.
    pub(crate) fn advance_epoch_past(&mut self, epoch: Epoch) {
        // The maximum epoch cannot be exceeded, so ignore a claim that this node has reached it.
        if epoch >= Epoch::LAST {
            return;
        }
        self.local_key
            .duplicates
            .record_epoch(self.swim.me().epoch());
        let epoch = Epoch::next(Some(epoch), self.swim.me().epoch().0);
        tracing::warn!(
            %epoch,
            "peers have recorded a start timestamp for this node that is newer than its current one; advancing the \
             timestamp so that they accept this node"
        );
        self.events.push_back(Event::SaveEpoch(epoch));
        self.swim
            .change_identity(self.swim.me().with_generation(epoch, 0));
        // This cannot fail: the epoch does not affect the size of the metadata.
        let _fits = self.write_metadata(self.own_metadata().clone());
    }

    /// Restarts the SWIM engine under the new identity `me`, so that this node can rejoin the cluster. The engine
    /// starts with the members that are active now, plus those in `there`, which come from the other side of a
    /// partition. Members that this node had marked as failed are dropped, because they may only have been unreachable.
    pub(crate) fn renew(
        &mut self,
        me: Peer,
        there: Vec<MemberState>,
        out: &mut Vec<Action>,
        now: Instant,
    ) {
        let rng = StdRng::seed_from_u64(self.timers.rng().random());
        // A peer's member list is not enough: each generation must be proven by its own node's signature.
        let is_acceptable = |member: &MemberState| {
            self.members.is_proven(&member.peer) && !self.members.is_forgotten(&member.peer)
        };
        let there = there.into_iter().filter(is_acceptable).collect();
        self.timers.cancel_foca_timers();
        self.swim.restart(me, there, &self.timing, rng);
        self.detector.clear_suspicions();
        self.partition.record_renewal(now);
        out.extend([
            Action::BroadcastMetadata(me),
            Action::Gossip,
            Action::SyncSoon,
        ]);
    }

    /// Asks the process at `to` to prove that it holds this node's key. This is rate-limited, because the address came
    /// from an untrusted peer.
    pub(crate) fn challenge_untrusted(&mut self, to: SocketAddr, now: Instant) {
        if !self.link.is_pending(to, DialPurpose::DuplicateCheck)
            && self.link.dials().try_take_untrusted_token(now)
        {
            self.challenge(to);
        }
    }

    /// Challenges the process at `to` to prove that it holds this node's key. Works even after this node has stopped
    /// because of a duplicate.
    pub(crate) fn challenge(&mut self, to: SocketAddr) {
        if !self.link.is_pending(to, DialPurpose::DuplicateCheck)
            && let Some(challenge) = self
                .local_key
                .challenge(to, self.swim.me(), self.timers.rng())
        {
            let request = Request::Challenge(challenge);
            self.link.queue_request(
                to,
                DialPurpose::DuplicateCheck,
                DialContent::Payload(cbor::write(&request)),
            );
        }
    }

    /// Answers a request to prove that this process holds this node's key. Only a requester that holds the same key
    /// gets an answer, and it gets one even after this node has stopped gossiping. A requester that is not yet known as
    /// a duplicate of this node is asked for the same proof.
    pub(crate) fn answer_challenge(&mut self, challenge: &Challenge) -> Option<ChallengeProof> {
        match self.local_key.challenger(challenge)? {
            Challenger::Myself => {}
            Challenger::Duplicate(_) if self.local_key.duplicates.addr().is_some() => {}
            Challenger::Duplicate(peer) => self.challenge(peer.addr()),
        }
        Some(self.local_key.prove(
            challenge,
            self.swim.me(),
            self.phase != GossipPhase::Running,
        ))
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
        answer: Option<&OpenedPacket<'_>>,
        now: Instant,
    ) {
        let reply = answer.filter(|opened| opened.kind == Kind::Reply);
        let proof = match reply.and_then(|opened| cbor::read(&opened.payload).ok()) {
            Some(Reply::Proof(proof)) => Some(proof),
            _ => None,
        };
        let outcome = self.local_key.end_challenge(to, proof);
        if outcome == ChallengeOutcome::Myself {
            self.joining.mark_own(to);
        }
        let (me, mut out) = (self.swim.me(), Vec::new());
        match self.local_key.duplicates.record_outcome(to, outcome) {
            DuplicateChange::Found(duplicate, is_news) => {
                let stops = self.phase == GossipPhase::Running
                    && self.local_key.is_later_than(&me, &duplicate)
                    && !duplicate.has_stopped;
                if stops {
                    self.phase = GossipPhase::Duplicate;
                    self.timers.clear();
                    self.detector.clear_suspicions();
                }
                if duplicate.has_stopped
                    && self.phase == GossipPhase::Running
                    && duplicate.peer.epoch() >= me.epoch()
                {
                    self.advance_epoch_past(duplicate.peer.epoch());
                }
                if is_news || stops {
                    self.timers.schedule_after(
                        now,
                        TimerDelay::Exactly(self.timing.probe_period),
                        TimerEvent::DuplicateCheck,
                    );
                    out.push(Action::Emit(Event::DuplicateId {
                        addr: to,
                        stopped: stops,
                    }));
                }
            }
            DuplicateChange::Gone(last) => {
                out.push(Action::Emit(Event::DuplicateGone));
                if self.phase == GossipPhase::Duplicate {
                    self.phase = GossipPhase::Running;
                    self.advance_epoch_past(last.max(me.epoch()));
                    self.renew(self.swim.me(), vec![], &mut out, now);
                    self.start_timers(now);
                }
            }
            DuplicateChange::Unchanged => {}
        }
        self.actions.push_front(out);
        self.dispatch(now);
        self.finish_input(now);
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
    pub(crate) fn forget(&mut self, peer: &Peer) {
        if peer.id == self.swim.me().id {
            return;
        }
        self.members.mark_forgotten(peer);
        if let Some(known) = self
            .members
            .peer(&peer.id)
            .filter(|known| self.members.is_forgotten(known))
        {
            self.swim.forget(known);
        }
    }

    /// Checks whether an operator has removed `peer` with the `forget` command. If so, returns the action that tells
    /// the peer that it is marked as down, which makes it rejoin under a new identity.
    pub(crate) fn notify_forgotten(&self, peer: Peer) -> Option<Action> {
        let answer = || Action::Send(peer, SwimMessage::update(MemberState::down(peer)));
        self.members.is_forgotten(&peer).then(answer)
    }

    /// Removes unacceptable members from the membership state received from a peer: those whose start time is
    /// implausible, those that an operator has removed with `forget`, and those that are long gone. Returns `None` if
    /// the sender itself has an implausible start time or was removed.
    pub(crate) fn filter_state(&mut self, state: SharedState, now: Instant) -> Option<SharedState> {
        let mut state = state.retain_plausible(|epoch| self.epoch_limit.allows(epoch, now))?;
        if let Some(notification) = self.notify_forgotten(state.sender) {
            self.actions.push_front([notification]);
            return None;
        }
        state
            .members
            .retain(|member| !self.members.is_forgotten(&member.peer));
        self.drop_reaped(&mut state);
        Some(state)
    }

    /// Returns this node's own membership status.
    pub(crate) fn own_status(&self) -> MemberStatus {
        match self.phase {
            GossipPhase::Leaving => MemberStatus::Left,
            GossipPhase::Running | GossipPhase::Duplicate => MemberStatus::Alive,
        }
    }

    /// Removes long-gone members from the membership state received from a peer, so that members that this node has
    /// already deleted are not added back. Voters, and members that are still in the local table, are kept.
    fn drop_reaped(&self, state: &mut SharedState) {
        let reaped = self.timing.reap_failed.max(self.timing.reap_left);
        let is_news = |id: &NodeId| !self.members.contains(id) && !self.partition.is_voter(id);
        let expired = state
            .absences
            .iter()
            .filter(|(id, away)| *away >= reaped && is_news(id));
        let expired: BTreeSet<_> = expired.map(|(id, _)| *id).collect();
        state
            .members
            .retain(|member| !expired.contains(&member.peer.id));
    }

    /// Records how long failed or departed members have been gone according to a peer, and schedules their removal if
    /// they have been gone long enough.
    pub(crate) fn record_absence(&mut self, away: Vec<(NodeId, Duration)>, now: Instant) {
        for (id, away) in away {
            let peer = now
                .checked_sub(away)
                .and_then(|since| self.members.backdate_absence(id, since));
            peer.into_iter()
                .for_each(|peer| self.timers.schedule(now, TimerEvent::Reap(peer)));
        }
    }

    /// Removes a failed or departed member from the member table once it has been absent long enough. A voter is kept
    /// as long as it is a voter, so that it shows as missing.
    pub(crate) fn reap(&mut self, peer: Peer, out: &mut Vec<Action>, now: Instant) {
        let after = match self.members.liveness(&peer) {
            MemberLiveness::Failed => self.timing.reap_failed,
            MemberLiveness::Left => self.timing.reap_left,
            MemberLiveness::Unknown
            | MemberLiveness::OtherGeneration
            | MemberLiveness::Alive { .. }
            | MemberLiveness::Suspect { .. } => return,
        };
        let away = self.members.absent_for(&peer, now);
        if away < after {
            self.timers
                .schedule(now + (after - away), TimerEvent::Reap(peer));
        } else if self.partition.is_voter(&peer.id) {
            self.timers.schedule(
                now + self.timing.min_reap_delay() / 24,
                TimerEvent::Reap(peer),
            );
        } else {
            out.push(Action::RemoveDown(peer));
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
        let is_former = |before: &Arc<Record>| {
            let current = self.members.record(&before.owner());
            current.is_some_and(|current| current.stamp().epoch != before.stamp().epoch)
        };
        state.records.extend(before.filter(is_former));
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
                .map(|record| Action::HandleForeignGeneration(*record.life())),
        );
    }

    /// Processes the signed metadata records in a SWIM message. This must happen before the message's membership
    /// updates, because an update is accepted only if this node already has that member's signature over its start time
    /// and address.
    pub(crate) fn process_records(&mut self, packet: &SwimPacket<'_>, now: Instant) {
        let (src, me) = (packet.header.src, self.swim.me().id);
        for item in packet.items() {
            let is_news =
                |(owner, stamp): (Peer, _)| owner.id != me && self.wants_record(owner.id, stamp);
            if rumours::peek_proof(item).is_some_and(is_news)
                && let Ok(rumour) = rumours::read(item, &src, self.swim.verifier())
            {
                self.handle_rumour(rumour, now);
            }
            if let Some((owner, stamp)) = rumours::peek_proof(item)
                && self
                    .members
                    .record(&owner.id)
                    .is_some_and(|record| record.stamp() == stamp)
            {
                self.anti_entropy.relay().record_sender(owner.id, src.id);
            }
        }
    }

    /// Returns true if a piggybacked item is another member's metadata that would change nothing here. Most metadata
    /// arrives over TCP first, and its rumour need not be verified a second time.
    pub(crate) fn is_known_record(&self, item: &[u8]) -> bool {
        rumours::peek_proof(item).is_some_and(|(owner, stamp)| {
            owner.id != self.swim.me().id
                && !self.wants_record(owner.id, stamp)
                && self.add_if_new(&owner).is_none()
        })
    }

    /// Returns the live members whose new records in `state` are to be relayed. Their rumours will not be news here, so
    /// this node's neighbours would otherwise miss them.
    fn members_to_relay(&self, state: &SharedState) -> Vec<MemberState> {
        if state.records.len() > MAX_RELAYED_PER_MERGE {
            return Vec::new();
        }
        let relayed = state
            .records
            .iter()
            .filter(|record| record.owner() != self.swim.me().id)
            .filter_map(|record| {
                let mut members = [MemberState::alive(state.sender)]
                    .into_iter()
                    .chain(state.members.iter().copied());
                let owner = members.find(|member| member.peer.id == record.owner())?;
                (owner.status == SwimStatus::Alive && self.should_relay(&owner.peer, record))
                    .then_some(owner)
            });
        relayed.collect()
    }

    /// Merges the membership state received from a peer. Returns whether the sender was another node, this node itself,
    /// or another process that claims this node's id. The caller must then run `dispatch`.
    pub(crate) fn merge_state(
        &mut self,
        state: SharedState,
        dissemination: Dissemination,
        now: Instant,
    ) -> StateSender {
        let (me, sender) = (self.swim.me(), state.sender);
        if sender.id == me.id {
            // Compare the address too: this node's reply to itself may have been in flight when it started a new
            // generation.
            let myself = sender == me || sender.addr() == me.addr();
            if myself {
                return StateSender::Myself;
            }
            // Any host can claim this node's id, so the process at that address must prove it first.
            self.challenge_untrusted(sender.addr(), now);
            return StateSender::Duplicate;
        }
        // This state is from an earlier generation of the sender, which has since corrected it or will do so from this
        // node's reply.
        if self
            .members
            .peer(&sender.id)
            .is_some_and(|known| known.is_later_than(&sender))
        {
            return StateSender::Peer;
        }
        let Some(mut state) = self.filter_state(state, now) else {
            return StateSender::Peer;
        };
        let has_own_record = state
            .records
            .iter()
            .any(|record| record.owner() == sender.id);
        let relayed = if dissemination == Dissemination::Gossiped {
            self.members_to_relay(&state)
        } else {
            Vec::new()
        };
        self.store_records(std::mem::take(&mut state.records));
        if !self.members.is_proven(&sender) {
            self.link.count_refused();
            return StateSender::Peer;
        }
        let mut out = Vec::new();
        if self
            .partition
            .resolve(&state, &gossip_context!(self, now), &mut out)
            == partition_recovery::PartitionCheck::Partitioned
        {
            self.actions.push_front(out);
            return StateSender::Peer;
        }
        let SharedState {
            members,
            left,
            absences: away,
            ..
        } = state;
        self.members.record_contact(sender, now);
        out.extend(
            left.into_iter()
                .filter(|left| left.peer().id != me.id)
                .map(Action::RecordLeave),
        );
        let is_relayed = relayed.iter().any(|member| member.peer == sender);
        out.extend(relayed.into_iter().map(Action::Relay));
        if has_own_record && !is_relayed && spare_rumour_capacity(self.swim.backlog()) > 0 {
            out.push(Action::BroadcastMetadata(sender));
        }
        out.push(Action::AddMember(MemberState::new(
            sender,
            0,
            SwimStatus::Alive,
        )));
        let (mine, others): (Vec<_>, Vec<_>) = members
            .into_iter()
            .partition(|member| member.peer.id == me.id);
        let others = others
            .into_iter()
            .filter(|member| self.members.is_proven(&member.peer))
            .collect();
        out.extend([
            Action::MergeMembers(others, dissemination),
            Action::RecordAbsence(away),
        ]);
        out.extend(mine.into_iter().take(1).map(Action::HandleOwnEntry));
        self.actions.push_front(out);
        StateSender::Peer
    }
}
