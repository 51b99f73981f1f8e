//! Input handling: the `handle_*` methods turn datagrams, requests, replies and timers into actions for the dispatch
//! loop.

use std::{collections::BTreeSet, net::SocketAddr, time::Instant};

use bytes::Bytes;
use rand::seq::IteratorRandom as _;

use super::{
    Gossip,
    component_dispatch::GossipPhase,
    detector::{Transport, probe_schedule::probe_target},
    encoding::{
        cbor::{self, FrameError},
        packet::{self, SwimPacket},
        tcp_messages::{
            self, DECLINED_ERROR, EmbeddedDatagrams, EncodedState, EntryHash, Reply, Request,
            SharedState, StateIntent,
        },
    },
    identity::{generation::StateSender, peer::Peer},
    identity_check::{IdentityOutcome, OWN_ADDRESS_ERROR, UNKNOWN_NODE_ERROR},
    inter_component_action::{Action, DialPurpose, Dissemination, OutboundRequest, SwimMessage},
    join::JoinDialResult,
    keyring_rpc, leave,
    members::MemberLiveness,
    net::{
        dial_queue::QueuedDial,
        packet_io::Datagram,
        request_content::Recipient,
        tcp_results::{DIAL_DROPPED_ERROR, InboundRequest},
    },
    output::{DialError, Event, ExchangeId},
    read_only_context::gossip_context,
    swim::{
        codec::restore,
        foca_adapter::ProbeStage,
        member::{MemberState, SwimStatus},
        message::MessageType,
        timer::SwimTimer,
    },
    sync::{
        anti_entropy::{self, ScheduledSync, SyncStep, spare_rumour_capacity},
        relay::{MAX_RELAYED_PER_MERGE, MAX_UNRELAYED_SIZE},
        rumours::{Evidence, Rumour},
    },
    timer_queue::{Lateness, TimerDelay, TimerEvent},
};
use crate::{
    node::NodeId,
    wire::{Freshness, Kind, MAX_DATAGRAM, OpenedPacket, PacketOrigin, WireError},
};

/// Maximum size of a bootstrap protocol message in bytes. The largest messages consist mostly of recorded operator
/// commands, such as `forget`: up to 1,024 commands of 250 bytes each.
const MAX_BOOTSTRAP_MESSAGE: usize = 1 << 20;

impl Gossip {
    /// Processes one received datagram.
    pub fn handle_datagram(&mut self, from: SocketAddr, datagram: &[u8], now: Instant) {
        let bytes = datagram.len();
        if let Some(datagram) = self.parts.link.open_datagram(from, datagram, now) {
            self.parts.link.validator().begin(from, bytes);
            self.process_datagram(from, &datagram, now);
            self.parts.link.validator().end();
        }
        self.parts.finish_input(now);
    }

    fn process_datagram(&mut self, from: SocketAddr, datagram: &Datagram<'_>, now: Instant) {
        let Datagram {
            opened:
                OpenedPacket {
                    kind,
                    payload,
                    origin,
                },
            freshness,
        } = datagram;
        let message = if *kind == Kind::Swim {
            restore(payload, &self.parts.swim.me())
        } else {
            None
        };
        let packet = message.as_deref().map(SwimPacket::open);
        let leave = if *kind == Kind::Goodbye {
            leave::read(payload)
        } else {
            None
        };
        if *freshness == Freshness::UnknownSender {
            // Accept a datagram from an unknown process only if its generation is already known as an active member.
            let sender = match &packet {
                Some(Ok(Some(packet))) => Some(packet.header.src),
                _ => leave.map(|(peer, _)| peer),
            };
            if !sender.is_some_and(|peer| self.parts.members.liveness(&peer).is_active()) {
                return self.parts.link.reject_replay(from);
            }
            self.parts.link.admit(*origin);
        }
        self.parts.link.record_key(from, *origin);
        match (kind, packet, leave) {
            // After leaving, the SWIM engine would rejoin if it heard that it is down.
            (Kind::Swim | Kind::Goodbye, ..) if self.parts.phase != GossipPhase::Running => {}
            (_, Some(Ok(Some(packet))), _) => {
                self.process_packet(&packet, Transport::Datagram, now)
            }
            (_, Some(Ok(None)), _) => {
                let prober = packet::prober_of_old_generation(payload, &self.parts.swim.me());
                let known = prober.filter(|prober| self.parts.members.liveness(prober).is_active());
                self.run_actions(
                    known.map(|known| Action::Send(known, SwimMessage::header())),
                    now,
                );
            }
            (_, _, Some((peer, seal))) => self.parts.handle_leave(peer, seal, now),
            _ => self.parts.link.count_refused(),
        }
    }

