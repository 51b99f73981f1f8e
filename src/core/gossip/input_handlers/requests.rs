//! Answers the TCP requests of other agents.

use std::{net::SocketAddr, time::Instant};

use bytes::Bytes;

use crate::{
    gossip::{
        Gossip,
        component_dispatch::GossipPhase,
        detector::Transport,
        encoding::{
            packet::SwimPacket,
            tcp_messages::{
                self, EmbeddedDatagrams, EncodedState, EntryHash, Reply, Request, SharedState,
            },
        },
        inter_component_action::Dissemination,
        net::{packet_io::is_same_host, tcp_results::InboundRequest},
        output::Event,
        read_only_context::gossip_context,
        sync::anti_entropy,
    },
    protocol_checks::PeerProtocolMismatch,
    signing::SignatureWithKey,
    wire::{MAX_DATAGRAM, PacketOrigin},
};

/// Maximum size of a bootstrap protocol message in bytes. The largest messages consist mostly of recorded operator
/// commands, such as `forget`: up to 1,024 commands of 250 bytes each.
const MAX_BOOTSTRAP_MESSAGE: usize = 1 << 20;

/// Why a request gets no ordinary reply.
enum Rejection {
    /// It is malformed or not allowed, and the connection is closed.
    Invalid,
    /// Its sender runs a release that this agent refuses. The reply asks it to upgrade.
    Outdated,
    /// Its sender belongs to another cluster.
    OtherCluster,
}

