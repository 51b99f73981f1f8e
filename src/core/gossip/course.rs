//! Input handling: the `handle_*` methods turn datagrams, requests, replies and timers into actions for the dispatch
//! loop.

use std::{collections::BTreeSet, net::SocketAddr, time::Instant};

use bytes::Bytes;
use rand::seq::IteratorRandom as _;

use super::{
    Gossip,
    action::{Action, Draft, Purpose, Question, Telling},
    clock::{Lateness, Tick, Wait},
    comparing::{self, Rest, Scheduled, room_for_rumours},
    detector::{Transport, turns::turn},
    facts::facts,
    frame,
    joining::DialEnd,
    keyrings, leaving,
    link::Datagram,
    lives::Told,
    output::{Event, ExchangeId, NoAnswer},
    packet::{self, Packet},
    parts::Phase,
    peer::Peer,
    roster::Life,
    rumours::{Evidence, Rumour},
    state::{self, Enclosed, EntryHash, Reply, Request, SILENT, SharedState},
    streams::{Asked, GIVEN_UP},
    swim::{
        codec::restore,
        foca_adapter::Stage,
        member::{MemberState, SwimStatus},
        message::MessageType,
    },
};
use crate::{
    node::NodeId,
    wire::{Freshness, Kind, MAX_DATAGRAM, Opened, Origin, WireError},
};

/// Maximum size of a bootstrap message in bytes. The largest messages consist mostly of operator directives: up to
/// 1,024 of 250 bytes each.
const MAX_FOUNDING: usize = 1 << 20;

impl Gossip {
    /// Processes one received datagram.
    pub fn handle_datagram(&mut self, from: SocketAddr, datagram: &[u8], now: Instant) {
        let bytes = datagram.len();
        if let Some(datagram) = self.parts.link.open_datagram(from, datagram, now) {
            self.parts.link.echoes().begin(from, bytes);
            self.take_datagram(from, &datagram, now);
            self.parts.link.echoes().end();
        }
        self.parts.settle(now);
    }

    fn take_datagram(&mut self, from: SocketAddr, datagram: &Datagram<'_>, now: Instant) {
        let Datagram { opened: Opened { kind, payload, origin }, freshness } = datagram;
        let message = if *kind == Kind::Swim { restore(payload, &self.parts.engine.me()) } else { None };
        let packet = message.as_deref().map(Packet::open);
        let goodbye = if *kind == Kind::Goodbye { leaving::read(payload) } else { None };
        if *freshness == Freshness::Stranger {
            // Accept a datagram from an unknown process only if its generation is already known as an active member.
            let sender = match &packet {
                Some(Ok(Some(packet))) => Some(packet.header.src),
                _ => goodbye.map(|(life, _)| life),
            };
            if !sender.is_some_and(|life| self.parts.roster.state(&life).is_active()) {
                return self.parts.link.refuse_old(from);
            }
            self.parts.link.admit(*origin);
        }
        self.parts.link.note_key(from, *origin);
        match (kind, packet, goodbye) {
            // After leaving, the SWIM engine would rejoin if it heard that it is down.
            (Kind::Swim | Kind::Goodbye, ..) if self.parts.phase != Phase::Running => {}
            (_, Some(Ok(Some(packet))), _) => self.take_packet(&packet, Transport::Datagram, now),
            (_, Some(Ok(None)), _) => {
                let prober = packet::prober_of_former_life(payload, &self.parts.engine.me());
                let known = prober.filter(|prober| self.parts.roster.state(prober).is_active());
                self.carry_out(known.map(|known| Action::Send(known, Draft::header())), now);
            }
            (_, _, Some((life, seal))) => self.parts.take_goodbye(life, seal, now),
            _ => self.parts.link.count_refused(),
        }
    }

