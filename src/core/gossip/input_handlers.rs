//! Input handling: the `handle_*` methods turn datagrams, requests, replies and timers into actions for the dispatch
//! loop.

use std::{net::SocketAddr, time::Instant};

use bytes::Bytes;

use super::{
    Gossip,
    component_dispatch::GossipPhase,
    detector::{Transport, probe_schedule::probe_target},
    encoding::{
        cbor::{self, FrameError},
        packet::{self, FilteredMessage, SwimPacket},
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
        request_content::{DialContent, Recipient},
        tcp_results::{DIAL_DROPPED_ERROR, FinishedDial, InboundRequest},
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
        anti_entropy::{self, SyncStep, spare_rumour_capacity},
        buckets::Buckets,
        difference::SyncDifference,
        healing_pacer::HealingCause,
        probe_digest::ProbeDigest,
        relay::{MAX_RELAYED_PER_MERGE, MAX_UNRELAYED_SIZE, is_learning_cluster},
        rumours::{Evidence, Rumour},
    },
    timer_queue::{Lateness, TimerDelay, TimerEvent},
};
use crate::{
    node::NodeId,
    signing::SignatureWithKey,
    wire::{Freshness, Kind, MAX_DATAGRAM, OpenedPacket, PacketOrigin, WireError},
};

/// Maximum size of a bootstrap protocol message in bytes. The largest messages consist mostly of recorded operator
/// commands, such as `forget`: up to 1,024 commands of 250 bytes each.
const MAX_BOOTSTRAP_MESSAGE: usize = 1 << 20;

/// Number of running syncs at which an announced record is left to the next one, instead of being fetched at once.
const MAX_SYNCS: usize = 3;

impl Gossip {
    /// Processes one received datagram.
    pub fn handle_datagram(&mut self, from: SocketAddr, datagram: &[u8], now: Instant) {
        let bytes = datagram.len();
        if let Some(datagram) = self.parts.link.open_datagram(from, datagram, now) {
            // Between `begin` and `end`, replies to an unvalidated address may not exceed the size of this datagram.
            self.parts.link.validator().begin(from, bytes);
            self.process_datagram(from, &datagram, now);
            self.parts.link.validator().end();
        }
        self.parts.finish_input(now);
    }

    /// Passes a decoded datagram to the handler for its kind. Kinds that are not valid over UDP are counted as refused.
    fn process_datagram(&mut self, from: SocketAddr, datagram: &Datagram<'_>, now: Instant) {
        match datagram.opened.kind {
            Kind::Swim => self.process_swim_datagram(from, datagram, now),
            Kind::Goodbye => self.process_leave_datagram(from, datagram, now),
            // These kinds belong on a TCP connection, and name no sender. A datagram that fails the replay check has
            // already been counted as a replay, so it is not also counted as refused.
            Kind::Request | Kind::Reply | Kind::Refusal | Kind::Challenge => {
                let is_admitted = self.admit_datagram(from, datagram, None);
                if is_admitted {
                    self.parts.link.count_refused();
                }
            }
        }
    }

    /// Completes the replay check of a datagram that names `sender`. If it passes, records the sender's encryption key
    /// and returns true.
    fn admit_datagram(
        &mut self,
        from: SocketAddr,
        datagram: &Datagram<'_>,
        sender: Option<Peer>,
    ) -> bool {
        let origin = datagram.opened.origin;

        if datagram.freshness == Freshness::UnknownSender {
            // There is no replay window for the sending process yet. The datagram is trusted, and starts one, only if
            // the generation that it names is already an active member.
            let is_active_member =
                sender.is_some_and(|peer| self.parts.members.liveness(&peer).is_active());
            if !is_active_member {
                self.parts.link.reject_replay(from);
                return false;
            }
            self.parts.link.admit(origin);
        }

        if let Some(sender) = sender {
            self.parts.link.name_sender(origin, sender.id);
        }
        // Packets to this address then use the same key, in case the sender has missed a key rotation.
        self.parts.link.record_key(from, origin);
        true
    }

    /// Decodes and processes a datagram that holds a SWIM message.
    fn process_swim_datagram(&mut self, from: SocketAddr, datagram: &Datagram<'_>, now: Instant) {
        let payload = &datagram.opened.payload;
        let me = self.parts.swim.me();
        // On the wire, the destination is only a checksum. `restore` puts the full identity back, or returns an empty
        // message if the checksum is not that of this node's current identity. `packet` is then `Some(Ok(None))`. It is
        // `None` or `Some(Err(_))` if the payload is malformed.
        let message = restore(payload, &me);
        let packet = message.as_deref().map(SwimPacket::open);

        let sender = match &packet {
            Some(Ok(Some(packet))) => Some(packet.header.src),
            _ => None,
        };
        let is_admitted = self.admit_datagram(from, datagram, sender);
        // After leaving, the SWIM engine would rejoin if it heard that it is down.
        if !is_admitted || self.parts.phase != GossipPhase::Running {
            return;
        }

        match packet {
            Some(Ok(Some(packet))) => {
                self.record_probe(from, &packet);
                self.process_packet(&packet, Transport::Datagram, now);
            }
            // The message is for another identity. A member that pings a former one is told the current one.
            Some(Ok(None)) => {
                let reply = packet::prober_of_old_generation(payload, &me)
                    .filter(|prober| self.parts.members.liveness(prober).is_active())
                    .map(|prober| Action::Send(prober, SwimMessage::header()));
                self.run_actions(reply, now);
            }
            Some(Err(_)) | None => self.parts.link.count_refused(),
        }
    }

    /// Records the source of `packet` if it is a ping for this node.
    fn record_probe(&mut self, from: SocketAddr, packet: &SwimPacket<'_>) {
        let is_ping = matches!(packet.header.message, MessageType::Ping(_));
        if is_ping && packet.header.dst == self.parts.swim.me() {
            self.callers.record_probe(from.ip());
        }
    }

    /// Decodes and processes a datagram that holds a leave message.
    fn process_leave_datagram(&mut self, from: SocketAddr, datagram: &Datagram<'_>, now: Instant) {
        let leave = leave::read(&datagram.opened.payload);

        let sender = leave.map(|(peer, _)| peer);
        let is_admitted = self.admit_datagram(from, datagram, sender);
        if !is_admitted || self.parts.phase != GossipPhase::Running {
            return;
        }

        match leave {
            Some((peer, seal)) => self.parts.handle_leave(peer, seal, now),
            None => self.parts.link.count_refused(),
        }
    }

