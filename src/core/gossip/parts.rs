//! The gossip components and the dispatch loop, which executes actions and processes the SWIM engine's output.
//! Components do not call each other; only this file, `course` and `lives` coordinate them.

use std::{
    collections::{BTreeSet, VecDeque},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    action::{Action, Agenda, Purpose, Question, Source, Suspect, Telling},
    clock::{Clock, Tick, Wait},
    comparing::{Comparing, Scheduled, room_for_rumours},
    coordinates::Coordinates,
    detector::{self, Detector, turns},
    facts::facts,
    frame::{self, FrameError},
    horizon::Horizon,
    joining::{DialEnd, Joining},
    keyrings::Keyrings,
    leaving,
    link::{Content, Link},
    merging,
    metadata::MetadataTooLarge,
    output::{Dial, Event},
    own::Own,
    packet::Fate,
    partition::Partition,
    peer::Peer,
    record::{Claimed, Goodbye, Record, Stamp},
    roster::{Refreshed, Roster},
    rumours::{Evidence, Rumour},
    state::{EncodedState, MAX_MEMBERS, Request, SharedState},
    swim::{
        foca_adapter::{Engine, Output},
        member::{MemberState, SwimStatus},
    },
    timing::Timing,
};
use crate::{
    membership::Metadata,
    node::NodeId,
    wire::{Kind, MemberKeys},
};

/// Maximum random delay before fetching announced metadata, so that all members do not contact its owner at once.
const ANNOUNCED_ASKED_WITHIN: Duration = Duration::from_secs(1);
/// Error message for a request that is not sent because this node has stopped gossiping.
const UNSENT: &str = "this agent is leaving, or has stopped because of a duplicate node id";

/// The components of the gossip state machine, each of which owns its state.
pub(super) struct Parts {
    /// The SWIM engine.
    pub(super) engine: Engine,
    /// The member table, with each member's generation and status.
    pub(super) roster: Roster,
    /// The failure detector, which tracks probes and suspicions.
    pub(super) detector: Detector,
    /// State for recovering from network partitions.
    pub(super) partition: Partition,
    /// Seed addresses and join attempts.
    pub(super) joining: Joining,
    /// The anti-entropy sync schedule.
    pub(super) comparing: Comparing,
    /// Packet encoding and outbound connections.
    pub(super) link: Link,
    /// Pending keyring requests.
    pub(super) keyrings: Keyrings,
    /// The timer queue and the RNG.
    pub(super) clock: Clock,
    /// Vivaldi network coordinates.
    pub(super) coordinates: Coordinates,
    /// This node's signing key and duplicate detection.
    pub(super) own: Own,
    /// The limit on plausible epochs.
    pub(super) horizon: Horizon,
    /// Pending actions. Empty between inputs.
    pub(super) agenda: Agenda,
    pub(super) timing: Timing,
    pub(super) phase: Phase,
    /// Events for the caller.
    pub(super) events: VecDeque<Event>,
}

/// This node's lifecycle phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The node is gossiping normally.
    Running,
    /// The node has announced that it is leaving, and no incoming message may make it rejoin.
    Leaving,
    /// The node has stopped gossiping because an older process uses the same node id.
    Duplicate,
}

impl Parts {
    /// Schedules the recurring tasks: joining, partition healing and anti-entropy sync.
    pub(super) fn begin(&mut self, now: Instant) {
        self.clock.schedule(now, Tick::JoinRound);
        self.clock.schedule_after(now, Wait::Around(self.timing.heal_period), Tick::Heal);
        let first = self.comparing.next(&self.timing);
        self.clock.schedule_after(now, Wait::Around(first.after), Tick::Compare(first.chain));
    }

    /// Runs the dispatch loop until no work is left. The SWIM engine's output is processed first, so that each action
    /// sees an up-to-date member table. Then come actions, then received rumours, and finally deferred actions.
    pub(super) fn pump(&mut self, now: Instant) {
        loop {
            self.follow_engine(now);
            if let Some(action) = self.agenda.pop() {
                self.carry_out(action, now);
            } else if let Some(rumour) = self.engine.poll_rumour() {
                self.take_rumour(rumour, now);
            } else if !self.fit() {
                let Some(action) = self.agenda.pop_last() else { return };
                self.carry_out(action, now);
            }
        }
    }

    /// Adapts to the current cluster size and rumour backlog. Returns true if that queued any actions.
    fn fit(&mut self) -> bool {
        self.engine.fit(&self.timing);
        let mut out = Vec::new();
        self.comparing.note_backlog(self.engine.backlog(), &mut out);
        let any = !out.is_empty();
        self.agenda.put_first(out);
        any
    }