    /// Processes a SWIM message received over UDP or TCP.
    fn take_packet(&mut self, packet: &Packet<'_>, transport: Transport, now: Instant) {
        let (me, src) = (self.parts.engine.me(), packet.header.src);
        let is_believed = self.parts.horizon.reaches(src.epoch(), now);
        if self.parts.phase != Phase::Running || packet.header.dst != me || src.id == me.id || !is_believed {
            return;
        }
        self.parts.take_records(packet, now);
        if !self.parts.roster.is_proven(&src) {
            // The sender's signed record for this generation is missing. Request it, and ignore the sender's messages
            // until it arrives.
            let mut out = Vec::new();
            self.parts.comparing.note_unproven(src.addr(), &self.parts.timing, &mut out);
            return self.carry_out(out, now);
        }
        if !self.parts.are_known(&packet.header) {
            return self.parts.link.count_refused();
        }
        packet.items().for_each(|item| self.parts.link.echoes().take(src.addr(), item));
        // A peer that considers this node failed may be on the other side of a healed partition. A state exchange
        // decides which side rejoins, and also corrects this node if it alone was out of date.
        let exchange =
            (packet.header.message == MessageType::DeclaredDown).then(|| Action::exchange(src.addr()));
        if let Some(answer) = exchange.or_else(|| self.parts.answer_forgotten(src)) {
            return self.carry_out([answer], now);
        }
        let is_shown_well = matches!(
            self.parts.roster.state(&src),
            Life::Alive { incarnation } if incarnation >= packet.header.src_incarnation
        );
        self.parts.roster.note_heard(src, now);
        let mut out = Vec::new();
        let facts = facts!(self.parts, now);
        let round_trip = self.parts.detector.note_received(&packet.header, transport, &facts, &mut out);
        self.parts.agenda.put_first(out);
        let is_mine = |update: &MemberState| update.peer.id == me.id;
        let fate = |update: &MemberState| self.parts.fate(update, now);
        let (mut sifted, verdicts) = packet.sift(fate);
        if sifted.has_unproven {
            let mut out = Vec::new();
            self.parts.comparing.note_unproven(src.addr(), &self.parts.timing, &mut out);
            self.parts.agenda.put_first(out);
        }
        if !self.parts.roster.has_room_for(&src.id) {
            self.parts.link.count_refused();
            return self.parts.pump(now);
        }
        let introduces = |update: &&MemberState| {
            update.status == SwimStatus::Alive
                && !is_mine(update)
                && !self.parts.roster.knows(&update.peer.id)
        };
        let mut strangers: Vec<_> = sifted.updates.iter().filter(introduces).copied().collect();
        if self.parts.roster.is_full() && !strangers.is_empty() {
            (sifted, strangers) = (packet.header_only(), vec![]);
        }
        if !is_shown_well {
            sifted.about.push(src.id);
        }
        // The SWIM engine re-gossips members that it learns from a message. The queue is full, so add them silently
        // first.
        if room_for_rumours(self.parts.engine.backlog()) == 0 && !strangers.is_empty() {
            self.parts.engine.apply_all(strangers, Telling::Quiet);
        }
        self.parts.engine.receive(&sifted);
        if !verdicts.is_empty() {
            // Evaluate failure declarations later: the same message may carry a leave message that explains them.
            self.parts.agenda.put_last([Action::HearVerdicts { from: src, verdicts }]);
        }
        self.parts.agenda.put_last([Action::NoteContact(src)]);
        // Deferred, because the message may also carry the sender's coordinate.
        self.parts.agenda.put_last(round_trip.map(|round_trip| Action::NoteRoundTrip(src, round_trip)));
        self.parts.pump(now);
    }

    /// Processes a request frame from an inbound connection and returns the response frame, or `None` if the request is
    /// rejected without one.
    pub fn handle_request(&mut self, from: SocketAddr, frame: &mut [u8], now: Instant) -> Option<Bytes> {
        let (request, origin) = match self.parts.link.open_request(from, frame, now) {
            Asked::Request(request, origin) => (request, origin),
            Asked::Answered(answer) => return answer,
            Asked::Incompatible(addr, mismatch) => {
                self.parts.joining.note_protocol(addr, Some(mismatch), now);
                return None;
            }
        };
        let reply = if matches!(request, Some(Request::Challenge(_))) || self.parts.phase == Phase::Running {
            self.answer(from, request, origin, now)
        } else {
            Some(Reply::Silent)
        };
        self.parts.settle(now);
        Some(self.parts.link.seal_reply(&reply?, origin))
    }

