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
    action::{Action, Draft, Purpose, Telling},
    challenge::{Asker, Challenge, Outcome, Proof},
    clock::{Tick, Wait},
    comparing::room_for_rumours,
    duplicates::{Meeting, Rivalry},
    facts::facts,
    frame,
    link::Content,
    output::Event,
    packet::Packet,
    partition,
    parts::{Parts, Phase},
    peer::Peer,
    record::{LifeProof, Record},
    roster::Life,
    rumours::{self, Rumour},
    state::{Reply, Request, SharedState},
    swim::{
        member::{MemberState, SwimStatus},
        message::{MessageType, SwimHeader},
    },
};
use crate::{
    membership::MemberStatus,
    node::{Epoch, NodeId},
    signing::Seal,
    wire::{Kind, Opened},
};

/// Number of probe periods for which a duplicate process is assumed to be running after it raised its epoch.
const QUIET_PERIODS: u32 = 10;

/// The kind of sender that a received state came from.
pub(super) enum Told {
    /// Another node.
    Peer,
    /// This node itself, reached through another address.
    Myself,
    /// Another process that claims this node's id.
    Duplicate,
}

impl Parts {
    /// Handles a peer's view of this node. The SWIM engine refutes suspicions about the current generation. A later
    /// generation means that this node's state was rolled back, or that another process uses its id.
    pub(super) fn answer_claim(&mut self, claim: MemberState, out: &mut Vec<Action>, now: Instant) {
        let (theirs, state) = (claim.peer, claim.status);
        if !self.horizon.reaches(theirs.epoch(), now) {
            return self.link.count_refused();
        }
        let me = self.engine.me();
        let is_present = theirs == me;
        // Another process used this same generation at a different address, and peers would keep sending to that
        // address.
        let is_taken = is_present && theirs.addr() != me.addr();
        if is_taken || (theirs.epoch() == me.epoch() && theirs.is_later_than(&me)) {
            self.outlive(theirs.epoch());
        } else if is_present {
            self.engine.apply(claim, Telling::Aloud);
        }
        if theirs.addr() != me.addr() && theirs.epoch() != me.epoch() && state != SwimStatus::Down {
            // This is either this node's former address or a running duplicate. A challenge shows which.
            out.push(Action::Challenge(theirs.addr()));
        }
    }

    /// Handles a generation that another process signed with this node's key. The signer is an earlier run of this
    /// node, a run forgotten because the state directory was rolled back, or a copy of this node.
    pub(super) fn note_other(&mut self, proof: &LifeProof, out: &mut Vec<Action>, now: Instant) {
        let (life, me) = (proof.peer(), self.engine.me());
        if !self.horizon.reaches(life.epoch(), now) {
            return self.link.count_refused();
        }
        let is_foreign = self.own.note_foreign(proof);
        if is_foreign {
            out.push(Action::Emit(Event::ForeignLife(false)));
        }
        let is_later = life.is_later_than(&me);
        if is_later {
            let (instance, quiet) = (proof.claimed().instance, self.timing.probe_period * QUIET_PERIODS);
            match self.own.duplicates.weigh(instance, life.epoch(), quiet, now) {
                Rivalry::Outlive => self.outlive(life.epoch()),
                Rivalry::Grows(true) => out.push(Action::Emit(Event::ForeignLife(true))),
                Rivalry::Grows(false) => {}
            }
        }
        if (is_later || is_foreign) && life.addr() != me.addr() {
            out.push(Action::Challenge(life.addr()));
        }
    }

    /// Starts a generation with an epoch above `epoch`, in a single jump instead of repeated renewals.
    pub(super) fn outlive(&mut self, epoch: Epoch) {
        // The maximum epoch cannot be exceeded, so ignore a claim that this node has reached it.
        if epoch >= Epoch::LAST {
            return;
        }
        let epoch = Epoch::next(Some(epoch), self.engine.me().epoch().0);
        tracing::warn!(%epoch, "the cluster remembers a later start of this node; advancing this node's epoch past it");
        self.events.push_back(Event::SaveEpoch(epoch));
        self.engine.change_identity(self.engine.me().reborn(epoch, 0));
        // This cannot fail: the epoch does not affect the size of the metadata.
        let _fits = self.write_metadata(self.own_metadata().clone());
    }