    /// Drains the SWIM engine's output and updates the member table.
    fn follow_engine(&mut self, now: Instant) {
        let mut out = Vec::new();
        while let Some(output) = self.engine.poll_output() {
            self.take_output(output, &mut out, now);
        }
        self.agenda.put_first(out);
        let touched = self.engine.take_touched();
        let refreshed = self.roster.refresh(touched, &self.engine, self.own_status(), now);
        self.follow(&refreshed, now);
    }

    fn take_output(&mut self, output: Output, out: &mut Vec<Action>, now: Instant) {
        match output {
            Output::ProbeFailed { target: accused, incarnation } => {
                let (evidence, source) = (Evidence::Silent, Source::Probe);
                out.push(Action::Suspect(Suspect { accused, incarnation, evidence, source }));
            }
            Output::ReapAfter(life, after) => {
                self.clock.schedule_after(now, Wait::Exactly(after), Tick::Reap(life));
            }
            Output::Timer(timer, after) => {
                let wait = self.detector.pace(&timer, after, &self.timing);
                self.clock.schedule_after(now, wait, Tick::Swim(timer));
            }
            Output::Send(mut sent) => {
                self.detector.note_sent(&sent, &self.roster, now);
                if self.link.is_free(sent.to.addr()) {
                    self.coordinates.append_to(&mut sent);
                }
                self.link.send_swim(sent.to.addr(), &sent.bytes);
            }
            Output::Alone => self.joining.plan_now(&facts!(self, now), out),
            Output::Renewed(me) => {
                tracing::info!(
                    bump = me.bump(),
                    "peers declared this node failed; it has renewed its identity"
                );
                // This node was isolated or paused, so discard its failure declarations by restarting the engine.
                self.agenda.put_after_rumours(Action::Renew { me, there: vec![] });
            }
            Output::NewGeneration(peer) => {
                if self.roster.record(&peer.id).is_none() {
                    self.comparing.note_missing(&self.timing, out);
                }
            }
        }
    }

    /// Propagates member table changes to the other components.
    pub(super) fn follow(&mut self, refreshed: &Refreshed, now: Instant) {
        for change in &refreshed.changes {
            let id = change.after.peer.id;
            if let Some(until) = self.detector.note_change(change, self.timing.suspicion, now) {
                self.clock.schedule(until, Tick::Refresh(id));
            }
            self.roster.set_degraded(id, self.detector.is_degraded(id, now));
        }
        if !refreshed.gone.is_empty() {
            self.detector.retain(|id| self.roster.knows(id));
            self.coordinates.retain(|id| self.roster.knows(id));
        }
    }

    /// Finishes processing an input: resumes the gossip timer if rumours are queued, and limits the data kept about
    /// non-members.
    pub(super) fn settle(&mut self, now: Instant) {
        if let Some(timer) = self.engine.wake() {
            // Start the first round early, because the delay at each hop adds to a rumour's latency.
            self.clock.schedule_after(now, Wait::Within(self.timing.gossip_period / 4), Tick::Swim(timer));
        }
        self.roster.bound_hearsay();
    }

