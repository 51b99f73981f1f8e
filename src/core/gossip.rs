//! The gossip state machine: cluster membership on top of the SWIM engine. Sans-IO: the clock and the RNG are injected.
//!
//! Components read a shared context and queue actions. One loop processes the SWIM engine's output, then the actions
//! depth-first, then rumours, and finally anything that depends on a whole message.
//!
//! A datagram has at most 1232 bytes, which no path fragments. A TCP connection carries one exchange: a request and its
//! reply, after any challenge or identity query.

mod callers;
mod component_dispatch;
mod coordinates;
mod detector;
pub(crate) mod encoding;
#[cfg(test)]
mod fixture;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod identity;
mod identity_check;
mod input_handlers;
mod inter_component_action;
mod join;
mod keyring_rpc;
mod leave;
mod member_query;
mod members;
mod net;
mod offer;
#[cfg(test)]
mod outdated_release_tests;
mod output;
mod read_only_context;
mod settings;
mod starvation;
mod swim;
mod sync;
mod timer_queue;
mod timing_profiles;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

pub use self::{
    callers::Callers,
    encoding::metadata::{
        MAX_METADATA, MAX_RUMOUR, MetadataError, MetadataTooLarge, decode, encode,
    },
    identity::{
        peer::{Peer, PeerError},
        signed_record::{GenerationProof, ReadRecord, Record, Stamp, UnverifiedProof},
    },
    member_query::{MemberQuery, QueryAnswer, RemoteMembers},
    net::dial_queue::DialStats,
    output::{Dial, DialError, Event, ExchangeId, JoinId, KeysId, Silence, Transmit},
    settings::Settings,
    swim::foca_adapter::Backlog,
    timing_profiles::{REAPED_AFTER, Timing},
};
use self::{
    component_dispatch::{GossipComponents, GossipPhase},
    encoding::tcp_messages::Request,
    inter_component_action::{Action, DialPurpose, OutboundRequest},
    read_only_context::gossip_context,
};
use crate::{
    cluster_id::ClusterId,
    counters::Counters,
    membership::{Member, MemberStatus, Membership, Metadata, Reach},
    node::{Epoch, NodeId},
    protocol_checks::{PeerProtocolMismatch, ProtocolCheckResults},
    wire::{ForeignSender, Gate, KeyChange, KeyState, Keyring},
};

pub(crate) use self::join::{Affiliation, FRESH_LISTING};
pub use self::{identity::future_epoch_check::is_far_ahead, join::SeedListings};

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
/// `input_handlers`, and the dispatch loop in `dispatch` executes the resulting actions.
pub struct Gossip {
    /// The parts of the state machine, such as the member table and the failure detector. They are boxed because they
    /// are large and `Gossip` is moved several times.
    parts: Box<GossipComponents>,
    callers: Callers,
}

impl std::fmt::Debug for Gossip {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let cluster = self.parts.link.wire().cluster();
        let phase = self.parts.phase;
        write!(
            f,
            "Gossip of {} in cluster {cluster}, {phase:?}",
            self.me().id
        )
    }
}

impl Gossip {
    /// Creates a node that has no members yet and schedules its first attempt to join.
    ///
    /// # Errors
    /// Fails if the encoded metadata exceeds the size limit.
    pub fn new(settings: Settings, now: Instant) -> Result<Self, MetadataTooLarge> {
        let (mut components, metadata) = settings.assemble(now);
        components.store_metadata(metadata)?;
        components.dispatch(now);
        components.finish_input(now);
        components.start_timers(now);
        Ok(Self {
            parts: components,
            callers: Callers::default(),
        })
    }

    /// Replaces the seed addresses from the discovery providers. If this node is alone, a new seed triggers a join
    /// attempt at once.
    pub fn set_seeds(&mut self, seeds: impl IntoIterator<Item = SocketAddr>, now: Instant) {
        let has_new_seed = self.parts.joining.set_seeds(seeds);

        if has_new_seed && self.parts.swim.is_alone() {
            let mut out = Vec::new();
            self.parts.joining.begin_round(
                &gossip_context!(self.parts, now),
                self.parts.timers.rng(),
                &mut out,
            );
            self.run_actions(out, now);
        }
    }

    /// Records how current the seeds are. Call it before [`Self::set_seeds`]; without it, they never become outdated.
    pub fn set_seed_listings(&mut self, listings: SeedListings, now: Instant) {
        let mut out = Vec::new();
        self.parts.joining.set_listings(listings, &mut out);
        self.run_actions(out, now);
    }

    /// Records this node's cluster, which decides whether it exchanges members with an unknown node.
    pub(crate) fn set_affiliation(&mut self, affiliation: Affiliation) {
        self.parts.joining.set_affiliation(affiliation);
    }

    /// Makes this node stand for `cluster` until its affiliation names one.
    pub(crate) fn adopt_cluster(&mut self, cluster: ClusterId, now: Instant) {
        self.parts.joining.adopt_cluster(cluster, now);
    }

    /// Returns true if the agent that has last answered at `seed` belongs to another cluster of the same name.
    pub(crate) fn is_foreign(&self, seed: SocketAddr) -> bool {
        self.parts.joining.is_foreign(seed)
    }

    pub(crate) fn has_foreign_seed(&self) -> bool {
        self.parts.joining.has_foreign_seed()
    }

    /// Returns true if the agent that has last answered at `addr` has a release that is too old or too new.
    pub(crate) fn is_incompatible(&self, addr: SocketAddr) -> bool {
        self.parts.joining.is_incompatible(addr)
    }

    /// Returns true if a member had `addr` in this node's previous run.
    pub(crate) fn is_cached(&self, addr: SocketAddr) -> bool {
        self.parts.joining.is_cached(addr)
    }

    /// Returns when the last poll that returned `seed` began.
    pub(crate) fn listed_at(&self, seed: SocketAddr) -> Option<Instant> {
        self.parts.joining.listed_at(seed)
    }

    /// Returns the seeds at which the node `id` has answered, although it advertises another address.
    pub(crate) fn aliases_of(&self, id: NodeId) -> impl Iterator<Item = SocketAddr> {
        self.parts.joining.aliases_of(id)
    }

    /// Returns true if [`Self::aliases_of`] has gained an address since the last call.
    pub(crate) fn take_alias_news(&mut self) -> bool {
        self.parts.joining.take_alias_news()
    }

    /// Returns true if, since the last call, an unknown node has answered at a seed whose listing may be outdated. The
    /// caller should poll the providers again.
    pub fn take_poll_request(&mut self) -> bool {
        self.parts.joining.introductions().take_poll_request()
    }

    /// Names the nodes that had the addresses in [`Settings::cached`]. Other nodes at those addresses are then ignored.
    pub fn remember(
        &mut self,
        members: &BTreeMap<SocketAddr, NodeId>,
        has_providers: bool,
        now: Instant,
    ) {
        self.parts
            .joining
            .introductions()
            .remember(members, has_providers, now);
    }