    fn answer(
        &mut self,
        from: SocketAddr,
        request: Option<Request>,
        origin: Option<Origin>,
        now: Instant,
    ) -> Option<Reply> {
        match request {
            Some(Request::Compare(digest)) => Some(comparing::answer(digest, &self.parts.roster)),
            Some(Request::Trade(state, wanted)) => {
                let offered = self.parts.read_state(state).ok()?;
                self.parts.link.note_stream(from, offered.sender.addr());
                Some(Reply::State(self.trade(offered, &state::get_hashes(&wanted), now).encode()))
            }
            Some(Request::Exchange(state)) => {
                let state = self.parts.read_state(state).ok()?;
                self.parts.link.note_key(state.sender.addr(), origin);
                self.parts.link.note_stream(from, state.sender.addr());
                let reader = state.sender.id;
                let before = self.parts.roster.record(&reader).cloned();
                self.parts.take_state(state, Telling::Aloud, now);
                let answer = self.parts.state_for(before, now);
                Some(Reply::State(answer.for_reader(reader).encode()))
            }
            Some(Request::Founding(_, message)) if message.len() > MAX_FOUNDING => {
                self.parts.link.count_refused();
                None
            }
            Some(Request::Founding(seal, message)) => {
                let sender = self.parts.own.sender(seal, &message);
                let sender = sender.inspect_err(|_| self.parts.link.count_refused()).ok()?;
                self.parts.events.push_back(Event::Founding(sender, message.into()));
                Some(Reply::Taken)
            }
            Some(Request::Keys(request)) => {
                // Without encryption the caller is not authenticated, so keyring requests are rejected.
                let mut out = Vec::new();
                let reply = self.parts.keyrings.answer(&request, self.parts.link.keyring()?, &mut out);
                self.carry_out(out, now);
                reply.map(Reply::Keys)
            }
            Some(Request::Swim(message)) if message.len() <= MAX_DATAGRAM => {
                Some(self.answer_swim(&message, now))
            }
            Some(Request::Challenge(challenge)) => self.parts.answer_challenge(&challenge).map(Reply::Proof),
            Some(Request::Swim(_)) | None => {
                self.parts.link.count_refused();
                None
            }
        }
    }

    /// Processes a SWIM message received over TCP and returns the engine's responses for the same connection.
    fn answer_swim(&mut self, message: &[u8], now: Instant) -> Reply {
        let Ok(packet) = Packet::decode(message) else {
            self.parts.link.count_refused();
            return Reply::Swim(Enclosed::default());
        };
        self.parts.link.begin_answer(packet.header.src.addr());
        self.take_packet(&packet, Transport::Stream, now);
        let datagrams = self.parts.link.end_answer().into_iter().map(|datagram| datagram.to_vec().into());
        Reply::Swim(Enclosed(datagrams.collect()))
    }

    /// Returns the entries that a peer requests and merges those that it offers. A peer that is considered failed or
    /// departed gets the full state: two sides of a partition have met, and deciding which side rejoins requires both
    /// full states.
    fn trade(&mut self, offered: SharedState, wanted: &[EntryHash], now: Instant) -> SharedState {
        if self.parts.roster.state(&offered.sender).is_over() {
            return self.parts.shared_state();
        }
        let given = self.parts.state_of(&comparing::asked_for(wanted, &self.parts.roster));
        self.parts.take_state(offered, Telling::Aloud, now);
        self.parts.pump(now);
        given
    }