    fn carry_out(&mut self, action: Action, now: Instant) {
        let mut out = Vec::new();
        let facts = facts!(self, now);
        match action {
            Action::Probe => self.clock.hasten(|tick| self.engine.is_probe(tick), now),
            Action::Apply(members, telling) => self.engine.apply_all(members, telling),
            Action::Introduce(member) => self.introduce(member),
            Action::TakeOver(members, telling) => merging::take_over(members, telling, &facts, &mut out),
            Action::Doubt(member) => detector::doubt(&member.peer, member.incarnation, &facts, &mut out),
            Action::AnswerClaim(claim) => self.answer_claim(claim, &mut out, now),
            Action::NoteOther(life) => self.note_other(&life, &mut out, now),
            Action::Challenge(to) => self.challenge_claimed(to, now),
            Action::NoteLeft(left) => self.note_left(left),
            Action::Forget(life) => self.forget(&life),
            Action::NoteAway(away) => self.note_away(away, now),
            Action::RunTimer(timer) => self.engine.run_timer(timer),
            Action::RemoveDown(life) => self.engine.remove_down(life),
            Action::Gossip => self.engine.gossip(),
            Action::Leave => self.engine.leave(),
            Action::Renew { me, there } => self.renew(me, there, &mut out, now),
            Action::Tell(rumour) => self.engine.tell(&rumour.encode()),
            Action::TellMetadata(owner) => {
                if let Some(record) = self.roster.record(&owner.id) {
                    self.engine.tell(&Rumour::Metadata(owner, Arc::clone(record)).encode());
                }
            }
            Action::SayGoodbye(listeners) => {
                let payload = leaving::payload(&self.own.goodbye(facts.me()));
                listeners.into_iter().for_each(|to| self.link.send(to, Kind::Goodbye, &payload));
            }
            Action::Send(to, draft) => self.link.send_own(to.addr(), &self.engine.write(&to, &draft)),
            Action::Ask { to, question, purpose } => self.ask(to, question, purpose, &mut out, now),
            Action::After(wait, tick) => self.clock.schedule_after(now, wait, tick),
            Action::At(at, tick) => self.clock.schedule(at, tick),
            Action::CompareSoon => {
                let Scheduled { after, chain } = self.comparing.begin_chain(&self.timing);
                self.clock.schedule_after(now, Wait::Around(after), Tick::Compare(chain));
            }
            Action::Suspect(suspect) => {
                if !self.detector.add_evidence(&suspect, &facts, &mut out) {
                    let Suspect { accused, incarnation, .. } = suspect;
                    let update = MemberState::new(accused, incarnation, SwimStatus::Suspect);
                    self.engine.apply(update, Telling::Aloud);
                    out.push(Action::OpenCase(suspect));
                }
            }
            Action::OpenCase(suspect) => {
                self.detector.open_case(&suspect, &facts, self.clock.rng(), &mut out);
            }
            Action::Condemn { accused, incarnation, judge } => {
                self.partition.note_verdict(judge);
                self.engine.condemn(accused, incarnation);
            }
            Action::HearVerdicts { from, mut verdicts } => {
                if self.roster.state(&from).is_active() && !verdicts.is_empty() {
                    self.detector.hear_verdict(&verdicts.remove(0), &facts, &mut out);
                    out.push(Action::HearVerdicts { from, verdicts });
                }
            }
            Action::NoteContact(with) => {
                self.detector.remind(&with, &facts, &mut out);
                self.partition.note_contact(&with, &facts, &mut out);
            }
            Action::NoteRoundTrip(with, round_trip) => {
                turns::plan_rest(&mut self.clock, round_trip, &facts);
                self.coordinates.measure(with.id, round_trip);
            }
            Action::Emit(event) => self.events.push_back(event),
        }
        self.agenda.put_first(out);
    }

    /// Queues an outbound request. Skips a redundant state or digest request, and fails the request if this node has
    /// stopped gossiping.
    fn ask(
        &mut self,
        to: SocketAddr,
        question: Question,
        purpose: Purpose,
        out: &mut Vec<Action>,
        now: Instant,
    ) {
        let is_filled_here = matches!(question, Question::State | Question::Digest);
        if is_filled_here && self.link.is_asking(to, purpose) {
            return self.skip(purpose);
        }
        if self.phase != Phase::Running {
            return self.end_unsent(to, purpose, out);
        }
        let ready = |request: &Request| Content::Payload(frame::write(request));
        let content = match question {
            Question::State => Content::State,
            Question::Digest => Content::Digest,
            Question::Swim(peer, draft) => ready(&Request::Swim(self.engine.write(&peer, &draft).into())),
            Question::Repeated(message) => ready(&Request::Swim(message.into())),
            Question::Ready(request) => ready(&request),
        };
        self.link.ask(to, purpose, content);
        if self.link.dials().has_dropped() {
            self.clock.schedule(now, Tick::GivenUp);
        }
    }

    /// Returns the next outbound connection to open, encoding its request now.
    pub(super) fn poll_dial(&mut self) -> Option<Dial> {
        let (waiting, content) = self.link.next_dial()?;
        let payload = match content {
            Content::State => frame::write(&Request::Exchange(self.shared_state().encode())),
            Content::Digest => frame::write(&Request::Compare(self.roster.digest())),
            Content::Payload(payload) => payload,
            Content::Again(again) => return Some(self.link.open_again(&waiting, again)),
        };
        let mut dial = self.link.open_stream(&waiting, payload);
        if matches!(waiting.purpose, Purpose::Ping(_) | Purpose::Check(_)) && !self.detector.sees_loss() {
            dial.connect_within = dial.connect_within.min(self.timing.unreached);
        }
        Some(dial)
    }

