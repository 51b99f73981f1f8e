//! The network boundary: encodes and encrypts outgoing packets, decodes incoming ones, tracks outbound connections, and
//! reports senders whose packets cannot be decrypted.

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{
    action::Purpose,
    dials::{CONNECT_WITHIN, DialUse, Dials, Waiting},
    echoes::Echoes,
    frame,
    output::{Dial, ExchangeId, NoAnswer, Transmit},
    protocol,
    retry::{Again, Unanswered},
    state::Reply,
    streams::{Asked, Ended},
    swim::codec::shorten,
};
use crate::{
    bootstrap::protocols::Mismatch,
    counters::Counters,
    wire::{
        Admitted, Freshness, Keyring, Kind, MAX_DATAGRAM, Opened, Origin, PacketId, Stranger, Wire, WireError,
    },
};

/// Minimum interval between log warnings about packets that cannot be decrypted.
const TOLD_EVERY: Duration = Duration::from_secs(60);
/// Error message used when encryption is on and the peer closes the connection without responding.
const WRONG_KEY: &str = "wrong key, or no chronik-agent there: it closed the connection without an answer, as an agent \
                         does that has no key in common with this one; compare `chronik-agent info` on both";

/// The packet and connection state of the gossip layer.
#[derive(Debug)]
pub(super) struct Link {
    wire: Wire,
    /// Outbound requests that are queued or in flight.
    exchanges: BTreeMap<ExchangeId, Exchange>,
    next_exchange: u64,
    /// Datagrams to send.
    transmits: VecDeque<Transmit>,
    /// The dial queue, which limits concurrent outbound connections.
    dials: Dials,
    /// Datagrams collected while answering a SWIM message received over TCP, to be returned on the same connection.
    answering: Option<Answering>,
    /// Address validation state. Without encryption, traffic to an address is limited until it is validated.
    echoes: Echoes,
    /// The most recent sender that shares no encryption key with this node.
    stranger: Option<Stranger>,
    /// Time of the last log warning about a packet that could not be decrypted.
    told: Option<Instant>,
    counters: Counters,
}

/// An outbound request that is queued or in flight.
#[derive(Debug)]
struct Exchange {
    to: SocketAddr,
    purpose: Purpose,
    /// Packet id of the request. With encryption, the response is bound to it.
    stamp: Option<PacketId>,
    /// The retries to make if this attempt gets no response.
    again: Option<Again>,
    /// The request to send, kept until the connection is opened.
    content: Option<Content>,
}

/// The request of a queued dial. The full state is encoded only when the connection opens, so the queue never holds
/// copies of it.
#[derive(Debug)]
pub(super) enum Content {
    /// This node's full state.
    State,
    /// The digest of this node's state.
    Digest,
    /// An already encoded request.
    Payload(Vec<u8>),
    /// A retry of an earlier request.
    Again(Again),
}

/// Datagrams for one peer, collected for a TCP response.
#[derive(Debug)]
struct Answering {
    to: SocketAddr,
    datagrams: Vec<Bytes>,
}

/// A datagram that has been decoded and, with encryption, authenticated.
#[derive(Debug)]
pub(super) struct Datagram<'a> {
    pub(super) opened: Opened<'a>,
    pub(super) freshness: Freshness,
}

impl Link {
    /// Creates the link. `secret` must be random; address validation cookies are derived from it.
    pub(super) fn new(wire: Wire, secret: u64) -> Self {
        let echoes = Echoes::new(secret, wire.plain_envelope());
        Self {
            wire,
            echoes,
            exchanges: BTreeMap::new(),
            next_exchange: 0,
            transmits: VecDeque::new(),
            dials: Dials::default(),
            answering: None,
            stranger: None,
            told: None,
            counters: Counters::default(),
        }
    }

