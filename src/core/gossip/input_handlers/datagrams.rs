//! Handles the datagrams of other agents, and the SWIM packets in them.

use std::{net::SocketAddr, time::Instant};

use crate::{
    gossip::{
        Gossip,
        component_dispatch::GossipPhase,
        detector::Transport,
        encoding::packet::{self, FilteredMessage, SwimPacket},
        identity::peer::Peer,
        inter_component_action::{Action, DialPurpose, Dissemination, SwimMessage},
        leave,
        members::MemberLiveness,
        net::packet_io::Datagram,
        read_only_context::gossip_context,
        swim::{
            codec::restore,
            member::{MemberState, SwimStatus},
            message::MessageType,
        },
        sync::{
            anti_entropy::spare_rumour_capacity, difference::SyncDifference,
            healing_pacer::HealingCause, probe_digest::ProbeDigest,
        },
    },
    wire::{Freshness, Kind},
};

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
    pub(super) fn record_probe(&mut self, from: SocketAddr, packet: &SwimPacket<'_>) {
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
    pub(super) fn process_packet(
        &mut self,
        packet: &SwimPacket<'_>,
        transport: Transport,
        now: Instant,
    ) {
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
        let context = gossip_context!(self.parts, now);
        if self.parts.members.is_outdated(&sender, &[])
            || self.parts.joining.is_of_other_cluster(sender.id, &context)
        {
            self.parts.link.count_refused();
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

        // If the sender cannot deliver the announced records, a later sync retries.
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

    pub(super) fn exchange_after_rejection(&mut self, to: SocketAddr, now: Instant) {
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
}