    /// Processes a SWIM message received over UDP or TCP.
    fn process_packet(&mut self, packet: &SwimPacket<'_>, transport: Transport, now: Instant) {
        let (me, src) = (self.parts.swim.me(), packet.header.src);
        let is_plausible = self.parts.epoch_limit.allows(src.epoch(), now);
        if self.parts.phase != GossipPhase::Running
            || packet.header.dst != me
            || src.id == me.id
            || !is_plausible
        {
            return;
        }
        self.parts.process_records(packet, now);
        if !self.parts.members.is_proven(&src) {
            // The sender's signed record for this generation is missing. Request it, and ignore the sender's messages
            // until it arrives.
            self.parts.joining.introductions().record_caller(&src);
            let mut out = Vec::new();
            self.parts.anti_entropy.on_unproven_generation(
                src.addr(),
                &self.parts.timing,
                &mut out,
            );
            return self.run_actions(out, now);
        }
        if !self.parts.are_targets_proven(&packet.header) {
            return self.parts.link.count_refused();
        }
        packet
            .items()
            .for_each(|item| self.parts.link.validator().handle_item(src.addr(), item));
        // A peer that considers this node failed may be on the other side of a healed partition. A state exchange
        // decides which side rejoins, and also corrects this node if it alone was out of date.
        let exchange = (packet.header.message == MessageType::DeclaredDown)
            .then(|| Action::exchange(src.addr()));
        if let Some(answer) = exchange.or_else(|| self.parts.notify_forgotten(src)) {
            return self.run_actions([answer], now);
        }
        let is_known_alive = matches!(
            self.parts.members.liveness(&src),
            MemberLiveness::Alive { incarnation } if incarnation >= packet.header.src_incarnation
        );
        self.parts.members.record_contact(src, now);
        let mut out = Vec::new();
        let context = gossip_context!(self.parts, now);
        let round_trip =
            self.parts
                .detector
                .record_received(&packet.header, transport, &context, &mut out);
        self.parts.actions.push_front(out);
        let is_mine = |update: &MemberState| update.peer.id == me.id;
        let classify = |update: &MemberState| self.parts.classify_update(update, now);
        let (mut filtered, verdicts) = packet.filter_updates(classify);
        packet.drop_items(&mut filtered, |item| self.parts.is_known_record(item));
        if filtered.has_unproven {
            let mut out = Vec::new();
            self.parts.anti_entropy.on_unproven_generation(
                src.addr(),
                &self.parts.timing,
                &mut out,
            );
            self.parts.actions.push_front(out);
        }
        if !self.parts.members.has_room_for(&src.id) {
            self.parts.link.count_refused();
            return self.parts.dispatch(now);
        }
        let introduces = |update: &&MemberState| {
            update.status == SwimStatus::Alive
                && !is_mine(update)
                && !self.parts.members.contains(&update.peer.id)
        };
        let mut new_members: Vec<_> = filtered
            .updates
            .iter()
            .filter(introduces)
            .copied()
            .collect();
        if self.parts.members.is_full() && !new_members.is_empty() {
            (filtered, new_members) = (packet.header_only(), vec![]);
        }
        if !is_known_alive {
            filtered.affected.push(src.id);
        }
        // The SWIM engine re-gossips members that it learns from a message. The queue is full, so add them silently
        // first.
        if spare_rumour_capacity(self.parts.swim.backlog()) == 0 && !new_members.is_empty() {
            self.parts
                .swim
                .apply_all(new_members, Dissemination::LocalOnly);
        }
        self.parts.swim.receive(&filtered);
        if !verdicts.is_empty() {
            // Evaluate failure declarations later: the same message may carry a leave message that explains them.
            self.parts.actions.defer([Action::HandleDeclarations {
                from: src,
                verdicts,
            }]);
        }
        self.parts.actions.defer([Action::RecordContact(src)]);
        // Deferred, because the message may also carry the sender's coordinate.
        self.parts
            .actions
            .defer(round_trip.map(|round_trip| Action::RecordRoundTrip(src, round_trip)));
        self.parts.dispatch(now);
    }