    /// Restarts the SWIM engine as `me`, with the currently active members plus those in `there`. Members that this
    /// node considered failed are dropped, because it was partitioned from them at the time.
    pub(super) fn renew(&mut self, me: Peer, there: Vec<MemberState>, out: &mut Vec<Action>, now: Instant) {
        let rng = StdRng::seed_from_u64(self.clock.rng().random());
        // A peer's member list is not enough: each generation must be proven by its own node's signature.
        let may = |member: &MemberState| {
            self.roster.is_proven(&member.peer) && !self.roster.is_forgotten(&member.peer)
        };
        let there = there.into_iter().filter(may).collect();
        self.clock.forget_engine();
        self.engine.restart(me, there, &self.timing, rng);
        self.detector.forget_suspicions();
        self.partition.note_renewal(now);
        out.extend([Action::TellMetadata(me), Action::Gossip, Action::CompareSoon]);
    }

    /// Challenges the process at an address supplied by an untrusted peer, subject to a rate limit.
    pub(super) fn challenge_claimed(&mut self, to: SocketAddr, now: Instant) {
        if !self.link.is_asking(to, Purpose::Duplicate) && self.link.dials().try_favour(now) {
            self.challenge(to);
        }
    }

    /// Challenges the process at `to` to prove that it holds this node's key. Works even after this node has stopped
    /// because of a duplicate.
    pub(super) fn challenge(&mut self, to: SocketAddr) {
        if !self.link.is_asking(to, Purpose::Duplicate)
            && let Some(challenge) = self.own.challenge(to, self.engine.me(), self.clock.rng())
        {
            let request = Request::Challenge(challenge);
            self.link.ask(to, Purpose::Duplicate, Content::Payload(frame::write(&request)));
        }
    }

    /// Answers a challenge that is signed with this node's key, even after this node has stopped gossiping. If the
    /// challenger is a previously unknown duplicate, challenges it in return.
    pub(super) fn answer_challenge(&mut self, challenge: &Challenge) -> Option<Proof> {
        match self.own.asker(challenge)? {
            Asker::Myself => {}
            Asker::Twin(_) if self.own.duplicates.addr().is_some() => {}
            Asker::Twin(life) => self.challenge(life.addr()),
        }
        Some(self.own.prove(challenge, self.engine.me(), self.phase != Phase::Running))
    }

    /// Handles the response to a challenge, or its absence. Of two processes with the same key, the one that started
    /// later stops, so that the one known to the cluster stays. If both started in the same millisecond, the one with
    /// the greater address stops. The survivor then raises its epoch above the stopped process's, which the cluster may
    /// remember.
    pub(super) fn take_proof(&mut self, to: SocketAddr, answer: Option<&Opened<'_>>, now: Instant) {
        let reply = answer.filter(|opened| opened.kind == Kind::Reply);
        let proof = match reply.and_then(|opened| frame::read(&opened.payload).ok()) {
            Some(Reply::Proof(proof)) => Some(proof),
            _ => None,
        };
        let outcome = self.own.end_challenge(to, proof);
        if outcome == Outcome::Myself {
            self.joining.mark_own(to);
        }
        let (me, mut out) = (self.engine.me(), Vec::new());
        match self.own.duplicates.note_outcome(to, outcome) {
            Meeting::Met(twin, is_news) => {
                let stops =
                    self.phase == Phase::Running && self.own.is_later_than(&me, &twin) && !twin.has_stopped;
                if stops {
                    self.phase = Phase::Duplicate;
                    self.clock.clear();
                    self.detector.forget_suspicions();
                }
                if twin.has_stopped && self.phase == Phase::Running && twin.life.epoch() >= me.epoch() {
                    self.outlive(twin.life.epoch());
                }
                if is_news || stops {
                    self.clock.schedule_after(now, Wait::Exactly(self.timing.probe_period), Tick::Duplicate);
                    out.push(Action::Emit(Event::DuplicateId { addr: to, stopped: stops }));
                }
            }
            Meeting::Gone(last) => {
                out.push(Action::Emit(Event::DuplicateGone));
                if self.phase == Phase::Duplicate {
                    self.phase = Phase::Running;
                    self.outlive(last.max(me.epoch()));
                    self.renew(self.engine.me(), vec![], &mut out, now);
                    self.begin(now);
                }
            }
            Meeting::Nothing => {}
        }
        self.agenda.put_first(out);
        self.pump(now);
        self.settle(now);
    }

