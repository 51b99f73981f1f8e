//! The network boundary: encodes and encrypts outgoing packets, decodes incoming ones, tracks outbound connections, and
//! reports senders whose packets cannot be decrypted.

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{
    anti_amplification::AddressValidator,
    dial_queue::{CONNECT_TIMEOUT, DialQueue, DialStats, QueuedDial},
    request_content::{DialContent, Recipient},
    request_retries::{AttemptOutcome, RequestRetries},
    tcp_results::{FinishedDial, InboundRequest},
};
use crate::{
    counters::Counters,
    gossip::{
        encoding::{cbor, protocol_version, tcp_messages::Reply},
        inter_component_action::DialPurpose,
        output::{Dial, DialError, ExchangeId, Transmit},
        swim::codec::shorten,
    },
    node::NodeId,
    protocol_checks::PeerProtocolMismatch,
    wire::{
        ForeignSender, Freshness, Keyring, Kind, MAX_DATAGRAM, OpenedPacket, PacketId,
        PacketOrigin, ReplayCheck, Wire, WireError,
    },
};

/// Minimum interval between log warnings about packets that cannot be decrypted.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Error message used when encryption is on and the peer closes the connection without responding.
const WRONG_KEY: &str = "wrong key, or no chronik-agent there: the peer closed the connection without an answer, which \
                         happens when two agents share no gossip key; compare the key ids in `chronik-agent info` on both";

/// The packet and connection state of the gossip layer.
#[derive(Debug)]
pub(crate) struct Link {
    wire: Wire,
    /// Outbound requests that are queued or in flight.
    exchanges: BTreeMap<ExchangeId, PendingExchange>,
    next_exchange: u64,
    /// True if the last request was answered with a challenge, an identity or hashes, after which the peer sends another.
    expects_follow_up: bool,
    /// Datagrams to send.
    transmits: VecDeque<Transmit>,
    /// The dial queue, which limits concurrent outbound connections.
    dials: DialQueue,
    /// Datagrams collected while answering a SWIM message received over TCP, to be returned on the same connection.
    tcp_reply: Option<TcpReplyBuffer>,
    /// Address validation state. Without encryption, traffic to an address is limited until it is validated.
    validator: AddressValidator,
    /// The most recent sender that shares no encryption key with this node.
    foreign_sender: Option<ForeignSender>,
    /// Time of the last log warning about a packet that could not be decrypted.
    last_warning: Option<Instant>,
    counters: Counters,
}

/// An outbound request that is queued or in flight.
#[derive(Debug)]
struct PendingExchange {
    to: SocketAddr,
    purpose: DialPurpose,
    /// Packet id of the request. With encryption, the response is bound to it.
    packet_id: Option<PacketId>,
    /// The retries to make if this attempt gets no response.
    retries: Option<RequestRetries>,
    /// The request to send. It is held here while the dial is queued, and taken when the connection opens.
    content: Option<DialContent>,
    recipient: Recipient,
}

/// Datagrams for one peer, collected for a TCP response.
#[derive(Debug)]
struct TcpReplyBuffer {
    to: SocketAddr,
    datagrams: Vec<Bytes>,
}

/// A datagram that has been decoded and, with encryption, authenticated.
#[derive(Debug)]
pub(crate) struct Datagram<'a> {
    pub(crate) opened: OpenedPacket<'a>,
    pub(crate) freshness: Freshness,
}

impl Link {
    /// Creates the link. `secret` must be random; address validation cookies are derived from it.
    pub(crate) fn new(wire: Wire, secret: u64) -> Self {
        let validator = AddressValidator::new(secret, wire.plain_overhead());
        Self {
            wire,
            validator,
            exchanges: BTreeMap::new(),
            next_exchange: 0,
            expects_follow_up: false,
            transmits: VecDeque::new(),
            dials: DialQueue::default(),
            tcp_reply: None,
            foreign_sender: None,
            last_warning: None,
            counters: Counters::default(),
        }
    }