    /// Dials `addrs` now, and retries each until an agent responds there. `Event::JoinEnded` reports the result of the
    /// first attempt for each address.
    pub fn join(&mut self, addrs: impl IntoIterator<Item = SocketAddr>, now: Instant) -> JoinId {
        let mut out = Vec::new();
        let id = self.parts.joining.join(addrs, now, &mut out);
        self.run_actions(out, now);
        id
    }

    /// Replaces this node's metadata and gossips it to the cluster.
    ///
    /// # Errors
    /// Fails if the encoded metadata exceeds the size limit. The old metadata then stays in effect.
    pub fn set_metadata(
        &mut self,
        metadata: Metadata,
        now: Instant,
    ) -> Result<(), MetadataTooLarge> {
        self.parts.change_metadata(metadata, now)?;
        self.parts.dispatch(now);
        self.parts.finish_input(now);
        Ok(())
    }

    /// Signs a bootstrap message and sends it to another member. Does nothing if that member is this node, is unknown,
    /// has failed or has left.
    pub fn send_bootstrap_message(&mut self, to: NodeId, message: Vec<u8>, now: Instant) {
        let Some(peer) = self.parts.members.peer(&to) else {
            return;
        };
        if peer.id == self.me().id || !self.parts.members.liveness(&peer).is_active() {
            return;
        }

        // The signature covers the id of the recipient, so no other node accepts the message.
        let seal = self.parts.local_key.sign_message(to, &message);
        let dial = Action::Dial {
            to: peer.addr(),
            request: OutboundRequest::Ready(Request::Bootstrap(seal, message.into())),
            purpose: DialPurpose::Bootstrap,
        };
        self.run_actions([dial], now);
    }

    /// Pings a member now, so that this node hears from it directly and measures the link to it.
    pub(crate) fn make_contact(&mut self, id: NodeId, now: Instant) {
        if self.parts.phase != GossipPhase::Running {
            return;
        }
        let Some(peer) = self.peer(id) else {
            return;
        };

        let mut out = Vec::new();
        self.parts
            .detector
            .make_contact(peer, &gossip_context!(self.parts, now), &mut out);
        self.run_actions(out, now);
    }

    /// Returns the time to allow for one round trip to a member's datacenter, or zero if the member is local.
    pub(crate) fn link_delay(&self, id: NodeId) -> Duration {
        self.parts.detector.link_delay(&id, &self.parts.members)
    }

    /// Removes a node from the membership, unless it has restarted or rejoined since it had the identity `peer`. If the
    /// node is in fact still running, it is told that it was removed and rejoins under a new identity.
    pub fn forget(&mut self, peer: Peer, now: Instant) {
        self.run_actions([Action::Forget(peer)], now);
    }

    /// Returns a member's id and address as of its latest known start or rejoin, or `None` if the node is unknown.
    pub fn peer(&self, id: NodeId) -> Option<Peer> {
        self.parts.members.peer(&id)
    }

    /// Executes `actions` and all follow-up actions.
    fn run_actions(
        &mut self,
        actions: impl IntoIterator<Item = Action, IntoIter: DoubleEndedIterator>,
        now: Instant,
    ) {
        self.parts.actions.push_front(actions);
        self.parts.dispatch(now);
    }

    /// Sets the voters of the servers' cluster and how many of them make a quorum. This is used to decide which side
    /// rejoins the other after a network partition. `voters` is empty unless this node sees a quorum. They stay listed
    /// however long they are gone.
    pub fn set_voters(&mut self, voters: Vec<NodeId>, required: usize) {
        let listed = voters.iter().copied().collect();
        self.parts.members.retention().set_voters(listed);
        self.parts.partition.set_voters(voters, required);
    }

    /// Turns off sweeps, relays, the confirmation of failures and the digests in pings, as a mutant for simulations.
    #[cfg(feature = "simulation")]
    pub fn disable_sweeps(&mut self) {
        self.parts.detector.sweeps_mut().disable();
    }

    /// Makes this node's record name another release, for tests of its refusal.
    #[cfg(test)]
    pub(crate) fn claim_version(&mut self, version: &'static str) {
        self.parts.local_key.agent_version = version;
        self.parts
            .write_metadata(self.parts.own_metadata().clone())
            .unwrap();
    }

    /// Keeps this node at full speed when it lacks CPU time, as a mutant for simulations of overload.
    #[cfg(feature = "simulation")]
    pub fn ignore_starvation(&mut self) {
        self.parts.timers.starvation().disable();
    }

    /// Makes this node exchange members with any cluster, as a mutant for simulations.
    #[cfg(feature = "simulation")]
    pub fn ignore_lineage(&mut self) {
        self.parts.joining.ignore_lineage();
    }

    /// Names the members that make up the quorum, which are probed first if many members fail.
    pub(crate) fn watch_voters(&mut self, voters: impl Iterator<Item = NodeId>) {
        self.parts.detector.sweeps_mut().set_voters(voters);
    }

    /// Names the nodes that stay listed after they have failed or left. `voters` stay however long they are gone, and
    /// need not be listed yet. The `possible_voters` of an unfinished bootstrap stay until their timeout. Call it after
    /// [`Self::set_voters`], which knows only the voters of a quorum.
    pub(crate) fn keep_listed(
        &mut self,
        voters: BTreeSet<NodeId>,
        possible_voters: BTreeSet<NodeId>,
    ) {
        let retention = self.parts.members.retention();
        retention.set_voters(voters);
        retention.set_possible_voters(possible_voters);
    }

    /// Returns the voters that have stopped answering, and are not declared failed yet.
    pub(crate) fn silent_voters(&self, now: Instant) -> Vec<NodeId> {
        self.parts
            .detector
            .sweeps()
            .silent_voters(&gossip_context!(self.parts, now))
    }

    /// Replaces the gossip encryption keys. Has no effect if this node was started without encryption.
    pub fn set_keyring(&mut self, keyring: Keyring) {
        self.parts.link.set_keyring(keyring);
        self.parts.keyring_rpc.clear_error();
    }

    /// Records why the keyring could not be updated. The error is reported to every member that queries the keyring.
    pub fn set_key_trouble(&mut self, problem: String) {
        self.parts.keyring_rpc.set_error(problem);
    }

    /// Queries every member's keyring and, if `change` is given, asks all members, including this node, to apply it.
    /// `Event::KeysAnswered` reports the responses. Returns `None` if encryption is off.
    pub fn ask_keys(&mut self, change: Option<KeyChange>, now: Instant) -> Option<KeysId> {
        let mut out = Vec::new();
        let own = self.parts.link.keyring()?;
        let id = self.parts.keyring_rpc.request_all(
            change,
            own,
            &gossip_context!(self.parts, now),
            &mut out,
        );
        self.run_actions(out, now);
        Some(id)
    }

    /// Returns the gossip encryption keys, or `None` if encryption is off.
    pub fn keyring(&self) -> Option<&Keyring> {
        self.parts.link.keyring()
    }

    /// Returns a filter that checks, from the first bytes of a large TCP frame, whether the sender has a gossip
    /// encryption key. The rest of the frame is read only if the check passes.
    pub fn gate(&self) -> Gate {
        self.parts.link.wire().gate()
    }

    /// Returns the installed key ids and the last keyring error, or `None` if encryption is off.
    pub fn key_state(&self) -> Option<KeyState> {
        Some(self.parts.keyring_rpc.state(self.keyring()?))
    }