    /// Processes a request frame from an inbound connection and returns the response frame, or `None` if the request is
    /// rejected without one.
    pub fn handle_request(
        &mut self,
        from: SocketAddr,
        frame: &mut [u8],
        now: Instant,
    ) -> Option<Bytes> {
        let (request, origin) = match self.parts.link.open_request(from, frame, now) {
            InboundRequest::Request(request, origin) => (request, origin),
            InboundRequest::Answered(answer) => return answer,
            InboundRequest::Incompatible(addr, mismatch) => {
                self.parts
                    .joining
                    .record_protocol(addr, Some(mismatch), now);
                return None;
            }
        };
        let reply = if matches!(request, Some(Request::Challenge(_)))
            || self.parts.phase == GossipPhase::Running
        {
            self.answer_request(from, request, origin, now)
        } else {
            Some(Reply::Declined)
        };
        self.parts.finish_input(now);
        Some(self.parts.link.seal_reply(&reply?, origin))
    }

    fn answer_request(
        &mut self,
        from: SocketAddr,
        request: Option<Request>,
        origin: Option<PacketOrigin>,
        now: Instant,
    ) -> Option<Reply> {
        match request {
            Some(Request::SyncDigest(digest)) => Some(anti_entropy::answer_digest(
                digest,
                &self.parts.members,
                self.parts.swim.me().id,
            )),
            Some(Request::SyncEntries(state, wanted)) => {
                let Some(offered) = self.decode_request_state(state, now).ok()? else {
                    return Some(Reply::Declined);
                };
                self.parts
                    .link
                    .validate_by_connection(from, offered.sender.addr());
                Some(Reply::State(
                    self.exchange_entries(offered, &tcp_messages::get_hashes(&wanted), now)
                        .encode(),
                ))
            }
            Some(Request::Exchange(state)) if state.intent() == StateIntent::IdentityQuery => {
                self.parts.link.expect_follow_up();
                Some(Reply::State(
                    SharedState::empty(self.parts.swim.me()).encode(),
                ))
            }
            Some(Request::Exchange(state)) => {
                let Some(state) = self.decode_request_state(state, now).ok()? else {
                    return Some(Reply::Declined);
                };
                self.parts.link.record_key(state.sender.addr(), origin);
                self.parts
                    .link
                    .validate_by_connection(from, state.sender.addr());
                let reader = state.sender.id;
                let before = self.parts.members.record(&reader).cloned();
                self.parts.merge_state(state, Dissemination::Gossiped, now);
                let answer = self.parts.state_for(before, now);
                Some(Reply::State(answer.limit_for(reader).encode()))
            }
            Some(Request::Bootstrap(_, message)) if message.len() > MAX_BOOTSTRAP_MESSAGE => {
                self.parts.link.count_refused();
                None
            }
            Some(Request::Bootstrap(seal, message)) => {
                let sender = self.parts.local_key.verify_sender(seal, &message);
                let sender = sender
                    .inspect_err(|_| self.parts.link.count_refused())
                    .ok()?;
                self.parts
                    .events
                    .push_back(Event::Founding(sender, message.into()));
                Some(Reply::Ack)
            }
            Some(Request::Keys(request)) => {
                // Without encryption the caller is not authenticated, so keyring requests are rejected.
                let mut out = Vec::new();
                let reply =
                    self.parts
                        .keyring_rpc
                        .answer(&request, self.parts.link.keyring()?, &mut out);
                self.run_actions(out, now);
                reply.map(Reply::Keys)
            }
            Some(Request::Swim(message)) if message.len() <= MAX_DATAGRAM => {
                Some(self.answer_swim(&message, now))
            }
            Some(Request::Challenge(challenge)) => {
                self.parts.answer_challenge(&challenge).map(Reply::Proof)
            }
            Some(Request::Swim(_)) | None => {
                self.parts.link.count_refused();
                None
            }
        }
    }