    /// Decodes and decrypts a datagram. Returns `None` if it is invalid or a replay.
    pub(super) fn open_datagram<'a>(
        &mut self,
        from: SocketAddr,
        datagram: &'a [u8],
        now: Instant,
    ) -> Option<Datagram<'a>> {
        self.counters.datagrams_in += 1;
        self.counters.bytes_in += datagram.len() as u64;
        let opened =
            if datagram.len() > MAX_DATAGRAM { Err(WireError::Foreign) } else { self.wire.open(datagram) };
        let opened = opened.inspect_err(|error| self.refuse(from, error, now)).ok()?;
        let freshness = self.wire.check_and_mark(opened.origin);
        if freshness == Freshness::Replayed {
            self.refuse_old(from);
            return None;
        }
        Some(Datagram { opened, freshness })
    }

    /// Counts a datagram that was rejected as a possible replay.
    pub(super) fn refuse_old(&mut self, from: SocketAddr) {
        self.counters.replayed += 1;
        tracing::debug!(%from, "datagram refused: it may be a replay");
    }

    /// Starts tracking packet numbers, for replay protection, of a sender that was unknown until now.
    pub(super) fn admit(&mut self, origin: Option<Origin>) {
        self.wire.admit(origin);
    }

    /// Records which encryption key a peer uses.
    pub(super) fn note_key(&mut self, from: SocketAddr, origin: Option<Origin>) {
        self.wire.note_key(from, origin);
    }

    /// Decrypts and decodes an inbound request frame. Handles freshness challenges, cluster name queries and
    /// unsupported versions itself.
    pub(super) fn open_request(&mut self, from: SocketAddr, frame: &mut [u8], now: Instant) -> Asked {
        self.counters.exchanges_in += 1;
        let opened = match self.wire.open_whole(frame, None) {
            Ok(opened) if opened.kind == Kind::Request => opened,
            Ok(Opened { kind: Kind::Refusal, origin: Some(query), .. }) => {
                return Asked::Answered(Some(self.wire.seal_name(query)));
            }
            Ok(_) => {
                self.count_refused();
                return Asked::Answered(None);
            }
            Err(error) => {
                self.refuse(from, &error, now);
                if self.is_later_envelope(&error) {
                    return self.unsupported(None);
                }
                let known = matches!(error, WireError::OtherCluster(_));
                return Asked::Answered(known.then(|| self.wire.seal_reply(Kind::Refusal, &[], None)));
            }
        };
        let Admitted::New(payload) = self.wire.admit_request(&opened) else {
            self.counters.challenged += 1;
            return Asked::Answered(Some(self.wire.seal_reply(Kind::Challenge, &[], opened.origin)));
        };
        // Without encryption, accept an advertised address only if its IP matches the connection's source.
        let is_credible = |addr: &SocketAddr| opened.origin.is_some() || is_same_host(from, *addr);
        if let Some(addr) = protocol::older_sender(payload).filter(is_credible) {
            self.count_refused();
            return Asked::Incompatible(addr, Mismatch::Older);
        }
        match minicbor::decode(payload).inspect_err(|error| tracing::debug!(%error, "request refused")) {
            Err(error) if error.is_unknown_variant() => {
                self.count_refused();
                self.unsupported(opened.origin)
            }
            request => Asked::Request(request.ok(), opened.origin),
        }
    }

    /// True for an unknown envelope version. With encryption such a packet is unauthenticated, so it proves nothing.
    fn is_later_envelope(&self, error: &WireError) -> bool {
        matches!(error, WireError::Version(_)) && self.wire.keyring().is_none()
    }

    fn unsupported(&mut self, request: Option<Origin>) -> Asked {
        Asked::Answered(Some(self.wire.seal_reply(Kind::Reply, &protocol::unsupported(), request)))
    }

    /// Encodes a reply and, with encryption, encrypts it and binds it to the request identified by `origin`.
    pub(super) fn seal_reply(&mut self, reply: &Reply, origin: Option<Origin>) -> Bytes {
        self.wire.seal_reply(Kind::Reply, &frame::write(reply), origin)
    }

    /// Completes an outbound request with its response or error. Returns `None` if the request is unknown or is being
    /// retried.
    pub(super) fn end<'a>(
        &mut self,
        exchange: ExchangeId,
        reply: Result<&'a mut [u8], NoAnswer>,
        now: Instant,
    ) -> Option<Ended<'a>> {
        let Exchange { to, purpose, stamp, again, .. } = self.exchanges.remove(&exchange)?;
        self.dials.end(exchange);
        let failure = reply.as_ref().err().cloned();
        let reply = reply.map(|frame| self.open_reply(to, stamp, frame, now));
        let is_other_cluster = matches!(reply, Ok(Err(WireError::OtherCluster(_))));
        let mismatch = match &reply {
            Ok(Ok(opened)) => protocol::mismatch(opened, again.as_ref().is_some_and(Again::is_probe)),
            Ok(Err(error)) => self.is_later_envelope(error).then_some(Mismatch::Newer),
            Err(_) => None,
        };
        let answer = match reply {
            _ if let Some(it) = mismatch => Err(format!("incompatible agent ({it}): {}", it.remedy())),
            Ok(opened) => opened.map_err(|error| error.to_string()),
            Err(NoAnswer::Closed) if self.wire.keyring().is_some() => Err(WRONG_KEY.to_owned()),
            Err(error) => Err(error.to_string()),
        };
        let unanswered = match &answer {
            Ok(opened) if opened.kind == Kind::Challenge => Unanswered::Challenged,
            _ if failure == Some(NoAnswer::Closed) => Unanswered::Closed,
            Ok(_) | Err(_) => Unanswered::Otherwise,
        };
        if let Some(next) = again.and_then(|again| again.next(unanswered)) {
            self.ask_again(to, purpose, next);
            return None;
        }
        Some(Ended { to, purpose, answer, failure, is_other_cluster, mismatch })
    }

    /// Decodes and decrypts a response. A valid response is newer than its request, so it also validates the peer's
    /// address.
    fn open_reply<'a>(
        &mut self,
        to: SocketAddr,
        request: Option<PacketId>,
        frame: &'a mut [u8],
        now: Instant,
    ) -> Result<Opened<'a>, WireError> {
        let opened = self.wire.open_reply(frame, request).inspect_err(|error| self.refuse(to, error, now))?;
        self.wire.note_answer(to, opened.origin);
        self.echoes.note_there(to);
        Ok(opened)
    }

    /// Decodes a SWIM datagram embedded in a response. It needs no replay check, because the response is known to be
    /// fresh.
    pub(super) fn open_enclosed<'a>(&self, datagram: &'a [u8]) -> Option<Opened<'a>> {
        self.wire.open(datagram).ok().filter(|opened| opened.kind == Kind::Swim)
    }

    /// Sends a SWIM message, applying amplification limits if the address has not been validated.
    pub(super) fn send_swim(&mut self, to: SocketAddr, message: &[u8]) {
        // A TCP response goes to the host that opened the connection, and with encryption only members can send, so
        // neither needs limits.
        if self.is_free(to) && (self.goes_back(to) || !self.echoes.owes(to)) {
            self.send(to, Kind::Swim, &shorten(message));
        } else if let Some(fitted) = self.echoes.fit(to, message) {
            self.send(to, Kind::Swim, &shorten(&fitted));
        }
    }

    /// Returns true if messages to `to` are currently being collected for a TCP response.
    fn goes_back(&self, to: SocketAddr) -> bool {
        self.answering.as_ref().is_some_and(|answering| answering.to == to)
    }

    /// Returns true if messages to `to` are exempt from amplification limits.
    pub(super) fn is_free(&self, to: SocketAddr) -> bool {
        self.goes_back(to) || self.wire.keyring().is_some() || self.echoes.is_there(to)
    }

    /// Marks a peer's advertised address `addr` as validated if the peer has connected over TCP from the same IP.
    pub(super) fn note_stream(&mut self, from: SocketAddr, addr: SocketAddr) {
        if is_same_host(from, addr) {
            self.echoes.note_there(addr);
        }
    }

    /// Returns the number of messages truncated or suppressed by amplification limits.
    pub(super) fn withheld(&self) -> u64 {
        self.echoes.withheld()
    }

    /// Returns statistics about outbound connections.
    pub(super) fn dial_use(&self) -> DialUse {
        self.dials.use_now()
    }

    /// Sends a SWIM message as unsolicited, outside the reply budget, even if a datagram triggered it. Used to notify a
    /// suspect and for rare replies.
    pub(super) fn send_own(&mut self, to: SocketAddr, message: &[u8]) {
        let answering = self.echoes.pause();
        self.send_swim(to, message);
        self.echoes.resume(answering);
    }

    /// Returns the address validation state.
    pub(super) fn echoes(&mut self) -> &mut Echoes {
        &mut self.echoes
    }

    /// Wraps a payload in a datagram and queues it, or adds it to the TCP response being built for `to`.
    pub(super) fn send(&mut self, to: SocketAddr, kind: Kind, payload: &[u8]) {
        let payload = self.wire.seal(to, kind, payload);
        self.counters.datagrams_out += 1;
        self.counters.bytes_out += payload.len() as u64;
        match &mut self.answering {
            Some(answering) if answering.to == to => answering.datagrams.push(payload),
            Some(_) | None => self.transmits.push_back(Transmit { to, payload }),
        }
    }

    /// Starts collecting datagrams for `to`, to be returned over the TCP connection that it opened.
    pub(super) fn begin_answer(&mut self, to: SocketAddr) {
        self.answering = Some(Answering { to, datagrams: Vec::new() });
    }

    /// Stops collecting datagrams for a TCP response and returns them. Later ones are sent over UDP again.
    pub(super) fn end_answer(&mut self) -> Vec<Bytes> {
        self.answering.take().map(|answering| answering.datagrams).unwrap_or_default()
    }

    /// Queues an outbound request.
    pub(super) fn ask(&mut self, to: SocketAddr, purpose: Purpose, content: Content) {
        let exchange = self.enter(to, purpose, content);
        self.dials.push(Waiting { exchange, to, purpose });
    }

    fn ask_again(&mut self, to: SocketAddr, purpose: Purpose, request: Again) {
        let exchange = self.enter(to, purpose, Content::Again(request));
        self.dials.push_first(Waiting { exchange, to, purpose });
    }

    fn enter(&mut self, to: SocketAddr, purpose: Purpose, content: Content) -> ExchangeId {
        let exchange = ExchangeId(self.next_exchange);
        self.next_exchange += 1;
        let entered = Exchange { to, purpose, stamp: None, again: None, content: Some(content) };
        self.exchanges.insert(exchange, entered);
        exchange
    }

    /// Returns the next queued dial that may start, and its request.
    pub(super) fn next_dial(&mut self) -> Option<(Waiting, Content)> {
        let waiting = self.dials.next()?;
        let content = self.exchanges.get_mut(&waiting.exchange)?.content.take()?;
        Some((waiting, content))
    }

    /// Builds the dial for a request's first attempt, and plans its retries.
    pub(super) fn open_stream(&mut self, waiting: &Waiting, payload: Vec<u8>) -> Dial {
        let mut untried = self.wire.keys_for(waiting.to);
        match untried.pop() {
            Some(key) => self.open_again(waiting, Again::new(payload, key, &untried, waiting.purpose)),
            None => {
                let (frame, stamp) = self.wire.seal_request(waiting.to, None, &payload);
                self.note_opened(waiting, frame, stamp, Again::plain(waiting.purpose))
            }
        }
    }

    /// Builds the dial for the current attempt of a retryable request.
    pub(super) fn open_again(&mut self, waiting: &Waiting, again: Again) -> Dial {
        let (frame, stamp) = again.seal(&mut self.wire, waiting.to);
        self.note_opened(waiting, frame, stamp, Some(again))
    }

    fn note_opened(
        &mut self,
        waiting: &Waiting,
        frame: Bytes,
        stamp: Option<PacketId>,
        again: Option<Again>,
    ) -> Dial {
        let Waiting { exchange, to, .. } = *waiting;
        self.counters.exchanges_out += 1;
        let kept = again.as_ref().map_or(0, Again::kept_bytes);
        self.dials.note_frame(exchange, frame.len() + kept);
        if let Some(opened) = self.exchanges.get_mut(&exchange) {
            (opened.stamp, opened.again) = (stamp, again);
        }
        Dial { exchange, to, frame, stamp, connect_within: CONNECT_WITHIN }
    }

    /// Returns the dial queue.
    pub(super) fn dials(&mut self) -> &mut Dials {
        &mut self.dials
    }

    /// Returns true if a request to `to` with this purpose is queued or in flight.
    pub(super) fn is_asking(&self, to: SocketAddr, purpose: Purpose) -> bool {
        self.exchanges.values().any(|exchange| exchange.to == to && exchange.purpose == purpose)
    }

    /// Returns true if an anti-entropy sync with any node is in progress.
    pub(super) fn is_comparing(&self) -> bool {
        let comparing = |exchange: &Exchange| matches!(exchange.purpose, Purpose::Compare | Purpose::Trade);
        self.exchanges.values().any(comparing)
    }

    /// Counts a packet whose envelope was valid but whose content was rejected.
    pub(super) fn count_refused(&mut self) {
        self.counters.refused += 1;
    }

    /// Counts a packet whose envelope was rejected. A key or version mismatch is also logged as a rate-limited warning.
    /// Nothing is sent to the sender.
    fn refuse(&mut self, from: SocketAddr, error: &WireError, now: Instant) {
        self.count_refused();
        let is_unread = match error {
            WireError::OtherCluster(_) => {
                self.counters.foreign += 1;
                false
            }
            WireError::Encrypted
            | WireError::Plain
            | WireError::UnknownKey(_)
            | WireError::Forged(_)
            | WireError::Version(_) => true,
            WireError::Foreign | WireError::Damaged => false,
        };
        if is_unread {
            self.counters.undecryptable += 1;
        }
        if is_unread && self.note_stranger(from, error, now) {
            tracing::warn!(%from, %error, "packet refused (logged at most once a minute)");
        } else {
            tracing::debug!(%from, %error, "packet refused");
        }
    }

    /// Records a sender that shares no encryption key with this node. Returns true if a log warning is due.
    fn note_stranger(&mut self, from: SocketAddr, why: &WireError, now: Instant) -> bool {
        self.stranger = Some(Stranger { from, why: why.clone(), at: now });
        let is_due = self.told.is_none_or(|at| now.saturating_duration_since(at) >= TOLD_EVERY);
        if is_due {
            self.told = Some(now);
        }
        is_due
    }

    /// Returns the most recent sender that shares no encryption key with this node.
    pub(super) fn stranger(&self) -> Option<&Stranger> {
        self.stranger.as_ref()
    }

    /// Replaces the gossip encryption keys. Has no effect if this node was started without encryption.
    pub(super) fn set_keyring(&mut self, keyring: Keyring) {
        self.wire.set_keyring(keyring);
    }

    /// Returns the gossip encryption keys, or `None` if encryption is off.
    pub(super) fn keyring(&self) -> Option<&Keyring> {
        self.wire.keyring()
    }

    /// Returns the packet envelope codec, which holds the cluster name and the keys.
    pub(super) fn wire(&self) -> &Wire {
        &self.wire
    }

    /// Returns the next datagram to send.
    pub(super) fn poll_transmit(&mut self) -> Option<Transmit> {
        self.transmits.pop_front()
    }

    /// Returns the packet and connection counters, accumulated since startup.
    pub(super) fn counters(&self) -> Counters {
        self.counters
    }
}