    /// Returns the most recent sender that shares no encryption key with this node.
    pub fn stranger(&self) -> Option<&ForeignSender> {
        self.parts.link.foreign_sender()
    }

    /// Returns the next datagram to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.parts.link.poll_transmit()
    }

    /// Returns the next outbound connection to open.
    pub fn poll_dial(&mut self) -> Option<Dial> {
        self.parts.poll_dial()
    }

    /// Returns true if the exchange continues with another dial. That dial should use the same connection, because the
    /// address may lead to several nodes.
    pub fn is_exchange_pending(&self, exchange: ExchangeId) -> bool {
        self.parts.link.has_exchange(exchange)
    }

    /// Returns true if the peer whose request was handled last is expected to send another on the same connection.
    pub fn expects_follow_up(&self) -> bool {
        self.parts.link.expects_follow_up()
    }

    /// Returns the next event for the caller to handle.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.parts.events.pop_front()
    }

    /// Returns the time at which `handle_timeout` should next be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.parts.timers.next()
    }

    /// Returns the next member whose entry was changed, added or removed since this method last returned `None`.
    pub fn poll_change(&mut self) -> Option<NodeId> {
        self.parts.members.poll_change()
    }

    /// Returns this node's metadata.
    pub fn own_metadata(&self) -> &Metadata {
        self.parts.own_metadata()
    }

    /// Returns this node's gossip identity, which changes with each restart or rejoin.
    pub fn me(&self) -> &Peer {
        self.parts.swim.identity()
    }

    /// Returns the protocol's intervals and timeouts.
    pub fn timing(&self) -> &Timing {
        &self.parts.timing
    }

    /// Returns the time of the last direct contact with a node.
    pub fn last_heard(&self, id: NodeId) -> Option<Instant> {
        self.parts.members.heard(&id).map(|heard| heard.at)
    }

    /// Returns true if a message has recently arrived directly from the node `id`. "Recently" means within the
    /// isolation timeout, the period of silence after which this node considers itself cut off.
    pub fn hears(&self, id: NodeId, now: Instant) -> bool {
        let timeout = self.parts.timing.isolation_timeout();
        self.last_heard(id)
            .is_some_and(|at| now.saturating_duration_since(at) <= timeout)
    }

    /// Returns true if an agent is known to have responded at `addr`.
    pub fn has_answered(&self, addr: SocketAddr) -> bool {
        self.parts.joining.has_answered(addr)
    }

    /// Returns true if the host at `seed` has refused or closed the latest connection, so that packets do reach it.
    pub(crate) fn was_rejected_by(&self, seed: SocketAddr) -> bool {
        self.parts.joining.was_rejected_by(seed)
    }

    /// Returns the seeds at which an agent of this cluster has responded that advertises another address.
    pub fn alias_seeds(&self) -> BTreeSet<SocketAddr> {
        self.parts.joining.alias_seeds()
    }

    /// Returns the seeds whose latest response named another cluster, each with that name. The name is untrusted text.
    pub fn other_clusters(&self) -> &BTreeMap<SocketAddr, String> {
        self.parts.joining.other_clusters()
    }

    /// Returns where probes and this node's own connections have come from.
    pub fn callers(&self) -> &Callers {
        &self.callers
    }

    /// Checks whether the agents at seed addresses speak a compatible protocol version, and returns the results so far.
    /// Each entry of `due` is a seed and a time; the seed is dialled unless a dial of it has ended since that time.
    /// While this node is alone, a seed that has never been dialled is left to the join rounds.
    pub(crate) fn check_protocols(
        &mut self,
        due: &[(SocketAddr, Instant)],
        now: Instant,
    ) -> ProtocolCheckResults {
        let mut out = Vec::new();
        let mut protocols =
            self.parts
                .joining
                .check_protocols(due, self.parts.swim.is_alone(), &mut out);

        let members = &self.parts.members;
        for peer in members.active() {
            if members.runs_outdated_release(&peer.id) {
                protocols
                    .incompatible
                    .insert(peer.addr(), PeerProtocolMismatch::Older);
            }
        }
        self.run_actions(out, now);
        protocols
    }

    /// Returns true if the results of checking the seeds' protocol versions ([`Self::check_protocols`]) have changed
    /// since the last call.
    pub(crate) fn take_protocol_news(&mut self) -> bool {
        self.parts.joining.take_protocols_changed()
    }

    /// Returns true if `addr` is this node's advertised address, or has so far led only to this node.
    pub fn is_own(&self, addr: SocketAddr) -> bool {
        self.parts.joining.is_own(addr)
    }

    /// Returns true if this node's view of the cluster may be out of date: no majority has answered since a pause, it has
    /// members but has not heard from any of them for some time, or the quorum depends on voters that have fallen silent.
    pub fn is_stale(&self, now: Instant) -> bool {
        let timing = &self.parts.timing;

        let silence = self.parts.members.silence(now);
        // `silence` is the time since the last message from any node, or `None` if there has been none.
        let is_isolated = silence.is_none_or(|silence| silence > timing.isolation_timeout());
        if is_isolated && !self.parts.swim.is_alone() {
            return true;
        }

        let context = gossip_context!(self.parts, now);
        let required = self.parts.partition.required();
        let awaited = self.parts.detector.awaited_after_pause(required, &context);
        if !awaited.is_empty() {
            return true;
        }

        // The majority is in doubt if the active voters make one only together with those that have stopped answering.
        self.parts.detector.sweeps().is_majority_in_doubt(&context)
    }

    /// Returns true if `member` has answered at the address that it advertises. Without a key, an ack can be forged.
    pub fn has_proven_address(&self, member: &Member) -> bool {
        let has_acked = matches!(member.reach, Some(Reach::Datagram | Reach::Stream));
        self.parts.link.is_validated(member.addr) || (has_acked && self.keyring().is_some())
    }

    /// Returns true if a member's agent has been running although nothing reached it at its advertised address. That
    /// lasts until it answers there, or moves.
    pub fn is_unreachable(&self, id: NodeId) -> bool {
        self.parts.detector.is_unreachable(&id)
    }

    /// Returns the latest period in which this node heard from nobody.
    pub fn last_silence(&self, now: Instant) -> Option<Silence> {
        let context = gossip_context!(self.parts, now);
        self.parts.detector.last_silence(&context)
    }

    /// Returns true if this node has ever heard from another node.
    pub fn joined(&self) -> bool {
        self.parts.members.last_contact().is_some()
    }

    /// Returns true if this node has stopped gossiping because an older process uses the same node id.
    pub fn is_duplicate(&self) -> bool {
        self.parts.phase == GossipPhase::Duplicate
    }

    /// Returns this node's start timestamp if a peer has refused it as too far in the future.
    pub fn refused_epoch(&self) -> Option<Epoch> {
        self.parts.local_key.clock_refusals.own()
    }

    /// Returns the number of rumours queued for dissemination.
    pub fn backlog(&self) -> Backlog {
        self.parts.swim.backlog()
    }

    /// Returns the gossip counters, accumulated since startup.
    pub fn counters(&self) -> Counters {
        let counters = self.parts.link.counters();
        Counters {
            refused: counters.refused + self.parts.swim.refused(),
            renewals: self.parts.partition.renewals(),
            stalls: self.parts.timers.stalls(),
            suspicions: self.parts.detector.suspicions(),
            overlooked: self.parts.members.stale_entries(),
            withheld: self.parts.link.withheld(),
            ..counters
        }
    }

    /// Returns the number of entries in the tables that grow with the members, by which simulations measure memory.
    pub fn stored_entries(&self) -> usize {
        self.parts.swim.states().count()
            + self.parts.members.stored_entries()
            + self.parts.joining.stored_entries()
            + self.parts.link.stored_entries()
            + self.parts.timers.stored_entries()
    }

    /// Returns the numbers of outbound connections that are in flight, queued, or were dropped since startup.
    pub fn dial_use(&self) -> DialStats {
        self.parts.link.dial_stats()
    }

    /// Returns the version of the member table, which increases whenever an entry changes.
    pub fn index(&self) -> u64 {
        self.parts.members.index()
    }

    pub(crate) fn offset_index(&mut self, base: u64) {
        self.parts.members.offset_index(base);
    }

    /// Returns the live members whose messages arrive, but that nothing reaches at their advertised address.
    pub fn unreachable_members(&self) -> Vec<NodeId> {
        let is_active = |id: &NodeId| self.status(*id).is_some_and(MemberStatus::is_active);
        self.parts
            .detector
            .unreachable_members()
            .filter(is_active)
            .collect()
    }

    /// Returns a member's status, or `None` if the node is unknown.
    pub fn status(&self, id: NodeId) -> Option<MemberStatus> {
        self.parts.members.status(&id)
    }

    /// Returns the status of every member, including this node, ordered by node id.
    pub fn statuses(&self) -> impl Iterator<Item = MemberStatus> {
        self.parts.members.statuses().map(|(_, status)| status)
    }

    /// Returns a node's metadata, if it has been received.
    pub fn metadata(&self, id: NodeId) -> Option<&Arc<Metadata>> {
        self.parts
            .members
            .record(&id)
            .map(|record| record.metadata())
    }

    /// The version of a node's agent; `None` if its record is missing or has no room for it.
    pub fn agent_version(&self, id: NodeId) -> Option<&Arc<str>> {
        self.parts.members.record(&id)?.agent_version()
    }

    /// Returns a member's entry, or `None` if the node is unknown or runs a release that this agent refuses.
    ///
    /// An agent of the last release may accept such a node and relay its entry. The table keeps that entry, so that
    /// the digests agree, but nothing else may read its tags.
    pub fn member(&self, id: NodeId) -> Option<Member> {
        if self.parts.members.runs_outdated_release(&id) {
            return None;
        }
        let mut member = self.parts.members.describe(&id)?;
        self.refresh_contact(&mut member);
        Some(member)
    }

    /// Returns a snapshot of all members.
    pub fn membership(&self) -> Membership {
        let ids = self.parts.members.statuses().map(|(id, _)| id);
        let members = ids.filter_map(|id| Some((id, self.member(id)?)));
        Membership {
            index: self.index(),
            members: members.collect(),
        }
    }

    /// Updates the last contact time, round-trip time, reachability and network coordinate of `member`, leaving its
    /// other fields unchanged.
    pub fn refresh_contact(&self, member: &mut Member) {
        member.last_heard = self.last_heard(member.id);

        let path = self.parts.detector.path_stats(&member.id);
        member.rtt = path.rtt;
        member.reach = path.reach;

        member.coordinate = if member.id == self.me().id {
            self.parts.coordinates.own()
        } else {
            self.parts.coordinates.of(&member.id)
        };
    }
}