    /// Counts a skipped dial as failed if it belongs to a join round.
    fn skip(&mut self, purpose: Purpose) {
        if purpose == Purpose::Round {
            self.joining.note_ended(DialEnd::Failed);
        }
    }

    fn end_unsent(&mut self, to: SocketAddr, purpose: Purpose, out: &mut Vec<Action>) {
        self.skip(purpose);
        if let Purpose::Asked(join) = purpose {
            self.joining.end_asked(join, to, Err(UNSENT.to_owned()), out);
        } else if let Purpose::Keys(question, id) = purpose {
            let answer = MemberKeys { id, addr: to, state: Err(UNSENT.to_owned()) };
            self.keyrings.end(question, answer, self.link.keyring(), &self.engine.me(), out);
        }
    }

    /// Processes a newly received rumour, and gossips it further if appropriate.
    pub(super) fn take_rumour(&mut self, rumour: Rumour, now: Instant) {
        if !self.horizon.reaches(rumour.epoch(), now) {
            return self.link.count_refused();
        }
        if self.is_worth_passing_on(&rumour) {
            self.engine.tell(&rumour.encode());
        }
        let mut out = Vec::new();
        let facts = facts!(self, now);
        let me = facts.me();
        match rumour {
            Rumour::Metadata(owner, record) => {
                if self.own.is_of_another(&record.life().claimed()) {
                    out.push(Action::NoteOther(*record.life()));
                } else if self.wants_record(owner.id, record.stamp()) {
                    self.roster.keep(vec![record]);
                }
                out.extend(self.meet(&owner));
            }
            Rumour::Announced(owner, life) => {
                let stamp = life.stamp();
                if self.own.is_of_another(&life.claimed()) {
                    out.push(Action::NoteOther(*life));
                }
                self.roster.note_proof(*life);
                out.extend(self.meet(&owner));
                if self.wants_record(owner.id, stamp) {
                    out.push(Action::After(Wait::Within(ANNOUNCED_ASKED_WITHIN), Tick::Reach(owner.addr())));
                }
            }
            Rumour::Left(goodbye) => {
                out.extend((goodbye.life().id != me.id).then_some(Action::NoteLeft(*goodbye)));
            }
            Rumour::Accused(said) => self.detector.hear_accusation(said, &facts, &mut out),
            Rumour::Check { asker, accused, incarnation } => {
                self.detector.check(asker, &accused, incarnation, &facts, &mut out);
            }
            Rumour::Healed { there, .. } => {
                self.partition.hear_healed(&there, &facts, self.clock.rng(), &mut out);
            }
            Rumour::Nack(number) => self.detector.note_nack(number),
            Rumour::Coordinate(peer, coordinate) => self.coordinates.note(peer.id, coordinate),
        }
        self.agenda.put_first(out);
    }

    /// Decides how to filter one membership update. Updates about this node's current epoch go to the SWIM engine,
    /// which refutes them if needed.
    pub(super) fn fate(&self, update: &MemberState, now: Instant) -> Fate {
        let (life, me) = (&update.peer, self.engine.identity());
        if !self.horizon.reaches(life.epoch(), now) {
            Fate::Drop
        } else if life.id == me.id {
            if life.epoch() == me.epoch() { Fate::Keep } else { Fate::Drop }
        } else if self.roster.is_forgotten(life) {
            Fate::Drop
        } else if self.roster.is_proven(life) {
            self.roster.fate(update)
        } else {
            Fate::Unproven
        }
    }

    /// Returns true if a rumour should be gossiped further, which requires room in the queue. Metadata must also be new
    /// to this node: in a mass join most of it arrives over TCP, and every node would spend half a minute gossiping
    /// what all already have. Accusations are forwarded only until the suspect has enough accusers. Other rumours are
    /// capped at the member limit, because a hostile member can forge unlimited leave messages and accusations.
    fn is_worth_passing_on(&self, rumour: &Rumour) -> bool {
        let backlog = self.engine.backlog();
        let is_news = |owner, stamp| self.wants_record(owner, stamp) && room_for_rumours(backlog) > 0;
        let has_room = backlog.items < MAX_MEMBERS;
        match rumour {
            Rumour::Metadata(owner, record) => is_news(owner.id, record.stamp()),
            Rumour::Announced(owner, life) => is_news(owner.id, life.stamp()),
            Rumour::Left(_) | Rumour::Healed { .. } => has_room,
            Rumour::Accused(said) => has_room && !self.detector.has_enough(said),
            Rumour::Check { .. } | Rumour::Nack(_) | Rumour::Coordinate(..) => false,
        }
    }