    /// Processes the response to a dial, or the error if there was no response.
    pub fn handle_reply(&mut self, exchange: ExchangeId, reply: Result<&mut [u8], NoAnswer>, now: Instant) {
        let Some(ended) = self.parts.link.end(exchange, reply, now) else { return };
        let (to, purpose, mut out) = (ended.to, ended.purpose, Vec::new());
        self.parts.joining.note_cluster(to, ended.is_other_cluster, self.parts.clock.rng(), &mut out);
        if ended.was_dialled() {
            self.parts.joining.note_protocol(to, ended.mismatch, now);
        }
        if let Purpose::Keys(question, member) = purpose {
            let answer = keyrings::read_answer(member, to, ended.answer);
            let (own, me) = (self.parts.link.keyring(), self.parts.engine.me());
            self.parts.keyrings.end(question, answer, own, &me, &mut out);
            return self.carry_out(out, now);
        }
        if purpose == Purpose::Duplicate {
            return self.parts.take_proof(to, ended.answer.ok().as_ref(), now);
        }
        let outcome = ended.answer.and_then(|opened| self.take_reply(to, &opened, now));
        let outcome = outcome.inspect_err(|error| tracing::debug!(%to, %error, ?purpose, "no contact"));
        let facts = facts!(self.parts, now);
        match purpose {
            Purpose::Round => {
                let end = if outcome.is_ok() { DialEnd::Reached } else { DialEnd::Failed };
                self.parts.joining.note_ended(end);
            }
            Purpose::Asked(join) => self.parts.joining.end_asked(join, to, outcome, &mut out),
            Purpose::Ping(_) | Purpose::Check(_) => {
                self.parts.detector.end_stream(purpose, ended.failure.as_ref(), &facts, &mut out);
            }
            Purpose::Exchange
            | Purpose::Trade
            | Purpose::Compare
            | Purpose::Founding
            | Purpose::Duplicate
            | Purpose::Keys(..) => {}
        }
        self.carry_out(out, now);
        self.parts.settle(now);
    }

    fn take_reply(&mut self, to: SocketAddr, opened: &Opened<'_>, now: Instant) -> Result<(), String> {
        if opened.kind != Kind::Reply {
            return Err(WireError::Foreign.to_string());
        }
        let reply: Reply = frame::read(&opened.payload).map_err(|error| error.to_string())?;
        if self.parts.phase != Phase::Running {
            return Err("this agent is leaving".to_owned());
        }
        match reply {
            Reply::Same | Reply::Taken => Ok(()),
            Reply::Silent => Err(SILENT.to_owned()),
            Reply::Keys(_) | Reply::Proof(_) => Err(WireError::Foreign.to_string()),
            Reply::Swim(Enclosed(datagrams)) => {
                // An agent is running there but ignores the message, and this node is isolated: its peers have
                // restarted and no longer know it.
                if datagrams.is_empty() && facts!(self.parts, now).long_silence().is_some() {
                    self.carry_out([Action::exchange(to)], now);
                }
                datagrams.iter().for_each(|datagram| self.take_enclosed(datagram, now));
                Ok(())
            }
            Reply::Differ(theirs) => {
                let me = self.parts.engine.me().id;
                let found = comparing::difference(&state::get_hashes(&theirs), &self.parts.roster, me);
                let wanted = self.parts.comparing.begin_trades(to, found.wanted);
                self.offer(to, &found.lacking, wanted, now);
                Ok(())
            }
            Reply::State(state) => {
                let state = self.parts.read_state(state).map_err(|error| error.to_string())?;
                self.take_answered_state(to, state, now)
            }
        }
    }

    /// Processes a SWIM datagram embedded in a TCP response.
    fn take_enclosed(&mut self, datagram: &[u8], now: Instant) {
        let Some(opened) = self.parts.link.open_enclosed(datagram) else { return };
        match restore(&opened.payload, &self.parts.engine.me()).as_deref().map(Packet::open) {
            Some(Ok(Some(packet))) => self.take_packet(&packet, Transport::Stream, now),
            Some(Ok(None)) => {}
            Some(Err(_)) | None => self.parts.link.count_refused(),
        }
    }

