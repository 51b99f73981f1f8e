//! The gossip state machine: cluster membership on top of the SWIM engine. Sans-IO: the clock and the RNG are injected.

mod action;
mod challenge;
mod clock;
mod comparing;
mod coordinates;
mod course;
mod detector;
mod dials;
mod duplicates;
mod echoes;
mod facts;
#[cfg(test)]
mod fixture;
mod frame;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
#[cfg(test)]
mod golden;
mod horizon;
mod joining;
mod key_frames;
mod keyrings;
mod leaving;
mod link;
mod lives;
mod merging;
mod metadata;
mod output;
mod own;
mod packet;
mod partition;
mod parts;
mod peer;
pub(crate) mod protocol;
mod record;
mod retry;
mod roster;
mod rumours;
mod settings;
mod state;
mod streams;
mod swim;
mod timing;

use std::{net::SocketAddr, sync::Arc, time::Instant};

use self::{
    action::{Action, Purpose, Question},
    facts::facts,
    parts::{Parts, Phase},
    state::Request,
};
pub use self::{
    dials::DialUse,
    metadata::{MAX_METADATA, MAX_RUMOUR, MetadataError, MetadataTooLarge, decode, encode},
    output::{Dial, Event, ExchangeId, JoinId, KeysId, NoAnswer, Transmit},
    peer::{Peer, PeerError},
    record::{Claimed, LifeProof, ReadRecord, Record, Stamp},
    settings::Settings,
    swim::foca_adapter::Backlog,
    timing::{REAPED_AFTER, Timing},
};
pub use crate::compat::gossip::{FoundingNews, Metadata, Stranger};
use crate::{
    bootstrap::protocols::Protocols,
    counters::Counters,
    membership::{Member, MemberStatus, Membership},
    node::NodeId,
    wire::{Gate, KeyChange, KeyState, Keyring},
};

/// The gossip state machine, which tracks cluster membership and detects failed members.
///
/// To drive it, pass input to the `handle_*` methods, and after each burst of input drain every `poll_*` method.
///
/// 1. Deliver all pending socket input (`handle_datagram`, `handle_request`, `handle_reply`) *before* calling
///    `handle_timeout`. After a process pause, the acks of healthy members are waiting in the socket, and a timer that
///    ran first would declare those members failed.
/// 2. Call `handle_timeout(now)` once the deadline from `poll_timeout()` has passed.
/// 3. Drain `poll_event` first, and persist an `Event::SaveEpoch` before sending anything that follows it.
/// 4. Send the datagrams from `poll_transmit`. For each `poll_dial`, open a connection, write the frame, read one
///    frame, and pass that frame or the error to `handle_reply`.
/// 5. Publish `membership()`, or only the entries that `poll_change` reports.
///
/// Internally, each component owns its state, reads a shared context and emits actions. Input handling starts in
/// `course`, and the dispatch loop in `parts` executes the resulting actions.
pub struct Gossip {
    /// The components, boxed because they are large and this struct is moved several times.
    parts: Box<Parts>,
}

impl std::fmt::Debug for Gossip {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (cluster, phase) = (self.parts.link.wire().cluster(), self.parts.phase);
        write!(f, "Gossip of {} in cluster {cluster}, {phase:?}", self.me().id)
    }
}

impl Gossip {
    /// Creates a node that has no members yet and schedules its first attempt to join.
    ///
    /// # Errors
    /// Fails if the encoded metadata exceeds the size limit.
    pub fn new(settings: Settings, now: Instant) -> Result<Self, MetadataTooLarge> {
        let (mut parts, metadata) = settings.assemble(now);
        parts.write_metadata(metadata)?;
        parts.pump(now);
        parts.settle(now);
        parts.begin(now);
        Ok(Self { parts })
    }

    /// Replaces the seed addresses from the discovery providers. If this node is alone, a new seed triggers a join
    /// attempt at once.
    pub fn set_seeds(&mut self, seeds: impl IntoIterator<Item = SocketAddr>, now: Instant) {
        if self.parts.joining.set_seeds(seeds) && self.parts.engine.is_alone() {
            let mut out = Vec::new();
            self.parts.joining.begin_round(&facts!(self.parts, now), self.parts.clock.rng(), &mut out);
            self.carry_out(out, now);
        }
    }

    /// Dials `addrs` now and remembers them for later join attempts. `Event::JoinEnded` reports the result for each
    /// address.
    pub fn join(&mut self, addrs: impl IntoIterator<Item = SocketAddr>, now: Instant) -> JoinId {
        let mut out = Vec::new();
        let id = self.parts.joining.join(addrs, now, &mut out);
        self.carry_out(out, now);
        id
    }

    /// Replaces this node's metadata and gossips it to the cluster.
    ///
    /// # Errors
    /// Fails if the encoded metadata exceeds the size limit. The old metadata then stays in effect.
    pub fn set_metadata(&mut self, metadata: Metadata, now: Instant) -> Result<(), MetadataTooLarge> {
        self.parts.write_metadata(metadata)?;
        self.parts.pump(now);
        self.parts.settle(now);
        Ok(())
    }

