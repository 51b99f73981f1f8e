//! The agent's sans-IO state machine: combines gossip and bootstrap, and passes information between them. The real
//! agent and the simulator drive the same machine.

mod change_urgency;
mod follower_summary;
mod following;
mod former_host;
#[cfg(test)]
mod model_check;
mod own_metadata;
mod own_tags;
mod peer_view;
mod persist;
mod recovery;
mod refresh_schedule;
mod rpc_dispatch;
mod saving;
mod seat_requests;
mod seat_updates;
mod server_liveness;
mod server_requests;
mod trusted_members;
mod view_refresh;
mod voter_succession;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddr,
    num::NonZeroU16,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use rand::{SeedableRng as _, rngs::StdRng};

use self::{
    change_urgency::MAX_EAGERLY_REFRESHED_MEMBERS,
    follower_summary::FollowerSummary,
    own_tags::OwnTags,
    peer_view::{PeerViewBuilder, SeedWaitPolicy},
    persist::EpochSaveState,
    refresh_schedule::{RefreshReason, RefreshTracker},
    server_liveness::LocalServerTracker,
};
pub use self::{former_host::FormerHost, own_tags::LAST_ZONE_TAG};
pub use self::{
    peer_view::{Seed, zone_of},
    persist::{RecordKind, Save},
    rpc_dispatch::way_to,
};
use crate::{
    bootstrap::{
        self, Attestation, Author, Bootstrap, Certificate, Cluster, ForgetRefused,
        LastNodeGeneration, NodeRecord, Outgoing, Server, Status, UntrustedRecord,
    },
    counters::Counters,
    discovery::{self, Discovery, ProviderSeeds},
    gossip::{Dial, DialError, Event, ExchangeId, Gossip, JoinId, KeysId, Peer, Stamp, Transmit},
    membership::{Member, Membership, ReservedTag},
    membership_rpc::{MembershipRpc, RpcDispatch},
    mode::VoterSource,
    node::NodeId,
    quorum::Quorum,
    roster::Roster,
    seats::{
        Intent, InventoryRequest, Participation, Succession, SuccessionMessage, SuccessionRecord,
        SuccessionRequest,
    },
    start::{Start, StartGate as _},
    trust::Trust,
    wire::{EncryptionStatus, KeyChange, KeyState, Keyring},
};

/// The agent's sans-IO state machine, which combines gossip and bootstrap.
///
/// Drive it like [`Gossip`], with two additional steps:
///
/// 1. After each batch of input, call [`Self::finish_input`]. It passes gossip's events to bootstrap and queues
///    bootstrap's messages for sending. ([`Self::handle_fault`], [`Self::saved`] and [`Self::save_failed`] call it
///    themselves, because they release output that was waiting for the disk.)
/// 2. Persist each record from [`Self::poll_save`] and pass it to [`Self::saved`], until none is left. If
///    [`Self::awaits_save`] returns true, do this before sending anything else.
#[derive(Debug)]
pub struct Machine {
    gossip: Gossip,
    bootstrap: Bootstrap,
    epoch_state: EpochSaveState,
    server: LocalServerTracker,
    seeds: SeedState,
    tags: OwnTags,
    /// Address of another agent that is using this node's id, if one was detected.
    duplicate: Option<SocketAddr>,
    refresh_tracker: RefreshTracker,
    follower_summary: FollowerSummary,
    /// The cached list of gossip members, as served to API readers.
    membership: Membership,
    quorum: Quorum,
    bootstrap_status: Status,
    /// Nodes that operators have removed with `forget` and that gossip has already been asked to drop.
    forgotten: BTreeMap<NodeId, LastNodeGeneration>,
    /// State of the membership RPC, through which agents coordinate changes to the servers' cluster configuration.
    rpc: MembershipRpc,
    voters: VoterState,
    /// What the local server may do, as last decided.
    start: Start,
    /// `None` if every member is trusted.
    trust: Option<Trust>,
    /// Events waiting to be polled by the caller.
    events: VecDeque<Event>,
}