    /// Decodes the state in a request. Returns `None` if it was meant for a previous holder of this node's address.
    fn decode_request_state(
        &mut self,
        state: EncodedState,
        now: Instant,
    ) -> Result<Option<SharedState>, FrameError> {
        let is_checked = state.intent() == StateIntent::Checked;
        let state = self.parts.decode_state(state)?;
        let is_for_me = is_checked
            || !self
                .parts
                .joining
                .is_misaddressed(&state, &gossip_context!(self.parts, now));
        Ok(is_for_me.then_some(state))
    }

    /// Processes a SWIM message received over TCP and returns the engine's responses for the same connection.
    fn answer_swim(&mut self, message: &[u8], now: Instant) -> Reply {
        let Ok(packet) = SwimPacket::decode(message) else {
            self.parts.link.count_refused();
            return Reply::Swim(EmbeddedDatagrams::default());
        };
        self.parts.link.begin_tcp_reply(packet.header.src.addr());
        self.process_packet(&packet, Transport::Stream, now);
        let datagrams = self
            .parts
            .link
            .end_tcp_reply()
            .into_iter()
            .map(|datagram| datagram.to_vec().into());
        Reply::Swim(EmbeddedDatagrams(datagrams.collect()))
    }

    /// Handles the second step of an anti-entropy sync: merges the member entries that the peer has sent, and returns
    /// those that it asked for.
    ///
    /// If this node has the peer marked as failed or departed, it merges nothing and returns its full state instead. A
    /// network partition has then just healed, and the peer needs the full state to decide which side must rejoin.
    fn exchange_entries(
        &mut self,
        offered: SharedState,
        wanted: &[EntryHash],
        now: Instant,
    ) -> SharedState {
        if self.parts.members.liveness(&offered.sender).is_down() {
            return self.parts.shared_state();
        }
        let given = self
            .parts
            .state_of(&anti_entropy::find_requested(wanted, &self.parts.members));
        self.parts
            .merge_state(offered, Dissemination::Gossiped, now);
        self.parts.dispatch(now);
        given
    }

    /// Processes the response to a dial, or the error if there was no response.
    pub fn handle_reply(
        &mut self,
        exchange: ExchangeId,
        reply: Result<&mut [u8], DialError>,
        now: Instant,
    ) {
        self.end_dial(exchange, Some(reply), now);
    }