    /// Processes a SWIM message received over UDP or TCP.
    ///
    /// The message is ignored if this node has stopped gossiping, if it is not from another node to this node's current
    /// identity, or if the sender's start time lies implausibly far in the future. Its membership updates are applied
    /// only if the sender is also proven, that is, this node has the sender's signature over its start time and
    /// address.
    fn process_packet(&mut self, packet: &SwimPacket<'_>, transport: Transport, now: Instant) {
        let me = self.parts.swim.me();
        let sender = packet.header.src;
        let is_from_peer_to_me = packet.header.dst == me && sender.id != me.id;
        let is_plausible = self.parts.epoch_limit.allows(sender.epoch(), now);
        if self.parts.phase != GossipPhase::Running || !is_from_peer_to_me || !is_plausible {
            return;
        }

        // The signed records in the message are stored first, because one of them may prove the sender.
        let announced = self.parts.process_records(packet, now);
        if !self.parts.members.is_proven(&sender) {
            // The sender's signed record for this generation is missing. Request it, and ignore the sender's messages
            // until it arrives. The sender knows this node's id, so `record_caller` lets it take part in that exchange.
            self.parts.joining.introductions().record_caller(&sender);
            self.request_missing_proofs(sender.addr());
            self.parts.dispatch(now);
            return;
        }
        // The message names a third node whose address is not proven, or is of a type that agents never send.
        if !self.parts.are_targets_proven(&packet.header) {
            self.parts.link.count_refused();
            return;
        }

        // Handle the cookies and echoes that validate the sender's address. The validator ignores all other items.
        for item in packet.items() {
            self.parts.link.validator().handle_item(sender.addr(), item);
        }

        // A peer that considers this node failed may be on the other side of a healed partition. A state exchange
        // decides which side rejoins, and also corrects this node if it alone was out of date.
        if packet.header.message == MessageType::DeclaredDown {
            self.exchange_after_rejection(sender.addr(), now);
            return;
        }
        // A sender that an operator has removed is only told that it is down, which makes it rejoin.
        if let Some(notification) = self.parts.notify_forgotten(sender) {
            self.run_actions([notification], now);
            return;
        }

        let incarnation = self.parts.swim.incarnation();
        self.apply_packet(packet, transport, now);
        self.parts.dispatch(now);

        // Releases up to 0.7.0 forward an announcement before they have the record. A later sync then retries.
        if !announced.is_empty() && self.parts.link.syncs() < MAX_SYNCS {
            self.send_entries(
                (sender.addr(), Some(sender.id)),
                &SyncDifference::wanting(announced),
                now,
            );
        }

        if let Some(digest) = packet.items().find_map(ProbeDigest::decode) {
            self.compare_digest(digest, sender, now);
        }

        // A node that was away for long enough to be suspected may have missed some rumours.
        if self.parts.swim.incarnation() > incarnation {
            let context = gossip_context!(self.parts, now);
            let sync = self.parts.anti_entropy.sync_unless_compared(&context);
            self.run_actions(sync, now);
        }
    }

    /// Syncs with the sender of a ping if its digest shows that one of the two has missed a change.
    fn compare_digest(&mut self, digest: ProbeDigest, sender: Peer, now: Instant) {
        let to = sender.addr();
        let link = &self.parts.link;
        let can_sync = link.syncs() < MAX_SYNCS && !link.is_pending(to, DialPurpose::SyncDigest);

        let context = gossip_context!(self.parts, now);
        let comparison = self.parts.anti_entropy.comparison();
        if comparison.compare(digest, to, can_sync, &context) {
            self.run_actions([Action::sync(to)], now);
        }
    }

    fn exchange_after_rejection(&mut self, to: SocketAddr, now: Instant) {
        let context = gossip_context!(self.parts, now);
        let exchange = self
            .parts
            .partition
            .exchange(to, HealingCause::Rejection, &context);

        self.run_actions(exchange, now);
    }

    /// Schedules a request for the signed records of generations that the peer at `addr` has mentioned.
    fn request_missing_proofs(&mut self, addr: SocketAddr) {
        let mut out = Vec::new();
        self.parts
            .anti_entropy
            .on_unproven_generation(addr, &self.parts.timing, &mut out);
        self.parts.actions.push_front(out);
    }

    /// Passes an accepted SWIM message to the failure detector and, after filtering it, to the SWIM engine. The caller
    /// must then run `dispatch`.
    fn apply_packet(&mut self, packet: &SwimPacket<'_>, transport: Transport, now: Instant) {
        let sender = packet.header.src;
        self.parts.record_contact(sender, now);

        let mut out = Vec::new();
        let context = gossip_context!(self.parts, now);
        // There is a round-trip time only if this is the first UDP ack of the regular probe.
        let round_trip =
            self.parts
                .detector
                .record_received(&packet.header, transport, &context, &mut out);
        self.parts.actions.push_front(out);

        // Redundant and unproven updates and known metadata are removed. Claims that an active member has failed are
        // set aside as `declarations`, which the detector checks before it believes them.
        let (mut filtered, declarations) =
            packet.filter_updates(|update| self.parts.classify_update(update, now));
        packet.drop_items(&mut filtered, |item| self.parts.is_known_record(item));
        if filtered.has_unproven {
            self.request_missing_proofs(sender.addr());
        }

        // The engine would add the sender as a member, but the table is full.
        if !self.parts.members.has_room_for(&sender.id) {
            self.parts.link.count_refused();
            return;
        }
        self.pass_to_engine(packet, filtered);

        if !declarations.is_empty() {
            // Evaluate failure declarations later: the same message may carry a leave message that explains them.
            self.parts.actions.defer([Action::HandleDeclarations {
                from: sender,
                declarations,
            }]);
        }
        // This reminds a sender that is still suspect to refute, and lets this node rejoin if it was cut off.
        self.parts.actions.defer([Action::RecordContact(sender)]);
        if let Some(round_trip) = round_trip {
            // Deferred, because the message may also carry the sender's coordinate.
            self.parts
                .actions
                .defer([Action::RecordRoundTrip(sender, round_trip)]);
        }
    }

