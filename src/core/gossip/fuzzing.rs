//! Fuzz targets for gossip: each decoder in isolation, and a whole state machine fed by malicious peers of the same
//! cluster that can send arbitrary messages. This code is not compiled into the agent.

#![expect(
    clippy::unwrap_in_result,
    reason = "a violated invariant should stop the fuzzer"
)]

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use arbitrary::{Result, Unstructured};
use bytes::BufMut as _;
use rand::{SeedableRng as _, rngs::StdRng};
use zeroize::Zeroizing;

use super::{
    DialError, ExchangeId, Gossip, Peer, Settings, Timing,
    component_dispatch::GossipPhase,
    encoding::{
        cbor::{self, FrameError},
        metadata::{MAX_METADATA, decode as decode_metadata, encode as encode_metadata},
        tcp_messages::{
            EmbeddedDatagrams, EncodedState, QuorumConfidence, Reply, Request, SharedState,
            SideStrength,
        },
    },
    identity::{
        duplicate_challenge::Challenge,
        local_key::LocalKey,
        peer::put_generation,
        signed_record::{LeaveMessage, Record, RecordVerifier, Stamp},
    },
    leave,
    swim::{
        codec::{get_header, get_member, put_header, put_item, put_member, restore, shorten},
        member::{MemberState, SwimStatus},
        message::{MessageType, SwimHeader},
    },
    sync::rumours::{self, Accusation, Evidence, Rumour},
};
use crate::{
    membership::{BootstrapSummary, Metadata},
    node::{ClusterName, Endpoints, Epoch, NodeId, NodeName, Role, Tags},
    signing::{KEY_LEN, NodeKey, fixture::key},
    wire::{self, Kind},
};

/// Maximum number of packets and events that one input may cause: a leave message goes to 128 members, and each of the
/// 40 members in a datagram causes at most one response and one connection.
const MAX_OUTPUTS: usize = 512;
/// Minimum number of input bytes needed to refer to a node.
const MIN_BYTES_PER_NODE: usize = NodeId::LEN;

/// Checks that SWIM headers and members re-encode to the bytes they were decoded from, and that restoring and then
/// shortening a message's destination is lossless.
pub(crate) fn swim(data: &[u8]) {
    let mut rest = data;
    if let Ok(header) = get_header(&mut rest) {
        let mut written = Vec::new();
        put_header(&header, &mut written);
        assert_eq!(written, data[..data.len() - rest.len()]);
    }
    let mut rest = data;
    let mut written = Vec::new();
    while let Ok(member) = get_member(&mut rest) {
        put_member(&member, &mut written);
    }
    assert!(data.starts_with(&written));
    if let Some(whole) =
        restore(data, &me()).filter(|whole| !whole.is_empty() && matches!(whole[24], 4 | 6))
    {
        assert_eq!(shorten(&whole), data);
    }
}

/// Checks that every rumour that decodes survives a round trip through the encoder.
pub(crate) fn rumour(data: &[u8]) {
    let Ok(rumour) = rumours::read(data, &me(), &reader()) else {
        return;
    };
    let written = rumour.encode();
    let again =
        rumours::read(&written, &me(), &reader()).expect("the encoder's own output decodes");
    assert_eq!(again.encode(), written);
}

/// Checks that all metadata that decodes survives a round trip through the encoder.
pub(crate) fn metadata(data: &[u8]) {
    let Ok(metadata) = decode_metadata(data) else {
        return;
    };
    match encode_metadata(&metadata) {
        Ok(bytes) => assert_eq!(decode_metadata(&bytes), Ok(metadata)),
        // Encoding adds fields that the input omitted, so input near the size limit may exceed it.
        Err(_) => assert!(data.len() > MAX_METADATA - 64),
    }
}

/// Checks that every stream frame that decodes survives a round trip through the encoder.
pub(crate) fn frame(data: &[u8]) {
    if let Ok(request) = cbor::read::<Request>(data) {
        assert_round_trip(&request);
        if let Request::Exchange(state) | Request::SyncEntries(state, ..) = request {
            assert_state_round_trip(state);
        }
    }
    if let Ok(reply) = cbor::read::<Reply>(data) {
        assert_round_trip(&reply);
        if let Reply::State(state) = reply {
            assert_state_round_trip(state);
        }
    }
    if let Ok(state) = state(&mut Unstructured::new(data)) {
        let members = state.members.len();
        let left = state.left.len();
        let state = decode(state.encode()).expect("the encoder's own output decodes");
        assert_eq!((state.members.len(), state.left.len()), (members, left));
    }
}