    /// Ends a request. It has no `reply` if it was dropped from the queue without being dialled.
    fn end_dial(
        &mut self,
        exchange: ExchangeId,
        reply: Option<Result<&mut [u8], DialError>>,
        now: Instant,
    ) {
        let was_dialled = reply.is_some();
        let reply = reply.unwrap_or_else(|| Err(DialError::Failed(DIAL_DROPPED_ERROR.to_owned())));
        let Some(ended) = self.parts.link.end(exchange, reply, now) else {
            return;
        };
        let (to, purpose, mut out) = (ended.to, ended.purpose, Vec::new());
        self.parts.joining.record_cluster(
            to,
            ended.is_other_cluster,
            self.parts.timers.rng(),
            &mut out,
        );
        if was_dialled {
            self.parts.joining.record_protocol(to, ended.mismatch, now);
        }
        if let DialPurpose::Keys(question, member) = purpose {
            let answer = keyring_rpc::decode_response(member, to, ended.response);
            let (own, me) = (self.parts.link.keyring(), self.parts.swim.me());
            self.parts
                .keyring_rpc
                .end(question, answer, own, &me, &mut out);
            return self.run_actions(out, now);
        }
        if purpose == DialPurpose::DuplicateCheck {
            return self
                .parts
                .handle_proof(to, ended.response.ok().as_ref(), now);
        }
        let outcome = match (ended.response, ended.recipient) {
            (Err(error), _) => Err(error),
            (Ok(_), _) if self.parts.phase != GossipPhase::Running => {
                Err("this agent is leaving".to_owned())
            }
            (Ok(opened), Recipient::Anyone) => {
                self.process_reply((to, purpose), None, &opened, now)
            }
            (Ok(opened), Recipient::Identified(id)) => {
                self.process_reply((to, purpose), Some(id), &opened, now)
            }
            (Ok(opened), Recipient::Unidentified(held)) => {
                match self.parts.handle_identity(
                    QueuedDial {
                        exchange,
                        to,
                        purpose,
                    },
                    *held,
                    &opened,
                    now,
                ) {
                    Ok(IdentityOutcome::Continues) => return self.run_actions(out, now),
                    Ok(IdentityOutcome::Finished) => Ok(()),
                    Err(error) => Err(error),
                }
            }
        };
        let outcome =
            outcome.inspect_err(|error| tracing::debug!(%to, %error, ?purpose, "no contact"));
        let context = gossip_context!(self.parts, now);
        match purpose {
            DialPurpose::JoinRound => {
                let end = if outcome.is_ok() {
                    JoinDialResult::Reached
                } else {
                    JoinDialResult::Failed
                };
                self.parts.joining.record_dial_result(end);
            }
            DialPurpose::OperatorJoin(join) => self
                .parts
                .joining
                .end_operator_dial(join, to, outcome, &mut out),
            DialPurpose::Ping(_) | DialPurpose::Check(_) => {
                self.parts.detector.end_tcp_probe(
                    purpose,
                    ended.failure.as_ref(),
                    &context,
                    &mut out,
                );
            }
            DialPurpose::Exchange
            | DialPurpose::SyncEntries
            | DialPurpose::SyncDigest
            | DialPurpose::Bootstrap
            | DialPurpose::DuplicateCheck
            | DialPurpose::Keys(..) => {}
        }
        self.run_actions(out, now);
        self.parts.finish_input(now);
    }

    /// Processes a response. If `expected` is given, a state from any other node needs an introduction of its own.
    fn process_reply(
        &mut self,
        (to, purpose): (SocketAddr, DialPurpose),
        expected: Option<NodeId>,
        opened: &OpenedPacket<'_>,
        now: Instant,
    ) -> Result<(), String> {
        if opened.kind != Kind::Reply {
            return Err(WireError::Foreign.to_string());
        }
        let reply: Reply = cbor::read(&opened.payload).map_err(|error| error.to_string())?;
        match reply {
            Reply::Same | Reply::Ack => Ok(()),
            Reply::Declined => Err(DECLINED_ERROR.to_owned()),
            Reply::Keys(_) | Reply::Proof(_) => Err(WireError::Foreign.to_string()),
            Reply::Swim(EmbeddedDatagrams(datagrams)) => {
                if datagrams.is_empty() {
                    self.handle_ignored_probe(to, purpose, now);
                }
                datagrams
                    .iter()
                    .for_each(|datagram| self.process_embedded_datagram(datagram, now));
                Ok(())
            }
            Reply::Differ(theirs, sender) => {
                let context = gossip_context!(self.parts, now);
                if sender.is_some_and(|id| !self.parts.joining.accept(to, id, &context)) {
                    return Err(UNKNOWN_NODE_ERROR.to_owned());
                }
                let me = self.parts.swim.me().id;
                let found = anti_entropy::difference(
                    &tcp_messages::get_hashes(&theirs),
                    &self.parts.members,
                    me,
                );
                let wanted = self.parts.anti_entropy.first_batch(to, found.wanted);
                self.send_entries((to, sender), &found.lacking, wanted, now);
                Ok(())
            }
            Reply::State(state) => {
                let state = self
                    .parts
                    .decode_state(state)
                    .map_err(|error| error.to_string())?;
                let is_unexpected = expected.is_some_and(|id| id != state.sender.id);
                let context = gossip_context!(self.parts, now);
                if is_unexpected && !self.parts.joining.accept(to, state.sender.id, &context) {
                    return Err(UNKNOWN_NODE_ERROR.to_owned());
                }
                self.process_state_reply(to, state, now)
            }
        }
    }

