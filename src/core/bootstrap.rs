//! Decides which servers bootstrap the cluster, using single-decree Paxos among their agents. Sans-IO: the clock and
//! the RNG are injected.
//!
//! The agents agree on the initial configuration (the set of founders) before any server is told to initialise. The
//! Paxos rules are in `paxos::{acceptor, proposer_ballot_state, instance}`, and do not depend on time. Other modules
//! hold the timers (`timers`), run a ballot (`paxos::proposer`), check its preconditions (`paxos::preconditions`),
//! and handle the local server's reports and operator commands (`input_handlers`, `operator`). `start` derives the
//! decision for the local server from this state.

use std::{collections::BTreeSet, net::SocketAddr, time::Instant};

use rand::rngs::StdRng;

pub(crate) mod cbor;
mod cluster;
mod cluster_queries;
mod cluster_selection;
mod config;
mod decision;
mod expiry;
mod incompatible_peers;
mod input_handlers;
mod inputs;
pub mod legacy;
mod list_correction;
mod local_server;
mod message;
#[cfg(test)]
mod model_check;
mod operator;
mod paxos;
mod peer_view;
mod persistence;
mod reason;
mod replicated;
mod server_report;
mod status;
mod storage;
mod successors;
mod timers;

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod tests;

use self::{
    expiry::Expiry,
    local_server::{
        all_founders_empty_check::EmptyDataCheck, expired_history::AbsenceCheck,
        rollback_guard::RollbackGuard,
    },
    paxos::instance::PaxosInstance,
    storage::outbox::Outbox,
    timers::BootstrapTimers,
};
use crate::node::{Endpoints, NodeId, Role};

pub use self::{
    cluster::{
        Cluster, Voter, VoterName,
        founder_expectation::{
            FounderExpectation, InvalidFounderCount, MOST_FOUNDERS, NamedFounders,
        },
        initial_config::{Founder, InitialConfig, Override},
        server_id::ServerId,
    },
    config::{BallotTiming, BootstrapPolicy, Config, ServerJoinMethod},
    decision::{Conflict, Decision, Group, LocalServerRole},
    local_server::{
        admission_status::{AdmissionDelay, AdmissionStatus},
        recovery::{CancelRefused, RecoveryRequest},
    },
    message::{
        Accept, AcceptedBefore, Body, EmptyDataProbe, Message, Nack, Outgoing, Prepare, Promise,
        Refusal, ReplicatedStateResponse,
    },
    operator::{
        DataLoss, OverrideRefused, ResetRefused, ResolveRefused, VouchRefused,
        author::{Author, AuthorName, RECOVERY_AUTHOR},
        directive::{Directive, DirectiveAction, DirectiveId, DirectiveSummary, GoneTarget},
        forget_directive::{ForgetRefused, LastNodeGeneration, NodeTombstone},
        override_proposal::OverrideProposal,
        override_reply::OverrideReply,
    },
    paxos::{
        ballot::Ballot,
        certificate::{Acceptance, Certificate, InvalidConfigCertificate},
        electorate::Electorate,
    },
    peer_view::{Contact, PeerView, PeerViewEntry, SeedListing},
    reason::{
        Reason, ReasonEntry,
        list_format::{
            DisplayList, ElectorateSummary, Founders, OtherExpect, Silence, SilentAddr,
            UnmatchedVoters,
        },
        wait_cause::WaitCause,
    },
    replicated::{
        signed_server_report::{
            GroupReport, ListIndex, Report, ReportRef, ServerDataClaim, VoterListGeneration,
        },
        state::{DirectiveScope, ReplicatedState, Retirement},
    },
    server_report::{EstablishedReport, ReportRefused, ServerReport, VoterRef, VoterReport},
    status::{Server, Status},
    storage::{
        distrust_reasons::UntrustedRecord,
        outbox::UnsavedRecord,
        record::{AcceptedProposal, BootstrapRecord, NodeRecord, PerClusterNameState},
        start_history::{BootstrapRecipient, LastStart, StartHistory},
    },
    successors::Successors,
};
pub use crate::{cluster_id::ClusterId, membership::Attestation};