fn assert_round_trip<T: minicbor::Encode<()> + for<'b> minicbor::Decode<'b, ()>>(value: &T) {
    let bytes = cbor::write(value);
    let again: T = cbor::read(&bytes).expect("the encoder's own output decodes");
    assert_eq!(cbor::write(&again), bytes);
}

fn decode(encoded: EncodedState) -> Result<SharedState, FrameError> {
    // Starting from the lowest possible id preserves the order of the entries.
    let first = NodeId::try_from(1_u128.to_be_bytes()).expect("the id is not nil");
    SharedState::decode(encoded, |_| true, |_| true, first, &reader())
}

fn assert_state_round_trip(encoded: EncodedState) {
    let Ok(state) = decode(encoded) else { return };
    let bytes = cbor::write(&state.encode());
    let again = cbor::read(&bytes)
        .ok()
        .and_then(|encoded| decode(encoded).ok());
    assert_eq!(again.map(|state| cbor::write(&state.encode())), Some(bytes));
}

/// Returns the identity of the node under test.
fn me() -> Peer {
    Peer::new(id(1), addr(1), Epoch(1_700_000_000_000), 0)
}

fn id(number: u8) -> NodeId {
    key(number).id()
}

/// Returns a verifier for the test cluster's signed records.
fn reader() -> RecordVerifier {
    RecordVerifier::new(cluster(), Record::read)
}

/// Returns the key of one of the six test nodes, or node 1's key for any other id.
fn key_of(id: NodeId) -> NodeKey {
    (1..=6)
        .map(key)
        .find(|key| key.id() == id)
        .unwrap_or_else(|| key(1))
}

/// Generates a validly signed leave message for an arbitrary test peer.
fn arbitrary_leave(u: &mut Unstructured<'_>) -> Result<LeaveMessage> {
    let identity = peer(u)?;
    Ok(LeaveMessage::sign(
        &key_of(identity.id),
        &cluster(),
        identity,
    ))
}

fn addr(number: u8) -> SocketAddr {
    ([127, 0, 0, number], 7946).into()
}

fn cluster() -> ClusterName {
    "chronik".parse().expect("the name is valid")
}

fn own_metadata() -> Metadata {
    Metadata {
        name: NodeName::try_from("me".to_owned()).expect("the name is valid"),
        role: Role::Server,
        expect: None,
        endpoints: Endpoints::new(),
        tags: Tags::new(),
        bootstrap: BootstrapSummary::default(),
    }
}

/// Generates one of the six test nodes (possibly the node under test) with an arbitrary generation and test address.
fn peer(u: &mut Unstructured<'_>) -> Result<Peer> {
    let number = u.int_in_range(1..=6)?;
    let at = if u.ratio(7, 8)? {
        number
    } else {
        u.int_in_range(1..=6)?
    };
    let now = me().epoch().0;
    let epoch = *u.choose(&[
        now,
        now,
        now,
        now,
        now + 1,
        now - 1,
        0,
        Epoch::LAST.0 - 1,
        Epoch::LAST.0,
    ])?;
    let rejoins = *u.choose(&[0, 0, 0, 0, 0, 1, 2, u16::MAX - 1, u16::MAX])?;
    Ok(Peer::new(id(number), addr(at), Epoch(epoch), rejoins))
}

fn member(u: &mut Unstructured<'_>) -> Result<MemberState> {
    let incarnation = *u.choose(&[0, 0, 0, 1, 2, u16::MAX - 1, u16::MAX])?;
    let state = *u.choose(&[SwimStatus::Alive, SwimStatus::Suspect, SwimStatus::Down])?;
    Ok(MemberState::new(peer(u)?, incarnation, state))
}