    /// Signs a bootstrap message and sends it to another member. Does nothing if that member is unknown, has failed or
    /// has left.
    pub fn send_founding(&mut self, to: NodeId, message: Vec<u8>, now: Instant) {
        let is_there = |peer: &Peer| peer.id != self.me().id && self.parts.roster.state(peer).is_active();
        let Some(peer) = self.parts.roster.peer(&to).filter(is_there) else { return };
        let seal = self.parts.own.seal_message(to, &message);
        let question = Question::Ready(Request::Founding(seal, message.into()));
        self.carry_out([Action::Ask { to: peer.addr(), question, purpose: Purpose::Founding }], now);
    }

    /// Removes this generation of a node, and all earlier ones, from the membership. A process that still uses one of
    /// them is notified and rejoins in a new generation.
    pub fn forget(&mut self, life: Peer, now: Instant) {
        self.carry_out([Action::Forget(life)], now);
    }

    /// Returns a member's identity in its latest known generation, or `None` if the node is unknown.
    pub fn peer(&self, id: NodeId) -> Option<Peer> {
        self.parts.roster.peer(&id)
    }

    /// Executes `actions` and all follow-up actions.
    fn carry_out(
        &mut self,
        actions: impl IntoIterator<Item = Action, IntoIter: DoubleEndedIterator>,
        now: Instant,
    ) {
        self.parts.agenda.put_first(actions);
        self.parts.pump(now);
    }

    /// Sets the voters of the bootstrapped cluster and the number that a quorum requires. `voters` is empty unless this
    /// node sees a quorum.
    pub fn set_voters(&mut self, voters: Vec<NodeId>, required: usize) {
        self.parts.partition.set_voters(voters, required);
    }

    /// Replaces the gossip encryption keys. Has no effect if this node was started without encryption.
    pub fn set_keyring(&mut self, keyring: Keyring) {
        self.parts.link.set_keyring(keyring);
        self.parts.keyrings.clear_trouble();
    }

    /// Records why the keyring could not be updated. The error is reported to every member that queries the keyring.
    pub fn set_key_trouble(&mut self, trouble: String) {
        self.parts.keyrings.set_trouble(trouble);
    }

    /// Queries every member's keyring and, if `change` is given, asks all members, including this node, to apply it.
    /// `Event::KeysAnswered` reports the responses. Returns `None` if encryption is off.
    pub fn ask_keys(&mut self, change: Option<KeyChange>, now: Instant) -> Option<KeysId> {
        let mut out = Vec::new();
        let own = self.parts.link.keyring()?;
        let id = self.parts.keyrings.ask(change, own, &facts!(self.parts, now), &mut out);
        self.carry_out(out, now);
        Some(id)
    }

    /// Returns the gossip encryption keys, or `None` if encryption is off.
    pub fn keyring(&self) -> Option<&Keyring> {
        self.parts.link.keyring()
    }

    /// Returns the filter that decides from the first bytes of a large frame whether to read the rest.
    pub fn gate(&self) -> Gate {
        self.parts.link.wire().gate()
    }

    /// Returns the installed key ids and the last keyring error, or `None` if encryption is off.
    pub fn key_state(&self) -> Option<KeyState> {
        Some(self.parts.keyrings.state(self.keyring()?))
    }

    /// Returns the most recent sender that shares no encryption key with this node.
    pub fn stranger(&self) -> Option<&Stranger> {
        self.parts.link.stranger()
    }