    /// Merges the state that the node dialled at `to` returned, and continues the sync if more entries remain.
    fn take_answered_state(
        &mut self,
        to: SocketAddr,
        state: SharedState,
        now: Instant,
    ) -> Result<(), String> {
        let (addr, is_partial) = (state.sender.addr(), state.is_partial);
        // A joining node does not gossip the members that it learns, because they already know each other.
        let joins = self.parts.engine.is_alone();
        let before = self.parts.roster.digest();
        let told = self.parts.take_state(state, if joins { Telling::Quiet } else { Telling::Aloud }, now);
        self.parts.pump(now);
        match told {
            Told::Peer => {
                self.parts.joining.mark_answered(to, now);
                let brought_news = self.parts.roster.digest() != before;
                match self.parts.comparing.take_rest(to, brought_news) {
                    Some(Rest::Wanted(wanted)) => self.offer(to, &BTreeSet::new(), wanted, now),
                    None if !is_partial => {}
                    Some(Rest::Unknown) | None => self.carry_out([Action::compare(to)], now),
                }
                if joins {
                    self.carry_out([Action::Gossip, Action::CompareSoon], now);
                }
                Ok(())
            }
            Told::Myself => {
                self.parts.joining.mark_own(to);
                Err("this is the agent's own address".to_owned())
            }
            Told::Duplicate => {
                Err(format!("the agent at {addr} has this node's id: challenging it to prove that"))
            }
        }
    }

    /// Sends a peer the entries that it lacks, and requests those that this node lacks.
    fn offer(&mut self, to: SocketAddr, lacking: &BTreeSet<NodeId>, wanted: Vec<EntryHash>, now: Instant) {
        let (offer, wanted) = (self.parts.state_of(lacking).encode(), state::put_hashes(wanted.into_iter()));
        let question = Question::Ready(Request::Trade(offer, wanted));
        self.carry_out([Action::Ask { to, question, purpose: Purpose::Trade }, Action::CompareSoon], now);
    }

    /// Runs all due timers. The caller must deliver all pending socket input first.
    pub fn handle_timeout(&mut self, now: Instant) {
        match self.parts.clock.note_lateness(self.parts.timing.stall(), now) {
            Lateness::InTime => {}
            Lateness::Slow => self.parts.detector.note_slow(),
            Lateness::Paused(late) => {
                self.parts.detector.note_slow();
                tracing::warn!(
                    late_s = late.as_secs_f64(),
                    "this process was paused; failure detection is postponed"
                );
                self.parts.detector.begin_all_again(now);
            }
        }
        while let Some(tick) = self.parts.clock.pop_due(now) {
            self.tick(tick, now);
            self.parts.pump(now);
        }
        self.parts.settle(now);
    }