/// The seeds that the providers list, and how long a bootstrap waits for them.
#[derive(Debug)]
struct SeedState {
    discovery: Discovery,
    wait: SeedWaitPolicy,
    /// True while the agent may be about to advertise another address.
    is_address_pending: bool,
}

/// The agents' own list of voters, and the roster that follows from it.
#[derive(Debug)]
struct VoterState {
    succession: Succession,
    roster: Roster,
}

impl Machine {
    /// Creates the machine from the gossip state and the bootstrap configuration. `record` must already be on disk.
    pub fn new(
        gossip: Gossip,
        config: bootstrap::Config,
        record: NodeRecord,
        mut rng: StdRng,
        now: Instant,
    ) -> Self {
        let NodeRecord {
            epoch,
            bootstrap: record,
        } = record;
        let expect = expected_servers(&config);
        let seed_wait = SeedWaitPolicy {
            seed_timeout: config.timing.patience,
            ..SeedWaitPolicy::default()
        };
        // A node that was upgraded from the old state format advertises its former id in a reserved tag.
        let tags = OwnTags::new(gossip.own_metadata().tags.clone(), record.former_id());

        let rpc = MembershipRpc::new(StdRng::from_rng(&mut rng));
        let mut bootstrap = Bootstrap::new(config, record, now, rng);
        bootstrap.finish_input(None, now);
        let start = Start::without_seats(&bootstrap, &Roster::default(), now);
        let succession = Succession::new(gossip.me().id, now);

        // The first versions of the views for API readers.
        let membership = gossip.membership();
        let quorum = Quorum {
            index: 1,
            ..Quorum::forming(&membership, expect)
        };
        let certificate = bootstrap.certificate().cloned().map(Arc::new);
        let bootstrap_status = Status {
            index: 1,
            ..Self::status(&bootstrap, start.clone(), None, certificate)
        };

        let mut machine = Self {
            gossip,
            bootstrap,
            epoch_state: EpochSaveState::saved(epoch),
            server: LocalServerTracker::default(),
            seeds: SeedState {
                discovery: Discovery::default(),
                wait: seed_wait,
                is_address_pending: false,
            },
            tags,
            duplicate: None,
            refresh_tracker: RefreshTracker::new(now),
            follower_summary: FollowerSummary::default(),
            membership,
            quorum,
            bootstrap_status,
            forgotten: BTreeMap::new(),
            rpc,
            voters: VoterState {
                succession,
                roster: Roster::default(),
            },
            start,
            trust: None,
            events: VecDeque::new(),
        };
        for (id, member) in machine.membership.members.clone() {
            machine.set_member(id, Some(member), now);
        }
        machine.publish_tags(now);
        machine.finish_input(now);
        machine
    }

    /// Builds the bootstrap status for API readers, with its version index left at zero.
    fn status(
        bootstrap: &Bootstrap,
        start: Start,
        server: Option<Server>,
        certificate: Option<Arc<Certificate>>,
    ) -> Status {
        Status {
            index: 0,
            decision: start.decision,
            cluster: bootstrap.cluster().cloned(),
            certificate,
            server,
            fault: bootstrap.fault().cloned(),
            remarks: start.warnings,
            offers: bootstrap.offers(),
            directives: bootstrap.directives(),
            holders: bootstrap.holders().clone(),
            admits: bootstrap.admits(),
            own_data: bootstrap.own_data_claim().cloned(),
        }
    }

    /// Handles one received UDP datagram.
    pub fn handle_datagram(&mut self, from: SocketAddr, datagram: &[u8], now: Instant) {
        self.gossip.handle_datagram(from, datagram, now);
    }

    /// Handles a request frame from an incoming TCP stream, and returns the response to send, if any.
    pub fn handle_request(
        &mut self,
        from: SocketAddr,
        frame: &mut [u8],
        now: Instant,
    ) -> Option<Bytes> {
        self.gossip.handle_request(from, frame, now)
    }