#[cfg(test)]
mod tests {
    use zeroize::Zeroizing;

    use super::{
        encoding::tcp_messages::{MAX_MEMBERS, MAX_VERIFIED, Reply, SharedState},
        fixture::cluster,
        identity::{
            duplicate_challenge::Challenge, future_epoch_check::EpochLimit, local_key::LocalKey,
        },
        inter_component_action::SwimMessage,
        swim::{
            codec::{self, get_header, put_header, put_member},
            member::{MemberState, SwimStatus},
            message::{MessageType, SwimHeader},
        },
        sync::rumours::{Accusation, Evidence, Rumour},
        *,
    };
    use crate::{
        membership::BootstrapSummary,
        node::{Epoch, Role},
        signing::{KEY_LEN, NodeKey, fixture::key},
        wire::{self, Kind},
    };

    #[expect(
        clippy::disallowed_methods,
        reason = "tests need an arbitrary start time"
    )]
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
            bootstrap: BootstrapSummary::default(),
        }
    }

    /// Creates a made-up node with a new key, and its signed metadata record for the address `at`.
    fn fake_node(number: usize, at: SocketAddr) -> (LocalKey, Arc<Record>) {
        let mut secret = Zeroizing::new([0xEE; KEY_LEN]);
        secret[..8].copy_from_slice(&number.to_be_bytes());
        let own = LocalKey::new(NodeKey::new(&secret), cluster(), 0, None);
        let record = own
            .record(
                at,
                Stamp {
                    epoch: Epoch(1),
                    version: 1,
                },
                metadata("invented"),
            )
            .unwrap();
        (own, record)
    }

    pub(super) fn machine(number: u8, now: Instant) -> Gossip {
        machine_at(number, ([127, 0, 0, number], 7946).into(), now)
    }

    pub(super) fn machine_at(number: u8, addr: SocketAddr, now: Instant) -> Gossip {
        let settings = Settings {
            cluster: cluster(),
            timing: Timing::LAN,
            key: key(number),
            addr,
            epoch: Epoch(1),
            former: None,
            metadata: metadata(&format!("n{number}")),
            cached: vec![],
            encryption: None,
            read_record: Record::read,
            seed: number.into(),
        };
        Gossip::new(settings, now).unwrap()
    }

    /// Delivers messages between two nodes until neither has anything left to send.
    pub(super) fn exchange_all(a: &mut Gossip, b: &mut Gossip, now: Instant) {
        // `|` does not short-circuit: both directions must run, because each delivery may produce new output.
        while deliver_pending(a, b, now) | deliver_pending(b, a, now) {}
    }

    /// Returns two nodes that have joined each other.
    pub(super) fn joined_pair(now: Instant) -> (Gossip, Gossip) {
        let mut a = machine(1, now);
        let mut b = machine(2, now);
        a.set_seeds([b.me().addr()], now);
        exchange_all(&mut a, &mut b, now);
        (a, b)
    }

    fn deliver_pending(from: &mut Gossip, to: &mut Gossip, now: Instant) -> bool {
        let mut any = false;
        while let Some(Transmit { payload, .. }) = from.poll_transmit() {
            to.handle_datagram(from.me().addr(), &payload, now);
            any = true;
        }
        while let Some(Dial {
            exchange, frame, ..
        }) = from.poll_dial()
        {
            let answer = to.handle_request(from.me().addr(), &mut frame.to_vec(), now);
            let mut answer = answer
                .map(Vec::from)
                .ok_or(DialError::Failed("none".to_owned()));
            from.handle_reply(
                exchange,
                answer.as_deref_mut().map_err(|error| error.clone()),
                now,
            );
            any = true;
        }
        any
    }

    /// Delivers a SWIM message to a node as a datagram.
    fn deliver_swim(to: &mut Gossip, message: &[u8], from: SocketAddr, now: Instant) {
        let packet = wire::seal(&cluster(), Kind::Swim, &codec::shorten(message));
        to.handle_datagram(from, &packet, now);
    }

    /// Sends `state` to a node in a state exchange. Returns whether the node answers.
    fn answers_state_exchange(
        node: &mut Gossip,
        state: SharedState,
        from: SocketAddr,
        now: Instant,
    ) -> bool {
        let request = encoding::cbor::write(&Request::Exchange(state.encode()));
        let request = wire::seal(&cluster(), Kind::Request, &request);
        node.handle_request(from, &mut request.to_vec(), now)
            .is_some()
    }

    /// Encodes a gossip message from `from` to `to` in the SWIM engine's format.
    fn gossip_message(
        from: &Gossip,
        to: &Gossip,
        updates: Vec<MemberState>,
        items: Vec<Vec<u8>>,
    ) -> Vec<u8> {
        from.parts.swim.encode(
            to.me(),
            &SwimMessage {
                message: MessageType::Gossip,
                updates,
                items,
            },
        )
    }

    #[test]
    fn joining_node_keeps_metadata_of_all_members() {
        let now = start();
        let mut hub = machine(1, now);
        for number in 2..=120 {
            let mut node = machine(number, now);
            node.set_seeds([hub.me().addr()], now);
            exchange_all(&mut node, &mut hub, now);
        }

        let mut joiner = machine(200, now);
        joiner.set_seeds([hub.me().addr()], now);
        exchange_all(&mut joiner, &mut hub, now);

        let missing = (1..=120).filter(|number| joiner.metadata(key(*number).id()).is_none());
        assert_eq!(missing.collect::<Vec<_>>(), [0_u8; 0]);
    }

    /// The SWIM engine normally rejoins when it hears that it was declared failed. That must not happen after a
    /// graceful leave.
    #[test]
    fn left_node_does_not_rejoin_when_declared_failed() {
        let now = start();
        let (mut leaver, peer) = joined_pair(now);
        assert_eq!(leaver.membership().members.len(), 2);
        assert_eq!(peer.membership().members.len(), 2);

        leaver.leave(now);
        while leaver.poll_transmit().is_some() {}

        // The peer gossips to the leaver that it has failed.
        let header = SwimHeader {
            src: *peer.me(),
            src_incarnation: 0,
            dst: *leaver.me(),
            message: MessageType::Gossip,
        };
        let mut packet = Vec::new();
        put_header(&header, &mut packet);
        let update_count = 1_u16;
        packet.extend(update_count.to_be_bytes());
        put_member(&MemberState::down(*leaver.me()), &mut packet);
        deliver_swim(&mut leaver, &packet, peer.me().addr(), now);

        // Rejoining would start a new generation, which raises `rejoins`.
        assert_eq!(leaver.me().rejoins(), 0, "a node that left must not rejoin");
        assert_eq!(
            leaver.poll_transmit(),
            None,
            "a node that left must send nothing"
        );
    }

    /// An attacker with a stolen key can tell a node that it has failed, which makes it start a new generation. Peers
    /// that miss this must not declare the old generation failed.
    #[test]
    fn ping_for_old_generation_is_answered_with_new_generation() {
        let now = start();
        let (mut renewed, mut prober) = joined_pair(now);
        let declaration = gossip_message(
            &prober,
            &renewed,
            vec![MemberState::down(*renewed.me())],
            vec![],
        );
        deliver_swim(&mut renewed, &declaration, prober.me().addr(), now);
        assert_eq!(renewed.me().rejoins(), 1);

        // Drop the messages in which the node announces its new generation.
        while renewed.poll_transmit().is_some() || renewed.poll_dial().is_some() {}

        // The prober still addresses the old generation.
        let ping = SwimMessage {
            message: MessageType::Ping(3),
            updates: vec![],
            items: vec![],
        };
        let ping = prober
            .parts
            .swim
            .encode(&renewed.me().with_generation(Epoch(1), 0), &ping);
        deliver_swim(&mut renewed, &ping, prober.me().addr(), now);

        let Some(Transmit { payload, .. }) = renewed.poll_transmit() else {
            panic!("the ping got no response")
        };
        prober.handle_datagram(renewed.me().addr(), &payload, now);

        assert_eq!(
            prober.parts.members.peer(&renewed.me().id),
            Some(*renewed.me())
        );
    }

    /// In a mass join, a node may be probed by many members before it learns of them.
    #[test]
    fn prober_sends_its_record_to_target_that_does_not_know_it() {
        let now = start();
        let (mut target, mut seed) = joined_pair(now);
        let mut prober = machine(3, now);
        prober.set_seeds([seed.me().addr()], now);
        exchange_all(&mut prober, &mut seed, now);
        assert_eq!(target.status(prober.me().id), None);

        // The prober pings the target over TCP.
        let peer = *target.me();
        let request = OutboundRequest::Swim(
            peer,
            SwimMessage {
                message: MessageType::Ping(3),
                updates: vec![],
                items: vec![],
            },
        );
        prober.run_actions(
            [Action::Dial {
                to: peer.addr(),
                request,
                purpose: DialPurpose::Ping(peer),
            }],
            now,
        );
        exchange_all(&mut prober, &mut target, now);

        // A node adds a member only with proof signed by that member, so the prober's record has arrived.
        assert_eq!(target.status(prober.me().id), Some(MemberStatus::Alive));
    }

    /// Runs the prober's timers until it pings `target`, and returns the probe's number.
    fn run_until_next_ping(prober: &mut Gossip, target: &Peer, now: &mut Instant) -> u8 {
        let header_of = |sent: &Transmit| {
            let (_, payload) = wire::open(&cluster(), &sent.payload).ok()?;
            let message = codec::restore(payload, target)?;
            get_header(&mut &message[..]).ok()
        };

        loop {
            *now = prober.poll_timeout().unwrap().max(*now);
            prober.handle_timeout(*now);

            let sent: Vec<_> = std::iter::from_fn(|| prober.poll_transmit()).collect();
            for header in sent.iter().filter_map(header_of) {
                if let MessageType::Ping(number) = header.message {
                    return number;
                }
            }
        }
    }

    /// An unknown or corrupt piggybacked item, such as one from a later version, must not invalidate the ack that
    /// carries it.
    #[test]
    fn unknown_piggybacked_item_does_not_invalidate_ack() {
        let mut now = start();
        let (mut prober, target) = joined_pair(now);
        let unknown_kind = vec![200, 1, 2, 3];

        // An item's first byte is its kind, and 8 is a coordinate.
        let invalid_coordinate = [&[8][..], &[0x7f; 12]].concat();
        let truncated_coordinate = vec![8, 0];

        for item in [unknown_kind, invalid_coordinate, truncated_coordinate] {
            let probe_number = run_until_next_ping(&mut prober, target.me(), &mut now);

            // The target answers a millisecond later, with the item attached.
            let swim_message = SwimMessage {
                message: MessageType::Ack(probe_number),
                updates: vec![],
                items: vec![item.clone()],
            };
            let answer = target.parts.swim.encode(prober.me(), &swim_message);
            let before = prober.counters().refused;
            now += Duration::from_millis(1);
            deliver_swim(&mut prober, &answer, target.me().addr(), now);

            // The item is counted as refused, but the ack yields a round-trip time.
            assert_eq!(prober.counters().refused, before + 1, "{item:?}");
            assert_eq!(
                prober.member(target.me().id).unwrap().rtt,
                Some(Duration::from_millis(1)),
                "the ack still counts with {item:?}"
            );
            assert_eq!(
                prober.parts.coordinates.of(&target.me().id),
                None,
                "{item:?}"
            );
        }
    }

    /// The accusers were partitioned from the member, could not notify it, and have since rejoined. The member must
    /// still refute, or their stale accusations could confirm another node's suspicion much later.
    #[test]
    fn member_refutes_second_hand_accusations() {
        let now = start();
        let (mut listener, mut member) = joined_pair(now);

        // Three accusations reach the listener, so many that its own would add nothing.
        for accuser in 5..8 {
            let accusation = Accusation {
                from: key(accuser).id(),
                accused: *member.me(),
                incarnation: 0,
                evidence: Evidence::Silent,
            };
            listener
                .parts
                .handle_rumour(Rumour::Accused(accusation), now);
        }
        assert!(listener.parts.detector.is_redundant(&Accusation {
            from: listener.me().id,
            accused: *member.me(),
            incarnation: 0,
            evidence: Evidence::Silent
        }));

        // The two nodes gossip for about two seconds, in which the listener passes the accusations on.
        for tenth in 1..20 {
            let now = now + Duration::from_millis(100) * tenth;
            listener.handle_timeout(now);
            member.handle_timeout(now);
            exchange_all(&mut listener, &mut member, now);
        }

        let incarnation = listener
            .parts
            .members
            .member_state(&member.me().id)
            .unwrap()
            .incarnation;
        assert!(
            incarnation > 0,
            "the member must refute by raising its incarnation"
        );
    }

    /// The node's reply to itself was in flight when it started a new generation. That must not be mistaken for a
    /// duplicate node id.
    #[test]
    fn renewal_during_self_dial_is_not_a_duplicate_id() {
        let now = start();
        let mut node = machine(1, now);
        node.join([node.me().addr()], now);

        // The identity query comes first, and then the exchange of states.
        for rejoins in [1, 2] {
            let Dial {
                exchange, frame, ..
            } = node.poll_dial().unwrap();
            let answer = node
                .handle_request(node.me().addr(), &mut frame.to_vec(), now)
                .unwrap();

            // The node starts a new generation before its own answer arrives.
            let renewed = node.me().with_generation(node.me().epoch(), rejoins);
            node.parts.swim.change_identity(renewed);
            node.parts.dispatch(now);
            node.handle_reply(exchange, Ok(&mut answer.to_vec()), now);
        }

        // The join ends without a `DuplicateId` event, and the node recognises the address as its own.
        let events = drain_events(&mut node);
        assert!(matches!(events[..], [Event::JoinEnded(..)]), "{events:?}");
        assert!(node.is_own(node.me().addr()));
    }

    /// Any peer can claim that this node has a later generation. The claim counts only if it is signed with this node's
    /// key.
    #[test]
    fn later_own_generation_requires_own_signature() {
        let now = start();
        let mut node = machine(1, now);
        let peer = machine(2, now);
        let own_epoch = Epoch(1);
        let claimed_epoch = Epoch(5);
        assert_eq!(node.me().epoch(), own_epoch);
        let later = node.me().with_generation(claimed_epoch, 0);
        let epoch_after_claim = |node: &mut Gossip, signer: Option<LocalKey>| {
            let mut state = peer.parts.shared_state();
            state.members = vec![MemberState::alive(later)];
            let stamp = Stamp {
                epoch: later.epoch(),
                version: 1,
            };
            state.records.extend(
                signer.map(|signer| signer.record(later.addr(), stamp, metadata("n1")).unwrap()),
            );
            assert!(answers_state_exchange(node, state, peer.me().addr(), now));
            node.me().epoch()
        };

        // An unsigned claim changes nothing, either in a state exchange or in gossip.
        let unsigned = None;
        assert_eq!(epoch_after_claim(&mut node, unsigned), own_epoch);
        let update = gossip_message(&peer, &node, vec![MemberState::alive(later)], vec![]);
        deliver_swim(&mut node, &update, peer.me().addr(), now);
        assert_eq!(node.me().epoch(), own_epoch);

        // A signed claim makes the node move past the claimed epoch.
        let other_instance = 99;
        let own_key = key(1);
        let copy = LocalKey::new(own_key, cluster(), other_instance, None);
        assert_eq!(
            epoch_after_claim(&mut node, Some(copy)),
            Epoch(claimed_epoch.0 + 1),
            "signed by a copy, or by this node before a rollback"
        );
    }

    /// Drains and returns all pending events of a node.
    fn drain_events(node: &mut Gossip) -> Vec<Event> {
        std::iter::from_fn(|| node.poll_event()).collect()
    }

    /// Any host that can reach an agent can send a state with a forged sender. Only a process that holds the node's key
    /// can prove that it is a duplicate.
    #[test]
    fn unproven_duplicate_id_claim_does_not_stop_agent() {
        const OWN_KEY: u8 = 1;
        const OTHER_KEY: u8 = 3;
        let now = start();
        let (mut node, peer) = joined_pair(now);
        drain_events(&mut node);
        let claimant_addr = SocketAddr::from(([127, 0, 0, 9], 7946));
        let claimed = Peer::new(node.me().id, claimant_addr, Epoch(9), 0);
        let older = Peer::new(node.me().id, claimant_addr, Epoch(0), 0);
        let forged_state = || {
            SharedState {
                sender: claimed,
                ..peer.parts.shared_state()
            }
            .encode()
        };

        // Sends the forged state, and answers the challenge with which the node reacts.
        let mut claim_and_answer = |answer: &dyn Fn(&Challenge) -> Reply| {
            let request = wire::seal(
                &cluster(),
                Kind::Request,
                &encoding::cbor::write(&Request::Exchange(forged_state())),
            );
            node.handle_request(claimant_addr, &mut request.to_vec(), now);

            let Dial {
                exchange, frame, ..
            } = std::iter::from_fn(|| node.poll_dial())
                .last()
                .expect("the node dials the claimed duplicate");
            let (_, payload) = wire::open(&cluster(), &frame).unwrap();
            let Ok(Request::Challenge(challenge)) = encoding::cbor::read(payload) else {
                panic!("no challenge")
            };

            let reply = wire::seal(
                &cluster(),
                Kind::Reply,
                &encoding::cbor::write(&answer(&challenge)),
            );
            node.handle_reply(exchange, Ok(&mut reply.to_vec()), now);
            (node.is_duplicate(), drain_events(&mut node))
        };

        // Answers a challenge as a running process that started before the node.
        let proof_signed_by = |number| {
            move |challenge: &Challenge| {
                let own = LocalKey::new(key(number), cluster(), 5, None);
                Reply::Proof(own.prove(challenge, older, false))
            }
        };

        let (has_stopped, events) = claim_and_answer(&|_| Reply::State(forged_state()));
        assert!(!has_stopped, "a state is no proof");
        assert_eq!(events, []);

        let (has_stopped, events) = claim_and_answer(&proof_signed_by(OTHER_KEY));
        assert!(!has_stopped, "another key proves nothing");
        assert_eq!(events, []);

        let (has_stopped, events) = claim_and_answer(&proof_signed_by(OWN_KEY));
        let stopped = Event::DuplicateId {
            addr: claimant_addr,
            stopped: true,
        };
        assert!(has_stopped, "an older process holds the key");
        assert_eq!(events, [stopped]);
    }

    /// An epoch is persisted before it is announced, so an unknown signed epoch means that the state directory was
    /// copied or rolled back.
    #[test]
    fn unknown_own_epoch_is_reported_once_and_previous_epoch_is_not() {
        const OWN_INSTANCE: u64 = 1;
        const OTHER_INSTANCE: u64 = 7;
        const KNOWN_TO_RUN: bool = true;
        const MAY_HAVE_EXITED: bool = false;
        let previous_run = Epoch(4);
        let now = start();
        let mut node = machine(1, now);
        node.parts.local_key = LocalKey::new(key(1), cluster(), OWN_INSTANCE, Some(previous_run));
        node.parts.advance_epoch_past(Epoch(9));
        assert_eq!(node.me().epoch(), Epoch(10));
        drain_events(&mut node);

        // Another process signs an epoch with the node's key. The node reports such a process as `ForeignLife`.
        let events_on_seeing = |node: &mut Gossip, epoch: Epoch| {
            let other = LocalKey::new(key(1), cluster(), OTHER_INSTANCE, None);
            let stamp = Stamp { epoch, version: 1 };
            let record = other
                .record(node.me().addr(), stamp, metadata("n1"))
                .unwrap();
            node.run_actions([Action::HandleForeignGeneration(*record.generation())], now);
            drain_events(node)
        };

        // The node keeps its epoch if the other is lower.
        assert_eq!(events_on_seeing(&mut node, previous_run), []);
        let first_unknown = events_on_seeing(&mut node, Epoch(5));
        assert_eq!(first_unknown, [Event::ForeignLife(MAY_HAVE_EXITED)]);
        let second_unknown = events_on_seeing(&mut node, Epoch(6));
        assert_eq!(second_unknown, []);
        assert_eq!(node.me().epoch(), Epoch(10));

        // It moves past a higher epoch.
        let events = events_on_seeing(&mut node, Epoch(12));
        assert_eq!(events, [Event::SaveEpoch(Epoch(13))]);
        assert_eq!(node.me().epoch(), Epoch(13));

        // The other process does the same, so it is running. The node reports that once, and stops competing.
        let events = events_on_seeing(&mut node, Epoch(14));
        assert_eq!(events, [Event::ForeignLife(KNOWN_TO_RUN)]);
        assert_eq!(events_on_seeing(&mut node, Epoch(16)), []);
        assert_eq!(node.me().epoch(), Epoch(13));
    }

    /// A node normally moves past an epoch that is claimed with its key. Beyond the maximum, its epoch would wrap to
    /// zero on the wire, and peers would consider it failed permanently.
    #[test]
    fn claim_of_maximum_epoch_does_not_overflow_own_epoch() {
        let now = start();
        let mut node = machine(1, now);
        let peer = machine(2, now);

        // The peer sends a state that lists the node at each epoch, signed with a copy of the node's key.
        for epoch in [Epoch(Epoch::LAST.0 - 1), Epoch::LAST] {
            let last_rejoins = u16::MAX;
            let claim = node.me().with_generation(epoch, last_rejoins);
            let mut state = peer.parts.shared_state();
            state.members = vec![MemberState::alive(claim)];
            let other_instance = 99;
            let copy = LocalKey::new(key(1), cluster(), other_instance, None);
            let stamp = Stamp { epoch, version: 1 };
            state
                .records
                .push(copy.record(claim.addr(), stamp, metadata("n1")).unwrap());

            assert!(answers_state_exchange(
                &mut node,
                state,
                peer.me().addr(),
                now
            ));

            assert!(node.me().epoch() <= Epoch::LAST, "after {epoch}");
        }
    }

    /// The member limit applies to state exchanges, to SWIM updates and to piggybacked rumours.
    #[test]
    fn hostile_member_cannot_exceed_member_limit() {
        let now = start();
        let (mut node, hostile) = joined_pair(now);
        let record = |number| fake_node(number, hostile.me().addr()).1;
        let alive = |record: &Arc<Record>| MemberState::alive(record.generation().peer());
        let accepts_state = |node: &mut Gossip, records: Vec<Arc<Record>>| {
            let members = records.iter().map(alive).collect();
            let state = SharedState {
                records,
                members,
                ..hostile.parts.shared_state()
            };
            answers_state_exchange(node, state, hostile.me().addr(), now)
        };

        let all: Vec<_> = (0..MAX_MEMBERS + 1_000).map(record).collect();
        assert!(
            !accepts_state(&mut node, all.clone()),
            "the state exceeds the member limit"
        );

        // Smaller states are accepted, and fill the table up to the limit.
        for batch in all.chunks(MAX_VERIFIED) {
            assert!(accepts_state(&mut node, batch.to_vec()));
        }
        assert_eq!(node.membership().members.len(), MAX_MEMBERS);

        // Neither gossip nor a direct addition takes it beyond the limit.
        let more = [record(100_000), record(100_001)];
        let items = more.iter().map(|record| {
            Rumour::Metadata(record.generation().peer(), Arc::clone(record)).encode()
        });
        let gossip = gossip_message(
            &hostile,
            &node,
            more.iter().map(alive).collect(),
            items.collect(),
        );
        deliver_swim(&mut node, &gossip, hostile.me().addr(), now);
        let add_member = node.parts.add_if_new(&more[0].generation().peer());
        node.parts.actions.push_front(add_member);
        node.parts.dispatch(now);
        assert_eq!(node.membership().members.len(), MAX_MEMBERS);

        // Updates about known members are still processed.
        let known = record(5).generation().peer();
        let gossip = gossip_message(&hostile, &node, vec![MemberState::down(known)], vec![]);
        deliver_swim(&mut node, &gossip, hostile.me().addr(), now);
        let status = node.status(known.id);
        assert_ne!(status, Some(MemberStatus::Alive));
    }

    /// Floods a node with leave messages, both gossiped and direct, and with accusations, all for made-up nodes.
    #[test]
    fn hostile_member_cannot_grow_rumour_queue_without_limit() {
        let now = start();
        let (mut node, hostile) = joined_pair(now);

        for number in 0..6_000 {
            let (own, record) = fake_node(number, hostile.me().addr());
            let peer = record.generation().peer();
            let evidence = Evidence::Silent;
            let accusation = Accusation {
                from: peer.id,
                accused: peer,
                incarnation: 0,
                evidence,
            };
            let leave = own.sign_leave(peer.with_generation(peer.epoch(), 1));
            let items = [
                Rumour::Left(own.sign_leave(peer).into()),
                Rumour::Accused(accusation),
            ]
            .map(|item| item.encode());

            let gossip = gossip_message(&hostile, &node, vec![], items.into());
            deliver_swim(&mut node, &gossip, hostile.me().addr(), now);
            let leave = wire::seal(&cluster(), Kind::Goodbye, &leave::payload(&leave));
            node.handle_datagram(hostile.me().addr(), &leave, now);
        }

        // Only the one real peer may account for a membership update. Of the 18,000 messages, no more are queued than a
        // cluster can have members.
        let Backlog { updates, items } = node.backlog();
        assert!(updates <= 1, "{updates} updates wait");
        assert!(items <= MAX_MEMBERS, "{items} rumours wait");
    }

    /// The metadata is too large for a rumour, and every TCP connection between the two nodes fails.
    #[test]
    fn requests_for_missing_metadata_back_off() {
        let begin = start();
        let mut requester = machine(1, begin);
        let mut owner = machine(2, begin);
        let mut metadata = owner.own_metadata().clone();
        metadata
            .tags
            .insert("long".parse().unwrap(), "v".repeat(5_000));
        owner.set_metadata(metadata, begin).unwrap();

        // The nodes learn of each other by rumour, but the requester does not get the owner's metadata.
        let requester_peer = *requester.me();
        let proof = *owner
            .parts
            .members
            .record(&owner.me().id)
            .unwrap()
            .generation();
        requester
            .parts
            .handle_rumour(Rumour::Announced(proof.peer(), proof.into()), begin);
        requester.parts.dispatch(begin);
        let record = Arc::clone(requester.parts.members.record(&requester_peer.id).unwrap());
        owner
            .parts
            .handle_rumour(Rumour::Metadata(requester_peer, record), begin);
        owner.parts.dispatch(begin);

        // For a minute, datagrams arrive and every dial fails.
        let mut dials = 0;
        let mut run_node = |from: &mut Gossip, to: &mut Gossip, now: Instant| {
            from.handle_timeout(now);
            while let Some(Transmit { payload, .. }) = from.poll_transmit() {
                to.handle_datagram(from.me().addr(), &payload, now);
            }
            while let Some(Dial { exchange, .. }) = from.poll_dial() {
                dials += 1;
                from.handle_reply(exchange, Err(DialError::Failed("refused".to_owned())), now);
            }
        };
        let mut now = begin;
        while now < begin + Duration::from_secs(60) {
            run_node(&mut requester, &mut owner, now);
            run_node(&mut owner, &mut requester, now);

            now = [&requester, &owner]
                .iter()
                .filter_map(|node| node.poll_timeout())
                .min()
                .unwrap()
                .max(now);
        }

        // The metadata never arrives. Without backoff, a request every 250 ms would make about 240 dials.
        assert_eq!(requester.metadata(owner.me().id), None);
        assert_eq!(requester.status(owner.me().id), Some(MemberStatus::Alive));
        eprintln!("{dials} streams");
        assert!(dials < 120, "{dials} streams in a minute");
    }

    /// One packet that claims a near-maximum epoch for a node could lock that node out permanently, because no later
    /// generation exists.
    #[test]
    fn rejects_far_future_epochs_for_any_node() {
        let now = start();
        let mut node = machine(1, now);
        let unix_millis_in_2026 = 1_790_000_000_000;
        let wall_clock = Epoch(unix_millis_in_2026);
        node.parts.epoch_limit = EpochLimit::new(wall_clock, now);
        let me = *node.me();
        let far_future = Epoch(Epoch::LAST.0 - 1);

        // A claim about the node itself is ignored.
        let claim = MemberState::new(me.with_generation(far_future, 0), 0, SwimStatus::Alive);
        node.run_actions([Action::HandleOwnEntry(claim)], now);
        assert_eq!(node.me().epoch(), me.epoch());

        // So is another node's signed leave message.
        let other = Peer::new(
            machine(2, now).me().id,
            "10.0.0.2:7946".parse().unwrap(),
            far_future,
            0,
        );
        let leave = LocalKey::new(key(2), cluster(), 0, None).sign_leave(other);
        node.parts.handle_rumour(Rumour::Left(leave.into()), now);
        let current_generation = other.with_generation(wall_clock, 0);
        assert!(
            !node.parts.members.has_left(&current_generation),
            "an accepted leave message would also cover all earlier generations"
        );
        assert!(node.poll_event().is_none());
    }

    /// Peers may keep gossiping about a removed node for a while, and its process may only have been unreachable.
    #[test]
    fn forgotten_node_rejoins_only_in_later_generation() {
        let now = start();
        let (mut node, mut forgotten) = joined_pair(now);
        let peer = *forgotten.me();

        node.forget(peer, now);
        assert_eq!(node.member(peer.id), None);
        assert_eq!(node.membership().members.len(), 1, "only the node itself");

        // Neither a third node's state nor a signed announcement brings the same generation back.
        for state in [SwimStatus::Alive, SwimStatus::Down] {
            let mut peer_state = machine(3, now).parts.shared_state();
            peer_state.members.push(MemberState::new(peer, 0, state));
            let third_node = "10.0.0.3:7946".parse().unwrap();
            assert!(answers_state_exchange(
                &mut node, peer_state, third_node, now
            ));

            let stamp = Stamp {
                epoch: peer.epoch(),
                version: 9,
            };
            let forgotten_key = LocalKey::new(key(2), cluster(), 0, None);
            let proof = *forgotten_key
                .record(peer.addr(), stamp, metadata("n2"))
                .unwrap()
                .generation();
            node.parts
                .handle_rumour(Rumour::Announced(peer, proof.into()), now);
            node.parts.dispatch(now);

            assert_eq!(node.status(peer.id), None, "{state:?}");
        }

        // The forgotten process joins by itself. `rejoins` counts its generations.
        forgotten.join([node.me().addr()], now);
        exchange_all(&mut node, &mut forgotten, now);
        assert!(
            forgotten.me().rejoins() > peer.rejoins(),
            "the node rejoins in a new generation"
        );
        assert_eq!(node.status(peer.id), Some(MemberStatus::Alive));
        assert_eq!(node.peer(peer.id), Some(*forgotten.me()));
    }

    /// An agent stops gossiping, in the phase `Duplicate`, once another process proves that it has the same node id.
    #[test]
    fn join_on_stopped_agent_completes_with_error() {
        let now = start();
        let mut stopped = machine(1, now);
        let seed = machine(2, now);
        stopped.parts.phase = GossipPhase::Duplicate;

        let join = stopped.join([seed.me().addr()], now);

        let events = drain_events(&mut stopped);
        let is_failed_join = |event: &Event| {
            matches!(event, Event::JoinEnded(id, ended) if *id == join
                && matches!(&ended[..], [(addr, Some(_error))] if *addr == seed.me().addr()))
        };
        assert!(events.iter().any(is_failed_join), "{events:?}");
    }
}
