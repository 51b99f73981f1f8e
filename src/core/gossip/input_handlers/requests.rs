//! Answers the TCP requests of other agents.

use std::{net::SocketAddr, time::Instant};

use bytes::Bytes;

use crate::gossip::{
    Gossip,
    component_dispatch::GossipPhase,
    detector::Transport,
    encoding::{
        cbor::FrameError,
        packet::SwimPacket,
        tcp_messages::{
            self, EmbeddedDatagrams, EncodedState, EntryHash, Reply, Request, SharedState,
            StateIntent,
        },
    },
    inter_component_action::Dissemination,
    net::tcp_results::InboundRequest,
    output::Event,
    read_only_context::gossip_context,
    sync::anti_entropy::{self},
};
use crate::{
    signing::SignatureWithKey,
    wire::{MAX_DATAGRAM, PacketOrigin},
};

/// Maximum size of a bootstrap protocol message in bytes. The largest messages consist mostly of recorded operator
/// commands, such as `forget`: up to 1,024 commands of 250 bytes each.
const MAX_BOOTSTRAP_MESSAGE: usize = 1 << 20;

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
}