    /// Handles the outcome of an outgoing TCP request: the response, or the reason that none arrived.
    pub fn handle_reply(
        &mut self,
        exchange: ExchangeId,
        reply: Result<&mut [u8], DialError>,
        now: Instant,
    ) {
        self.gossip.handle_reply(exchange, reply, now);
    }

    /// Runs the timers that are due. The caller must first pass in all input that is waiting on the sockets.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.gossip.poll_timeout().is_some_and(|due| due <= now) {
            self.gossip.handle_timeout(now);
        }
        if self.bootstrap.poll_timeout().is_some_and(|due| due <= now) {
            self.bootstrap.handle_timeout(now);
            // The next `finish_input` then sends bootstrap's messages and recomputes the views.
            self.refresh_tracker.mark_outdated();
        }
        if self.rpc.poll_timeout().is_some_and(|due| due <= now) {
            self.rpc.handle_timeout(now);
        }
        // The succession lets the agents replace voters by themselves in a cluster that has no server.
        if self
            .voters
            .succession
            .poll_timeout()
            .is_some_and(|due| due <= now)
        {
            self.update_succession(now);
            self.refresh_tracker.mark_outdated();
        }
    }

    /// Replaces the seed list with the addresses that the discovery providers currently return.
    pub fn set_seeds(&mut self, seeds: impl IntoIterator<Item = impl Into<Seed>>, now: Instant) {
        let seeds = seeds.into_iter().map(Into::into);
        let labelled = seeds.map(|Seed { addr, by }| (addr, by));
        self.seeds.discovery.set_seeds(labelled, now);
        self.apply_seeds(now);
    }

    /// Replaces the state of all providers, given in the configured order. Call it before their first polls, and after each.
    pub fn set_providers(&mut self, providers: &[Arc<ProviderSeeds>], now: Instant) {
        self.seeds.discovery.set_providers(providers, now);

        let announcement = self.seeds.discovery.announcement();
        let anchors = self.seeds.discovery.anchors(self.gossip.me().addr());
        let anchors = anchors.filter(|_anchors| self.trust.is_some());
        let tags = [
            (ReservedTag::Seeds, announcement.as_deref()),
            (ReservedTag::Anchors, anchors.as_deref()),
        ];
        self.set_tags(tags, now);
        self.gossip
            .set_seed_listings(discovery::listings(providers), now);
        self.apply_seeds(now);
    }

    /// Passes the seeds to gossip. The next `finish_input` passes them to bootstrap, and recomputes the views.
    fn apply_seeds(&mut self, now: Instant) {
        let addrs = self.seeds.discovery.seeds().keys().copied();
        self.gossip.set_seeds(addrs, now);
        self.request_trust_review();
        self.refresh_tracker.force_refresh();
    }

    /// Returns the listed addresses, or `None` unless the last poll of every provider was complete.
    pub fn complete_seeds(&self) -> Option<BTreeSet<SocketAddr>> {
        self.seeds.discovery.complete_seeds()
    }

    /// See [`Gossip::take_poll_request`].
    pub fn take_poll_request(&mut self) -> bool {
        self.gossip.take_poll_request()
    }

    /// Makes bootstrap wait for both IPv4 and IPv6 seeds, instead of only those in this node's address family. Used
    /// when the socket supports both, because a bootstrap requires a response from every reachable address.
    pub fn await_both_families(&mut self) {
        self.seeds.wait.both_families = true;
    }

    /// Starts no ballot and hands out no peers while the agent may be about to advertise another address, because the
    /// cluster or the server would record the present one. Other nodes choose founders among those that answer at their
    /// advertised address.
    pub fn await_address(&mut self, is_pending: bool) {
        if self.seeds.is_address_pending != is_pending {
            self.seeds.is_address_pending = is_pending;
            self.refresh_tracker.force_refresh();
        }
    }

    /// Records whether any discovery provider has yet to return its first result.
    pub fn note_unheard_providers(&mut self, unheard: bool) {
        if self.seeds.discovery.has_unheard_provider() != unheard {
            self.seeds.discovery.set_unheard_provider(unheard);
            self.refresh_tracker.force_refresh();
        }
    }

    /// Contacts `addrs` immediately, and retries each until an agent responds there.
    pub fn join(&mut self, addrs: impl IntoIterator<Item = SocketAddr>, now: Instant) -> JoinId {
        self.gossip.join(addrs, now)
    }

    /// See [`Gossip::offer_record`].
    pub fn offer_record(&mut self, now: Instant) -> Option<Stamp> {
        self.gossip.offer_record(now)
    }

    /// See [`Gossip::handle_neighbour_closed`].
    pub fn handle_neighbour_closed(&mut self, neighbour: Peer, now: Instant) {
        self.gossip.handle_neighbour_closed(neighbour, now);
    }

    /// Starts a graceful leave by sending a leave message to the other members.
    pub fn leave(&mut self, now: Instant) {
        self.gossip.leave(now);
    }

    /// Removes a failed or departed member at an operator's request. Returns true if the node is still counted as a
    /// participant in the bootstrap vote, because it may already have voted.
    ///
    /// # Errors
    /// Fails if the member is this node, is alive or is unknown.
    pub fn forget(&mut self, id: NodeId, by: Author, now: Instant) -> Result<bool, ForgetRefused> {
        let last = self.gossip.peer(id);
        let last = last.map(|peer| LastNodeGeneration {
            epoch: peer.epoch(),
            rejoins: peer.rejoins(),
            addr: peer.addr(),
        });
        let (bootstrap, successors) = self.parts();
        bootstrap.forget(id, last, by, successors, now)
    }

    /// Removes a member that is permanently down from the local member list, without waiting for `--reap-failed`.
    ///
    /// A voter is kept, so that it shows as missing. So is a member that may have voted in an unfinished bootstrap: its
    /// vote may have chosen a cluster that runs out of reach, and its volume may return on another host.
    pub fn reap(&mut self, id: NodeId, now: Instant) {
        let member = self.membership().members.get(&id);
        let cluster = self.bootstrap_status.cluster.as_ref();
        let is_allowed = member
            .is_some_and(|member| may_reap(member, cluster) || self.is_departed_non_voter(member));
        if is_allowed
            && !self.has_idle_successor(id)
            && let Some(peer) = self.gossip.peer(id)
        {
            self.gossip.forget(peer, now);
            self.sync_membership(now);
        }
    }

    /// Returns true if the data of `former` has moved to another agent, whose server does not run. If that agent gives the
    /// data up, `former` is the voter again, and its replacement needs the evidence of its termination.
    fn has_idle_successor(&self, former: NodeId) -> bool {
        let Some(cluster) = &self.bootstrap_status.cluster else {
            return false;
        };
        let current = self.bootstrap.current_agent_of(former, cluster.id);
        let agent = self.membership().members.get(&current);
        current != former && agent.is_some_and(|agent| agent.bootstrap.server_up == Some(false))
    }

    /// Returns true if `member` is down and has no vote on the agents' own list, in a cluster that may never be established.
    fn is_departed_non_voter(&self, member: &Member) -> bool {
        let Some(cluster) = &self.bootstrap_status.cluster else {
            return false;
        };
        !member.status.is_active()
            && !cluster.has_voter(member.id)
            && self.voters.roster.source == VoterSource::Agents
    }

    /// Returns the bootstrap state machine, so that the caller can pass it the local server's data status and voter
    /// list, and operator commands.
    pub fn bootstrap(&mut self) -> &mut Bootstrap {
        self.refresh_tracker.mark_outdated();
        &mut self.bootstrap
    }

    /// Returns the next UDP datagram to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.gossip.poll_transmit()
    }

    /// Returns the next TCP connection to open, with the request to send on it.
    pub fn poll_dial(&mut self) -> Option<Dial> {
        self.gossip.poll_dial()
    }

    /// Returns the next event for the caller. `SaveEpoch` and `BootstrapMessage` events are handled internally and never
    /// returned.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Returns the time at which `handle_timeout` should next be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let deadlines = [
            self.bootstrap.poll_timeout(),
            self.rpc.poll_timeout(),
            self.voters.succession.poll_timeout(),
            self.gossip.poll_timeout(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Completes a batch of input: passes events between gossip and bootstrap, queues outgoing messages, and refreshes
    /// the cached views.
    pub fn finish_input(&mut self, now: Instant) {
        while let Some(event) = self.gossip.poll_event() {
            self.handle_gossip_event(event, now);
        }
        self.sync_membership(now);
        // `send_bootstrap_message` carries the signed messages of the membership RPC and the succession as well as bootstrap's.
        // It drops those for members that are unknown or down.
        while let Some((to, message)) = self.rpc.poll_talk() {
            self.gossip.send_bootstrap_message(to, message, now);
        }

        self.update_peer_view_if_due(now);

        // Two changes come with time alone and raise no event: gossip finds that its view is stale (or fresh again)
        // because the process was paused, and a follower's delayed announcement becomes due.
        if self.gossip.is_stale(now) != self.quorum.stale || self.follower_summary.is_due(now) {
            self.refresh_tracker.mark_outdated();
        }
        // These voters have stopped answering but are not declared failed. A change in the set outdates the views.
        let silent_voters = self.gossip.silent_voters(now);
        self.refresh_tracker.record_silent_voters(silent_voters);

        // Most datagrams change nothing that the steps below depend on.
        let is_outdated = self.refresh_tracker.take_outdated();
        if !is_outdated {
            return;
        }

        self.follow_other_cluster(now);
        self.discard_abandoned_clusters(now);
        self.apply_forget_directives(now);
        self.update_start(now);
        while let Some(Outgoing { to, message }) = self.bootstrap.poll_message() {
            let bytes = minicbor::to_vec(&message).expect("writing to a vector cannot fail");
            self.gossip.send_bootstrap_message(to, bytes, now);
        }

        // The decision shows whether the server's heartbeats come from a process that only waits, and so is not up.
        self.server
            .record_decision(&self.bootstrap, &self.start.decision);
        let seats = self.seats_version();
        self.update_succession(now);
        if self.seats_version() != seats {
            self.update_start(now);
        }
        self.publish_bootstrap_summary(now);
        // This recomputes the bootstrap status and the quorum for API readers.
        self.refresh(now);
    }

    /// Passes the members and seeds to bootstrap again if they have changed, by an event or with time alone.
    fn update_peer_view_if_due(&mut self, now: Instant) {
        // A finished check of a seed's protocol, or a first direct contact with a server, may unblock a ballot.
        let has_protocol_news = self.gossip.take_protocol_news();
        // Contacts and seeds are not kept current while a cluster is known.
        let has_lost_cluster =
            self.bootstrap_status.cluster.is_some() && self.bootstrap.cluster().is_none();
        if has_protocol_news
            || has_lost_cluster
            || self
                .peer_view_builder()
                .has_new_direct_contact(&self.bootstrap, now)
        {
            self.refresh_tracker.force_refresh();
        }

        let reason = self
            .refresh_tracker
            .poll_refresh(self.membership.index, now);
        let is_due = match reason {
            RefreshReason::Changed => true,
            // The membership is unchanged, but the check for silent members, which runs once a second, is due.
            RefreshReason::Aged => self.has_aged(now) || self.poll_seed_change(now),
            RefreshReason::NotDue => false,
        };
        if is_due {
            self.update_peer_view(now);
        }
    }

    /// Makes gossip drop the nodes that operators have removed with `forget`, then updates the membership view.
    fn apply_forget_directives(&mut self, now: Instant) {
        let forgotten = self.bootstrap.forgotten();
        if forgotten == self.forgotten {
            return;
        }

        for (id, last) in &forgotten {
            let is_applied = self.forgotten.get(id) == Some(last);
            if !is_applied {
                // Gossip keeps the node if it has restarted or rejoined since the run that the operator forgot.
                let peer = Peer::new(*id, last.addr, last.epoch, last.rejoins);
                self.gossip.forget(peer, now);
            }
        }
        self.forgotten = forgotten;

        let names: Vec<_> = self
            .forgotten
            .keys()
            .filter_map(|id| Some((*id, self.membership.members.get(id)?.name.clone())))
            .collect();
        self.sync_membership(now);
        for (id, name) in names {
            if !self.membership.members.contains_key(&id) {
                tracing::info!(%name, %id, "removed a forgotten member from the member list");
            }
        }
        self.update_peer_view(now);
    }

    fn peer_view_builder(&self) -> PeerViewBuilder<'_> {
        let Self {
            gossip,
            membership,
            seeds,
            forgotten,
            bootstrap,
            voters,
            ..
        } = self;
        let is_eager = voters.succession.intent.is_eager();
        PeerViewBuilder {
            has_cluster: bootstrap.cluster().is_some(),
            stateless_voters: expected_servers(bootstrap.config()).filter(|_voters| is_eager),
            gossip,
            membership,
            discovery: &seeds.discovery,
            forgotten,
            seed_wait: seeds.wait,
            peers: bootstrap.peers(),
        }
    }

    /// Returns true if bootstrap must be updated although the membership is unchanged, for example because the local
    /// server has been silent for too long. Always true while this node could help to form a cluster, so that this
    /// optimisation never delays a bootstrap.
    fn has_aged(&self, now: Instant) -> bool {
        let may_take_part = self.bootstrap.may_vote()
            || self.bootstrap_status.server.is_some()
            || self.membership.members.len() <= MAX_EAGERLY_REFRESHED_MEMBERS;
        (self.bootstrap.cluster().is_none() && may_take_part)
            || self.quorum.stale
            || self.bootstrap_status.server != self.server.status(now)
    }

    fn poll_seed_change(&mut self, now: Instant) -> bool {
        let seeds = self.seeds.discovery.seeds().len();
        self.refresh_tracker.poll_seed_check(seeds, now)
            && self.peer_view_builder().have_seeds_changed(now)
    }

    /// Acts on one event from gossip. `SaveEpoch` and `BootstrapMessage` are consumed here; every other event is also queued
    /// for the caller.
    fn handle_gossip_event(&mut self, event: Event, now: Instant) {
        match event {
            // Gossip has moved to a later epoch, which is marked as unsaved so that `poll_save` returns it.
            Event::SaveEpoch(epoch) => self.epoch_state.begin(epoch),
            Event::BootstrapMessage(from, bytes) => self.handle_peer_message(from, &bytes, now),
            // Peers know of a run under this node's id that its record lacks. If that run is still going on, the record
            // was copied. Otherwise it was rolled back.
            Event::ForeignLife(is_running) => {
                let distrust = if is_running {
                    UntrustedRecord::Copied
                } else {
                    UntrustedRecord::RolledBack
                };
                // The node stops voting for good, unless it already knows a cluster's initial configuration.
                self.bootstrap().doubt(distrust, now);
                self.events.push_back(event);
            }
            // Another agent runs under this node's id. Bootstrap reports a conflict until `DuplicateGone` clears the
            // address, but the distrust of the record remains.
            Event::DuplicateId { addr, .. } => {
                self.duplicate = Some(addr);
                self.bootstrap().doubt(UntrustedRecord::Copied, now);
                self.refresh_tracker.force_refresh();
                self.events.push_back(event);
            }
            Event::DuplicateGone => {
                self.duplicate = None;
                self.refresh_tracker.force_refresh();
                self.events.push_back(event);
            }
            Event::JoinEnded(..)
            | Event::RecordAccepted(_)
            | Event::ChangeKeys(_)
            | Event::KeysAnswered(..)
            | Event::Left => {
                self.events.push_back(event);
            }
        }
    }

    /// Passes a peer's message to the protocol that it belongs to: the succession, the membership RPC or bootstrap.
    fn handle_peer_message(&mut self, from: NodeId, bytes: &[u8], now: Instant) {
        let is_trusted = self.trusts_sender(from, now);
        if let Some(message) = SuccessionMessage::decode(bytes) {
            if is_trusted || message.only_reads() {
                self.handle_succession_message(from, message, now);
            }
            return;
        }

        let own_status = self.account(now);
        let state = rpc_dispatch::AgentState {
            gossip: &self.gossip,
            membership: &self.membership,
            cluster: self.bootstrap.cluster(),
            own_status,
            is_sender_trusted: is_trusted,
        };
        let dispatch = rpc_dispatch::handle_rpc_message(&mut self.rpc, state, from, bytes, now);

        match dispatch {
            // The membership RPC has handled the message completely.
            RpcDispatch::Here => {}
            // The leader's agent says whether the local server has been added to the cluster.
            RpcDispatch::AdmissionStatus(status) => {
                self.bootstrap().hear_admittance(from, *status, now)
            }
            // The message is not one of the membership RPC, so it can only be for bootstrap.
            RpcDispatch::Foreign => match self.bootstrap.open(from, bytes) {
                Ok(message) if !is_trusted && !message.body.only_reads() => {
                    tracing::debug!(%from, "bootstrap message of an untrusted member refused");
                }
                Ok(message) if !self.takes_state(from, &message.body) => {
                    tracing::debug!(%from, "state of another cluster refused");
                }
                Ok(message) => self.handle_bootstrap_message(from, &message, now),
                Err(error) => tracing::debug!(%from, %error, "bootstrap message refused"),
            },
        }
    }

    fn handle_bootstrap_message(
        &mut self,
        from: NodeId,
        message: &bootstrap::Message,
        now: Instant,
    ) {
        let is_seed = self.membership.members.get(&from).is_some_and(|sender| {
            sender.status.is_active() && self.seeds.discovery.seeds().contains_key(&sender.addr)
        });
        self.bootstrap.set_seed_peer(from, is_seed);
        self.bootstrap().handle_message(from, message, now);
    }

    /// Returns the state machine for requests between agents, such as forwarding a membership change to the leader's
    /// agent.
    pub fn membership_rpc(&mut self) -> &mut MembershipRpc {
        &mut self.rpc
    }

    /// Lets this node take part in the succession of voters, continuing from the `stored` record. The caller must then
    /// store each record from [`Self::poll_save`]. `seed` must be random.
    pub fn start_succession(
        &mut self,
        participation: Participation,
        stored: Option<SuccessionRecord>,
        seed: u64,
        now: Instant,
    ) {
        self.voters.succession.start(participation, stored, seed);

        let has_own_state = participation.votes() && self.bootstrap.fault().is_none();
        if has_own_state
            && self.bootstrap.attestation() == Attestation::Silent
            && let Some(report) = self.bootstrap.stored_report()
        {
            self.server_attests(report, now);
        }
        self.refresh_tracker.mark_outdated();
        self.finish_input(now);
    }

    /// Sets or withdraws an operator's request to change the voters.
    pub fn request_succession(&mut self, request: Option<SuccessionRequest>) {
        self.change_intent(|intent| intent.request = request);
    }

    /// Sets how long a voter must be down and unlisted before the agents replace it. With `None`, they replace none.
    pub fn set_replace_after(&mut self, timeout: Option<Duration>) {
        self.change_intent(|intent| intent.replace_after = timeout);
    }

    /// Asks the voters to let this host take its server out of service, or withdraws that. The roster has their answer.
    pub fn set_planned_stop(&mut self, planned_stop: Option<crate::seats::PlannedStop>) {
        self.change_intent(|intent| intent.planned_stop = planned_stop);
    }

    /// Has every checked copy pass its checks again, after `at`. The roster has the answers.
    pub fn request_recheck(&mut self, at: Instant, now: Instant) {
        if self.voters.succession.request_recheck(at, now) {
            self.refresh_tracker.mark_outdated();
        }
    }

    /// Returns the time after which the local endpoint checks must run again, if any agent waits for that.
    pub fn latest_recheck(&self) -> Option<Instant> {
        self.voters.succession.latest_recheck()
    }

    /// Notes that every local endpoint check has passed, in attempts of which the earliest `began` at that time.
    pub fn handle_passed_checks(&mut self, began: Instant, now: Instant) {
        if self.voters.succession.handle_passed_checks(began, now) {
            self.refresh_tracker.mark_outdated();
        }
    }

    /// Tells the succession whether maintenance mode is on, during which no voter is replaced automatically.
    pub fn set_maintenance(&mut self, is_on: bool) {
        self.change_intent(|intent| intent.is_in_maintenance = is_on);
    }

    /// Announces that this node is about to leave, so that a waiting host takes its vote.
    pub fn begin_handover(&mut self) {
        self.change_intent(|intent| intent.is_stopping = true);
    }

    fn change_intent(&mut self, change: impl FnOnce(&mut Intent)) {
        let before = self.voters.succession.intent.clone();
        change(&mut self.voters.succession.intent);

        if self.voters.succession.intent != before {
            self.refresh_tracker.mark_outdated();
        }
    }

    /// Returns whose list of voters the quorum counts, and what is known about changes to it.
    pub fn roster(&self) -> &Roster {
        &self.voters.roster
    }

    /// Returns what the succession needs to know from the platform before it can start a new voter list.
    pub fn inventory_request(&self) -> Option<&InventoryRequest> {
        self.voters.succession.inventory_request()
    }

    /// Adds `base` to the indexes of the membership, the quorum and the bootstrap status.
    pub fn offset_indexes(&mut self, base: u64) {
        self.gossip.offset_index(base);
        self.membership.index += base;
        self.quorum.index += base;
        self.bootstrap_status.index += base;
    }

    /// Returns the current membership view.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns the current quorum status.
    pub fn quorum(&self) -> &Quorum {
        &self.quorum
    }

    /// Returns the bootstrap status: the decision for the local server, and the cluster as this node knows it.
    pub fn bootstrap_status(&self) -> &Status {
        &self.bootstrap_status
    }

    /// Returns this node's gossip identity, which changes with each restart or rejoin.
    pub fn me(&self) -> &Peer {
        self.gossip.me()
    }

    /// Returns the gossip state machine, for read-only access.
    pub fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    /// Returns the counters accumulated since startup.
    pub fn counters(&self) -> Counters {
        self.gossip.counters()
    }

    /// Returns true if an operator has removed the node from the member list.
    pub fn is_forgotten(&self, id: NodeId) -> bool {
        self.bootstrap.has_forget_directive(id)
    }

    /// Replaces the gossip keyring. Given an error, keeps the current keys and reports that error in the key status.
    pub fn set_keyring(&mut self, keyring: Result<Keyring, String>) {
        match keyring {
            Ok(keyring) => self.gossip.set_keyring(keyring),
            Err(problem) => self.gossip.set_key_trouble(problem),
        }
    }

    /// Returns the status of gossip encryption, without any key material.
    pub fn secrecy(&self) -> EncryptionStatus {
        let KeyState {
            keys,
            trouble: problem,
        } = self.gossip.key_state().unwrap_or_default();
        EncryptionStatus {
            keys,
            trouble: problem,
            stranger: self.gossip.stranger().cloned(),
        }
    }

    /// Asks every member for its keyring status, optionally applying `change` first. Returns `None` if gossip is not
    /// encrypted.
    pub fn ask_keys(&mut self, change: Option<KeyChange>, now: Instant) -> Option<KeysId> {
        self.gossip.ask_keys(change, now)
    }
}

/// Returns the value of `--bootstrap-expect`, or the number of `--founders`.
fn expected_servers(config: &bootstrap::Config) -> Option<NonZeroU16> {
    NonZeroU16::new(u16::try_from(config.terms.as_ref()?.expect()).ok()?)
}

/// Returns true if a member is down, and neither the known `cluster` nor an unfinished bootstrap counts on it.
fn may_reap(member: &Member, cluster: Option<&Cluster>) -> bool {
    if member.status.is_active() {
        return false;
    }
    match cluster {
        Some(cluster) => cluster.established && !cluster.has_voter(member.id),
        None => !member.bootstrap.may_vote && !member.bootstrap.has_voted,
    }
}

#[cfg(test)]
mod tests;