pub(crate) use self::{
    cluster_selection::Selection,
    expiry::KEPT_REPORTS,
    inputs::DecisionInputs,
    local_server::{
        data_identity, expired_history, moved_data, reused_endpoint, rollback_guard,
        snapshot_restore,
    },
    operator::override_proposal,
    peer_view::{PeerTable, SeedCoverage, SeedView},
    replicated::{
        active_clusters::ActiveClusters, reported_endpoints::ReportedEndpoints, state::Usage,
    },
    server_report::KnownAgent,
    storage::start_history::{EmptyServerClass, is_further},
    timers::pull_spread,
};

/// The bootstrap state machine of one agent.
///
/// Its inputs are the `handle_*` methods, the local server's reports, and operator commands ([`Self::override_founders`],
/// [`Self::resolve`], [`Self::vouch`], [`Self::reset`]). After a batch of inputs, call `finish_input`, and drain the outputs:
///
/// 1. Call [`Self::poll_save`], write the record to disk and pass it to [`Self::saved`]; repeat until there is none. If
///    a write fails, call [`Self::save_failed`] and retry.
/// 2. Call [`Self::poll_message`] until it returns `None`. Messages and decisions that may depend on an unsaved record
///    are withheld, so skipping step 1 stalls the state machine but is safe.
/// 3. Call [`Self::handle_timeout`] at the time given by [`Self::poll_timeout`].
#[derive(Debug)]
pub struct Bootstrap {
    inputs: DecisionInputs,
    paxos: PaxosInstance,
    timers: BootstrapTimers,
    outbox: Outbox,
    empty_data_check: EmptyDataCheck,
    rollback_guard: RollbackGuard,
    absence_check: AbsenceCheck,
    expiry: Expiry,
    /// The peers whose addresses a provider listed when their last message arrived.
    seed_peers: BTreeSet<NodeId>,
    /// Every seed address that this agent has seen as unresponsive while it was waiting to bootstrap, including those
    /// that have since answered or are no longer listed.
    ever_unanswered_seeds: BTreeSet<SocketAddr>,
    /// Reasons why the cluster has not been bootstrapped yet. Empty once a cluster is known.
    wait_reasons: Vec<Reason>,
    /// A reason from the backup store to start no ballot, to cast no vote in a peer's, and not to start the server.
    hold: Option<Reason>,
    selection: Selection,
    /// True if an input has arrived since the last call of `finish_input`.
    has_input: bool,
}

impl Bootstrap {
    /// Creates the state machine from the agent's persistent state, `record`, which must already be on disk. It is
    /// either the state saved by the previous run, or an empty state with a new node id.
    pub fn new(config: Config, record: BootstrapRecord, now: Instant, rng: StdRng) -> Self {
        let me = record.node_id();
        // If the cluster name has changed, this shelves the state of the old name and restores that of the new one. The
        // result counts as saved, and reaches the disk only with the next save. Until then, a restart switches again.
        let record = record.with_cluster_name(&config.cluster_name, config.directive_scope);
        let inputs = DecisionInputs::new(config, me);
        let selection = Selection::of(&record, &inputs);

        let mut bootstrap = Self {
            timers: BootstrapTimers::new(me, inputs.config().timing, rng),
            outbox: Outbox::new(inputs.config().cluster_name.clone(), record.clone()),
            selection,
            rollback_guard: RollbackGuard::new(&record),
            absence_check: AbsenceCheck::new(&record, &inputs),
            expiry: Expiry::default(),
            seed_peers: BTreeSet::new(),
            ever_unanswered_seeds: BTreeSet::new(),
            paxos: PaxosInstance::new(record),
            empty_data_check: EmptyDataCheck::default(),
            wait_reasons: Vec::new(),
            hold: None,
            has_input: false,
            inputs,
        };
        bootstrap.note_input(now);
        bootstrap
    }