    /// Handles an empty response to a TCP probe. An agent is running at `to`, but it probably lacks this node's signed
    /// record. Until it has that record, it ignores this node's probes and suspicions, and cannot refute them.
    fn handle_ignored_probe(&mut self, to: SocketAddr, purpose: DialPurpose, now: Instant) {
        let me = self.parts.swim.me();
        if gossip_context!(self.parts, now).isolated_for().is_some() {
            // The peers have restarted and no longer know this node.
            self.run_actions([Action::exchange(to)], now);
        } else if let DialPurpose::Ping(peer) | DialPurpose::Check(peer) = purpose
            && let Some(record) = self.parts.members.record(&me.id).cloned()
        {
            let message = SwimMessage::item(Rumour::Metadata(me, record).encode());
            self.run_actions([Action::Send(peer, message)], now);
        }
    }

    /// Processes a SWIM datagram embedded in a TCP response.
    fn process_embedded_datagram(&mut self, datagram: &[u8], now: Instant) {
        let Some(opened) = self.parts.link.open_embedded(datagram) else {
            return;
        };
        match restore(&opened.payload, &self.parts.swim.me())
            .as_deref()
            .map(SwimPacket::open)
        {
            Some(Ok(Some(packet))) => self.process_packet(&packet, Transport::Stream, now),
            Some(Ok(None)) => {}
            Some(Err(_)) | None => self.parts.link.count_refused(),
        }
    }

    /// Merges the membership state that the node at `to` sent in response to a request. If that node has more entries
    /// to send, requests them.
    fn process_state_reply(
        &mut self,
        to: SocketAddr,
        state: SharedState,
        now: Instant,
    ) -> Result<(), String> {
        let (id, addr, is_partial) = (state.sender.id, state.sender.addr(), state.is_partial);
        // A joining node does not gossip the members that it learns, because they already know each other.
        let joins = self.parts.swim.is_alone();
        let before = self.parts.members.digest();
        let sender_kind = self.parts.merge_state(
            state,
            if joins {
                Dissemination::LocalOnly
            } else {
                Dissemination::Gossiped
            },
            now,
        );
        self.parts.dispatch(now);
        match sender_kind {
            StateSender::Peer => {
                self.parts.joining.mark_answered(to, addr);
                let has_changed = self.parts.members.digest() != before;
                match self.parts.anti_entropy.next_step(to, has_changed) {
                    Some(SyncStep::Fetch(wanted)) => {
                        self.send_entries((to, Some(id)), &BTreeSet::new(), wanted, now)
                    }
                    None if !is_partial => {}
                    // A new connection to `to` might reach another node.
                    Some(SyncStep::CompareAgain) | None => {
                        self.run_actions([Action::sync(addr)], now)
                    }
                }
                if joins {
                    self.run_actions([Action::Gossip, Action::SyncSoon], now);
                }
                Ok(())
            }
            StateSender::Myself => {
                self.parts.joining.mark_own(to);
                Err(OWN_ADDRESS_ERROR.to_owned())
            }
            StateSender::Duplicate => Err(format!(
                "the agent at {addr} has this node's id: challenging it to prove that it holds this node's key"
            )),
        }
    }

    /// Sends a peer the entries that it lacks, and requests those that this node lacks.
    fn send_entries(
        &mut self,
        (to, recipient): (SocketAddr, Option<NodeId>),
        lacking: &BTreeSet<NodeId>,
        wanted: Vec<EntryHash>,
        now: Instant,
    ) {
        // A few entries that differ both ways are changes in flight. In a large cluster, there nearly always are some.
        let is_in_flight = self.parts.swim.size() > MAX_UNRELAYED_SIZE
            && lacking.len() == wanted.len()
            && wanted.len() <= MAX_RELAYED_PER_MERGE;
        let (offer, wanted) = (
            self.parts.state_of(lacking).encode().checked(),
            tcp_messages::put_hashes(wanted.into_iter()),
        );
        let request = OutboundRequest::Entries(Request::SyncEntries(offer, wanted), recipient);
        let dial = Action::Dial {
            to,
            question: request,
            purpose: DialPurpose::SyncEntries,
        };
        self.run_actions(
            [dial]
                .into_iter()
                .chain((!is_in_flight).then_some(Action::SyncSoon)),
            now,
        );
    }