    /// Returns true if any third node that a message asks this node to contact has proven its address with a signed
    /// record. Otherwise a sender could direct traffic to arbitrary hosts.
    pub(super) fn are_known(&self, header: &SwimHeader) -> bool {
        match &header.message {
            MessageType::PingReq { target: peer, .. }
            | MessageType::IndirectAck { target: peer, .. }
            | MessageType::ForwardedAck { origin: peer, .. } => self.roster.is_proven(peer),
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

    /// Removes a generation of another node at an operator's request. If the node is a member in a later generation, it
    /// stays.
    pub(super) fn forget(&mut self, life: &Peer) {
        if life.id == self.engine.me().id {
            return;
        }
        self.roster.note_forgotten(life);
        if let Some(known) = self.roster.peer(&life.id).filter(|known| self.roster.is_forgotten(known)) {
            self.engine.forget(known);
        }
    }

    /// Returns, for a sender whose generation an operator has removed, a message that declares it down so that it
    /// rejoins in a new generation.
    pub(super) fn answer_forgotten(&self, life: Peer) -> Option<Action> {
        let answer = || Action::Send(life, Draft::update(MemberState::down(life)));
        self.roster.is_forgotten(&life).then(answer)
    }

    /// Filters a peer's state, dropping implausible epochs and removed generations. Returns `None` if the sender itself
    /// fails these checks.
    pub(super) fn believe(&mut self, state: SharedState, now: Instant) -> Option<SharedState> {
        let mut state = state.believed(|epoch| self.horizon.reaches(epoch, now))?;
        if let Some(told) = self.answer_forgotten(state.sender) {
            self.agenda.put_first([told]);
            return None;
        }
        state.members.retain(|member| !self.roster.is_forgotten(&member.peer));
        self.leave_out_reaped(&mut state);
        Some(state)
    }

    /// Returns this node's own membership status.
    pub(super) fn own_status(&self) -> MemberStatus {
        match self.phase {
            Phase::Leaving => MemberStatus::Left,
            Phase::Running | Phase::Duplicate => MemberStatus::Alive,
        }
    }

    /// Drops from a peer's state the unknown non-voters that have been absent long enough to be reaped, so that they
    /// are not added back.
    fn leave_out_reaped(&self, state: &mut SharedState) {
        let reaped = self.timing.reap_failed.max(self.timing.reap_left);
        let is_news = |id: &NodeId| !self.roster.knows(id) && !self.partition.is_voter(id);
        let over = state.away.iter().filter(|(id, away)| *away >= reaped && is_news(id));
        let over: BTreeSet<_> = over.map(|(id, _)| *id).collect();
        state.members.retain(|member| !over.contains(&member.peer.id));
    }

    /// Records how long members have been absent according to a peer, and checks whether they can be reaped.
    pub(super) fn note_away(&mut self, away: Vec<(NodeId, Duration)>, now: Instant) {
        for (id, away) in away {
            let life = now.checked_sub(away).and_then(|since| self.roster.note_away(id, since));
            life.into_iter().for_each(|life| self.clock.schedule(now, Tick::Reap(life)));
        }
    }

    /// Removes a failed or departed member from the member table once it has been absent long enough. A voter is kept
    /// as long as it is a voter, so that it shows as missing.
    pub(super) fn reap(&mut self, life: Peer, out: &mut Vec<Action>, now: Instant) {
        let after = match self.roster.state(&life) {
            Life::Failed => self.timing.reap_failed,
            Life::Left => self.timing.reap_left,
            Life::Unknown | Life::Other | Life::Alive { .. } | Life::Suspect { .. } => return,
        };
        let away = self.roster.away_for(&life, now);
        if away < after {
            self.clock.schedule(now + (after - away), Tick::Reap(life));
        } else if self.partition.is_voter(&life.id) {
            self.clock.schedule(now + self.timing.first_reaping() / 24, Tick::Reap(life));
        } else {
            out.push(Action::RemoveDown(life));
        }
    }

    /// Verifies and processes a leave message sent directly to this node.
    pub(super) fn take_goodbye(&mut self, life: Peer, seal: Seal, now: Instant) {
        if self.roster.has_left(&life) {
            return;
        }
        match self.engine.reader().goodbye(life, seal) {
            Some(goodbye) => self.take_rumour(Rumour::Left(goodbye.into()), now),
            None => self.link.count_refused(),
        }
        self.pump(now);
    }

    /// Finishes pending work and returns the full state for a peer. Includes `before`, the peer's previous record, if
    /// its epoch has changed, so that the peer can detect a rollback of its own state directory.
    pub(super) fn state_for(&mut self, before: Option<Arc<Record>>, now: Instant) -> SharedState {
        self.pump(now);
        let mut state = self.shared_state();
        let is_former = |before: &Arc<Record>| {
            let now = self.roster.record(&before.owner());
            now.is_some_and(|now| now.stamp().epoch != before.stamp().epoch)
        };
        state.records.extend(before.filter(is_former));
        state
    }

    /// Stores other nodes' metadata records. A record with this node's id is handled as coming from another process.
    pub(super) fn keep_records(&mut self, records: Vec<Arc<Record>>) {
        let me = self.engine.me().id;
        let (own, others): (Vec<_>, Vec<_>) = records.into_iter().partition(|record| record.owner() == me);
        self.roster.keep(others);
        self.agenda.put_first(own.iter().map(|record| Action::NoteOther(*record.life())));
    }

    /// Processes the signed metadata records in a message first, because its updates are accepted only for proven
    /// generations.
    pub(super) fn take_records(&mut self, packet: &Packet<'_>, now: Instant) {
        let (src, me) = (packet.header.src, self.engine.me().id);
        for item in packet.items() {
            let is_news = |(owner, stamp): (Peer, _)| owner.id != me && self.wants_record(owner.id, stamp);
            if rumours::proof_in(item).is_some_and(is_news)
                && let Ok(rumour) = rumours::read(item, &src, self.engine.reader())
            {
                self.take_rumour(rumour, now);
            }
        }
    }

    /// Merges a peer's state and returns what kind of sender it came from. The caller must then run `pump`.
    pub(super) fn take_state(&mut self, state: SharedState, telling: Telling, now: Instant) -> Told {
        let (me, sender) = (self.engine.me(), state.sender);
        if sender.id == me.id {
            // Compare the address too: this node's reply to itself may have been in flight when it started a new
            // generation.
            let myself = sender == me || sender.addr() == me.addr();
            if myself {
                return Told::Myself;
            }
            // Any host can claim this node's id, so the process at that address must prove it first.
            self.challenge_claimed(sender.addr(), now);
            return Told::Duplicate;
        }
        // This state is from an earlier generation of the sender, which has since corrected it or will do so from this
        // node's reply.
        if self.roster.peer(&sender.id).is_some_and(|known| known.is_later_than(&sender)) {
            return Told::Peer;
        }
        let Some(mut state) = self.believe(state, now) else { return Told::Peer };
        let tells_of_itself = state.records.iter().any(|record| record.owner() == sender.id);
        self.keep_records(std::mem::take(&mut state.records));
        if !self.roster.is_proven(&sender) {
            self.link.count_refused();
            return Told::Peer;
        }
        let mut out = Vec::new();
        if self.partition.meet(&state, &facts!(self, now), &mut out) == partition::Meeting::Parted {
            self.agenda.put_first(out);
            return Told::Peer;
        }
        let SharedState { members, left, away, .. } = state;
        self.roster.note_heard(sender, now);
        out.extend(left.into_iter().filter(|left| left.life().id != me.id).map(Action::NoteLeft));
        if tells_of_itself && room_for_rumours(self.engine.backlog()) > 0 {
            out.push(Action::TellMetadata(sender));
        }
        out.push(Action::Introduce(MemberState::new(sender, 0, SwimStatus::Alive)));
        let (mine, others): (Vec<_>, Vec<_>) =
            members.into_iter().partition(|member| member.peer.id == me.id);
        let others = others.into_iter().filter(|member| self.roster.is_proven(&member.peer)).collect();
        out.extend([Action::TakeOver(others, telling), Action::NoteAway(away)]);
        out.extend(mine.into_iter().take(1).map(Action::AnswerClaim));
        self.agenda.put_first(out);
        Told::Peer
    }
}