    fn tick(&mut self, tick: Tick, now: Instant) {
        let mut out = Vec::new();
        let facts = facts!(self.parts, now);
        match tick {
            Tick::Swim(timer) => {
                match self.parts.engine.stage(&timer) {
                    Some(Stage::Indirect) => {
                        self.parts.detector.ask_otherwise(&facts, self.parts.clock.rng(), &mut out);
                    }
                    Some(Stage::Next) => {
                        let speaker = self.parts.detector.end_probe(&facts, &mut out);
                        self.parts.engine.set_turn(turn(&facts));
                        if let Some(id) = speaker {
                            self.parts.roster.set_degraded(id, self.parts.detector.is_degraded(id, now));
                        }
                    }
                    None => {}
                }
                out.push(Action::RunTimer(timer));
            }
            Tick::Goodbye(round) => leaving::repeat(round, &facts, self.parts.clock.rng(), &mut out),
            Tick::Duplicate if self.parts.phase != Phase::Leaving => {
                if let Some(other) = self.parts.own.duplicates.addr() {
                    let wait = Wait::Exactly(self.parts.timing.probe_period);
                    self.parts.clock.schedule_after(now, wait, Tick::Duplicate);
                    self.parts.challenge(other);
                }
            }
            Tick::Duplicate => {}
            Tick::GivenUp => {
                while let Some(exchange) = self.parts.link.dials().poll_dropped() {
                    self.handle_reply(exchange, Err(NoAnswer::Failed(GIVEN_UP.to_owned())), now);
                }
            }
            _ if self.parts.phase != Phase::Running => {}
            Tick::JoinRound => {
                self.parts.joining.note_due();
                if self.parts.engine.is_alone() {
                    self.parts.joining.begin_round(&facts, self.parts.clock.rng(), &mut out);
                }
            }
            Tick::Verdict(id) => self.parts.detector.review(id, &facts, self.parts.clock.rng(), &mut out),
            Tick::Sentence { accused, incarnation } => {
                self.parts.detector.carry_out(&accused, incarnation, &facts, &mut out);
            }
            Tick::CheckEnds(id) => self.parts.detector.end_check(&id, Evidence::Silent, &facts, &mut out),
            Tick::Nack { asker, target, number } => {
                self.parts.detector.tell_nack(asker, target, number, &mut out);
            }
            Tick::Refresh(id) => self.parts.roster.set_degraded(id, self.parts.detector.is_degraded(id, now)),
            Tick::Reap(life) => self.parts.reap(life, &mut out, now),
            Tick::Widen => self.parts.joining.widen(&self.parts.timing, &mut out),
            Tick::Heal => {
                self.parts.clock.schedule_after(now, Wait::Around(self.parts.timing.heal_period), Tick::Heal);
                self.parts.joining.heal(&facts, self.parts.clock.rng(), &mut out);
            }
            Tick::Compare(chain) => {
                if self.parts.comparing.is_current(chain) {
                    self.compare(now);
                }
            }
            Tick::AskRecords => {
                let chosen = self.parts.comparing.choose_asked(&facts, self.parts.clock.rng(), &mut out);
                if let Some(to) = chosen.filter(|_| !self.parts.link.is_comparing()) {
                    out.insert(0, Action::compare(to));
                }
            }
            Tick::Reach(to) => out.push(Action::exchange(to)),
        }
        self.parts.agenda.put_first(out);
    }

    /// Reconciles the member table with the SWIM engine, schedules the next anti-entropy sync, and starts one with a
    /// random member.
    fn compare(&mut self, now: Instant) {
        let refreshed = self.parts.roster.audit(&self.parts.engine, self.parts.own_status(), now);
        self.parts.follow(&refreshed, now);
        let Scheduled { after, chain } = self.parts.comparing.next(&self.parts.timing);
        self.parts.clock.schedule_after(now, Wait::Around(after), Tick::Compare(chain));
        let chosen = self.parts.engine.members().map(Peer::addr).choose(self.parts.clock.rng());
        self.parts.agenda.put_first(chosen.map(Action::compare));
    }

    /// Leaves the cluster gracefully: sends a leave message directly to members, then gossips it for a few rounds.
    /// `Event::Left` signals completion. From this call on, incoming messages no longer change the state.
    pub fn leave(&mut self, now: Instant) {
        if self.parts.phase != Phase::Running {
            self.parts.events.push_back(Event::Left);
            return;
        }
        self.parts.phase = Phase::Leaving;
        // A queued state exchange would make this node rejoin.
        self.parts.link.dials().drop_all();
        self.parts.clock.schedule(now, Tick::GivenUp);
        let goodbye = self.parts.own.goodbye(self.parts.engine.me());
        self.parts.engine.tell(&Rumour::Left(goodbye.into()).encode());
        let mut out = Vec::new();
        let facts = facts!(self.parts, now);
        leaving::say(&facts, self.parts.clock.rng(), &mut out);
        out.extend([Action::Leave, leaving::next_after(0, &facts)]);
        self.carry_out(out, now);
        self.parts.settle(now);
    }
}