    /// Runs all due timers. The caller must deliver all pending socket input first.
    pub fn handle_timeout(&mut self, now: Instant) {
        match self
            .parts
            .timers
            .check_lateness(self.parts.timing.stall(), now)
        {
            Lateness::OnTime => {}
            Lateness::Slow => self.parts.detector.record_slow(),
            Lateness::Paused(late) => {
                self.parts.detector.record_slow();
                tracing::warn!(
                    late_s = late.as_secs_f64(),
                    "this process was paused; failure detection is postponed"
                );
                self.parts.detector.restart_all_suspicions(now);
            }
        }
        while let Some(tick) = self.parts.timers.pop_due(now) {
            self.run_timer(tick, now);
            self.parts.dispatch(now);
        }
        self.parts.finish_input(now);
    }

    fn run_timer(&mut self, tick: TimerEvent, now: Instant) {
        let mut out = Vec::new();
        let context = gossip_context!(self.parts, now);
        match tick {
            TimerEvent::Swim(timer) => self.run_swim_timer(timer, &mut out, now),
            TimerEvent::LeaveRound(round) => {
                leave::run_round(round, &context, self.parts.timers.rng(), &mut out)
            }
            TimerEvent::DuplicateCheck => self.check_duplicate(now),
            TimerEvent::FailDroppedDials => {
                while let Some(exchange) = self.parts.link.dials().poll_dropped() {
                    self.end_dial(exchange, None, now);
                }
            }
            _ if self.parts.phase != GossipPhase::Running => {}
            TimerEvent::Sweep => {
                self.parts
                    .detector
                    .advance_sweep(&context, self.parts.timers.rng(), &mut out)
            }
            TimerEvent::Relay => self.parts.anti_entropy.relay().run_round(
                &context,
                self.parts.timers.rng(),
                &mut out,
            ),
            TimerEvent::Announce => self.parts.announce_waiting_change(now),
            TimerEvent::JoinRound => {
                self.parts.joining.on_round_timer();
                if self.parts.swim.is_alone() {
                    self.parts
                        .joining
                        .begin_round(&context, self.parts.timers.rng(), &mut out);
                }
            }
            TimerEvent::ReviewSuspicion(id) => {
                self.parts
                    .detector
                    .review(id, &context, self.parts.timers.rng(), &mut out)
            }
            TimerEvent::ApplyDeclaration {
                accused,
                incarnation,
            } => {
                self.parts
                    .detector
                    .apply_declaration(&accused, incarnation, &context, &mut out);
            }
            TimerEvent::ConfirmTimeout(id) => {
                self.parts
                    .detector
                    .end_confirm_probe(&id, Evidence::Silent, &context, &mut out)
            }
            TimerEvent::ExtraProbe { target, number } => {
                let rng = self.parts.timers.rng();
                self.parts
                    .detector
                    .advance_extra_probe((target, number), &context, rng, &mut out);
            }
            TimerEvent::Nack {
                asker,
                target,
                number,
            } => {
                self.parts
                    .detector
                    .send_nack(asker, target, number, &mut out);
            }
            TimerEvent::RefreshDegraded(id) => self
                .parts
                .members
                .set_degraded(id, self.parts.detector.is_degraded(id, now)),
            TimerEvent::Reap(peer) => self.parts.reap(peer, &mut out, now),
            TimerEvent::NextJoinBatch => self.parts.joining.dial_next_batch(&context, &mut out),
            TimerEvent::Heal => {
                let delay = TimerDelay::WideJitter(self.parts.timing.heal_period);
                self.parts
                    .timers
                    .schedule_after(now, delay, TimerEvent::Heal);
                self.parts
                    .joining
                    .heal(&context, self.parts.timers.rng(), &mut out);
            }
            TimerEvent::Sync(schedule_id) => {
                if self.parts.anti_entropy.is_current(schedule_id) {
                    self.start_sync(now);
                }
            }
            TimerEvent::FetchRecords => {
                let chosen = self.parts.anti_entropy.choose_fetch_peer(
                    &context,
                    self.parts.timers.rng(),
                    &mut out,
                );
                if let Some(to) = chosen.filter(|_| !self.parts.link.is_syncing()) {
                    out.insert(0, Action::sync(to));
                }
            }
            TimerEvent::Exchange(to) => out.push(Action::exchange(to)),
        }
        self.parts.actions.push_front(out);
    }