    /// Passes the `filtered` form of `packet` to the SWIM engine, within the limits of the member table and the rumour
    /// queue.
    fn pass_to_engine(&mut self, packet: &SwimPacket<'_>, mut filtered: FilteredMessage) {
        let me = self.parts.swim.me().id;
        let is_new_member = |update: &MemberState| {
            update.status == SwimStatus::Alive
                && update.peer.id != me
                && !self.parts.members.contains(&update.peer.id)
        };
        let new_members: Vec<_> = filtered
            .updates
            .iter()
            .copied()
            .filter(is_new_member)
            .collect();

        if !new_members.is_empty() {
            // If the member table is already full, all updates and items of the message are dropped.
            if self.parts.members.is_full() {
                filtered = packet.header_only();
            } else if spare_rumour_capacity(self.parts.swim.backlog()) == 0 {
                // The SWIM engine re-gossips members that it learns from a message. The queue is full, so add them
                // silently first.
                self.parts
                    .swim
                    .apply_all(new_members, Dissemination::LocalOnly);
            }
        }

        // The header is itself an update: it shows that the sender is alive at that incarnation. If that is news, the
        // member table must refresh the sender's entry too.
        let sender = packet.header.src;
        let is_known_alive = matches!(
            self.parts.members.liveness(&sender),
            MemberLiveness::Alive { incarnation } if incarnation >= packet.header.src_incarnation
        );
        if !is_known_alive {
            filtered.affected.push(sender.id);
        }

        self.parts.swim.receive(&filtered);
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
            // The link has dealt with the frame itself, for example as a possible replay or as unreadable.
            InboundRequest::Answered(answer) => return answer,
            // The sender speaks an older protocol. That is recorded, because an incompatible agent blocks bootstrap.
            InboundRequest::Incompatible(addr, mismatch) => {
                self.parts
                    .joining
                    .record_protocol(addr, Some(mismatch), now);
                return None;
            }
        };

        // A node that has stopped gossiping still answers challenges, so that its duplicate learns that it has stopped.
        let is_challenge = matches!(request, Some(Request::Challenge(_)));
        let is_fetch = matches!(request, Some(Request::SyncEntries(..)));
        let reply = if is_challenge || self.parts.phase == GossipPhase::Running {
            self.answer_request(from, request, origin, now)
        } else if self.parts.phase.is_leaving() && is_fetch {
            // The peer fetches the last record, which this node has announced.
            Some(Reply::State(self.parts.last_state().encode()))
        } else {
            Some(Reply::Declined)
        };
        self.parts.finish_input(now);