    /// Decodes an untrusted message from the peer `from`. Of any replicated state in it, only entries that are new to
    /// this node are verified and kept.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid message.
    pub fn open(&self, from: NodeId, bytes: &[u8]) -> Result<Message, minicbor::decode::Error> {
        let can_ask = self.inputs.is_in_view(from);
        let is_awaited = |nonce| self.timers.is_awaiting_state(from, nonce);
        let is_outdated = self.outdated_entries(from);
        Message::decode_and_verify(
            bytes,
            self.paxos.record(),
            can_ask,
            is_awaited,
            &is_outdated,
        )
    }

    /// Handles a message from a peer. `from` is the sender named in the authenticated envelope.
    pub fn handle_message(&mut self, from: NodeId, message: &Message, now: Instant) {
        if message.cluster_name != self.inputs.config().cluster_name || from == self.paxos.me() {
            return;
        }
        // Even a message that is ignored below can show that its sender responds, or postpone this node's ballot.
        self.timers.on_message(from, &message.body, now);

        let had_round = self.paxos.round().is_some();
        // A peer's state is ignored while the record is unusable. A request for a vote is ignored while the backup
        // store holds this agent back and no cluster is known.
        if !self.must_ignore(&message.body) {
            self.dispatch_message(from, &message.body, now);
        }
        // If the message has ended this node's ballot, the next one starts only after a backoff. A ballot that ends
        // because a cluster has become known counts as failed too, but none starts while a cluster is known.
        if had_round && self.paxos.round().is_none() {
            self.timers.on_ballot_failed(now);
        }

        self.note_input(now);
    }

    /// Returns true if a fault or a hold keeps this agent from acting on a message.
    fn must_ignore(&self, body: &Body) -> bool {
        // A peer's state is not merged while the record is unusable, unless the agent carries on from memory.
        let carries_state = matches!(body, Body::Known(_) | Body::Answer(_));
        if carries_state {
            return self.inputs.blocking_fault().is_some();
        }

        // While the backup store holds this agent back and no cluster is known, it casts no vote. Otherwise an agent
        // with a wrong or missing --backup would bootstrap with this one's vote.
        let asks_for_vote = matches!(body, Body::Prepare(_) | Body::Accept(_));
        asks_for_vote && self.hold.is_some() && self.cluster().is_none()
    }

    /// Passes a message to its handler, and queues any response.
    fn dispatch_message(&mut self, from: NodeId, body: &Body, now: Instant) {
        match body {
            // `Known` is an unsolicited push of replicated state, and `Answer` is the response to this node's `Ask`.
            // Only a response is trusted, so a push with new entries merely makes this node ask.
            Body::Known(theirs) => self.handle_state_push(from, theirs),
            Body::Answer(response) => self.handle_state_response(from, response, now),
            // A founder asks whether the local server is empty. `Empty` and `NotEmpty` are the responses to that.
            Body::Look(probe) => self.handle_empty_data_request(from, *probe, now),
            // The flag says whether the sender's server has no data and is waiting to start.
            Body::Empty(probe) => self.handle_empty_data_response(from, *probe, true, now),
            Body::NotEmpty(probe) => self.handle_empty_data_response(from, *probe, false, now),
            Body::Prepare(_)
            | Body::Promise(_)
            | Body::Accept(_)
            | Body::Accepted(_)
            | Body::Nack(_)
            | Body::Ask(_) => {
                // Besides the Paxos messages, `receive` answers a peer's `Ask` with this node's replicated state.
                let response = self.paxos.receive(from, body, &self.inputs.participation());
                if let Some(response) = response {
                    self.outbox.push(from, response);
                }
            }
        }
    }

    /// Updates the view of peers and seed addresses from gossip and the discovery providers.
    pub fn handle_sightings(&mut self, peer_view: PeerView, now: Instant) {
        for id in self.inputs.peer_view().nodes.keys() {
            if !peer_view.nodes.contains_key(id) {
                self.timers.remove_peer(*id);
            }
        }

        self.inputs.set_peer_view(peer_view);
        self.note_input(now);
    }

    /// Adds, replaces or removes one peer. The decision follows with the next input.
    pub(crate) fn set_peer(&mut self, id: NodeId, entry: Option<PeerViewEntry>) {
        if entry.is_none() {
            self.timers.remove_peer(id);
            self.seed_peers.remove(&id);
            self.inputs.set_counted(id, None);
        }
        self.inputs.set_peer(id, entry);
    }