    /// Decodes and decrypts a datagram. Returns `None` if it is invalid or a replay.
    pub(crate) fn open_datagram<'a>(
        &mut self,
        from: SocketAddr,
        datagram: &'a [u8],
        now: Instant,
    ) -> Option<Datagram<'a>> {
        self.counters.datagrams_in += 1;
        self.counters.bytes_in += datagram.len() as u64;

        let opened = if datagram.len() > MAX_DATAGRAM {
            Err(WireError::Foreign)
        } else {
            self.wire.open(datagram)
        };
        let opened = match opened {
            Ok(opened) => opened,
            Err(error) => {
                self.refuse(from, &error, now);
                return None;
            }
        };

        // A datagram from a process without a replay window passes as `UnknownSender`, and the caller decides on it.
        let freshness = self.wire.check_and_mark(opened.origin);
        if freshness == Freshness::Replayed {
            self.reject_replay(from);
            return None;
        }
        Some(Datagram { opened, freshness })
    }

    /// Counts a datagram that was rejected as a possible replay.
    pub(crate) fn reject_replay(&mut self, from: SocketAddr) {
        self.counters.replayed += 1;
        tracing::debug!(%from, "datagram refused: it may be a replay");
    }

    /// Starts replay protection for the sender of a packet, by tracking which of its packet numbers have been seen.
    pub(crate) fn admit(&mut self, origin: Option<PacketOrigin>) {
        self.wire.admit(origin);
    }

    /// Records which encryption key a peer uses.
    pub(crate) fn record_key(&mut self, from: SocketAddr, origin: Option<PacketOrigin>) {
        self.wire.record_key(from, origin);
    }

    /// Decrypts and decodes a request received over TCP. Some frames are dealt with here, with or without a response,
    /// instead of being returned to the caller: one that is unreadable or is no request, a query for the cluster name,
    /// a request that may be a replay, and a request of an unknown kind.
    pub(crate) fn open_request(
        &mut self,
        from: SocketAddr,
        frame: &mut [u8],
        now: Instant,
    ) -> InboundRequest {
        self.counters.exchanges_in += 1;
        self.expects_follow_up = false;

        let opened = match self.wire.open_in_place(frame, None) {
            Ok(opened) => opened,
            Err(error) => {
                self.refuse(from, &error, now);
                return self.answer_unreadable(&error);
            }
        };

        // With encryption, a refusal is how a peer asks for the cluster name.
        if opened.kind == Kind::Refusal
            && let Some(query) = opened.origin
        {
            return InboundRequest::Answered(Some(self.wire.seal_name(query)));
        }
        // Any other kind of packet is not valid at the start of an exchange, and gets no response.
        if opened.kind != Kind::Request {
            self.count_refused();
            return InboundRequest::Answered(None);
        }

        // A request that may be a replay is answered with a challenge, whose packet id the peer quotes when it repeats
        // the request.
        let ReplayCheck::Fresh(payload) = self.wire.admit_request(&opened) else {
            self.counters.challenged += 1;
            self.expects_follow_up = true;
            let challenge = self.wire.seal_reply(Kind::Challenge, &[], opened.origin);
            return InboundRequest::Answered(Some(challenge));
        };

        match minicbor::decode(payload) {
            Ok(request) => InboundRequest::Request(Some(request), opened.origin),
            Err(error) => {
                tracing::debug!(%error, "request refused");
                // An unknown kind of request is answered with the supported protocol versions. Any other malformed
                // request is left to the caller.
                if error.is_unknown_variant() {
                    self.count_refused();
                    return self.unsupported(opened.origin);
                }
                InboundRequest::Request(None, opened.origin)
            }
        }
    }

    /// Responds to a request whose envelope was rejected, if the peer has a later version or is in another cluster.
    fn answer_unreadable(&mut self, error: &WireError) -> InboundRequest {
        if self.is_later_envelope(error) {
            return self.unsupported(None);
        }
        if matches!(error, WireError::OtherCluster(_)) {
            let refusal = self.wire.seal_reply(Kind::Refusal, &[], None);
            return InboundRequest::Answered(Some(refusal));
        }
        InboundRequest::Answered(None)
    }

    /// Records that the current request is answered with this node's identity or hashes, so that another follows.
    pub(crate) fn expect_follow_up(&mut self) {
        self.expects_follow_up = true;
    }

    pub(crate) fn expects_follow_up(&self) -> bool {
        self.expects_follow_up
    }

    /// Returns true if `error` shows that the peer uses an unknown packet format version. Always false if encryption is
    /// on, because such a packet cannot be authenticated and may be forged.
    fn is_later_envelope(&self, error: &WireError) -> bool {
        matches!(error, WireError::Version(_)) && self.wire.keyring().is_none()
    }

    fn unsupported(&mut self, request: Option<PacketOrigin>) -> InboundRequest {
        InboundRequest::Answered(Some(self.wire.seal_reply(
            Kind::Reply,
            &protocol_version::unsupported(),
            request,
        )))
    }

    /// Encodes the reply that tells an outdated agent to upgrade.
    pub(crate) fn seal_upgrade_required(&mut self, origin: Option<PacketOrigin>) -> Bytes {
        self.wire
            .seal_reply(Kind::Reply, &protocol_version::upgrade_required(), origin)
    }

    /// Encodes a reply and, with encryption, encrypts it and binds it to the request identified by `origin`.
    pub(crate) fn seal_reply(&mut self, reply: &Reply, origin: Option<PacketOrigin>) -> Bytes {
        self.wire
            .seal_reply(Kind::Reply, &cbor::write(reply), origin)
    }

    /// Completes an outbound request with its response or error. Returns `None` if the request is unknown or is being
    /// retried.
    ///
    /// `reply` is the response frame or the connection's error. The request is queued again, under the same exchange
    /// id, in two cases, provided that `RequestRetries` has an attempt left:
    ///
    /// - The peer suspects a replay and has answered with a challenge. The same request is repeated.
    /// - The peer has closed the connection without an answer. The next attempt uses another key, probes for an older
    ///   protocol version, or asks for the peer's cluster name.
    pub(crate) fn end<'a>(
        &mut self,
        exchange: ExchangeId,
        reply: Result<&'a mut [u8], DialError>,
        now: Instant,
    ) -> Option<FinishedDial<'a>> {
        let PendingExchange {
            to,
            purpose,
            packet_id,
            retries,
            recipient,
            ..
        } = self.exchanges.remove(&exchange)?;
        self.dials.end(exchange);

        // After decoding, `reply` is `Err(_)` if the connection failed, `Ok(Err(_))` if a response arrived but its
        // envelope was rejected, and `Ok(Ok(_))` if the response is readable.
        let failure = reply.as_ref().err().cloned();
        let reply = reply.map(|frame| self.open_reply(to, packet_id, frame, now));

        let other_cluster = match &reply {
            Ok(Err(WireError::OtherCluster(name))) => Some(name.clone()),
            Ok(_) | Err(_) => None,
        };
        let is_newer = match &reply {
            Ok(Ok(opened)) => protocol_version::is_newer(opened),
            Ok(Err(error)) => self.is_later_envelope(error),
            Err(_) => false,
        };
        let mismatch = is_newer.then_some(PeerProtocolMismatch::Newer);

        // Reduce all kinds of failure to one message. An incompatible peer is a failure even if its response is
        // readable.
        let response = if let Some(mismatch) = mismatch {
            Err(mismatch.explain())
        } else {
            match reply {
                Ok(opened) => opened.map_err(|error| error.to_string()),
                Err(DialError::Closed) if self.wire.keyring().is_some() => {
                    Err(WRONG_KEY.to_owned())
                }
                Err(error) => Err(error.to_string()),
            }
        };

        // Retry instead of reporting the result, if another attempt could succeed.
        let is_challenge = response
            .as_ref()
            .is_ok_and(|opened| opened.kind == Kind::Challenge);
        let outcome = if is_challenge {
            AttemptOutcome::Challenged
        } else if failure == Some(DialError::Closed) {
            AttemptOutcome::Closed
        } else {
            AttemptOutcome::Final
        };
        if let Some(next) = retries.and_then(|retries| retries.next(outcome)) {
            let dial = QueuedDial {
                exchange,
                to,
                purpose,
            };
            self.continue_request(dial, DialContent::Retry(next), recipient);
            return None;
        }

        Some(FinishedDial {
            to,
            purpose,
            recipient,
            response,
            failure,
            other_cluster,
            mismatch,
        })
    }

    /// Decodes and decrypts the response to a TCP request. A valid response proves that an agent is running at `to`, so
    /// the anti-amplification limits are lifted for that address.
    fn open_reply<'a>(
        &mut self,
        to: SocketAddr,
        request: Option<PacketId>,
        frame: &'a mut [u8],
        now: Instant,
    ) -> Result<OpenedPacket<'a>, WireError> {
        let result = self.wire.open_reply(frame, request);
        match &result {
            Ok(opened) => {
                // With encryption, this saves the peer's key, and the packet id that the next request quotes as proof
                // of freshness.
                self.wire.record_response(to, opened.origin);
                self.validator.mark_validated(to);
            }
            Err(error) => self.refuse(to, error, now),
        }
        result
    }

    /// Decodes a SWIM datagram embedded in a response. It needs no replay check, because the response is known to be
    /// fresh.
    pub(crate) fn open_embedded<'a>(&self, datagram: &'a [u8]) -> Option<OpenedPacket<'a>> {
        self.wire
            .open(datagram)
            .ok()
            .filter(|opened| opened.kind == Kind::Swim)
    }

    /// Sends a SWIM message, applying amplification limits if the address has not been validated.
    pub(crate) fn send_swim(&mut self, to: SocketAddr, message: &[u8]) {
        // A TCP response goes to the host that opened the connection, and with encryption only members can send, so
        // neither needs limits. A datagram still goes through the validator if the echo of the recipient's cookie has
        // to be appended to it.
        if self.is_unlimited(to)
            && (self.is_replying_over_tcp(to) || !self.validator.has_pending_echo(to))
        {
            self.send(to, Kind::Swim, &shorten(message));
        } else if let Some(fitted) = self.validator.limit(to, message) {
            self.send(to, Kind::Swim, &shorten(&fitted));
        }
    }

    /// Returns true if messages to `to` are currently being collected for a TCP response.
    fn is_replying_over_tcp(&self, to: SocketAddr) -> bool {
        self.tcp_reply
            .as_ref()
            .is_some_and(|current| current.to == to)
    }

    /// Returns true if messages to `to` may be sent in full. Otherwise their size is limited, to prevent UDP
    /// amplification attacks.
    pub(crate) fn is_unlimited(&self, to: SocketAddr) -> bool {
        self.is_replying_over_tcp(to)
            || self.wire.keyring().is_some()
            || self.validator.is_validated(to)
    }

    pub(crate) fn is_validated(&self, addr: SocketAddr) -> bool {
        self.validator.is_validated(addr)
    }

    /// Marks a peer's advertised address `addr` as validated if the peer has connected over TCP from the same IP.
    pub(crate) fn validate_by_connection(&mut self, from: SocketAddr, addr: SocketAddr) {
        if is_same_host(from, addr) {
            self.validator.mark_validated(addr);
        }
    }

    /// Records which member has sent an admitted datagram.
    pub(crate) fn name_sender(&mut self, origin: Option<PacketOrigin>, member: NodeId) {
        self.wire.name_sender(origin, member);
    }

    /// Limits the replay windows of senders that are not members.
    pub(crate) fn prune_senders(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.wire.prune_senders(is_member);
    }

    /// Forgets an address that no member has any more.
    pub(crate) fn release(&mut self, addr: SocketAddr) {
        self.wire.release(addr);
        self.validator.release(addr);
    }

    /// Returns the number of entries about peers and their addresses.
    pub(crate) fn stored_entries(&self) -> usize {
        self.wire.stored_entries() + self.validator.stored_entries()
    }

    /// Returns the number of messages truncated or suppressed by amplification limits.
    pub(crate) fn withheld(&self) -> u64 {
        self.validator.withheld()
    }

    /// Returns statistics about outbound connections.
    pub(crate) fn dial_stats(&self) -> DialStats {
        self.dials.stats()
    }

    /// Sends a SWIM message without treating it as a reply, so that its size is not limited by the datagram being
    /// answered. Used for every datagram with a SWIM message that is built outside the engine.
    pub(crate) fn send_unsolicited(&mut self, to: SocketAddr, message: &[u8]) {
        let current = self.validator.pause();
        self.send_swim(to, message);
        self.validator.resume(current);
    }

    /// Returns the address validation state.
    pub(crate) fn validator(&mut self) -> &mut AddressValidator {
        &mut self.validator
    }

    /// Wraps a payload in a datagram and queues it, or adds it to the TCP response being built for `to`.
    pub(crate) fn send(&mut self, to: SocketAddr, kind: Kind, payload: &[u8]) {
        let payload = self.wire.seal(to, kind, payload);
        self.counters.datagrams_out += 1;
        self.counters.bytes_out += payload.len() as u64;
        match &mut self.tcp_reply {
            Some(current) if current.to == to => current.datagrams.push(payload),
            Some(_) | None => self.transmits.push_back(Transmit { to, payload }),
        }
    }

    /// Starts collecting datagrams for `to`, to be returned over the TCP connection that it opened.
    pub(crate) fn begin_tcp_reply(&mut self, to: SocketAddr) {
        self.tcp_reply = Some(TcpReplyBuffer {
            to,
            datagrams: Vec::new(),
        });
    }

    /// Stops collecting datagrams for a TCP response and returns them. Later ones are sent over UDP again.
    pub(crate) fn end_tcp_reply(&mut self) -> Vec<Bytes> {
        self.tcp_reply
            .take()
            .map(|current| current.datagrams)
            .unwrap_or_default()
    }

    /// Queues an outbound request.
    pub(crate) fn queue_request(
        &mut self,
        to: SocketAddr,
        purpose: DialPurpose,
        content: DialContent,
    ) {
        self.queue_request_for(to, purpose, content, Recipient::Anyone);
    }

    /// Queues an outbound request, whose `recipient` is returned with the response.
    pub(crate) fn queue_request_for(
        &mut self,
        to: SocketAddr,
        purpose: DialPurpose,
        content: DialContent,
        recipient: Recipient,
    ) {
        let dial = QueuedDial {
            exchange: ExchangeId(self.next_exchange),
            to,
            purpose,
        };
        self.next_exchange += 1;

        self.register_exchange(&dial, content, recipient);
        self.dials.push(dial);
    }

    /// Queues the next request of an exchange ahead of new ones. It keeps the exchange's id, by which the caller finds the
    /// connection that is still open.
    pub(crate) fn continue_request(
        &mut self,
        dial: QueuedDial,
        content: DialContent,
        recipient: Recipient,
    ) {
        self.register_exchange(&dial, content, recipient);
        self.dials.push_first(dial);
    }

    fn register_exchange(&mut self, dial: &QueuedDial, content: DialContent, recipient: Recipient) {
        let pending = PendingExchange {
            to: dial.to,
            purpose: dial.purpose,
            packet_id: None,
            retries: None,
            content: Some(content),
            recipient,
        };
        self.exchanges.insert(dial.exchange, pending);
    }

    /// Returns the nodes that may have this node's state from a join, although their reply has not arrived.
    pub(crate) fn unanswered_joins(&self) -> Vec<SocketAddr> {
        let has_sent_state = |exchange: &&PendingExchange| {
            matches!(
                exchange.purpose,
                DialPurpose::JoinRound | DialPurpose::OperatorJoin(_)
            ) && matches!(exchange.recipient, Recipient::Identified(_))
                && exchange.content.is_none()
        };
        let joins = self.exchanges.values().filter(has_sent_state);
        joins.map(|exchange| exchange.to).collect()
    }

    /// Returns true if a request of this exchange is queued or in flight.
    pub(crate) fn has_exchange(&self, exchange: ExchangeId) -> bool {
        self.exchanges.contains_key(&exchange)
    }

    /// Returns the next queued dial that may start, and its request.
    pub(crate) fn next_dial(&mut self) -> Option<(QueuedDial, DialContent)> {
        let waiting = self.dials.next()?;
        let content = self.exchanges.get_mut(&waiting.exchange)?.content.take()?;
        Some((waiting, content))
    }

    /// Builds the dial for a request's first attempt, and plans its retries.
    pub(crate) fn open_stream(&mut self, waiting: &QueuedDial, payload: Vec<u8>) -> Dial {
        let mut keys = self.wire.keys_for(waiting.to);
        let Some(likeliest_key) = keys.pop() else {
            // Encryption is off.
            let (frame, packet_id) = self.wire.seal_request(waiting.to, None, &payload);
            return self.build_dial(waiting, frame, packet_id, None);
        };

        // If the peer closes the connection without an answer, the remaining keys are tried in turn.
        let retries = RequestRetries::new(payload, likeliest_key, &keys, waiting.purpose);
        self.open_retry(waiting, retries)
    }

    /// Builds the dial for the current attempt of a retryable request.
    pub(crate) fn open_retry(&mut self, waiting: &QueuedDial, retries: RequestRetries) -> Dial {
        let (frame, stamp) = retries.seal(&mut self.wire, waiting.to);
        self.build_dial(waiting, frame, stamp, Some(retries))
    }

    /// Builds a dial, and stores what is needed to check its response and to retry it.
    fn build_dial(
        &mut self,
        waiting: &QueuedDial,
        frame: Bytes,
        stamp: Option<PacketId>,
        retries: Option<RequestRetries>,
    ) -> Dial {
        let QueuedDial { exchange, to, .. } = *waiting;
        self.counters.exchanges_out += 1;

        // The frame and the copy kept for retries both count towards the limit on bytes in flight.
        let kept = retries.as_ref().map_or(0, RequestRetries::kept_bytes);
        self.dials.set_frame_bytes(exchange, frame.len() + kept);
        if let Some(pending) = self.exchanges.get_mut(&exchange) {
            pending.packet_id = stamp;
            pending.retries = retries;
        }

        Dial {
            exchange,
            to,
            frame,
            stamp,
            connect_within: CONNECT_TIMEOUT,
        }
    }

    /// Returns the dial queue.
    pub(crate) fn dials(&mut self) -> &mut DialQueue {
        &mut self.dials
    }

    /// Returns true if a request to `to` with this purpose is queued or in flight.
    pub(crate) fn is_pending(&self, to: SocketAddr, purpose: DialPurpose) -> bool {
        self.exchanges
            .values()
            .any(|exchange| exchange.to == to && exchange.purpose == purpose)
    }

    /// Returns the number of anti-entropy syncs in progress.
    pub(crate) fn syncs(&self) -> usize {
        let is_sync = |exchange: &&PendingExchange| {
            matches!(
                exchange.purpose,
                DialPurpose::SyncDigest | DialPurpose::SyncEntries
            )
        };
        self.exchanges.values().filter(is_sync).count()
    }

    /// Counts a packet that had a valid header and cluster name but whose payload was rejected.
    pub(crate) fn count_refused(&mut self) {
        self.counters.refused += 1;
    }

    /// Counts a packet whose envelope was rejected. A key or version mismatch is also logged as a rate-limited warning.
    /// Nothing is sent to the sender.
    fn refuse(&mut self, from: SocketAddr, error: &WireError, now: Instant) {
        self.count_refused();

        let mut is_warning_due = false;
        match error {
            WireError::OtherCluster(_) => self.counters.foreign += 1,
            WireError::Encrypted
            | WireError::Plain
            | WireError::UnknownKey(_)
            | WireError::Forged(_)
            | WireError::Version(_) => {
                self.counters.undecryptable += 1;
                is_warning_due = self.record_foreign_sender(from, error, now);
            }
            WireError::Foreign | WireError::Damaged => {}
        }

        if is_warning_due {
            tracing::warn!(%from, %error, "packet refused (logged at most once a minute)");
        } else {
            tracing::debug!(%from, %error, "packet refused");
        }
    }

    /// Records a sender that shares no encryption key with this node. Returns true if a log warning is due.
    fn record_foreign_sender(&mut self, from: SocketAddr, why: &WireError, now: Instant) -> bool {
        self.foreign_sender = Some(ForeignSender {
            from,
            why: why.clone(),
            at: now,
        });

        let is_due = self
            .last_warning
            .is_none_or(|at| now.saturating_duration_since(at) >= WARNING_INTERVAL);
        if is_due {
            self.last_warning = Some(now);
        }
        is_due
    }

    /// Returns the most recent sender that shares no encryption key with this node.
    pub(crate) fn foreign_sender(&self) -> Option<&ForeignSender> {
        self.foreign_sender.as_ref()
    }

    /// Replaces the gossip encryption keys. Has no effect if this node was started without encryption.
    pub(crate) fn set_keyring(&mut self, keyring: Keyring) {
        self.wire.set_keyring(keyring);
    }

    /// Returns the gossip encryption keys, or `None` if encryption is off.
    pub(crate) fn keyring(&self) -> Option<&Keyring> {
        self.wire.keyring()
    }

    /// Returns the packet envelope codec, which holds the cluster name and the keys.
    pub(crate) fn wire(&self) -> &Wire {
        &self.wire
    }

    /// Returns the next datagram to send.
    pub(crate) fn poll_transmit(&mut self) -> Option<Transmit> {
        self.transmits.pop_front()
    }

    /// Returns the packet and connection counters, accumulated since startup.
    pub(crate) fn counters(&self) -> Counters {
        self.counters
    }
}