    fn check_duplicate(&mut self, now: Instant) {
        if self.parts.phase != GossipPhase::Leaving
            && let Some(other) = self.parts.local_key.duplicates.addr()
        {
            let wait = TimerDelay::Exactly(self.parts.timing.probe_period);
            self.parts
                .timers
                .schedule_after(now, wait, TimerEvent::DuplicateCheck);
            self.parts.challenge(other);
        }
    }

    /// Handles a timer of the SWIM engine. If it is a probe timer, the failure detector first retries or ends its
    /// current probe. The timer is then passed on to the engine.
    fn run_swim_timer(&mut self, timer: SwimTimer, out: &mut Vec<Action>, now: Instant) {
        let context = gossip_context!(self.parts, now);
        match self.parts.swim.stage(&timer) {
            Some(ProbeStage::Indirect) => {
                self.parts
                    .detector
                    .retry_probe(&context, self.parts.timers.rng(), out)
            }
            Some(ProbeStage::Next) => {
                let one_way = self.parts.detector.end_probe(&context, out);
                self.parts
                    .detector
                    .start_remote_probe(&context, self.parts.timers.rng(), out);
                self.parts.swim.set_probe_target(probe_target(&context));
                if let Some(id) = one_way {
                    self.parts
                        .members
                        .set_degraded(id, self.parts.detector.is_degraded(id, now));
                }
            }
            None => {}
        }
        out.push(Action::RunTimer(timer));
    }

    /// Reconciles the member table with the SWIM engine, schedules the next anti-entropy sync, and starts one with a
    /// random member.
    fn start_sync(&mut self, now: Instant) {
        let refreshed = self
            .parts
            .members
            .audit(&self.parts.swim, self.parts.own_status(), now);
        self.parts.propagate_changes(&refreshed, now);
        let ScheduledSync { after, schedule_id } = self.parts.anti_entropy.next(&self.parts.timing);
        self.parts.timers.schedule_after(
            now,
            TimerDelay::WideJitter(after),
            TimerEvent::Sync(schedule_id),
        );
        let chosen = self
            .parts
            .swim
            .members()
            .map(Peer::addr)
            .choose(self.parts.timers.rng());
        self.parts.actions.push_front(chosen.map(Action::sync));
    }

    /// Leaves the cluster gracefully: sends a leave message directly to members, then gossips it for a few rounds.
    /// `Event::Left` signals completion. From this call on, incoming messages no longer change the state.
    pub fn leave(&mut self, now: Instant) {
        if self.parts.phase != GossipPhase::Running {
            self.parts.events.push_back(Event::Left);
            return;
        }
        self.parts.announce_waiting_change(now);
        self.parts.phase = GossipPhase::Leaving;
        // A queued state exchange would make this node rejoin.
        self.parts.link.dials().drop_all();
        self.parts
            .timers
            .schedule(now, TimerEvent::FailDroppedDials);
        let leave_message = self.parts.local_key.sign_leave(self.parts.swim.me());
        self.parts
            .swim
            .broadcast(&Rumour::Left(leave_message.into()).encode());
        let mut out = Vec::new();
        let context = gossip_context!(self.parts, now);
        leave::send_directly(&context, self.parts.timers.rng(), &mut out);
        out.extend([Action::Leave, leave::schedule_next_round(0, &context)]);
        self.run_actions(out, now);
        self.parts.finish_input(now);
    }
}