    pub(super) fn wants_record(&self, owner: NodeId, stamp: Stamp) -> bool {
        self.roster.wants(self.engine.me().id, owner, stamp)
    }

    /// Returns the action that adds `peer` as a member, if its generation is new, proven by its signature, and has
    /// neither left nor been removed. Probes then determine whether it is really alive.
    pub(super) fn meet(&self, peer: &Peer) -> Option<Action> {
        let known = self.roster.peer(&peer.id);
        let is_news = known.is_none_or(|known| peer.is_later_than(&known));
        let is_other = peer.id != self.engine.me().id;
        let is_over = self.roster.has_left(peer) || self.roster.is_forgotten(peer);
        let may = is_other && is_news && self.roster.is_proven(peer) && !is_over;
        may.then(|| Action::Introduce(MemberState::new(*peer, 0, SwimStatus::Alive)))
    }

    fn introduce(&mut self, member: MemberState) {
        if self.roster.has_room_for(&member.peer.id) {
            let room = room_for_rumours(self.engine.backlog());
            self.engine.apply(member, if room > 0 { Telling::Aloud } else { Telling::Quiet });
        }
    }

    /// Records a leave message and immediately marks that member as down.
    fn note_left(&mut self, left: Goodbye) {
        self.roster.note_left(left);
        if self.roster.state(left.life()).is_active()
            && let Some(peer) = self.roster.peer(&left.life().id)
        {
            self.engine.apply(MemberState::down(peer), Telling::Aloud);
        }
    }

    /// Signs and stores new metadata for this node, and gossips it.
    pub(super) fn write_metadata(&mut self, metadata: Metadata) -> Result<(), MetadataTooLarge> {
        let me = self.engine.me();
        let version = self.roster.record(&me.id).map_or(1, |record| record.stamp().version + 1);
        let stamp = Stamp { epoch: me.epoch(), version };
        let record = self.own.record(me.addr(), stamp, metadata)?;
        self.roster.keep_own(Arc::clone(&record));
        self.engine.tell(&Rumour::Metadata(me, record).encode());
        Ok(())
    }

    /// Returns this node's metadata.
    pub(super) fn own_metadata(&self) -> &Metadata {
        let record = self.roster.record(&self.engine.identity().id);
        record.expect("a node has its own metadata from the start").metadata()
    }

    /// Returns this node's full state, for a state exchange.
    pub(super) fn shared_state(&self) -> SharedState {
        let members = self.engine.states().collect();
        let records = self.roster.records().map(|(_, record)| Arc::clone(record)).collect();
        self.build_state(members, records, self.roster.left().copied().collect())
    }

    /// Returns a state that contains only the entries of the given nodes. Entries are looked up individually, because a
    /// joining node fetches a large cluster in about a hundred batches.
    pub(super) fn state_of(&self, ids: &BTreeSet<NodeId>) -> SharedState {
        let others = ids.iter().filter(|id| **id != self.engine.me().id);
        let members = others.filter_map(|id| self.roster.member_state(id)).collect();
        let records = ids.iter().filter_map(|id| self.roster.record(id).cloned()).collect();
        let left = self.roster.left().filter(|goodbye| ids.contains(&goodbye.life().id));
        self.build_state(members, records, left.copied().collect())
    }

    /// Builds a state to send from the given entries. Adds how long each failed or departed member has been absent, and
    /// this node's standing for partition healing.
    fn build_state(
        &self,
        members: Vec<MemberState>,
        records: Vec<Arc<Record>>,
        left: Vec<Goodbye>,
    ) -> SharedState {
        let (sender, now) = (self.engine.me(), self.clock.latest());
        let down = members.iter().filter(|member| member.status == SwimStatus::Down);
        let away = down.map(|member| (member.peer.id, self.roster.away_for(&member.peer, now))).collect();
        let standing = self.partition.standing(&sender, &self.roster, self.timing.deaf_after(), now);
        SharedState { sender, members, left, records, standing, away, is_partial: false }
    }

    /// Decodes a peer's state, verifying only the metadata records and leave messages that are new to this node.
    pub(super) fn read_state(&self, state: EncodedState) -> Result<SharedState, FrameError> {
        let Self { own, roster, engine, .. } = self;
        let is_wanted = |record: &Claimed| {
            own.is_of_another(record) || roster.wants(engine.me().id, record.owner, record.stamp)
        };
        let me = engine.me().id;
        SharedState::decode(state, is_wanted, |life| !roster.has_left(life), me, engine.reader())
    }
}