        let reply = reply?;
        Some(self.parts.link.seal_reply(&reply, origin))
    }

    /// Handles a request, which is `None` if it was malformed. Returns the reply, or `None` to send none.
    fn answer_request(
        &mut self,
        from: SocketAddr,
        request: Option<Request>,
        origin: Option<PacketOrigin>,
        now: Instant,
    ) -> Option<Reply> {
        let Some(request) = request else {
            self.parts.link.count_refused();
            return None;
        };

        match request {
            // The reply is `Same` if the digests match, and otherwise lists the hashes of this node's entries.
            Request::SyncDigest(digest, buckets, failed) => {
                let context = gossip_context!(self.parts, now);
                let buckets = buckets.map(Vec::from).unwrap_or_default();
                let reply = self
                    .parts
                    .anti_entropy
                    .answer_digest(from, digest, &buckets, failed, &context);
                if matches!(reply, Reply::Differ(..)) {
                    self.parts.link.expect_follow_up();
                }
                Some(reply)
            }
            Request::SyncEntries(state, wanted, statuses) => {
                let statuses = statuses.map(Vec::from).unwrap_or_default();
                self.answer_sync_entries(from, state, &wanted, &statuses, now)
            }
            Request::Exchange(state) => self.answer_exchange(from, state, origin, now),
            // A validly signed message is passed on as an event and acknowledged. Any other gets no reply.
            Request::Bootstrap(seal, message) => self.answer_bootstrap(seal, message.into()),
            Request::Keys(request) => {
                // Without encryption the caller is not authenticated, so keyring requests are rejected.
                let keyring = self.parts.link.keyring()?;

                let mut out = Vec::new();
                // A requested change is only emitted as an event, so the reply shows the keyring before the change.
                let reply = self.parts.keyring_rpc.answer(&request, keyring, &mut out);
                self.run_actions(out, now);
                reply.map(Reply::Keys)
            }
            Request::Swim(message) => {
                if message.len() > MAX_DATAGRAM {
                    self.parts.link.count_refused();
                    return None;
                }
                Some(self.answer_swim(from, &message, now))
            }
            // Only a requester that holds this node's own key gets a proof.
            Request::Challenge(challenge) => {
                self.parts.answer_challenge(&challenge).map(Reply::Proof)
            }
        }
    }

    /// Answers a request that offers member entries and asks for those with the encoded hashes `wanted`. The peer
    /// has the records of those that are also in `statuses`.
    ///
    /// Returns `None` if the offered state cannot be decoded, and declines the request if it was meant for a previous
    /// holder of this node's address.
    fn answer_sync_entries(
        &mut self,
        from: SocketAddr,
        state: EncodedState,
        wanted: &[u8],
        statuses: &[u8],
        now: Instant,
    ) -> Option<Reply> {
        let Some(offered) = self.decode_request_state(state, now).ok()? else {
            return Some(Reply::Declined);
        };
        // A connection from the sender's advertised IP lifts the anti-amplification limits for that address.
        self.parts
            .link
            .validate_by_connection(from, offered.sender.addr());

        let wanted = tcp_messages::get_hashes(wanted);
        let statuses = tcp_messages::get_hashes(statuses);
        let entries = self.exchange_entries(offered, &wanted, &statuses, now);
        Some(Reply::State(entries.encode()))
    }

    /// Answers a push/pull exchange: merges the peer's state and returns this node's. An identity query gets only this
    /// node's identity.
    ///
    /// Returns `None` if the peer's state cannot be decoded, and declines the request if it was meant for a previous
    /// holder of this node's address.
    fn answer_exchange(
        &mut self,
        from: SocketAddr,
        state: EncodedState,
        origin: Option<PacketOrigin>,
        now: Instant,
    ) -> Option<Reply> {
        let own_addr = self.parts.swim.me().addr();
        if state.sender().is_ok_and(|peer| peer.addr() == own_addr) {
            self.callers.record_own_dial(from.ip());
        }

        if state.intent() == StateIntent::IdentityQuery {
            // The connection stays open for the real request.
            self.parts.link.expect_follow_up();
            let identity = SharedState::empty(self.parts.swim.me());
            return Some(Reply::State(identity.encode()));
        }

        let is_list_only = state.is_list_only();
        let Some(state) = self.decode_request_state(state, now).ok()? else {
            return Some(Reply::Declined);
        };
        let sender = state.sender;
        // Later packets to the sender use its encryption key. If it has connected from its advertised IP, the
        // anti-amplification limits for that address are lifted.
        self.parts.link.record_key(sender.addr(), origin);
        self.parts.link.validate_by_connection(from, sender.addr());

        // The merge may replace the sender's record. If the old one is from another run of the sender, `state_for`
        // sends it back, so that the sender can detect a restored state directory.
        let previous_record = self.parts.members.record(&sender.id).cloned();
        self.parts.merge_state(state, Dissemination::Gossiped, now);

        // The reply is sent even if the merge ignored the state. `MemberQuery` reads member lists that way.
        let mut own_state = self.parts.state_for(previous_record, now);
        if is_list_only {
            // A partial state makes the peer follow up with a sync.
            own_state.is_partial = true;
            return Some(Reply::State(own_state.list_for(sender.id).encode()));
        }

        // `limit_for` keeps only as many metadata records as the peer verifies per frame.
        Some(Reply::State(own_state.limit_for(sender.id).encode()))
    }

    /// Verifies a bootstrap message, hands it to the caller and acknowledges it.
    fn answer_bootstrap(&mut self, seal: SignatureWithKey, message: Vec<u8>) -> Option<Reply> {
        if message.len() > MAX_BOOTSTRAP_MESSAGE {
            self.parts.link.count_refused();
            return None;
        }
        let Ok(sender) = self.parts.local_key.verify_sender(seal, &message) else {
            self.parts.link.count_refused();
            return None;
        };

        self.parts
            .events
            .push_back(Event::Founding(sender, message));
        Some(Reply::Ack)
    }

    /// Decodes the state in a request. Returns `None` if it was meant for a previous holder of this node's address.
    fn decode_request_state(
        &mut self,
        state: EncodedState,
        now: Instant,
    ) -> Result<Option<SharedState>, FrameError> {
        // A sender that has checked whom it dials cannot have misaddressed its state. Releases up to 0.4.0 do not
        // check.
        let is_checked = state.intent() == StateIntent::Checked;
        let state = self.parts.decode_state(state)?;
        if is_checked {
            return Ok(Some(state));
        }

        let context = gossip_context!(self.parts, now);
        let is_misaddressed = self.parts.joining.is_misaddressed(&state, &context);
        if is_misaddressed {
            return Ok(None);
        }
        Ok(Some(state))
    }

    /// Processes a SWIM message received over TCP and returns the engine's responses for the same connection.
    fn answer_swim(&mut self, from: SocketAddr, message: &[u8], now: Instant) -> Reply {
        let Ok(packet) = SwimPacket::decode(message) else {
            self.parts.link.count_refused();
            return Reply::Swim(EmbeddedDatagrams::default());
        };

        self.record_probe(from, &packet);
        self.parts.link.begin_tcp_reply(packet.header.src.addr());
        self.process_packet(&packet, Transport::Stream, now);
        let datagrams = self.parts.link.end_tcp_reply();

        let embedded = datagrams.iter().map(|datagram| datagram.to_vec().into());
        Reply::Swim(EmbeddedDatagrams(embedded.collect()))
    }

    /// Handles the second step of an anti-entropy sync: merges the member entries that the peer has sent, and returns
    /// those that it asked for.
    ///
    /// If this node has the peer marked as failed, it merges nothing and returns its member list instead. A
    /// network partition has then just healed, and the peer needs the whole list to decide which side must rejoin.
    fn exchange_entries(
        &mut self,
        offered: SharedState,
        wanted: &[EntryHash],
        statuses: &[EntryHash],
        now: Instant,
    ) -> SharedState {
        let has_left =
            offered.has_leave_of(&offered.sender) || self.parts.members.has_left(&offered.sender);
        if self.parts.members.liveness(&offered.sender).is_down() && !has_left {
            return self.parts.shared_state().list_for(offered.sender.id);
        }

        // Look up the hashes first, because merging may change them.
        let requested_ids = anti_entropy::find_requested(wanted, &self.parts.members);
        let status_ids = anti_entropy::find_requested(statuses, &self.parts.members);
        let requested = self.parts.state_of(&requested_ids, &status_ids);

        self.parts
            .merge_state(offered, Dissemination::Gossiped, now);
        self.parts.dispatch(now);
        requested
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

    /// Handles the end of an outbound request. `reply` is the response frame or the connection's error, or `None` if
    /// the request was dropped from the queue without being dialled, which counts as a failure.
    ///
    /// Normally the response is processed, and the outcome is reported to the component that asked for the dial. There
    /// are four exceptions, each with an early return:
    ///
    /// - The link has queued a retry, or does not know the exchange.
    /// - The request was a keyring request, whose result goes to `keyring_rpc`.
    /// - The request was a challenge to a possible duplicate of this node, whose result goes to `handle_proof`.
    /// - The request was an identity query, and the real request has now been queued.
    fn end_dial(
        &mut self,
        exchange: ExchangeId,
        reply: Option<Result<&mut [u8], DialError>>,
        now: Instant,
    ) {
        let was_dialled = reply.is_some();
        let reply = reply.unwrap_or_else(|| Err(DialError::Failed(DIAL_DROPPED_ERROR.to_owned())));
        // If the link retries the request, this function is called again when the retry ends.
        let Some(ended) = self.parts.link.end(exchange, reply, now) else {
            return;
        };
        let FinishedDial { to, purpose, .. } = ended;

        // Whatever its purpose, a dial shows which cluster and protocol version are at the address. A request that was
        // never dialled must not count as a check of the protocol version, which bootstrap waits for.
        let mut out = Vec::new();
        let rng = self.parts.timers.rng();
        self.parts
            .joining
            .record_cluster(to, ended.is_other_cluster, rng, &mut out);
        if was_dialled {
            self.parts.joining.record_protocol(to, ended.mismatch, now);
            let is_rejected = matches!(ended.failure, Some(DialError::Refused | DialError::Closed));
            self.parts.joining.record_rejection(to, is_rejected);
        }

        // `process_response` rejects the replies to keyring requests and challenges. Each of the two has its own
        // decoder, which also handles a failed connection.
        if let DialPurpose::Keys(request_id, member_id) = purpose {
            let response = keyring_rpc::decode_response(member_id, to, ended.response);
            let keyring = self.parts.link.keyring();
            let me = self.parts.swim.me();
            self.parts
                .keyring_rpc
                .end(request_id, response, keyring, &me, &mut out);
            self.run_actions(out, now);
            return;
        }
        if purpose == DialPurpose::DuplicateCheck {
            // `out` is dropped here. It can hold only the early dials of other seeds from `record_cluster`.
            let response = ended.response.ok();
            self.parts.handle_proof(to, response.as_ref(), now);
            return;
        }

        let dial = QueuedDial {
            exchange,
            to,
            purpose,
        };
        let outcome = match self.process_response(dial, ended.recipient, ended.response, now) {
            // The peer has only identified itself. The outcome is reported when the real request ends.
            Ok(IdentityOutcome::Continues) => {
                self.run_actions(out, now);
                return;
            }
            Ok(IdentityOutcome::Finished) => Ok(()),
            Err(error) => {
                tracing::debug!(%to, %error, ?purpose, "no contact");
                Err(error)
            }
        };

        // Report the outcome to the component that asked for the dial.
        match purpose {
            DialPurpose::JoinRound => {
                let result = if outcome.is_ok() {
                    JoinDialResult::Reached
                } else {
                    JoinDialResult::Failed
                };
                self.parts.joining.record_dial_result(result);
            }
            DialPurpose::OperatorJoin(join_id) => {
                self.parts
                    .joining
                    .end_operator_dial(join_id, to, outcome, &mut out);
            }
            DialPurpose::Ping(_) | DialPurpose::Check(_) => {
                let context = gossip_context!(self.parts, now);
                let failure = ended.failure.as_ref();
                self.parts
                    .detector
                    .end_tcp_probe(purpose, failure, &context, &mut out);
            }
            DialPurpose::SyncEntries | DialPurpose::SyncDigest => {
                if outcome.is_err() {
                    self.parts
                        .anti_entropy
                        .comparison()
                        .handle_failed_sync(to, now);
                }
            }
            // A peer that refuses or declines is stopping too, so waiting would only delay a shutdown of all.
            DialPurpose::Handover => {
                let is_silent = matches!(ended.failure, Some(DialError::Unreached(_)));
                if was_dialled && !is_silent && self.parts.phase.is_leaving() {
                    self.parts.phase = GossipPhase::HANDED_OVER;
                }
            }
            // Gossip does not track the outcome of the first two, and the last two have been handled above.
            DialPurpose::Exchange
            | DialPurpose::Bootstrap
            | DialPurpose::DuplicateCheck
            | DialPurpose::Keys(..) => {}
        }

        self.run_actions(out, now);
        self.parts.finish_input(now);
    }

    /// Processes the response to a dial. The exchange continues only if the response was to an identity query, and the
    /// request that was held back is now queued.
    fn process_response(
        &mut self,
        dial: QueuedDial,
        recipient: Recipient,
        response: Result<OpenedPacket<'_>, String>,
        now: Instant,
    ) -> Result<IdentityOutcome, String> {
        let response = response?;
        if self.parts.phase != GossipPhase::Running {
            return Err("this agent is leaving".to_owned());
        }

        let expected = match recipient {
            Recipient::Anyone => None,
            Recipient::Identified(id) => Some(id),
            // The request was an identity query. If the node is accepted, the `held` request is queued.
            Recipient::Unidentified(held) => {
                return self.parts.handle_identity(dial, *held, &response, now);
            }
        };
        self.process_reply(&dial, expected, &response, now)?;
        Ok(IdentityOutcome::Finished)
    }

    /// Processes the response to a request that was sent to `to`. Fails with a message if the response is malformed,
    /// declines the request, or comes from a node with which member lists may not be exchanged.
    ///
    /// `expected` is the node that named itself at `to` before the request was sent, if any. If there is one, a state
    /// from any other node is merged only if that node is known or has been introduced (see `join::introduction`).
    fn process_reply(
        &mut self,
        dial: &QueuedDial,
        expected: Option<NodeId>,
        opened: &OpenedPacket<'_>,
        now: Instant,
    ) -> Result<(), String> {
        let QueuedDial { to, purpose, .. } = *dial;
        if opened.kind != Kind::Reply {
            return Err(WireError::Foreign.to_string());
        }
        let reply: Reply = cbor::read(&opened.payload).map_err(|error| error.to_string())?;

        match reply {
            Reply::Ack => Ok(()),
            Reply::Same => {
                self.parts.anti_entropy.record_match(&self.parts.timing);
                Ok(())
            }
            Reply::Declined => Err(DECLINED_ERROR.to_owned()),
            // `end_dial` handles the requests that have these replies, so here they answer the wrong request.
            Reply::Keys(_) | Reply::Proof(_) => Err(WireError::Foreign.to_string()),
            Reply::Swim(EmbeddedDatagrams(datagrams)) => {
                if datagrams.is_empty() {
                    self.handle_ignored_probe(to, purpose, now);
                }
                for datagram in &datagrams {
                    self.process_embedded_datagram(datagram, now);
                }
                Ok(())
            }
            // The digests differ, so the sync goes on with an exchange of the differing entries. Releases up to 0.4.0
            // do not name the `sender`.
            Reply::Differ(their_hashes, sender, buckets, their_failed) => {
                if let Some(id) = sender {
                    self.require_introduction(to, id, now)?;
                }

                let their_hashes = tcp_messages::get_hashes(&their_hashes);
                let me = self.parts.swim.me().id;
                let buckets = Buckets::decode(buckets);
                let members = &self.parts.members;
                let mut difference = SyncDifference::find(&their_hashes, buckets, members, me);
                if let Some(failed) = their_failed {
                    let failed = tcp_messages::get_hashes(&failed);
                    difference.add_missed_leaves(&failed, &their_hashes, buckets, members);
                }
                self.resolve_difference(dial, sender, difference, now);
                Ok(())
            }
            Reply::State(state) => {
                let state = self
                    .parts
                    .decode_state(state)
                    .map_err(|error| error.to_string())?;

                let is_unexpected = expected.is_some_and(|id| id != state.sender.id);
                if is_unexpected {
                    self.require_introduction(to, state.sender.id, now)?;
                }
                // The reply in a sync has only the requested entries.
                if purpose != DialPurpose::SyncEntries {
                    let me = self.parts.swim.me();
                    self.parts
                        .local_key
                        .clock_refusals
                        .check_reply(&me, &state, now);
                }
                self.process_state_reply(to, state, now)
            }
        }
    }

    /// Fails unless member lists may be exchanged with the node `id`, which has answered at `addr`.
    fn require_introduction(
        &mut self,
        addr: SocketAddr,
        id: NodeId,
        now: Instant,
    ) -> Result<(), String> {
        let context = gossip_context!(self.parts, now);
        let is_accepted = self.parts.joining.accept(addr, id, &context);
        if is_accepted {
            Ok(())
        } else {
            Err(UNKNOWN_NODE_ERROR.to_owned())
        }
    }

    /// Handles an empty response to a TCP probe. An agent is running at `to`, but it probably lacks this node's signed
    /// record. Until it has that record, it ignores this node's probes and suspicions, and cannot refute them.
    fn handle_ignored_probe(&mut self, to: SocketAddr, purpose: DialPurpose, now: Instant) {
        let is_isolated = gossip_context!(self.parts, now).isolated_for().is_some();
        if is_isolated {
            // This node hears from nobody, so its peers have probably restarted and no longer know it. A state exchange
            // introduces it again.
            self.exchange_after_rejection(to, now);
            return;
        }

        // Otherwise it is enough to send this node's signed record to the probed member.
        let me = self.parts.swim.me();
        if let DialPurpose::Ping(peer) | DialPurpose::Check(peer) = purpose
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
        let Some(message) = restore(&opened.payload, &self.parts.swim.me()) else {
            self.parts.link.count_refused();
            return;
        };

        match SwimPacket::open(&message) {
            Ok(Some(packet)) => self.process_packet(&packet, Transport::Stream, now),
            // The message is for another identity.
            Ok(None) => {}
            Err(_) => self.parts.link.count_refused(),
        }
    }

    /// Merges the membership state that the node at `to` sent in response to a request. If that node has more entries
    /// to send, requests them.
    ///
    /// Fails if the state comes from this node itself, or from another process that claims this node's id.
    fn process_state_reply(
        &mut self,
        to: SocketAddr,
        state: SharedState,
        now: Instant,
    ) -> Result<(), String> {
        let sender_id = state.sender.id;
        let addr = state.sender.addr();
        let is_partial = state.is_partial;

        // A joining node does not gossip the members that it learns, because they already know each other.
        let is_joining = self.parts.swim.is_alone();
        let dissemination = if is_joining {
            Dissemination::LocalOnly
        } else {
            Dissemination::Gossiped
        };

        let digest_before = self.parts.members.digest();
        let sender_kind = self.parts.merge_state(state, dissemination, now);
        self.parts.dispatch(now);

        match sender_kind {
            // Joining remembers that an agent has answered at `to`, and whether it advertises another address.
            StateSender::Peer => self.parts.joining.mark_answered(to, addr),
            StateSender::Myself => {
                self.parts.joining.mark_own(to);
                return Err(OWN_ADDRESS_ERROR.to_owned());
            }
            StateSender::Duplicate => {
                return Err(format!(
                    "the agent at {addr} has this node's id: challenging it to prove that it \
                     holds this node's key"
                ));
            }
        }

        // Continue a sync that takes several exchanges, unless this reply changed nothing. If it does not continue but
        // the state was incomplete, a new comparison of digests finds the entries that were left out.
        let has_changed = self.parts.members.digest() != digest_before;
        // A selective node goes through all batches, because live members may follow the departed ones that it refuses.
        let is_selective = self.parts.members.is_selective();
        let mut next_step = self
            .parts
            .anti_entropy
            .next_step(to, has_changed || is_selective);
        if next_step.is_none() && is_partial {
            next_step = Some(SyncStep::CompareAgain);
        }
        match next_step {
            Some(SyncStep::Fetch(wanted)) => {
                let difference = SyncDifference::wanting(wanted);
                self.send_entries((to, Some(sender_id)), &difference, now);
                self.sync_soon_after(&difference, now);
            }
            Some(SyncStep::CompareAgain) if is_selective && !has_changed => {}
            // Use the advertised address, because a new connection to `to` might reach another node.
            Some(SyncStep::CompareAgain) => self.run_actions([Action::sync(addr)], now),
            None => {}
        }

        // An early sync fetches what this state lacked, and delivers a change that this node has made since its request.
        if is_joining || (is_selective && has_changed) {
            self.run_actions([Action::SyncSoon], now);
        }
        Ok(())
    }

    /// Starts the second step of a sync, on the connection of the first if the `recipient` has named itself.
    fn resolve_difference(
        &mut self,
        dial: &QueuedDial,
        recipient: Option<NodeId>,
        mut difference: SyncDifference,
        now: Instant,
    ) {
        // One request asks for one batch of the missing entries. `first_batch` saves the rest for later requests.
        difference.wanted = self
            .parts
            .anti_entropy
            .first_batch(dial.to, difference.wanted);

        if let Some(id) = recipient {
            let next = QueuedDial {
                purpose: DialPurpose::SyncEntries,
                ..*dial
            };
            let content = DialContent::encode(&self.entries_request(&difference));
            self.parts
                .link
                .continue_request(next, content, Recipient::Identified(id));
        } else {
            self.send_entries((dial.to, None), &difference, now);
        }
        self.sync_soon_after(&difference, now);
    }

    /// Sends a peer the entries that it lacks, and requests those that this node lacks.
    ///
    /// `recipient` is the node that has just named itself at `to`. If it is `None`, an identity query may have to come
    /// first.
    fn send_entries(
        &mut self,
        (to, recipient): (SocketAddr, Option<NodeId>),
        difference: &SyncDifference,
        now: Instant,
    ) {
        let dial = Action::Dial {
            to,
            request: OutboundRequest::Entries(self.entries_request(difference), recipient),
            purpose: DialPurpose::SyncEntries,
        };
        self.run_actions([dial], now);
    }

    fn entries_request(&self, difference: &SyncDifference) -> Request {
        let offered = self
            .parts
            .state_of(&difference.lacking, &difference.lacking_statuses);

        // Earlier releases read only the first list, and send every entry with its record.
        let statuses = &difference.wanted_statuses;
        let wanted = tcp_messages::put_hashes(difference.wanted.iter().chain(statuses).copied());
        let statuses =
            (!statuses.is_empty()).then(|| tcp_messages::put_hashes(statuses.iter().copied()));

        // `checked` tells the peer that this node checks whom it dials, so the state is not declined as misaddressed.
        Request::SyncEntries(offered.encode().checked(), wanted, statuses)
    }

    /// Brings the next sync forward if `difference` suggests that more is missing.
    fn sync_soon_after(&mut self, difference: &SyncDifference, now: Instant) {
        // If each side lacks the same small number of entries, those are probably two versions of the same members'
        // entries, whose changes are still being spread. One more is a join that is being relayed. A large cluster nearly
        // always has some, so they do not bring the next sync forward.
        let relayed_joins = usize::from(self.parts.detector.is_delivery_reliable());
        let is_large = self.parts.swim.size() > MAX_UNRELAYED_SIZE;
        let are_changes_in_flight = is_large
            && difference.only_ours.abs_diff(difference.only_theirs) <= relayed_joins
            && difference.only_theirs <= MAX_RELAYED_PER_MERGE;

        // Nor do statuses, while they are being gossiped.
        let has_only_statuses = difference.lacking.is_empty() && difference.wanted.is_empty();
        let are_statuses_in_flight =
            is_large && has_only_statuses && self.parts.swim.backlog().updates > 0;

        // Nor does a difference that may lie in the departed members alone, unless the reply brings news.
        let members = &self.parts.members;
        let mut offered = difference.lacking.union(&difference.lacking_statuses);
        let may_last = members.is_selective() && !offered.any(|id| members.is_active(id));

        if !are_changes_in_flight && !are_statuses_in_flight && !may_last {
            self.run_actions([Action::SyncSoon], now);
        }
    }

    /// Runs all due timers. The caller must deliver all pending socket input first.
    pub fn handle_timeout(&mut self, now: Instant) {
        let stall_threshold = self.parts.timing.stall();
        match self.parts.timers.check_lateness(stall_threshold, now) {
            Lateness::OnTime => {}
            // A late timer worsens the local health score, which lengthens this node's probe timeouts.
            Lateness::Slow => self.parts.detector.record_slow(),
            Lateness::Paused(late) => {
                self.parts.detector.record_slow();
                tracing::warn!(
                    late_s = late.as_secs_f64(),
                    "this process was paused; failure detection is postponed"
                );
                // Refutations may have been missed during the pause, so every suspicion timeout starts again.
                self.parts.detector.record_pause(now);
            }
        }

        self.parts
            .timers
            .track_starvation(self.parts.swim.size(), now);
        if self.parts.timers.cpu_state(now).is_late() {
            self.parts.detector.record_slow();
        }

        while let Some(event) = self.parts.timers.pop_due(now) {
            self.run_timer(event, now);
            self.parts.dispatch(now);
        }

        if self.parts.phase == GossipPhase::Running {
            let mut out = Vec::new();
            let context = gossip_context!(self.parts, now);
            let required = self.parts.partition.required();
            self.parts
                .detector
                .advance_pause_check(required, &context, &mut out);
            self.run_actions(out, now);
        }
        self.parts.finish_input(now);
    }

    /// Handles one due timer, and queues the resulting actions. Most timers are ignored once gossiping has stopped.
    fn run_timer(&mut self, event: TimerEvent, now: Instant) {
        let runs_in_every_phase = matches!(
            event,
            TimerEvent::Swim(_)
                | TimerEvent::LeaveRound(_)
                | TimerEvent::DuplicateCheck
                | TimerEvent::FailDroppedDials
        );
        if !runs_in_every_phase && self.parts.phase != GossipPhase::Running {
            return;
        }

        let mut out = Vec::new();
        let parts = &mut *self.parts;
        let context = gossip_context!(parts, now);
        let rng = parts.timers.rng();

        match event {
            TimerEvent::Swim(timer) => self.run_swim_timer(timer, &mut out, now),
            TimerEvent::LeaveRound(round) => {
                let has_handed_over = parts.phase == GossipPhase::HANDED_OVER;
                leave::run_round(round, has_handed_over, &context, rng, &mut out);
            }
            TimerEvent::DuplicateCheck => self.check_duplicate(now),
            TimerEvent::FailDroppedDials => {
                while let Some(exchange) = self.parts.link.dials().poll_dropped() {
                    let no_reply = None;
                    self.end_dial(exchange, no_reply, now);
                }
            }
            // A sweep probes many members in quick succession while a mass failure is likely.
            TimerEvent::Sweep => parts.detector.advance_sweep(&context, rng, &mut out),
            // Waiting metadata records go to a few chosen members instead of being gossiped.
            TimerEvent::Relay => parts
                .anti_entropy
                .relay()
                .run_round(&context, rng, &mut out),
            TimerEvent::RelayFirstRecord(id) => {
                if is_learning_cluster(&id, &context) {
                    let is_new_member = true;
                    parts
                        .anti_entropy
                        .relay()
                        .push(id, is_new_member, &context, &mut out);
                }
            }
            TimerEvent::Announce => parts.announce_waiting_change(now),
            // The timer frees its place among the scheduled rounds. Once there are other members, the rounds stop.
            TimerEvent::JoinRound => {
                parts.joining.on_round_timer();
                if parts.swim.is_alone() {
                    parts.joining.begin_round(&context, rng, &mut out);
                }
            }
            TimerEvent::ReviewSuspicion(id) => parts.detector.review(id, &context, rng, &mut out),
            // Another node has declared the member failed. That is accepted if the member is still suspect, unless this
            // node is checking the claim with a suspicion of its own.
            TimerEvent::ApplyDeclaration {
                accused,
                incarnation,
            } => {
                parts
                    .detector
                    .apply_declaration(&accused, incarnation, &context, &mut out);
            }
            TimerEvent::ConfirmTimeout(id) => {
                parts
                    .detector
                    .end_confirm_probe(&id, Evidence::Silent, &context, &mut out);
            }
            TimerEvent::ExtraProbe { target, number } => {
                parts
                    .detector
                    .advance_extra_probe((target, number), &context, rng, &mut out);
            }
            TimerEvent::Nack {
                asker,
                target,
                number,
            } => parts.detector.send_nack(asker, target, number, &mut out),
            TimerEvent::CheckAddress(id) => parts.detector.check_address(&id, &context, &mut out),
            TimerEvent::RefreshDegraded(id) => {
                let is_degraded = parts.detector.is_degraded(id, now);
                parts.members.set_degraded(id, is_degraded);
            }
            TimerEvent::NextJoinBatch => parts.joining.dial_next_batch(&context, &mut out),
            // `heal` dials failed members, and seeds that are not members, in case a partition has ended.
            TimerEvent::Heal => {
                let delay = TimerDelay::WideJitter(parts.timing.heal_period);
                parts.timers.schedule_after(now, delay, TimerEvent::Heal);
                parts.joining.heal(&context, parts.timers.rng(), &mut out);
                parts
                    .detector
                    .ping_stale_suspects(&context, parts.timers.rng(), &mut out);
                out.push(Action::Reap);
            }
            // The timer is obsolete if the sync schedule has been restarted since it was set.
            TimerEvent::Sync(schedule_id) => {
                if parts.anti_entropy.is_current(schedule_id) {
                    self.start_sync(now);
                }
            }
            TimerEvent::FetchRecords => {
                let chosen = parts
                    .anti_entropy
                    .choose_fetch_peer(&context, rng, &mut out);
                // Fetch the missing records by a sync, unless one is already running. A retry is scheduled either way.
                if let Some(to) = chosen
                    && parts.link.syncs() == 0
                {
                    out.insert(0, Action::sync(to));
                }
            }
            TimerEvent::Exchange(to) => {
                out.extend(parts.partition.exchange(to, HealingCause::Report, &context))
            }
        }

        self.parts.actions.push_front(out);
    }

    /// Challenges the known duplicate of this node again, and schedules the next check.
    fn check_duplicate(&mut self, now: Instant) {
        if self.parts.phase.is_leaving() {
            return;
        }
        let Some(duplicate_addr) = self.parts.local_key.duplicates.addr() else {
            return;
        };

        let delay = TimerDelay::Exactly(self.parts.timing.probe_period);
        self.parts
            .timers
            .schedule_after(now, delay, TimerEvent::DuplicateCheck);
        self.parts.challenge(duplicate_addr);
    }

    /// Handles a timer of the SWIM engine. If it is a probe timer, the failure detector first retries or ends its
    /// current probe. The timer is then passed on to the engine.
    fn run_swim_timer(&mut self, timer: SwimTimer, out: &mut Vec<Action>, now: Instant) {
        let parts = &mut *self.parts;
        let context = gossip_context!(parts, now);
        let rng = parts.timers.rng();

        match parts.swim.stage(&timer) {
            // The time to wait for a direct ack is over. An unanswered probe is retried over TCP and through other
            // members.
            Some(ProbeStage::Indirect) => parts.detector.retry_probe(&context, rng, out),
            // The probe period is over. `end_probe` normally suspects a target that did not answer. If the target's own
            // messages still arrive, it returns the target instead, which may make it degraded.
            Some(ProbeStage::Next) => {
                let one_way_target = parts.detector.end_probe(&context, out);
                parts.detector.start_remote_probe(&context, rng, out);

                // The engine's next ping goes to the member that the probe schedule names, instead of its own random
                // choice.
                let next_target = probe_target(&context);
                parts.swim.set_probe_target(next_target);

                if let Some(id) = one_way_target {
                    let is_degraded = parts.detector.is_degraded(id, now);
                    parts.members.set_degraded(id, is_degraded);
                    out.push(Action::ScheduleAt(now, TimerEvent::CheckAddress(id)));
                }
            }
            // This is the gossip timer or an outdated probe timer.
            None => {}
        }

        out.push(Action::RunTimer(timer));
    }

    /// Reconciles the member table with the SWIM engine, schedules the next anti-entropy sync, and starts one with a
    /// random member if that is needed.
    fn start_sync(&mut self, now: Instant) {
        let parts = &mut *self.parts;

        let own_status = parts.own_status();
        let refreshed = parts.members.audit(&parts.swim, own_status, now);
        parts.propagate_changes(&refreshed, now);

        let is_skipped = parts.anti_entropy.try_skip(&gossip_context!(parts, now));
        let next_sync = parts.anti_entropy.next(&parts.timing);
        parts.schedule_sync(next_sync, now);

        let context = gossip_context!(parts, now);
        if !is_skipped && let Some(to) = context.random_peer(parts.timers.rng()) {
            parts.actions.push_front([Action::sync(to)]);
        }
    }

    /// Leaves the cluster gracefully: sends a leave message directly to members, hands it to a few together with the last
    /// record, and gossips it for a few rounds.
    /// `Event::Left` signals completion. From this call on, incoming messages no longer change the state.
    pub fn leave(&mut self, now: Instant) {
        // A node that is already leaving, or has stopped as a duplicate, reports completion at once.
        if self.parts.phase != GossipPhase::Running {
            self.parts.events.push_back(Event::Left);
            return;
        }

        // A delayed metadata change is gossiped now, because its timer is ignored while leaving.
        self.parts.announce_waiting_change(now);
        self.parts.phase = GossipPhase::Leaving {
            has_handed_over: false,
        };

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
        leave::hand_over(&context, self.parts.timers.rng(), &mut out);
        out.extend([Action::Leave, leave::schedule_next_round(0, &context)]);
        self.run_actions(out, now);
        self.parts.finish_input(now);
    }
}