fn arbitrary_list<T>(
    u: &mut Unstructured<'_>,
    max: usize,
    mut one: impl FnMut(&mut Unstructured<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    (0..u.int_in_range(0..=max)?).map(|_| one(u)).collect()
}

/// Takes up to 255 bytes of fuzz input unchanged.
fn raw(u: &mut Unstructured<'_>) -> Result<Vec<u8>> {
    let length = u.int_in_range(0..=255_usize)?.min(u.len());
    u.bytes(length).map(<[u8]>::to_vec)
}

fn record(u: &mut Unstructured<'_>) -> Result<Arc<Record>> {
    let identity = peer(u)?;
    let metadata = Metadata {
        role: if u.arbitrary()? {
            Role::Server
        } else {
            Role::Observer
        },
        // Occasionally too large to fit in a rumour.
        tags: (0..u.int_in_range(0..=2)?)
            .filter_map(|n: u8| Some((format!("t{n}").parse().ok()?, "x".repeat(400))))
            .collect(),
        ..own_metadata()
    };
    let stamp = Stamp {
        epoch: identity.epoch(),
        version: *u.choose(&[1, 2, u32::MAX])?,
    };
    let written = (identity.addr(), stamp, u.int_in_range(0..=1)?);
    let record = Record::write(&key_of(identity.id), &cluster(), written, metadata);
    record.map_err(|_| arbitrary::Error::IncorrectFormat)
}

fn state(u: &mut Unstructured<'_>) -> Result<SharedState> {
    Ok(SharedState {
        sender: peer(u)?,
        members: arbitrary_list(u, 8, member)?,
        left: arbitrary_list(u, 4, arbitrary_leave)?,
        records: arbitrary_list(u, 3, record)?,
        strength: SideStrength {
            majority: *u.choose(&[
                QuorumConfidence::No,
                QuorumConfidence::Possible,
                QuorumConfidence::Certain,
            ])?,
            recent_contacts: u.arbitrary()?,
        },
        absences: arbitrary_list(u, 8, |u| {
            Ok((
                peer(u)?.id,
                Duration::from_secs(u.arbitrary::<u32>()?.into()),
            ))
        })?,
        is_partial: false,
    })
}

fn item(u: &mut Unstructured<'_>) -> Result<Vec<u8>> {
    let rumour = match u.int_in_range(0..=8)? {
        0 => {
            let record = record(u)?;
            let owner = if u.ratio(7, 8)? {
                record.generation().peer()
            } else {
                peer(u)?
            };
            Rumour::Metadata(owner, record)
        }
        1 => Rumour::Left(arbitrary_leave(u)?.into()),
        2 => Rumour::Accused(Accusation {
            from: peer(u)?.id,
            accused: peer(u)?,
            incarnation: u.arbitrary()?,
            evidence: evidence(u)?,
        }),
        3 => Rumour::Healed {
            who: peer(u)?,
            there: peer(u)?,
        },
        4 => Rumour::Check {
            asker: me(),
            accused: peer(u)?,
            incarnation: u.arbitrary()?,
        },
        5 => Rumour::Nack(u.arbitrary()?),
        6 => {
            let record = record(u)?;
            Rumour::Announced(record.generation().peer(), (*record.generation()).into())
        }
        7 => return Ok([&[8], &u.arbitrary::<[u8; 12]>()?[..]].concat()),
        _ => return raw(u),
    };
    Ok(rumour.encode())
}

fn evidence(u: &mut Unstructured<'_>) -> Result<Evidence> {
    Ok(if u.arbitrary()? {
        Evidence::Refused
    } else {
        Evidence::Silent
    })
}

/// Generates a SWIM message, usually addressed to `to`, with piggybacked updates and rumours.
fn message(u: &mut Unstructured<'_>, to: Peer) -> Result<Vec<u8>> {
    let probe_number = u.arbitrary()?;
    let message = match u.int_in_range(1..=11)? {
        1 => MessageType::Ping(probe_number),
        2 => MessageType::Ack(probe_number),
        3 => MessageType::PingReq {
            target: peer(u)?,
            probe_number,
        },
        4 => MessageType::IndirectPing {
            origin: peer(u)?,
            probe_number,
        },
        5 => MessageType::IndirectAck {
            target: peer(u)?,
            probe_number,
        },
        6 => MessageType::ForwardedAck {
            origin: peer(u)?,
            probe_number,
        },
        7 => MessageType::Announce,
        8 => MessageType::Feed,
        9 => MessageType::Gossip,
        10 => MessageType::Broadcast,
        _ => MessageType::DeclaredDown,
    };
    let dst = if u.ratio(15, 16)? { to } else { peer(u)? };
    let header = SwimHeader {
        src: peer(u)?,
        src_incarnation: u.arbitrary()?,
        dst,
        message,
    };
    let mut out = Vec::new();
    put_header(&header, &mut out);
    let updates = arbitrary_list(u, 6, member)?;
    // Occasionally write a wrong count.
    let count = if u.ratio(31, 32)? {
        u16::try_from(updates.len()).unwrap_or(0)
    } else {
        u.arbitrary()?
    };
    out.put_u16(count);
    for update in updates {
        put_member(&update, &mut out);
    }
    for item in arbitrary_list(u, 3, item)? {
        out.put_u16(u16::try_from(item.len()).unwrap_or(0));
        out.extend(item);
    }
    Ok(out)
}

/// Generates a duplicate-identity challenge, as sent by another process that has the key of the node under test.
fn challenge(u: &mut Unstructured<'_>) -> Result<Challenge> {
    let mut own = LocalKey::new(key(1), cluster(), u.arbitrary()?, None);
    let mut rng = StdRng::seed_from_u64(u.arbitrary()?);
    own.challenge(addr(u.int_in_range(1..=9)?), peer(u)?, &mut rng)
        .ok_or(arbitrary::Error::IncorrectFormat)
}

/// The gossip state machine under test, with its outgoing connections that still await a response.
struct GossipUnderTest {
    gossip: Gossip,
    now: Instant,
    dials: Vec<ExchangeId>,
}

/// Runs fuzz input against a gossip state machine. The machine must not panic, must send only a bounded number of
/// well-formed packets per input, must know no more nodes than the input mentions, must keep its own identity and
/// metadata, and must still respond to a new peer at the end.
pub(crate) fn hostile_peers(data: &[u8], now: Instant) {
    let settings = Settings {
        cluster: cluster(),
        timing: Timing::LAN,
        key: key(1),
        addr: addr(1),
        epoch: me().epoch(),
        former: None,
        metadata: own_metadata(),
        cached: Vec::new(),
        encryption: None,
        read_record: Record::read,
        seed: 1,
    };
    let gossip = Gossip::new(settings, now).expect("the metadata is within the size limit");
    let mut victim = GossipUnderTest {
        gossip,
        now,
        dials: Vec::new(),
    };
    victim.drain();
    let mut u = Unstructured::new(data);
    // Run until the input is exhausted. The bound allows extra members because structured input can name a node in
    // fewer bytes than an id.
    while !u.is_empty() && victim.step(&mut u).is_ok() {
        victim.drain();
        let known = victim.gossip.membership().members.len();
        assert!(
            known <= 8 + data.len() / MIN_BYTES_PER_NODE,
            "{known} members from {} bytes of input",
            data.len()
        );
    }
    victim.drain();
    victim.assert_responsive(data);
}

impl GossipUnderTest {
    fn step(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        let from = addr(u.int_in_range(1..=8)?);
        match u.int_in_range(0..=15_u8)? {
            0..=4 => {
                let message = shorten(&message(u, *self.gossip.me())?);
                self.datagram(from, Kind::Swim, &message);
            }
            5 => {
                let leave = leave::payload(&arbitrary_leave(u)?);
                self.datagram(from, Kind::Goodbye, &leave);
            }
            6 => {
                let kind = *u.choose(&[Kind::Swim, Kind::Goodbye, Kind::Request, Kind::Reply])?;
                let payload = raw(u)?;
                self.datagram(from, kind, &payload);
            }
            7 | 8 => {
                let request = self.request(u)?;
                let frame = wire::seal(&cluster(), Kind::Request, &request);
                self.gossip
                    .handle_request(from, &mut frame.to_vec(), self.now);
            }
            9 | 10 => self.reply(u)?,
            11..=13 => {
                let wait = *u.choose(&[0, 1, 50, 100, 300, 1_000, 5_000, 70_000, 86_400_000])?;
                self.wait(Duration::from_millis(wait));
            }
            14 => match u.int_in_range(0..=15_u8)? {
                0 => self.gossip.leave(self.now),
                1..=5 => {
                    self.gossip.join([addr(u.int_in_range(1..=8)?)], self.now);
                }
                6..=10 => self.gossip.set_seeds(
                    arbitrary_list(u, 4, |u| u.int_in_range(1..=8).map(addr))?,
                    self.now,
                ),
                _ => {
                    self.gossip.set_voters(
                        arbitrary_list(u, 6, |u| Ok(id(u.int_in_range(1..=6)?)))?,
                        u.int_in_range(0..=6)?,
                    );
                    self.gossip.send_bootstrap_message(
                        id(u.int_in_range(1..=6)?),
                        raw(u)?,
                        self.now,
                    );
                }
            },
            _ => {
                let packet = raw(u)?;
                self.gossip.handle_datagram(from, &packet, self.now);
            }
        }
        Ok(())
    }

    fn datagram(&mut self, from: SocketAddr, kind: Kind, payload: &[u8]) {
        let packet = wire::seal(&cluster(), kind, payload);
        self.gossip.handle_datagram(from, &packet, self.now);
    }

    fn request(&self, u: &mut Unstructured<'_>) -> Result<Vec<u8>> {
        Ok(match u.int_in_range(0..=6)? {
            0 => cbor::write(&Request::Exchange(state(u)?.encode())),
            1 => cbor::write(&Request::SyncDigest(
                u.arbitrary()?,
                Some(raw(u)?.into()),
                u.arbitrary()?,
            )),
            2 => {
                let from = peer(u)?.id;
                let message = raw(u)?;
                let seal =
                    LocalKey::new(key_of(from), cluster(), 0, None).sign_message(id(1), &message);
                cbor::write(&Request::Bootstrap(seal, message.into()))
            }
            3 => cbor::write(&Request::Swim(message(u, *self.gossip.me())?.into())),
            4 => cbor::write(&Request::SyncEntries(
                state(u)?.encode(),
                raw(u)?.into(),
                Some(raw(u)?.into()),
            )),
            5 => cbor::write(&Request::Challenge(challenge(u)?)),
            _ => raw(u)?,
        })
    }

    fn reply(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        if self.dials.is_empty() {
            return Ok(());
        }
        let exchange = self.dials.swap_remove(u.choose_index(self.dials.len())?);
        let payload = match u.int_in_range(0..=11_u8)? {
            0..=2 => cbor::write(&Reply::State(state(u)?.encode())),
            3 => cbor::write(u.choose(&[Reply::Same, Reply::Declined, Reply::Ack])?),
            4 => {
                let answers = arbitrary_list(u, 3, |u| {
                    let message = shorten(&message(u, *self.gossip.me())?);
                    Ok(wire::seal(&cluster(), Kind::Swim, &message).to_vec().into())
                })?;
                cbor::write(&Reply::Swim(EmbeddedDatagrams(answers)))
            }
            5 => raw(u)?,
            6 => cbor::write(&Reply::Differ(
                raw(u)?.into(),
                key(1).id(),
                u.arbitrary()?,
                Some(raw(u)?.into()),
            )),
            7 => {
                let challenge = challenge(u)?;
                let identity = peer(u)?;
                let own = LocalKey::new(key_of(identity.id), cluster(), u.arbitrary()?, None);
                cbor::write(&Reply::Proof(own.prove(
                    &challenge,
                    identity,
                    u.arbitrary()?,
                )))
            }
            failure => {
                self.gossip
                    .handle_reply(exchange, Err(dial_error(failure)), self.now);
                return Ok(());
            }
        };
        let frame = wire::seal(&cluster(), Kind::Reply, &payload);
        self.gossip
            .handle_reply(exchange, Ok(&mut frame.to_vec()), self.now);
        Ok(())
    }

    /// Advances the clock by `wait`, firing up to 64 timers at their due times and then jumping to the end.
    fn wait(&mut self, wait: Duration) {
        let until = self.now + wait;
        for _ in 0..64 {
            match self.gossip.poll_timeout() {
                Some(due) if due <= until => {
                    self.now = self.now.max(due);
                    self.gossip.handle_timeout(self.now);
                    self.drain();
                }
                _ => break,
            }
        }
        self.now = until;
        self.gossip.handle_timeout(until);
    }

    /// Drains the machine's output and checks its invariants.
    fn drain(&mut self) {
        let mut sent = 0;
        while let Some(transmit) = self.gossip.poll_transmit() {
            assert_sendable(transmit.to);
            assert!(
                transmit.payload.len() <= wire::MAX_DATAGRAM,
                "{} bytes",
                transmit.payload.len()
            );
            let (kind, payload) =
                wire::open(&cluster(), &transmit.payload).expect("the agent's own packet is valid");
            if kind == Kind::Swim {
                assert!(payload.len() > 24 && matches!(payload[24], 4 | 6));
            }
            sent += 1;
        }
        while let Some(dial) = self.gossip.poll_dial() {
            assert_sendable(dial.to);
            let opened = wire::open(&cluster(), &dial.frame).map(|(kind, _)| kind);
            assert_eq!(
                (opened, dial.frame.len() <= wire::MAX_FRAME),
                (Ok(Kind::Request), true)
            );
            self.dials.push(dial.exchange);
            sent += 1;
        }
        while self.gossip.poll_event().is_some() {
            sent += 1;
        }
        assert!(
            sent <= MAX_OUTPUTS,
            "{sent} packets and events after one input"
        );
        let me = *self.gossip.me();
        assert_eq!((me.id, me.addr()), (id(1), addr(1)));
        assert!(
            me.epoch().0 <= Epoch::LAST.0,
            "epoch {} does not fit the wire format",
            me.epoch()
        );
        assert_eq!(self.gossip.own_metadata(), &own_metadata());
        assert!(self.gossip.membership().members.contains_key(&id(1)));
    }

    /// Checks that the machine still responds to a previously unknown node, over both TCP and UDP.
    fn assert_responsive(&mut self, data: &[u8]) {
        if self.gossip.parts.phase != GossipPhase::Running {
            return;
        }
        let mut secret = Zeroizing::new([0xEE; KEY_LEN]);
        secret[..4].copy_from_slice(&crc32fast::hash(data).to_be_bytes());
        let own = LocalKey::new(NodeKey::new(&secret), cluster(), 0, None);
        let stamp = Stamp {
            epoch: me().epoch(),
            version: 1,
        };
        let record = own
            .record(addr(200), stamp, own_metadata())
            .expect("the metadata is within the size limit");
        let new_peer = record.generation().peer();
        let request = cbor::write(&Request::SyncDigest(0, None, None));
        let request = wire::seal(&cluster(), Kind::Request, &request);
        let reply = self
            .gossip
            .handle_request(new_peer.addr(), &mut request.to_vec(), self.now)
            .expect("the request gets a response");
        let (kind, payload) =
            wire::open(&cluster(), &reply).expect("the agent's own packet is valid");
        assert!(kind == Kind::Reply && cbor::read::<Reply>(payload).is_ok());
        let me = *self.gossip.me();
        let header = SwimHeader {
            src: new_peer,
            src_incarnation: 0,
            dst: me,
            message: MessageType::Ping(7),
        };
        let mut ping = Vec::new();
        put_header(&header, &mut ping);
        ping.put_u16(0);
        put_item(&Rumour::Metadata(new_peer, record).encode(), &mut ping);
        self.datagram(new_peer.addr(), Kind::Swim, &shorten(&ping));
        let mut mine = Vec::new();
        put_generation(&me, &mut mine);
        let answered = std::iter::from_fn(|| self.gossip.poll_transmit()).any(|transmit| {
            let opened = wire::open(&cluster(), &transmit.payload);
            let from_me = |(_, payload): (Kind, &[u8])| payload.starts_with(&mine);
            transmit.to == new_peer.addr() && opened.is_ok_and(from_me)
        });
        assert!(answered, "the agent no longer answers pings");
    }
}

/// Maps a number from the fuzz input to a connection failure, covering every kind of failure.
fn dial_error(failure: u8) -> DialError {
    match failure {
        8 => DialError::Refused,
        9 => DialError::Closed,
        10 => DialError::Unreached(Timing::LAN.unreached),
        _ => DialError::Failed("no route".to_owned()),
    }
}

fn assert_sendable(to: SocketAddr) {
    assert!(
        to.port() != 0 && !to.ip().is_unspecified() && !to.ip().is_multicast(),
        "sent to {to}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A kind of connection failure that no input number maps to would never be fuzzed.
    #[test]
    fn fuzzer_generates_every_dial_error() {
        // These numbers in the fuzz input make a dial fail, and `dial_error` chooses how.
        let failure_inputs = [8, 9, 10, 11];

        let drawn = failure_inputs.map(dial_error);

        assert!(matches!(
            drawn,
            [
                DialError::Refused,
                DialError::Closed,
                DialError::Unreached(_),
                DialError::Failed(_)
            ]
        ));
    }
}