    /// Counts the peer `id` at `addr` as a possible participant in a ballot, or stops counting it.
    pub(crate) fn set_counted(&mut self, id: NodeId, addr: Option<SocketAddr>) {
        self.inputs.set_counted(id, addr);
    }

    pub(crate) fn update_contacts(&mut self, contact_of: impl Fn(NodeId) -> Contact) {
        self.inputs.update_contacts(contact_of);
    }

    /// Like [`Self::handle_sightings`], for a caller that passes the peers to [`Self::set_peer`].
    pub(crate) fn handle_seeds(&mut self, seeds: SeedView, now: Instant) {
        self.inputs.set_seed_view(seeds);
        self.note_input(now);
    }

    /// Updates the local server's endpoints and its zone (such as a data centre). A new cluster's initial voters are
    /// picked from different zones where possible.
    pub fn announce(&mut self, endpoints: Endpoints, zone: Option<String>) {
        self.inputs.announce(endpoints, zone);
    }

    /// Records whether the seeds in the next peer view are incomplete.
    pub(crate) fn set_seed_coverage(&mut self, coverage: SeedCoverage) {
        self.inputs.set_seed_coverage(coverage);
    }

    /// Sets or clears a reason to start no ballot, to cast no vote in a peer's, and not to start the local server.
    pub fn set_hold(&mut self, hold: Option<Reason>, now: Instant) {
        if self.hold != hold {
            self.hold = hold;
            self.note_input(now);
        }
    }

    /// Returns the view of peers and seed addresses that was last passed in.
    pub(crate) fn peers(&self) -> &PeerTable {
        self.inputs.peers()
    }

    /// Runs any timed work that is due, such as starting a ballot or resending a request.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.note_input(now);
    }

    /// Returns the next message to send. The protocol tolerates loss, duplication and reordering.
    pub fn poll_message(&mut self) -> Option<Outgoing> {
        let message = self.outbox.poll_message();
        if message.is_none() && self.inputs.is_in_memory() {
            return storage::write_failure::poll_message(&mut self.outbox, self.paxos.record());
        }
        message
    }

    /// Returns the time at which to call [`Self::handle_timeout`], unless another input arrives first.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.timers.next_deadline()
    }

    pub(crate) fn inputs(&self) -> &DecisionInputs {
        &self.inputs
    }

    /// Returns why no cluster has been chosen. It is empty once one is known, even if that is not saved yet.
    pub(crate) fn wait_reasons(&self) -> &[Reason] {
        &self.wait_reasons
    }

    /// Returns the reason that [`Self::set_hold`] has set.
    pub(crate) fn hold(&self) -> Option<&Reason> {
        self.hold.as_ref()
    }

    /// Returns the address of an agent that has answered, but whose release is too old or too new to be a member.
    pub(crate) fn incompatible_peer(&self) -> Option<SocketAddr> {
        self.inputs.protocols().incompatible.keys().next().copied()
    }

    /// Returns a hash of the saved bootstrap state that agents replicate to each other, so that peers can detect
    /// differences; `None` if that state is empty.
    pub fn replicated_state(&self) -> Option<u64> {
        let saved = self.outbox.record();
        let scope = self.inputs.config().directive_scope;
        if self.inputs.is_in_memory() {
            let state = storage::write_failure::shareable_state(saved, self.paxos.record());
            self.expiry.digest(&state, scope)
        } else {
            self.expiry.digest(&saved.replicated_state, scope)
        }
    }

    /// Returns true if this node has cast a Paxos vote, or is configured so that it may cast one.
    pub fn may_vote(&self) -> bool {
        let config = self.inputs.config();
        let takes_part = config.role == Role::Server
            && config.admission == BootstrapPolicy::Found
            && config
                .terms
                .as_ref()
                .is_some_and(|expectation| expectation.counts(self.paxos.me()));
        takes_part || self.has_voted()
    }

    /// Returns true if this node has made a Paxos promise or accept, whether or not that is saved yet.
    pub fn has_voted(&self) -> bool {
        self.paxos.record().has_voted()
    }
}