    /// Returns the next datagram to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.parts.link.poll_transmit()
    }

    /// Returns the next outbound connection to open.
    pub fn poll_dial(&mut self) -> Option<Dial> {
        self.parts.poll_dial()
    }

    /// Returns the next event for the caller to handle.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.parts.events.pop_front()
    }

    /// Returns the time at which `handle_timeout` should next be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.parts.clock.next()
    }

    /// Returns the next member whose entry was changed, added or removed since this method last returned `None`.
    pub fn poll_change(&mut self) -> Option<NodeId> {
        self.parts.roster.poll_change()
    }

    /// Returns this node's metadata.
    pub fn own_metadata(&self) -> &Metadata {
        self.parts.own_metadata()
    }

    /// Returns this node's identity in its current generation.
    pub fn me(&self) -> &Peer {
        self.parts.engine.identity()
    }

    /// Returns the protocol's intervals and timeouts.
    pub fn timing(&self) -> &Timing {
        &self.parts.timing
    }

    /// Returns the time of the last direct contact with a node.
    pub fn last_heard(&self, id: NodeId) -> Option<Instant> {
        self.parts.roster.heard(&id).map(|heard| heard.at)
    }

    /// Returns true if the last direct contact with a node is more recent than the timeout after which this node
    /// considers itself isolated.
    pub fn hears(&self, id: NodeId, now: Instant) -> bool {
        let bound = self.parts.timing.deaf_after();
        self.last_heard(id).is_some_and(|at| now.saturating_duration_since(at) <= bound)
    }

    /// Returns true if an agent is known to have responded at `addr`.
    pub fn has_answered(&self, addr: SocketAddr) -> bool {
        self.parts.joining.has_answered(addr)
    }

    /// Dials the seeds in `due` that have not been dialled since the given time, and returns the results so far.
    pub(crate) fn check_protocols(&mut self, due: &[(SocketAddr, Instant)], now: Instant) -> Protocols {
        let mut out = Vec::new();
        let protocols = self.parts.joining.check_protocols(due, self.parts.engine.is_alone(), &mut out);
        self.carry_out(out, now);
        protocols
    }

    /// True if the results of [`Self::check_protocols`] have changed since this was last called.
    pub(crate) fn take_protocol_news(&mut self) -> bool {
        self.parts.joining.take_protocol_news()
    }

    /// Returns true if `addr` is known to be one of this node's own addresses.
    pub fn is_own(&self, addr: SocketAddr) -> bool {
        self.parts.joining.is_own(addr)
    }

    /// Returns true if this node's view of the cluster may be out of date: the process was recently paused, or it has
    /// members but has not heard from any of them for some time.
    pub fn is_stale(&self, now: Instant) -> bool {
        let bound = self.parts.timing.deaf_after();
        let is_deaf = self.parts.roster.silence(now).is_none_or(|silence| silence > bound);
        (!self.parts.engine.is_alone() && is_deaf)
            || self.parts.clock.has_stalled(self.parts.timing.stall() * 2, now)
    }

    /// Returns true if this node has ever heard from another node.
    pub fn joined(&self) -> bool {
        self.parts.roster.last_contact().is_some()
    }

    /// Returns true if this node has stopped gossiping because an older process uses the same node id.
    pub fn is_duplicate(&self) -> bool {
        self.parts.phase == Phase::Duplicate
    }

    /// Returns the number of rumours queued for dissemination.
    pub fn backlog(&self) -> Backlog {
        self.parts.engine.backlog()
    }

    /// Returns the gossip counters, accumulated since startup.
    pub fn counters(&self) -> Counters {
        let counters = self.parts.link.counters();
        Counters {
            refused: counters.refused + self.parts.engine.refused(),
            renewals: self.parts.partition.renewals(),
            stalls: self.parts.clock.stalls(),
            suspicions: self.parts.detector.suspicions(),
            overlooked: self.parts.roster.overlooked(),
            withheld: self.parts.link.withheld(),
            ..counters
        }
    }

    /// Returns the numbers of outbound connections that are in flight, queued, or were dropped since startup.
    pub fn dial_use(&self) -> DialUse {
        self.parts.link.dial_use()
    }

    /// Returns the version of the member table, which increases whenever an entry changes.
    pub fn index(&self) -> u64 {
        self.parts.roster.index()
    }

    /// Returns a member's status, or `None` if the node is unknown.
    pub fn status(&self, id: NodeId) -> Option<MemberStatus> {
        self.parts.roster.status(&id)
    }

    /// Returns the status of every member, including this node, ordered by node id.
    pub fn statuses(&self) -> impl Iterator<Item = MemberStatus> {
        self.parts.roster.statuses().map(|(_, status)| status)
    }

    /// Returns a node's metadata, if it has been received.
    pub fn metadata(&self, id: NodeId) -> Option<&Arc<Metadata>> {
        self.parts.roster.record(&id).map(|record| record.metadata())
    }

    /// The version of a node's agent; `None` if it reports none, as 0.1.0 does.
    pub fn agent_version(&self, id: NodeId) -> Option<&Arc<str>> {
        self.parts.roster.record(&id)?.agent_version()
    }

    /// Returns a member's entry, or `None` if the node is unknown.
    pub fn member(&self, id: NodeId) -> Option<Member> {
        let mut member = self.parts.roster.describe(&id)?;
        self.refresh_contact(&mut member);
        Some(member)
    }

    /// Returns a snapshot of all members.
    pub fn membership(&self) -> Membership {
        let ids = self.parts.roster.statuses().map(|(id, _)| id);
        let members = ids.filter_map(|id| Some((id, self.member(id)?)));
        Membership { index: self.index(), members: members.collect() }
    }

    /// Updates the last contact time, round-trip time, reachability and network coordinate of `member`, leaving its
    /// other fields unchanged.
    pub fn refresh_contact(&self, member: &mut Member) {
        let (way, coordinates) = (self.parts.detector.way(&member.id), &self.parts.coordinates);
        let is_me = member.id == self.me().id;
        member.last_heard = self.last_heard(member.id);
        (member.rtt, member.reach) = (way.rtt, way.reach);
        member.coordinate = if is_me { coordinates.own() } else { coordinates.of(&member.id) };
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, time::Duration};

    use zeroize::Zeroizing;

    use super::{
        action::Draft,
        challenge::Challenge,
        fixture::cluster,
        horizon::Horizon,
        own::Own,
        rumours::{Accusation, Evidence, Rumour},
        state::{MAX_MEMBERS, MAX_VERIFIED, Reply, SharedState},
        swim::{
            codec::{self, get_header, put_header, put_member},
            member::{MemberState, SwimStatus},
            message::{MessageType, SwimHeader},
        },
        *,
    };
    use crate::{
        membership::FoundingNews,
        node::{Epoch, Role},
        signing::{KEY_LEN, NodeKey, fixture::key},
        wire::{self, Kind},
    };

    #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
    pub(super) fn start() -> Instant {
        Instant::now()
    }

    fn metadata(name: &str) -> Metadata {
        Metadata {
            name: name.parse().unwrap(),
            role: Role::Server,
            expect: None,
            endpoints: BTreeMap::new(),
            tags: BTreeMap::new(),
            founding: FoundingNews::default(),
        }
    }

    /// Creates a made-up node with a new key, and its signed metadata record for the address `at`.
    fn invented(number: usize, at: SocketAddr) -> (Own, Arc<Record>) {
        let mut secret = Zeroizing::new([0xEE; KEY_LEN]);
        secret[..8].copy_from_slice(&number.to_be_bytes());
        let own = Own::new(NodeKey::new(&secret), cluster(), 0, None);
        let record = own.record(at, Stamp { epoch: Epoch(1), version: 1 }, metadata("invented")).unwrap();
        (own, record)
    }

    fn machine(number: u8, now: Instant) -> Gossip {
        let (timing, cached, seed) = (Timing::LAN, vec![], number.into());
        let settings = Settings {
            cluster: cluster(),
            timing,
            key: key(number),
            addr: ([127, 0, 0, number], 7946).into(),
            epoch: Epoch(1),
            former: None,
            metadata: metadata(&format!("n{number}")),
            cached,
            encryption: None,
            read_record: Record::read,
            seed,
        };
        Gossip::new(settings, now).unwrap()
    }

    /// Delivers messages between two nodes until neither has anything left to send.
    pub(super) fn talk(a: &mut Gossip, b: &mut Gossip, now: Instant) {
        // `|` does not short-circuit: both directions must run, because each delivery may produce new output.
        while hand_over(a, b, now) | hand_over(b, a, now) {}
    }

    /// Returns two nodes that have joined each other.
    pub(super) fn acquainted(now: Instant) -> (Gossip, Gossip) {
        let (mut a, mut b) = (machine(1, now), machine(2, now));
        a.set_seeds([b.me().addr()], now);
        talk(&mut a, &mut b, now);
        (a, b)
    }

    fn hand_over(from: &mut Gossip, to: &mut Gossip, now: Instant) -> bool {
        let mut any = false;
        while let Some(Transmit { payload, .. }) = from.poll_transmit() {
            to.handle_datagram(from.me().addr(), &payload, now);
            any = true;
        }
        while let Some(Dial { exchange, frame, .. }) = from.poll_dial() {
            let answer = to.handle_request(from.me().addr(), &mut frame.to_vec(), now);
            let mut answer = answer.map(Vec::from).ok_or(NoAnswer::Failed("none".to_owned()));
            from.handle_reply(exchange, answer.as_deref_mut().map_err(|error| error.clone()), now);
            any = true;
        }
        any
    }

    /// Delivers a SWIM message to a node as a datagram.
    fn send(to: &mut Gossip, message: &[u8], from: SocketAddr, now: Instant) {
        let packet = wire::seal(&cluster(), Kind::Swim, &codec::shorten(message));
        to.handle_datagram(from, &packet, now);
    }

    /// Encodes a gossip message from `from` to `to` in the SWIM engine's format.
    fn message(from: &Gossip, to: &Gossip, updates: Vec<MemberState>, items: Vec<Vec<u8>>) -> Vec<u8> {
        from.parts.engine.write(to.me(), &Draft { message: MessageType::Gossip, updates, items })
    }

    #[test]
    fn a_joiner_keeps_the_metadata_of_all_it_is_told_of() {
        let now = start();
        let mut hub = machine(1, now);
        for number in 2..=120 {
            let mut node = machine(number, now);
            node.set_seeds([hub.me().addr()], now);
            talk(&mut node, &mut hub, now);
        }
        let mut joiner = machine(200, now);
        joiner.set_seeds([hub.me().addr()], now);
        talk(&mut joiner, &mut hub, now);
        let nameless = (1..=120).filter(|number| joiner.metadata(key(*number).id()).is_none());
        assert_eq!(nameless.collect::<Vec<_>>(), [0_u8; 0]);
    }

    /// The SWIM engine normally rejoins when it hears that it was declared failed. That must not happen after a
    /// graceful leave.
    #[test]
    fn a_node_that_has_left_does_not_come_back_when_told_that_it_is_dead() {
        let now = start();
        let (mut a, b) = acquainted(now);
        assert_eq!((a.membership().members.len(), b.membership().members.len()), (2, 2));
        a.leave(now);
        while a.poll_transmit().is_some() {}
        let header =
            SwimHeader { src: *b.me(), src_incarnation: 0, dst: *a.me(), message: MessageType::Gossip };
        let mut packet = Vec::new();
        put_header(&header, &mut packet);
        packet.extend(1_u16.to_be_bytes());
        put_member(&MemberState::down(*a.me()), &mut packet);
        send(&mut a, &packet, b.me().addr(), now);
        assert_eq!(a.me().bump(), 0, "it has renewed itself");
        assert_eq!(a.poll_transmit(), None, "it speaks again");
    }

    /// An attacker with a stolen key can tell a node that it has failed, which makes it start a new generation. Peers
    /// that miss this must not declare the old generation failed.
    #[test]
    fn a_node_that_has_renewed_itself_says_so_to_those_that_probe_its_former_life() {
        let now = start();
        let (mut a, mut b) = acquainted(now);
        let dead = message(&b, &a, vec![MemberState::down(*a.me())], vec![]);
        send(&mut a, &dead, b.me().addr(), now);
        assert_eq!(a.me().bump(), 1);
        // Drop the messages in which the node announces its new generation.
        while a.poll_transmit().is_some() || a.poll_dial().is_some() {}
        let ping = Draft { message: MessageType::Ping(3), updates: vec![], items: vec![] };
        let ping = b.parts.engine.write(&a.me().reborn(Epoch(1), 0), &ping);
        send(&mut a, &ping, b.me().addr(), now);
        let Some(Transmit { payload, .. }) = a.poll_transmit() else { panic!("it says nothing") };
        b.handle_datagram(a.me().addr(), &payload, now);
        assert_eq!(b.parts.roster.peer(&a.me().id), Some(*a.me()));
    }

    /// An unknown or corrupt piggybacked item, such as one from a later version, must not invalidate the ack that
    /// carries it.
    #[test]
    fn an_item_that_nobody_knows_does_not_undo_the_message_before_it() {
        let mut now = start();
        let (mut a, b) = acquainted(now);
        let bad = [&[8][..], &[0x7f; 12]].concat();
        for item in [vec![200, 1, 2, 3], bad, vec![8, 0]] {
            let ping = loop {
                now = a.poll_timeout().unwrap().max(now);
                a.handle_timeout(now);
                let sent: Vec<_> = std::iter::from_fn(|| a.poll_transmit()).collect();
                let open = |sent: &Transmit| {
                    codec::restore(wire::open(a.parts.link.wire().cluster(), &sent.payload).ok()?.1, b.me())
                };
                let headers = sent.iter().filter_map(open);
                let headers = headers.filter_map(|message| get_header(&mut &message[..]).ok());
                let number = |header: SwimHeader| {
                    if let MessageType::Ping(number) = header.message { Some(number) } else { None }
                };
                if let Some(number) = headers.into_iter().find_map(number) {
                    break number;
                }
            };
            let draft = Draft { message: MessageType::Ack(ping), updates: vec![], items: vec![item] };
            let answer = b.parts.engine.write(a.me(), &draft);
            let before = a.counters().refused;
            now += Duration::from_millis(1);
            send(&mut a, &answer, b.me().addr(), now);
            assert_eq!(a.counters().refused, before + 1);
            assert_eq!(a.member(b.me().id).unwrap().rtt, Some(Duration::from_millis(1)), "it is an answer");
            assert_eq!(a.parts.coordinates.of(&b.me().id), None);
        }
    }

    /// The accusers were partitioned from the member, could not notify it, and have since rejoined. The member must
    /// still refute, or their stale accusations could confirm another node's suspicion much later.
    #[test]
    fn a_member_refutes_what_it_hears_of_itself_through_others() {
        let now = start();
        let (mut a, mut b) = acquainted(now);
        for from in 5..8 {
            let (from, accused) = (key(from).id(), *b.me());
            let said = Accusation { from, accused, incarnation: 0, evidence: Evidence::Silent };
            a.parts.take_rumour(Rumour::Accused(said), now);
        }
        assert!(a.parts.detector.has_enough(&Accusation {
            from: a.me().id,
            accused: *b.me(),
            incarnation: 0,
            evidence: Evidence::Silent
        }));
        for tenth in 1..20 {
            let now = now + Duration::from_millis(100) * tenth;
            a.handle_timeout(now);
            b.handle_timeout(now);
            talk(&mut a, &mut b, now);
        }
        let incarnation = a.parts.roster.member_state(&b.me().id).unwrap().incarnation;
        assert!(incarnation > 0, "it has refuted");
    }

    /// The node's reply to itself was in flight when it started a new generation. That must not be mistaken for a
    /// duplicate node id.
    #[test]
    fn a_node_that_renews_itself_while_it_dials_itself_is_no_duplicate() {
        let now = start();
        let mut a = machine(1, now);
        a.join([a.me().addr()], now);
        let Dial { exchange, frame, .. } = a.poll_dial().unwrap();
        let answer = a.handle_request(a.me().addr(), &mut frame.to_vec(), now).unwrap();
        let renewed = a.me().reborn(a.me().epoch(), 1);
        a.parts.engine.change_identity(renewed);
        a.parts.pump(now);
        a.handle_reply(exchange, Ok(&mut answer.to_vec()), now);
        let events = events(&mut a);
        assert!(matches!(events[..], [Event::JoinEnded(..)]), "{events:?}");
        assert!(a.is_own(a.me().addr()));
    }

    /// Any peer can claim that this node has a later generation. The claim counts only if it is signed with this node's
    /// key.
    #[test]
    fn a_later_life_of_this_node_counts_only_if_it_is_signed_with_its_key() {
        let now = start();
        let (mut a, b) = (machine(1, now), machine(2, now));
        let later = a.me().reborn(Epoch(5), 0);
        let claim = |a: &mut Gossip, own: Option<Own>| {
            let mut state = b.parts.shared_state();
            state.members = vec![MemberState::alive(later)];
            let stamp = Stamp { epoch: later.epoch(), version: 1 };
            state.records.extend(own.map(|own| own.record(later.addr(), stamp, metadata("n1")).unwrap()));
            let request =
                wire::seal(&cluster(), Kind::Request, &frame::write(&Request::Exchange(state.encode())));
            a.handle_request(b.me().addr(), &mut request.to_vec(), now).unwrap();
            a.me().epoch()
        };
        assert_eq!(claim(&mut a, None), Epoch(1));
        let update = message(&b, &a, vec![MemberState::alive(later)], vec![]);
        send(&mut a, &update, b.me().addr(), now);
        assert_eq!(a.me().epoch(), Epoch(1));
        let copy = Own::new(key(1), cluster(), 99, None);
        assert_eq!(claim(&mut a, Some(copy)), Epoch(6), "a copy, or this node before its record went back");
    }

    /// Drains and returns all pending events of a node.
    fn events(node: &mut Gossip) -> Vec<Event> {
        std::iter::from_fn(|| node.poll_event()).collect()
    }

    /// Any host that can reach an agent can send a state with a forged sender. Only a process that holds the node's key
    /// can prove that it is a duplicate.
    #[test]
    fn nobody_stops_an_agent_by_saying_that_its_id_lives_elsewhere() {
        let now = start();
        let (mut a, b) = acquainted(now);
        events(&mut a);
        let at = SocketAddr::from(([127, 0, 0, 9], 7946));
        let (claimed, older) = (Peer::new(a.me().id, at, Epoch(9), 0), Peer::new(a.me().id, at, Epoch(0), 0));
        let state = || SharedState { sender: claimed, ..b.parts.shared_state() }.encode();
        let mut answered = |answer: &dyn Fn(&Challenge) -> Reply| {
            let request = wire::seal(&cluster(), Kind::Request, &frame::write(&Request::Exchange(state())));
            a.handle_request(at, &mut request.to_vec(), now);
            let Dial { exchange, frame, .. } =
                std::iter::from_fn(|| a.poll_dial()).last().expect("it looks for itself");
            let (_, payload) = wire::open(&cluster(), &frame).unwrap();
            let Ok(Request::Challenge(challenge)) = frame::read(payload) else { panic!("no challenge") };
            let reply = wire::seal(&cluster(), Kind::Reply, &frame::write(&answer(&challenge)));
            a.handle_reply(exchange, Ok(&mut reply.to_vec()), now);
            (a.is_duplicate(), events(&mut a))
        };
        let by = |number| {
            move |challenge: &Challenge| {
                let own = Own::new(key(number), cluster(), 5, None);
                Reply::Proof(own.prove(challenge, older, false))
            }
        };
        assert_eq!(answered(&|_| Reply::State(state())), (false, vec![]));
        assert_eq!(answered(&by(3)), (false, vec![]));
        let stopped = Event::DuplicateId { addr: at, stopped: true };
        assert_eq!(answered(&by(1)), (true, vec![stopped]), "an older process, which has the key");
    }

    /// An epoch is persisted before it is announced, so an unknown signed epoch means that the state directory was
    /// copied or rolled back.
    #[test]
    fn a_life_that_the_record_does_not_know_is_told_once_and_a_former_one_is_none() {
        let now = start();
        let mut a = machine(1, now);
        a.parts.own = Own::new(key(1), cluster(), 1, Some(Epoch(4)));
        a.parts.outlive(Epoch(9));
        events(&mut a);
        let mut sees = |epoch| {
            let other = Own::new(key(1), cluster(), 7, None);
            let stamp = Stamp { epoch: Epoch(epoch), version: 1 };
            let record = other.record(a.me().addr(), stamp, metadata("n1")).unwrap();
            a.carry_out([Action::NoteOther(*record.life())], now);
            (events(&mut a), a.me().epoch())
        };
        assert_eq!(sees(4), (vec![], Epoch(10)), "its start before this one");
        assert_eq!(sees(5), (vec![Event::ForeignLife(false)], Epoch(10)));
        assert_eq!(sees(6), (vec![], Epoch(10)), "told before");
        assert_eq!(sees(12), (vec![Event::SaveEpoch(Epoch(13))], Epoch(13)));
        assert_eq!(
            sees(14),
            (vec![Event::ForeignLife(true)], Epoch(13)),
            "it has begun a later life: it runs"
        );
        assert_eq!(sees(16), (vec![], Epoch(13)), "two that cannot reach each other would go on for ever");
    }

    /// An epoch beyond the maximum would wrap to zero on the wire, and peers would consider this node failed
    /// permanently.
    #[test]
    fn a_claim_that_this_node_lives_in_the_year_10889_makes_no_epoch_that_does_not_travel() {
        let now = start();
        let (mut a, b) = (machine(1, now), machine(2, now));
        for epoch in [Epoch(Epoch::LAST.0 - 1), Epoch::LAST] {
            let claim = a.me().reborn(epoch, u16::MAX);
            let mut state = b.parts.shared_state();
            state.members = vec![MemberState::alive(claim)];
            let (copy, stamp) = (Own::new(key(1), cluster(), 99, None), Stamp { epoch, version: 1 });
            state.records.push(copy.record(claim.addr(), stamp, metadata("n1")).unwrap());
            let request = frame::write(&Request::Exchange(state.encode()));
            let request = wire::seal(b.parts.link.wire().cluster(), Kind::Request, &request);
            a.handle_request(b.me().addr(), &mut request.to_vec(), now).unwrap();
            assert!(a.me().epoch() <= Epoch::LAST, "after {epoch}");
        }
    }

    /// The member limit applies to state exchanges, to SWIM updates and to piggybacked rumours.
    #[test]
    fn a_hostile_member_cannot_make_a_node_hold_ever_more_members() {
        let now = start();
        let (mut a, b) = acquainted(now);
        let record = |number| invented(number, b.me().addr()).1;
        let alive = |record: &Arc<Record>| MemberState::alive(record.life().peer());
        let tell = |a: &mut Gossip, records: Vec<Arc<Record>>| {
            let members = records.iter().map(alive).collect();
            let state = SharedState { records, members, ..b.parts.shared_state() };
            let request = frame::write(&Request::Exchange(state.encode()));
            let request = wire::seal(a.parts.link.wire().cluster(), Kind::Request, &request);
            a.handle_request(b.me().addr(), &mut request.to_vec(), now)
        };
        let all: Vec<_> = (0..MAX_MEMBERS + 1_000).map(record).collect();
        assert!(tell(&mut a, all.clone()).is_none(), "more than there can be");
        for some in all.chunks(MAX_VERIFIED) {
            tell(&mut a, some.to_vec()).unwrap();
        }
        assert_eq!(a.membership().members.len(), MAX_MEMBERS);
        let more = [record(100_000), record(100_001)];
        let items =
            more.iter().map(|record| Rumour::Metadata(record.life().peer(), Arc::clone(record)).encode());
        let told = message(&b, &a, more.iter().map(alive).collect(), items.collect());
        send(&mut a, &told, b.me().addr(), now);
        a.parts.agenda.put_first(a.parts.meet(&more[0].life().peer()));
        a.parts.pump(now);
        assert_eq!(a.membership().members.len(), MAX_MEMBERS);
        // Updates about known members are still processed.
        let known = record(5).life().peer();
        let told = message(&b, &a, vec![MemberState::down(known)], vec![]);
        send(&mut a, &told, b.me().addr(), now);
        let status = a.status(known.id);
        assert_ne!(status, Some(MemberStatus::Alive));
    }

    /// Floods a node with leave messages, both gossiped and direct, and with accusations, all for made-up nodes.
    #[test]
    fn a_hostile_member_cannot_make_a_node_hold_ever_more_rumours() {
        let now = start();
        let (mut a, b) = acquainted(now);
        for number in 0..6_000 {
            let (own, record) = invented(number, b.me().addr());
            let life = record.life().peer();
            let evidence = Evidence::Silent;
            let said = Accusation { from: life.id, accused: life, incarnation: 0, evidence };
            let goodbye = own.goodbye(life.reborn(life.epoch(), 1));
            let items =
                [Rumour::Left(own.goodbye(life).into()), Rumour::Accused(said)].map(|item| item.encode());
            let told = message(&b, &a, vec![], items.into());
            send(&mut a, &told, b.me().addr(), now);
            let goodbye = wire::seal(&cluster(), Kind::Goodbye, &leaving::payload(&goodbye));
            a.handle_datagram(b.me().addr(), &goodbye, now);
        }
        let Backlog { updates, items } = a.backlog();
        assert!(updates <= 1 && items <= MAX_MEMBERS, "{updates} and {items} rumours wait");
    }

    /// The metadata is too large for a rumour, and every TCP connection between the two nodes fails.
    #[test]
    fn metadata_that_never_comes_is_asked_for_ever_less_often() {
        let begin = start();
        let (mut a, mut b) = (machine(1, begin), machine(2, begin));
        let mut metadata = b.own_metadata().clone();
        metadata.tags.insert("long".parse().unwrap(), "v".repeat(5_000));
        b.set_metadata(metadata, begin).unwrap();
        let me = *a.me();
        let proof = *b.parts.roster.record(&b.me().id).unwrap().life();
        a.parts.take_rumour(Rumour::Announced(proof.peer(), proof.into()), begin);
        a.parts.pump(begin);
        let record = Arc::clone(a.parts.roster.record(&me.id).unwrap());
        b.parts.take_rumour(Rumour::Metadata(me, record), begin);
        b.parts.pump(begin);
        let (mut asked, mut now) = (0, begin);
        while now < begin + Duration::from_secs(60) {
            for _ in 0..2 {
                let (from, to) = (&mut a, &mut b);
                from.handle_timeout(now);
                while let Some(Transmit { payload, .. }) = from.poll_transmit() {
                    to.handle_datagram(from.me().addr(), &payload, now);
                }
                while let Some(Dial { exchange, .. }) = from.poll_dial() {
                    asked += 1;
                    from.handle_reply(exchange, Err(NoAnswer::Failed("refused".to_owned())), now);
                }
                std::mem::swap(&mut a, &mut b);
            }
            now = [&a, &b].iter().filter_map(|node| node.poll_timeout()).min().unwrap().max(now);
        }
        assert_eq!(a.metadata(b.me().id), None);
        assert_eq!(a.status(b.me().id), Some(MemberStatus::Alive));
        eprintln!("{asked} streams");
        assert!(asked < 120, "{asked} streams in a minute");
    }

    /// One packet that claims a near-maximum epoch for a node could lock that node out permanently, because no later
    /// generation exists.
    #[test]
    fn a_life_that_no_clock_has_reached_is_believed_of_nobody() {
        let now = start();
        let mut node = machine(1, now);
        let wall = Epoch(1_790_000_000_000);
        node.parts.horizon = Horizon::new(wall, now);
        let (me, far) = (*node.me(), Epoch(Epoch::LAST.0 - 1));
        let claim = MemberState::new(me.reborn(far, 0), 0, SwimStatus::Alive);
        node.carry_out([Action::AnswerClaim(claim)], now);
        assert_eq!(node.me().epoch(), me.epoch());
        let other = Peer::new(machine(2, now).me().id, "10.0.0.2:7946".parse().unwrap(), far, 0);
        let goodbye = Own::new(key(2), cluster(), 0, None).goodbye(other);
        node.parts.take_rumour(Rumour::Left(goodbye.into()), now);
        assert!(
            !node.parts.roster.has_left(&other.reborn(wall, 0)),
            "its next life would be over before it begins"
        );
        assert!(std::iter::from_fn(|| node.poll_event()).next().is_none());
    }

    /// Peers may keep gossiping about a removed node for a while, and its process may only have been unreachable.
    #[test]
    fn a_node_that_is_forgotten_comes_back_in_a_later_life_alone() {
        let now = start();
        let (mut a, mut b) = acquainted(now);
        let life = *b.me();
        a.forget(life, now);
        assert_eq!((a.member(life.id), a.membership().members.len()), (None, 1));
        for state in [SwimStatus::Alive, SwimStatus::Down] {
            let mut told = machine(3, now).parts.shared_state();
            told.members.push(MemberState::new(life, 0, state));
            let request = frame::write(&Request::Exchange(told.encode()));
            let request = wire::seal(a.parts.link.wire().cluster(), Kind::Request, &request);
            a.handle_request("10.0.0.3:7946".parse().unwrap(), &mut request.to_vec(), now).unwrap();
            let stamp = Stamp { epoch: life.epoch(), version: 9 };
            let proof = *Own::new(key(2), cluster(), 0, None)
                .record(life.addr(), stamp, metadata("n2"))
                .unwrap()
                .life();
            a.parts.take_rumour(Rumour::Announced(life, proof.into()), now);
            a.parts.pump(now);
            assert_eq!(a.status(life.id), None, "{state:?}");
        }
        b.join([a.me().addr()], now);
        talk(&mut a, &mut b, now);
        assert!(b.me().bump() > life.bump(), "it has renewed itself");
        assert_eq!(a.status(life.id), Some(MemberStatus::Alive));
        assert_eq!(a.peer(life.id), Some(*b.me()));
    }

    #[test]
    fn whoever_asks_an_agent_that_is_leaving_is_answered() {
        let now = start();
        let (mut a, b) = (machine(1, now), machine(2, now));
        a.parts.phase = Phase::Duplicate;
        let join = a.join([b.me().addr()], now);
        let events: Vec<_> = std::iter::from_fn(|| a.poll_event()).collect();
        let ended = |event: &Event| {
            matches!(event, Event::JoinEnded(id, ended) if *id == join
                && matches!(&ended[..], [(addr, Some(_))] if *addr == b.me().addr()))
        };
        assert!(events.iter().any(ended), "{events:?}");
    }
}