pub(in crate::gossip) fn is_same_host(one: SocketAddr, other: SocketAddr) -> bool {
    one.ip().to_canonical() == other.ip().to_canonical()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        gossip::{
            encoding::tcp_messages::Request,
            fixture::{peer, start},
        },
        wire::{Encryption, Key, Keyring},
    };

    /// Returns the next dial. Panics if its request needs state from other components.
    fn poll_dial(link: &mut Link) -> Option<Dial> {
        let (waiting, content) = link.next_dial()?;
        Some(match content {
            DialContent::Payload(payload) => link.open_stream(&waiting, payload),
            DialContent::Retry(retries) => link.open_retry(&waiting, retries),
            DialContent::State | DialContent::Digest => panic!("{waiting:?}"),
        })
    }

    fn link_with_keys(keys: Option<&[u8]>) -> Link {
        let line = |byte: &u8| Key::new(zeroize::Zeroizing::new([*byte; Key::LEN])).to_text();
        let encryption = keys.map(|keys| {
            let lines: Vec<String> = keys.iter().map(|byte| line(byte).to_string()).collect();
            Encryption {
                keyring: Keyring::parse(&lines.join("\n")).unwrap(),
                boot: [keys[0]; 16],
            }
        });
        Link::new(Wire::new("test".parse().unwrap(), encryption), 1)
    }

    #[test]
    fn datagrams_for_tcp_requester_return_over_its_connection() {
        let mut link = link_with_keys(None);
        let asker = peer(2).addr();
        let other = peer(3).addr();

        // While the reply is open, it captures the datagram for the asker, but no other.
        link.begin_tcp_reply(asker);
        link.send(asker, Kind::Goodbye, b"a");
        link.send(other, Kind::Goodbye, b"b");
        assert_eq!(link.end_tcp_reply().len(), 1);

        // Afterwards the asker is reached over UDP again.
        link.send(asker, Kind::Goodbye, b"c");
        let sent: Vec<_> = std::iter::from_fn(|| link.poll_transmit())
            .map(|transmit| transmit.to)
            .collect();
        assert_eq!(sent, [other, asker]);
        assert_eq!(link.counters().datagrams_out, 3);
    }

    #[test]
    fn request_is_retried_with_each_key_then_fails() {
        let mut link = link_with_keys(Some(&[1, 2]));
        let to = peer(2).addr();
        let now = start();
        link.queue_request(
            to,
            DialPurpose::SyncDigest,
            DialContent::Payload(cbor::write(&Request::SyncDigest(SENT_DIGEST, None, None))),
        );
        assert!(link.is_pending(to, DialPurpose::SyncDigest));
        assert_eq!(link.syncs(), 1);

        // A peer that cannot decrypt a request closes the connection.
        let first = poll_dial(&mut link).unwrap();
        assert!(
            link.end(first.exchange, Err(DialError::Closed), now)
                .is_none(),
            "the request is retried with the other key"
        );

        let second = poll_dial(&mut link).unwrap();
        let ended = link
            .end(second.exchange, Err(DialError::Closed), now)
            .unwrap();
        assert_eq!(ended.to, to);
        assert_eq!(ended.purpose, DialPurpose::SyncDigest);
        assert_eq!(ended.failure, Some(DialError::Closed));
        assert_eq!(ended.response.unwrap_err(), WRONG_KEY);
        assert_eq!(link.syncs(), 0);
        assert!(poll_dial(&mut link).is_none());
    }

    #[test]
    fn request_is_not_retried_with_another_key_if_the_connection_is_refused() {
        let mut link = link_with_keys(Some(&[1, 2]));
        let to = peer(2).addr();
        let now = start();

        let refused = start_sync_request(&mut link, to);
        let ended = link
            .end(refused.exchange, Err(DialError::Refused), now)
            .unwrap();
        assert_eq!(ended.failure, Some(DialError::Refused));
        assert!(poll_dial(&mut link).is_none());
    }

    const SENT_DIGEST: u64 = 7;

    /// Starts a request to `to`, and returns its first attempt.
    fn start_sync_request(link: &mut Link, to: SocketAddr) -> Dial {
        let content =
            DialContent::Payload(cbor::write(&Request::SyncDigest(SENT_DIGEST, None, None)));
        link.queue_request(to, DialPurpose::SyncDigest, content);
        poll_dial(link).unwrap()
    }

    /// Delivers a request that `receiver` must challenge, and returns the challenge to the sender.
    fn deliver_and_get_challenged(sender: &mut Link, dial: &Dial, receiver: &mut Link) {
        let opened = receiver.open_request(peer(9).addr(), &mut dial.frame.to_vec(), start());
        let InboundRequest::Answered(Some(response)) = opened else {
            panic!("{opened:?}")
        };
        sender.end(dial.exchange, Ok(&mut response.to_vec()), start());
    }

    /// A receiver challenges an encrypted request that may be a replay, and the sender repeats it with a proof of
    /// freshness.
    #[test]
    fn request_succeeds_if_both_agents_dial_at_once() {
        let mut joiner = link_with_keys(Some(&[1, 2]));
        let mut seed = link_with_keys(Some(&[2, 1]));
        let first = start_sync_request(&mut joiner, peer(2).addr());
        deliver_and_get_challenged(&mut joiner, &first, &mut seed);
        let delayed = poll_dial(&mut joiner).expect("a second attempt");

        // While that second attempt is delayed, the seed dials the joiner and receives a newer packet from it.
        let crossing = start_sync_request(&mut seed, peer(1).addr());
        deliver_and_get_challenged(&mut seed, &crossing, &mut joiner);
        assert!(poll_dial(&mut seed).is_some(), "the seed also retries");

        // The delayed attempt now looks like a replay and is challenged again.
        deliver_and_get_challenged(&mut joiner, &delayed, &mut seed);

        // The third attempt is accepted.
        let third = poll_dial(&mut joiner).expect("a third attempt");
        let opened = seed.open_request(peer(1).addr(), &mut third.frame.to_vec(), start());
        assert!(
            matches!(
                opened,
                InboundRequest::Request(Some(Request::SyncDigest(SENT_DIGEST, None, None)), _)
            ),
            "{opened:?}"
        );
    }

    /// A receiver challenges an encrypted request that may be a replay, and the sender repeats it with a proof of
    /// freshness. The proof is valid only for that receiver, but here each attempt reaches another, as behind a load
    /// balancer.
    #[test]
    fn request_ends_at_the_third_challenge() {
        // All share four keys. The fixture derives a process's identity from its first key.
        let mut sender = link_with_keys(Some(&[1, 2, 3, 4]));
        let mut first_receiver = link_with_keys(Some(&[2, 1, 3, 4]));
        let mut second_receiver = link_with_keys(Some(&[3, 1, 2, 4]));
        let mut third_receiver = link_with_keys(Some(&[4, 1, 2, 3]));

        let attempt = start_sync_request(&mut sender, peer(2).addr());
        assert_eq!(sender.syncs(), 1);
        deliver_and_get_challenged(&mut sender, &attempt, &mut first_receiver);

        let attempt = poll_dial(&mut sender).expect("a second attempt");
        deliver_and_get_challenged(&mut sender, &attempt, &mut second_receiver);

        let attempt = poll_dial(&mut sender).expect("a third attempt");
        deliver_and_get_challenged(&mut sender, &attempt, &mut third_receiver);

        assert!(poll_dial(&mut sender).is_none());
        assert_eq!(sender.syncs(), 0);
    }

    #[test]
    fn wrong_cluster_and_key_are_counted_separately() {
        let mut keyless = link_with_keys(None);
        let now = start();
        let [other_cluster_addr, encrypting_addr] = [2, 3].map(|host| peer(host).addr());

        let of_other_cluster = crate::wire::seal(&"other".parse().unwrap(), Kind::Swim, b"");
        let opened = keyless.open_datagram(other_cluster_addr, &of_other_cluster, now);
        assert!(opened.is_none());
        assert_eq!(keyless.counters().foreign, 1);
        assert_eq!(keyless.counters().undecryptable, 0);

        let mut sender_with_key = link_with_keys(Some(&[1]));
        let encrypted = sender_with_key.wire.seal(peer(1).addr(), Kind::Swim, b"");
        let opened = keyless.open_datagram(encrypting_addr, &encrypted, now);
        assert!(opened.is_none());

        let counters = keyless.counters();
        assert_eq!(counters.foreign, 1);
        assert_eq!(counters.undecryptable, 1);
        assert_eq!(counters.datagrams_in, 2);
        assert_eq!(counters.refused, 2);
        let last_sender_with_wrong_key = keyless.foreign_sender().unwrap();
        assert_eq!(last_sender_with_wrong_key.from, encrypting_addr);
    }

    #[test]
    fn undecryptable_packets_cause_one_warning_per_interval() {
        let no_keys = None;
        let mut link = link_with_keys(no_keys);
        let now = start();
        let mut sender_with_key = link_with_keys(Some(&[1]));
        let encrypted = sender_with_key.wire.seal(peer(2).addr(), Kind::Swim, b"");

        assert!(
            link.open_datagram(peer(3).addr(), &encrypted, now)
                .is_none()
        );
        assert_eq!(link.last_warning, Some(now));

        // `open_datagram` calls this for each such packet, and logs a warning if it returns true.
        let mut should_warn =
            |after| link.record_foreign_sender(peer(3).addr(), &WireError::Encrypted, now + after);
        assert!(!should_warn(WARNING_INTERVAL / 2));
        assert!(should_warn(WARNING_INTERVAL));
        assert!(!should_warn(WARNING_INTERVAL), "just logged");
    }
}