fn is_same_host(one: SocketAddr, other: SocketAddr) -> bool {
    one.ip().to_canonical() == other.ip().to_canonical()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        gossip::{
            fixture::{peer, start},
            state::Request,
        },
        wire::{Encryption, Key, Keyring},
    };

    /// Returns the next dial. Panics if its request needs state from other components.
    fn poll_dial(link: &mut Link) -> Option<Dial> {
        let (waiting, content) = link.next_dial()?;
        Some(match content {
            Content::Payload(payload) => link.open_stream(&waiting, payload),
            Content::Again(again) => link.open_again(&waiting, again),
            Content::State | Content::Digest => panic!("{waiting:?}"),
        })
    }

    fn link_with(keys: Option<&[u8]>) -> Link {
        let line = |byte: &u8| Key::new(zeroize::Zeroizing::new([*byte; Key::LEN])).to_text();
        let encryption = keys.map(|keys| {
            let lines: Vec<String> = keys.iter().map(|byte| line(byte).to_string()).collect();
            Encryption { keyring: Keyring::parse(&lines.join("\n")).unwrap(), boot: [keys[0]; 16] }
        });
        Link::new(Wire::new("test".parse().unwrap(), encryption), 1)
    }

    #[test]
    fn datagrams_for_the_asker_go_back_over_its_stream_while_it_is_answered() {
        let mut link = link_with(None);
        let (asker, other) = (peer(2).addr(), peer(3).addr());
        link.begin_answer(asker);
        link.send(asker, Kind::Goodbye, b"a");
        link.send(other, Kind::Goodbye, b"b");
        assert_eq!(link.end_answer().len(), 1);
        link.send(asker, Kind::Goodbye, b"c");
        let sent: Vec<_> = std::iter::from_fn(|| link.poll_transmit()).map(|transmit| transmit.to).collect();
        assert_eq!(sent, [other, asker]);
        assert_eq!(link.counters().datagrams_out, 3);
    }

    #[test]
    fn a_request_is_asked_again_under_the_next_key_and_ends_when_there_is_none() {
        let mut link = link_with(Some(&[1, 2]));
        let (to, now) = (peer(2).addr(), start());
        link.ask(to, Purpose::Compare, Content::Payload(frame::write(&Request::Compare(7))));
        assert!(link.is_asking(to, Purpose::Compare) && link.is_comparing());
        let first = poll_dial(&mut link).unwrap();
        assert!(link.end(first.exchange, Err(NoAnswer::Closed), now).is_none(), "there is another key");
        let second = poll_dial(&mut link).unwrap();
        let ended = link.end(second.exchange, Err(NoAnswer::Closed), now).unwrap();
        assert_eq!((ended.to, ended.purpose, ended.failure), (to, Purpose::Compare, Some(NoAnswer::Closed)));
        assert_eq!(ended.answer.unwrap_err(), WRONG_KEY);
        assert!(!link.is_comparing() && poll_dial(&mut link).is_none());
        link.ask(to, Purpose::Compare, Content::Payload(frame::write(&Request::Compare(7))));
        let refused = poll_dial(&mut link).unwrap();
        assert!(
            link.end(refused.exchange, Err(NoAnswer::Refused), now).unwrap().failure
                == Some(NoAnswer::Refused),
            "no key would help"
        );
    }

    #[test]
    fn packets_of_other_clusters_and_keys_are_counted_apart_and_told_once_a_minute() {
        let (mut link, now) = (link_with(None), start());
        let foreign = crate::wire::seal(&"other".parse().unwrap(), Kind::Swim, b"");
        assert!(link.open_datagram(peer(2).addr(), &foreign, now).is_none());
        let mut stranger = link_with(Some(&[1]));
        let sealed = stranger.wire.seal(peer(2).addr(), Kind::Swim, b"");
        assert!(link.open_datagram(peer(3).addr(), &sealed, now).is_none());
        let Counters { datagrams_in, refused, foreign, undecryptable, .. } = link.counters();
        assert_eq!([datagrams_in, refused, foreign, undecryptable], [2, 2, 1, 1]);
        assert_eq!(link.stranger().map(|stranger| stranger.from), Some(peer(3).addr()));
        let mut told = |after| link.note_stranger(peer(3).addr(), &WireError::Encrypted, now + after);
        assert_eq!([TOLD_EVERY / 2, TOLD_EVERY, TOLD_EVERY].map(&mut told), [false, true, false]);
    }
}