impl Gossip {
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
        };

        // A node that has stopped gossiping still answers challenges, so that its duplicate learns that it has stopped.
        let is_challenge = matches!(request, Some(Request::Challenge(_)));
        let is_fetch = matches!(request, Some(Request::SyncEntries(..)));
        let reply = if is_challenge || self.parts.phase == GossipPhase::Running {
            self.answer_request(from, request, origin, now)
        } else if self.parts.phase.is_leaving() && is_fetch {
            // The peer fetches the last record, which this node has announced.
            Ok(Reply::State(self.parts.last_state().encode()))
        } else {
            Ok(Reply::Declined)
        };
        self.parts.finish_input(now);

        match reply {
            Ok(reply) => Some(self.parts.link.seal_reply(&reply, origin)),
            Err(Rejection::Outdated) => Some(self.parts.link.seal_upgrade_required(origin)),
            Err(Rejection::OtherCluster) => {
                Some(self.parts.link.seal_reply(&Reply::OtherCluster, origin))
            }
            Err(Rejection::Invalid) => None,
        }
    }

    /// Handles a request, which is `None` if it was malformed.
    fn answer_request(
        &mut self,
        from: SocketAddr,
        request: Option<Request>,
        origin: Option<PacketOrigin>,
        now: Instant,
    ) -> Result<Reply, Rejection> {
        let Some(request) = request else {
            self.parts.link.count_refused();
            return Err(Rejection::Invalid);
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
                Ok(reply)
            }
            Request::SyncEntries(state, wanted, statuses) => {
                let statuses = statuses.map(Vec::from).unwrap_or_default();
                self.answer_sync_entries(from, state, &wanted, &statuses, origin, now)
            }
            Request::Exchange(state) => self.answer_exchange(from, state, origin, now),
            // A validly signed message is passed on as an event and acknowledged. Any other gets no reply.
            Request::Bootstrap(seal, message) => self.answer_bootstrap(seal, message.into()),
            Request::Keys(request) => {
                // Without encryption the caller is not authenticated, so keyring requests are rejected.
                let keyring = self.parts.link.keyring().ok_or(Rejection::Invalid)?;

                let mut out = Vec::new();
                // A requested change is only emitted as an event, so the reply shows the keyring before the change.
                let reply = self.parts.keyring_rpc.answer(&request, keyring, &mut out);
                self.run_actions(out, now);
                reply.map(Reply::Keys).ok_or(Rejection::Invalid)
            }
            Request::Swim(message) => {
                if message.len() > MAX_DATAGRAM {
                    self.parts.link.count_refused();
                    return Err(Rejection::Invalid);
                }
                Ok(self.answer_swim(from, &message, now))
            }
            // Only a requester that holds this node's own key gets a proof.
            Request::Challenge(challenge) => self
                .parts
                .answer_challenge(&challenge)
                .map(Reply::Proof)
                .ok_or(Rejection::Invalid),
        }
    }

    /// Answers a request that offers member entries and asks for those with the encoded hashes `wanted`. The peer
    /// has the records of those that are also in `statuses`.
    fn answer_sync_entries(
        &mut self,
        from: SocketAddr,
        state: EncodedState,
        wanted: &[u8],
        statuses: &[u8],
        origin: Option<PacketOrigin>,
        now: Instant,
    ) -> Result<Reply, Rejection> {
        let offered = self.decode_request_state(from, state, origin, now)?;
        // A connection from the sender's advertised IP lifts the anti-amplification limits for that address.
        self.parts
            .link
            .validate_by_connection(from, offered.sender.addr());

        let wanted = tcp_messages::get_hashes(wanted);
        let statuses = tcp_messages::get_hashes(statuses);
        let entries = self.exchange_entries(offered, &wanted, &statuses, now);
        Ok(Reply::State(entries.encode()))
    }

    /// Answers a push/pull exchange: merges the peer's state and returns this node's. An identity query gets only this
    /// node's identity.
    fn answer_exchange(
        &mut self,
        from: SocketAddr,
        state: EncodedState,
        origin: Option<PacketOrigin>,
        now: Instant,
    ) -> Result<Reply, Rejection> {
        let own_addr = self.parts.swim.me().addr();
        if state.sender().is_ok_and(|peer| peer.addr() == own_addr) {
            self.callers.record_own_dial(from.ip());
        }

        if state.is_identity_query() {
            // The connection stays open for the real request.
            self.parts.link.expect_follow_up();
            let identity = SharedState::empty(self.parts.swim.me());
            let lineage = self
                .parts
                .joining
                .lineage(&gossip_context!(self.parts, now));
            return Ok(Reply::State(identity.encode().with_lineage(&lineage)));
        }

        let is_list_only = state.is_list_only();
        let state = self.decode_request_state(from, state, origin, now)?;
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
            return Ok(Reply::State(own_state.list_for(sender.id).encode()));
        }

        // `limit_for` keeps only as many metadata records as the peer verifies per frame.
        Ok(Reply::State(own_state.limit_for(sender.id).encode()))
    }

    /// Verifies a bootstrap message, hands it to the caller and acknowledges it.
    fn answer_bootstrap(
        &mut self,
        seal: SignatureWithKey,
        message: Vec<u8>,
    ) -> Result<Reply, Rejection> {
        if message.len() > MAX_BOOTSTRAP_MESSAGE {
            self.parts.link.count_refused();
            return Err(Rejection::Invalid);
        }
        let Ok(sender) = self.parts.local_key.verify_sender(seal, &message) else {
            self.parts.link.count_refused();
            return Err(Rejection::Invalid);
        };

        if self.parts.members.runs_outdated_release(&sender) {
            self.parts.link.count_refused();
            return Err(Rejection::Outdated);
        }

        self.parts
            .events
            .push_back(Event::BootstrapMessage(sender, message));
        Ok(Reply::Ack)
    }

    /// Decodes the state in a request. An outdated sender is recorded, because an incompatible agent blocks bootstrap.
    fn decode_request_state(
        &mut self,
        from: SocketAddr,
        state: EncodedState,
        origin: Option<PacketOrigin>,
        now: Instant,
    ) -> Result<SharedState, Rejection> {
        let context = gossip_context!(self.parts, now);
        if let Ok(sender) = state.sender()
            && !self
                .parts
                .joining
                .is_related((sender.id, sender.addr()), state.lineage(), &context)
        {
            self.parts.link.count_refused();
            return Err(Rejection::OtherCluster);
        }

        let state = self
            .parts
            .decode_state(state)
            .map_err(|_| Rejection::Invalid)?;
        if !self
            .parts
            .members
            .is_outdated(&state.sender, &state.records)
        {
            return Ok(state);
        }

        // Without encryption anyone could claim the address, so its IP must match the connection's source.
        let addr = state.sender.addr();
        if origin.is_some() || is_same_host(from, addr) {
            self.parts
                .joining
                .record_protocol(addr, Some(PeerProtocolMismatch::Older), now);
        }
        self.parts.link.count_refused();
        Err(Rejection::Outdated)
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
}
