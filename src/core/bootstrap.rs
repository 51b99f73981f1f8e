//! Decides which servers bootstrap the cluster, using single-decree Paxos among their agents. Sans-IO: the clock and
//! the RNG are injected.
//!
//! The agents agree on the initial configuration (the set of founders) before any server is told to initialise. The
//! Paxos rules are in `paxos::{acceptor, proposer_ballot_state, instance}`, and do not depend on time. Other modules
//! hold the timers (`timers`), run a ballot (`paxos::proposer`), check its preconditions (`paxos::preconditions`),
//! and handle the local server's reports and operator commands (`input_handlers`, `operator`). `start` derives the
//! decision for the local server from this state.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Instant,
};

use rand::rngs::StdRng;

pub(crate) mod cbor;
mod cluster;
mod config;
mod decision;
mod expiry;
pub(crate) mod incompatible_peers;
mod input_handlers;
pub mod legacy;
mod list_correction;
mod message;
#[cfg(test)]
mod model_check;
mod operator;
mod paxos;
mod peer_view;
mod replicated;
mod server_report;
mod status;
mod storage;
mod timers;

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod tests;

use crate::{
    node::{Endpoints, NodeId, Role},
    signing::NodeKey,
};
use decision::{
    all_founders_empty_check::EmptyDataCheck, expired_history::AbsenceCheck, moved_data::MovedData,
    rollback_guard::RollbackGuard,
};
use expiry::Expiry;
use paxos::instance::PaxosInstance;
use storage::outbox::Outbox;
use timers::BootstrapTimers;

pub use cluster::founder_expectation::{
    FounderExpectation, InvalidFounderCount, MOST_FOUNDERS, NamedFounders,
};
pub use cluster::initial_config::{ClusterId, Founder, InitialConfig, Override};
pub use cluster::server_id::ServerId;
pub use cluster::{Cluster, Voter, VoterName};
pub use config::{BallotTiming, BootstrapPolicy, Config, ServerJoinMethod};
pub use decision::admission_status::{AdmissionDelay, AdmissionStatus};
pub use decision::instruction::{Conflict, Decision, Group, LocalServerRole};
pub use decision::reason::list_format::{
    DisplayList, ElectorateSummary, Founders, OtherExpect, Silence, SilentAddr, UnmatchedVoters,
};
pub use decision::reason::{Reason, ReasonEntry, wait_cause::WaitCause};
pub use decision::recovery::{CancelRefused, RecoveryRequest};
pub use decision::successors::Successors;
pub use message::{
    Accept, AcceptedBefore, Body, EmptyDataProbe, Message, Nack, Outgoing, Prepare, Promise,
    Refusal, ReplicatedStateResponse,
};
pub use operator::author::{Author, AuthorName, RECOVERY_AUTHOR};
pub use operator::directive::{
    Directive, DirectiveAction, DirectiveId, DirectiveSummary, GoneTarget,
};
pub use operator::forget_directive::{ForgetRefused, LastNodeGeneration, NodeTombstone};
pub use operator::override_proposal::OverrideProposal;
pub use operator::override_reply::OverrideReply;
pub use operator::{DataLoss, OverrideRefused, ResetRefused, ResolveRefused, VouchRefused};
pub use paxos::ballot::Ballot;
pub use paxos::certificate::{Acceptance, Certificate, InvalidConfigCertificate};
pub use paxos::electorate::Electorate;
pub use peer_view::{Attestation, Contact, PeerView, PeerViewEntry, SeedListing};
pub(crate) use peer_view::{PeerTable, SeedCoverage, SeedView};
pub use replicated::signed_server_report::{
    GroupReport, ListIndex, Report, ReportRef, ServerDataClaim, VoterListGeneration,
};
pub use replicated::state::{DirectiveScope, ReplicatedState, Retirement};
pub use server_report::{EstablishedReport, ReportRefused, ServerReport, VoterRef, VoterReport};
pub use status::{Server, Status};
pub use storage::distrust_reasons::UntrustedRecord;
pub use storage::outbox::UnsavedRecord;
pub use storage::record::{AcceptedProposal, BootstrapRecord, NodeRecord, PerClusterNameState};
pub(crate) use storage::start_history::is_further;
pub use storage::start_history::{BootstrapRecipient, LastStart, StartHistory};
pub(crate) use timers::pull_spread;
pub(crate) use {
    decision::{
        cluster_selection::Selection, data_identity, expired_history, inputs::DecisionInputs,
        moved_data, reused_endpoint, rollback_guard, snapshot_restore,
    },
    expiry::KEPT_REPORTS,
    operator::override_proposal,
    replicated::{
        active_clusters::ActiveClusters, reported_endpoints::ReportedEndpoints, state::Usage,
    },
    server_report::KnownAgent,
    storage::start_history::EmptyServerClass,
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
            inputs,
        };
        bootstrap.advance(now);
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

        self.advance(now);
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
        self.advance(now);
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
        self.advance(now);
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
            self.advance(now);
        }
    }

    /// Returns the cluster in which the local server was last started.
    pub fn started_cluster(&self) -> Option<ClusterId> {
        self.paxos.record().started_cluster()
    }

    /// Returns the branch of the cluster's history that the local data is on, if it is or was a voter's. A recovery
    /// that keeps the cluster id begins a new branch, and uses the log indexes of the abandoned one again.
    pub(crate) fn branch(&self, decision: &Decision) -> Option<u64> {
        let record = self.paxos.record();
        let cluster = self.cluster()?;
        let newest = record.authority().newest_generation(cluster.id).number;

        // A recovery has begun the newest generation, but the local data is still that of the generation before it.
        if self.inputs.recovery().is_some() || self.dropped_by_recovery(decision).is_some() {
            return newest.checked_sub(1);
        }
        cluster.has_voter(record.node_id()).then_some(newest)
    }

    /// Returns the view of peers and seed addresses that was last passed in.
    pub(crate) fn peers(&self) -> &PeerTable {
        self.inputs.peers()
    }

    /// Runs any timed work that is due, such as starting a ballot or resending a request.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.advance(now);
    }

    /// Records that the persistent state is unreadable or untrusted ([`Reason::Fault`] or [`Reason::OldRecord`]). From
    /// then on this agent does not vote, save its record or tell the server to bootstrap.
    ///
    /// A fault which says that the state may be a copy keeps the server from starting at all.
    pub fn handle_fault(&mut self, fault: Reason, now: Instant) {
        self.inputs.set_fault(fault);
        self.advance(now);
    }

    /// Records that writing the state returned by [`Self::poll_save`] failed. Until a write succeeds, this agent does
    /// not vote, return more state to save or tell the server to bootstrap. The caller must keep the unsaved state,
    /// retry the write, and finally pass it to [`Self::saved`]. Meanwhile, a server that has started before may resume,
    /// and the decision and the cluster follow the unsaved state.
    pub fn save_failed(&mut self, why: String, now: Instant) {
        self.inputs
            .set_save_failed(why, self.outbox.record().has_started_server());
        self.advance(now);
    }

    /// Records that the local server's cluster is running, and stores the voter list that the server sent.
    ///
    /// # Errors
    /// Fails if the list belongs to another or an unknown cluster, if its entries do not resolve to distinct voters, or
    /// if this node may not adopt it. The list is then not stored. The id of another cluster is kept for a warning.
    pub(crate) fn established(
        &mut self,
        report: &EstablishedReport,
        decision: &Decision,
        now: Instant,
    ) -> Result<(), ReportRefused> {
        let result = self.apply_established_report(report, decision);

        let names_other_cluster = matches!(result, Err(ReportRefused::OtherCluster { .. }));
        let misreported = names_other_cluster.then_some(report.cluster_id);
        self.inputs.set_misreported(misreported);

        self.advance(now);
        result
    }

    /// Stores the voter list as the local server sees it, so that the agent can warn if it differs from the list that
    /// the agents have agreed on. It is kept in memory only and is not replicated.
    pub fn server_lists(&mut self, list: Option<EstablishedReport>, now: Instant) {
        self.inputs.set_server_list(list);
        self.advance(now);
    }

    /// Resolves a split brain: keeps the cluster `kept` and gives up every other active cluster with the same name.
    ///
    /// # Errors
    /// Fails if `kept` is not an active cluster.
    pub fn resolve(
        &mut self,
        kept: ClusterId,
        by: Author,
        now: Instant,
    ) -> Result<(), ResolveRefused> {
        let active = self.paxos.record().active_clusters();
        if !active.clusters.contains_key(&kept) {
            return Err(ResolveRefused::Unknown(kept));
        }

        // Proposed overrides are given up too, so that they cannot become rival clusters later.
        let mut given_up: BTreeSet<ClusterId> = active.clusters.keys().copied().collect();
        for proposal in self.offers() {
            given_up.insert(proposal.initial_config.id());
        }
        given_up.remove(&kept);

        self.issue_directive(DirectiveAction::Keep { kept, given_up }, by, now);
        Ok(())
    }

    /// Records an operator's command to abandon the cluster `id`, so that it no longer counts as active.
    ///
    /// # Errors
    /// Fails if `id` is neither an active cluster nor a proposed override.
    pub fn give_up(
        &mut self,
        id: ClusterId,
        by: Author,
        now: Instant,
    ) -> Result<(), ResolveRefused> {
        let proposals = self.offers();
        let is_proposed = proposals
            .iter()
            .any(|proposal| proposal.initial_config.id() == id);
        let active = self.paxos.record().active_clusters();
        if !is_proposed && !active.clusters.contains_key(&id) {
            return Err(ResolveRefused::Unknown(id));
        }

        self.issue_directive(DirectiveAction::Over(id), by, now);
        Ok(())
    }

    /// Records an operator's declaration that a node, or a seed address that never answered, is permanently gone.
    /// Unless it responds again, it is no longer counted as a possible participant in the bootstrap vote. This unblocks
    /// a bootstrap that is waiting because too many servers are known.
    ///
    /// # Errors
    /// Fails if the node is alive, or if the node or address is not counted as a possible participant.
    pub fn vouch(
        &mut self,
        gone: GoneTarget,
        by: Author,
        now: Instant,
    ) -> Result<(), VouchRefused> {
        let action = operator::departed_node_checks::build_gone_directive(gone, &self.inputs)?;
        self.issue_directive(action, by, now);
        Ok(())
    }

    /// Handles an operator's `forget` command for a node that has failed or left, so that the server status and voter
    /// list that it published are ignored. `last` identifies the last known run of its agent, if it is a gossip member.
    /// Returns true if the node is still counted as a participant in the bootstrap vote, because it may already have
    /// voted.
    ///
    /// # Errors
    /// Fails if the node is this one, is alive or is unknown.
    pub(crate) fn forget(
        &mut self,
        id: NodeId,
        last: Option<LastNodeGeneration>,
        by: Author,
        successors: Option<&Successors>,
        now: Instant,
    ) -> Result<bool, ForgetRefused> {
        let mut forgotten = operator::departed_node_checks::build_tombstone(
            id,
            last,
            self.paxos.record(),
            &self.inputs,
        )?;

        // The oldest commands expire first, so a new one must be the latest even if another host's clock is ahead.
        let latest = self.paxos.replicated_state().latest_forget_ms();
        let at_ms = by.at_ms.max(latest.map_or(0, |at| at.saturating_add(1)));
        let by = Author { at_ms, ..by };

        // A cluster without a server's list ends once all its founders count as gone. A tombstone
        // that matches no report only removes the member.
        let is_founder_with_successors = self.cluster().is_some_and(|cluster| {
            cluster.has_founder(id)
                && !cluster.established
                && Successors::of(successors, cluster.id).is_some()
        });
        if is_founder_with_successors {
            forgotten.report = u64::MAX;
        }
        self.issue_directive(DirectiveAction::Forgotten(forgotten), by, now);
        Ok(self.inputs.electorate().ids.contains_key(&id))
    }

    /// Returns the agents whose hosts must have stopped before the local data takes its voter's place, each with true if
    /// this host has that voter's endpoints.
    pub(crate) fn former_agents(&self) -> Vec<(NodeId, bool)> {
        let Some(cluster) = self.cluster() else {
            return Vec::new();
        };
        // The decision follows the saved record, so the agents are needed until the claim is on disk.
        MovedData::find(cluster, self.outbox.record(), &self.inputs)
            .map(|moved| moved.former_agents(&self.inputs))
            .unwrap_or_default()
    }

    /// Takes those of the [`Self::former_agents`] whose hosts have stopped. Returns true if they have changed.
    pub(crate) fn set_stopped_agents(&mut self, agents: BTreeSet<NodeId>, now: Instant) -> bool {
        let has_changed = self.inputs.set_stopped_agents(agents);
        if has_changed {
            self.advance(now);
        }
        has_changed
    }

    /// Claims the local data as if all its former hosts had stopped. Returns false if no data waits for that, or if it is
    /// outdated, or if an agent on such a host is alive.
    pub(crate) fn declare_data_moved(
        &mut self,
        successors: Option<&Successors>,
        now: Instant,
    ) -> bool {
        let agents = BTreeSet::from_iter(self.former_agents().into_iter().map(|(id, _)| id));
        if agents.is_empty() {
            return false;
        }

        self.set_stopped_agents(agents, now);
        self.finish_input(successors, now);
        let is_claimed = self.cluster().is_some_and(|cluster| {
            moved_data::is_claimed(cluster, self.paxos.record(), &self.inputs)
        });
        // A refused command must not take effect later.
        if !is_claimed {
            self.set_stopped_agents(BTreeSet::new(), now);
        }
        is_claimed
    }

    /// Builds fresh persistent state for `bootstrap reset`: a new node id, with no votes and no cluster. The caller
    /// must save it, then restart this state machine and gossip from it.
    ///
    /// # Errors
    /// Fails if the cluster has been reported as running and `loss` does not allow data loss.
    pub fn reset(
        &self,
        key: NodeKey,
        loss: DataLoss,
        by: Author,
    ) -> Result<BootstrapRecord, ResetRefused> {
        if let Some(cluster) = self.cluster()
            && cluster.established
            && loss == DataLoss::Refused
        {
            return Err(ResetRefused(cluster.id));
        }

        // The old id is not retired while another agent uses it.
        let has_duplicate = self.inputs.peer_view().duplicate.is_some();
        let retired_by = if has_duplicate { None } else { Some(by) };
        Ok(self.paxos.record().after_reset(key, retired_by))
    }

    /// Returns the nodes that operators have removed with `forget`, according to the saved state, each with the last
    /// known run of its agent. Nodes without a known run are omitted.
    pub fn forgotten(&self) -> BTreeMap<NodeId, LastNodeGeneration> {
        let tombstones = self.outbox.record().replicated_state.tombstones_by_node();
        tombstones
            .into_values()
            .filter_map(|tombstone| Some((tombstone.id, tombstone.last?)))
            .collect()
    }

    /// Records evidence that this node's persistent state was copied or rolled back. The node stops voting, unless it
    /// already knows a chosen initial configuration, which makes earlier votes irrelevant.
    pub fn doubt(&mut self, distrust: UntrustedRecord, now: Instant) {
        self.paxos.distrust_record(distrust);
        self.advance(now);
    }

    /// Returns this node's persistent state under a new identity, or `None` if giving up the current id would lose
    /// something, such as a vote or the link to the server's data.
    pub fn afresh(&self, new_key: NodeKey) -> Option<BootstrapRecord> {
        if self.inputs.server_holds_data() {
            return None;
        }
        self.paxos.record().afresh(new_key)
    }

    /// Returns the reason why the persistent state cannot be read, trusted or written, if there is one.
    pub fn fault(&self) -> Option<&Reason> {
        self.inputs.fault()
    }

    /// Returns true if the replicated state and the local server's start history have no unsaved changes.
    pub fn is_durable(&self) -> bool {
        let saved = self.outbox.record();
        let latest = self.paxos.record();
        saved.replicated_state == latest.replicated_state && saved.notes == latest.notes
    }

    /// Returns the persistent bootstrap state to write to disk, if it has changed. Returns `None` while there is a
    /// fault.
    pub fn poll_save(&mut self) -> Option<UnsavedRecord> {
        if self.inputs.fault().is_some() {
            None
        } else {
            self.outbox.poll_save(self.paxos.record())
        }
    }

    /// Returns the record that [`Self::poll_save`] last returned, or the initial record. For callers that must rewrite
    /// the file because other data in it has changed.
    pub fn repeat_save(&self) -> UnsavedRecord {
        self.outbox.repeat_save()
    }

    /// Confirms that the persistent state in `unsaved` is on disk and would survive a power failure. Messages and
    /// decisions that were withheld until this write are released, and any earlier write failure is cleared.
    pub fn saved(&mut self, unsaved: UnsavedRecord, now: Instant) {
        self.outbox.saved(unsaved);
        if self.inputs.clear_save_failed() {
            self.advance(now);
        }
    }

    /// Returns the next message to send. The protocol tolerates loss, duplication and reordering.
    pub fn poll_message(&mut self) -> Option<Outgoing> {
        let message = self.outbox.poll_message();
        if message.is_none() && self.inputs.is_in_memory() {
            return storage::write_failure::poll_message(&mut self.outbox, self.paxos.record());
        }
        message
    }

    /// Returns true if the server may act on `decision` even if the record cannot be saved.
    pub fn needs_no_write(&self, decision: &Decision) -> bool {
        storage::write_failure::allows(decision, self.outbox.record(), self.paxos.record())
    }

    /// Returns the time at which to call [`Self::handle_timeout`], unless another input arrives first.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.timers.next_deadline()
    }

    /// Returns the record that the agent acts on: the saved one, unless it carries on from memory because writes fail.
    pub(crate) fn record(&self) -> &BootstrapRecord {
        if self.inputs.is_in_memory() {
            self.paxos.record()
        } else {
            self.outbox.record()
        }
    }

    /// Returns the record with its unsaved changes.
    pub(crate) fn latest_record(&self) -> &BootstrapRecord {
        self.paxos.record()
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

    pub(crate) fn rollback_guard(&self) -> &RollbackGuard {
        &self.rollback_guard
    }

    pub(crate) fn absence_check(&self) -> &AbsenceCheck {
        &self.absence_check
    }

    /// Returns the known overrides (lists of initial cluster members that an operator set by hand), each with the
    /// initial members that have not accepted it.
    pub fn offers(&self) -> Vec<OverrideProposal> {
        override_proposal::list_proposals(self.paxos.replicated_state()).collect()
    }

    /// Returns the manual bootstrap commands that are in effect: those that choose which cluster to keep after a split
    /// brain, and those that declare a node or address permanently gone. A declaration is omitted if its node or
    /// address is responding again.
    pub fn directives(&self) -> Vec<DirectiveSummary> {
        let is_responding_again = |action: &DirectiveAction| {
            action
                .gone()
                .is_some_and(|gone| self.inputs.is_responding(gone))
        };
        operator::directive::summarize_directives(&self.paxos.replicated_state().directives)
            .filter(|directive| !is_responding_again(&directive.said))
            .collect()
    }

    /// Returns, for each server that holds data of this node's cluster, the id of its agent.
    pub fn holders(&self) -> &BTreeMap<ServerId, NodeId> {
        &self.selection.holders
    }

    /// Returns the cluster that this node belongs to, according to the state saved on disk. The agent gossips this
    /// cluster's id, the version of its voter list, and whether it is running.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.selection.cluster.as_ref()
    }

    /// Returns the ids of the present and former clusters in the replicated state.
    pub(crate) fn known_clusters(&self) -> impl Iterator<Item = ClusterId> {
        self.paxos
            .record()
            .replicated_state
            .initial_configs
            .keys()
            .copied()
    }

    /// Returns true if the server of a trusted node (an initial member, or a voter that one has listed) has listed the voters.
    pub(crate) fn has_server_list(&self) -> bool {
        let Some(cluster) = self.cluster() else {
            return false;
        };
        if cluster.config_index > 0 {
            return true;
        }

        // A server may also give its first list the version 0.
        let is_alive = |id| self.inputs.is_alive(id);
        let authority = self.paxos.record().authority();
        let selection =
            || authority.select_voter_list(cluster.id, cluster.initial_config.as_ref(), &is_alive);
        cluster.established && selection().list.is_some()
    }

    /// Returns `voter`, unless it is dead and a live agent reports the data of its server.
    pub(crate) fn current_agent_of(&self, voter: NodeId, cluster_id: ClusterId) -> NodeId {
        let authority = self.paxos.record().authority();
        authority.current_agent_of(voter, cluster_id, &|id| self.inputs.is_alive(id))
    }

    /// Returns the latest list from the servers of the nodes that the succession of voters has `chosen`.
    pub(crate) fn voters_listed_by(&self, chosen: &BTreeSet<NodeId>) -> Option<Successors> {
        let cluster_id = self.cluster()?.id;
        let list = self
            .paxos
            .record()
            .authority()
            .latest_list_by(cluster_id, chosen)?;

        Some(Successors {
            cluster_id,
            voters: list.voters.clone(),
            config_index: Some(list.index.value),
            has_creator: false,
            is_restarted: false,
        })
    }

    /// Returns the address of an agent that has answered, but whose release is too old or too new to be a member.
    pub(crate) fn incompatible_peer(&self) -> Option<SocketAddr> {
        self.inputs.protocols().incompatible.keys().next().copied()
    }

    /// Returns true if any server has reported that it has data of a cluster, or runs in one.
    pub(crate) fn has_had_server(&self) -> bool {
        self.paxos.replicated_state().has_data()
    }

    pub(crate) fn named_clusters(&self) -> BTreeSet<ClusterId> {
        self.paxos.replicated_state().named_clusters()
    }

    /// Returns true if anything but a vote ties this agent to its cluster: its server's data or start, an override that it
    /// has accepted, its settings, or a state that it cannot change.
    pub(crate) fn has_stake(&self) -> bool {
        let record = self.paxos.record();
        let own_report = record.replicated_state.reports.get(&record.node_id());
        let has_reported = own_report.is_some_and(|report| {
            report.claimed_clusters().next().is_some() || !report.consents.is_empty()
        });

        has_reported
            || record.notes.is_some()
            || self.inputs.server_holds_data()
            || self.inputs.pinned_cluster().is_some()
            || self.inputs.fault().is_some()
    }

    /// Returns true if this agent is an initial member of any cluster that it knows.
    pub(crate) fn is_founder(&self) -> bool {
        let mut configs = self.paxos.replicated_state().initial_configs.values();
        configs.any(|config| config.founder(self.paxos.me()).is_some())
    }

    /// Forgets every cluster. The caller checks that this agent has no vote, and no other [stake](Self::has_stake).
    pub(crate) fn forget_clusters(&mut self, now: Instant) {
        self.paxos.forget_clusters();
        self.advance(now);
    }

    /// Returns true if any server has reported that it has data of this cluster, or runs in it.
    pub(crate) fn has_report_about(&self, cluster_id: ClusterId) -> bool {
        self.paxos.replicated_state().has_report_about(cluster_id)
    }

    /// Returns true if the last report of the node `id` says that its server has data of this cluster.
    pub(crate) fn claims_data(&self, id: NodeId, cluster_id: ClusterId) -> bool {
        let claim = self.paxos.replicated_state().data_claim_of(id);
        claim.is_some_and(|claim| claim.cluster_id == cluster_id)
    }

    /// Returns true if the last reports of both nodes are about the data of one server.
    pub(crate) fn report_same_server(&self, one: NodeId, other: NodeId) -> bool {
        let state = self.paxos.replicated_state();
        let claims = state.data_claim_of(one).zip(state.data_claim_of(other));
        claims.is_some_and(|(one, other)| one.is_same_server(other))
    }

    /// Returns what this agent remembers about starting its server in this cluster.
    pub(crate) fn start_history(&self, cluster_id: ClusterId) -> Option<&StartHistory> {
        self.paxos.record().start_history(cluster_id)
    }

    /// Returns the local server's last report.
    pub(crate) fn server_report(&self) -> Option<&ServerReport> {
        self.inputs.server()
    }

    /// Records that the local server has been given its peers, and may start with them at any time.
    pub(crate) fn record_peers_given(&mut self, cluster_id: ClusterId, create: bool, now: Instant) {
        let has_data = self.claims_data(self.paxos.me(), cluster_id);
        // The record would make data that nothing identifies count as this cluster's.
        if self.inputs.server_holds_data() && !has_data {
            return;
        }

        let before = self.start_history(cluster_id).cloned();
        self.paxos.update_start_history(cluster_id, |history| {
            history.record_peers_given(create, has_data)
        });

        if self.start_history(cluster_id) != before.as_ref() {
            self.advance(now);
        }
    }

    /// Returns what this agent has last published about its server's data.
    pub(crate) fn own_data_claim(&self) -> Option<&ServerDataClaim> {
        self.paxos.record().own_data_claim()
    }

    /// Returns the stored report of a server that starts from its peers. Such a server reports only when it starts.
    pub(crate) fn stored_report(&self) -> Option<ServerReport> {
        let record = self.paxos.record();
        let claim = record.own_data_claim()?;
        let history = record.start_history(claim.cluster_id)?;

        history.has_run_from_peers().then(|| ServerReport {
            has_state: true,
            cluster_id: Some(claim.cluster_id),
            once: true,
            ..ServerReport::blank(claim.server_id.clone())
        })
    }

    /// Returns true if the local server was last told to create its cluster, and has not reported data since.
    pub(crate) fn is_about_to_create(&self) -> bool {
        let record = self.paxos.record();
        let history = record.notes.as_ref();
        history.is_some_and(StartHistory::was_told_to_create) && record.own_data_claim().is_none()
    }

    /// Forgets that the local server has run, on an operator's word that it has no data.
    pub(crate) fn forget_server_starts(&mut self, cluster_id: ClusterId, now: Instant) {
        self.paxos.update_start_history(cluster_id, |history| {
            *history = StartHistory::new(cluster_id);
        });

        let claim = self.paxos.record().own_data_claim();
        let last_id = self.inputs.server().map(|server| &server.server_id);
        if let Some(id) = last_id.or(claim.map(|claim| &claim.server_id)) {
            let report = ServerReport {
                once: true,
                ..ServerReport::blank(id.clone())
            };
            self.inputs.record_waiting(now);
            self.inputs.set_server(report);
        }
        self.advance(now);
    }

    /// Returns the initial configurations of the active clusters, if there may be several and none has had a server.
    pub(crate) fn serverless_rivals(&self) -> Vec<InitialConfig> {
        let certificates = &self.paxos.replicated_state().initial_configs;
        let is_committed = self.inputs.server().is_some() || self.inputs.pinned_cluster().is_some();
        if certificates.len() < 2 || is_committed || self.has_had_server() {
            return Vec::new();
        }

        let active = self.paxos.record().active_clusters();
        certificates
            .keys()
            .filter_map(|id| active.initial_config(*id))
            .cloned()
            .collect()
    }

    /// Deletes the initial configuration of one of the [`Self::serverless_rivals`]. A peer that keeps it can send it again.
    pub(crate) fn discard_cluster(&mut self, id: ClusterId, now: Instant) {
        self.paxos.remove_certificate(id);
        self.advance(now);
    }

    /// Returns the signed votes that prove how this node's cluster was bootstrapped. Returns `None` if there are none,
    /// for example because the cluster existed before its agents.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.paxos
            .replicated_state()
            .initial_configs
            .get(&self.selection.cluster.as_ref()?.id)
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

    /// Returns the id of the agent that runs beside the cluster's leader, if it has recently told this agent whether
    /// the local server has been added to the cluster.
    pub fn admits(&self) -> Option<NodeId> {
        self.inputs.admission_sender()
    }

    /// Returns true if the local server is joining: it has no data and is waiting to be started, or it has been started
    /// and is not in a voter list yet.
    pub fn server_comes(&self, now: Instant) -> bool {
        let history = self.paxos.record().notes.as_ref();
        let is_newcomer = history.is_some_and(|history| history.newcomer);
        let has_begun_joining = is_newcomer && self.inputs.server_holds_data();
        self.inputs.is_empty_and_waiting(now) || has_begun_joining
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

    /// Returns the highest ordinal (integer member id) ever assigned according to the saved state, or `None` if no
    /// cluster is known.
    pub fn number_on_disk(&self) -> Option<u16> {
        let cluster = self.cluster()?;
        let saved = self.outbox.record();
        Some(saved.authority().highest_ordinal(cluster.id))
    }

    /// Returns whether the local server has data, has none, or has not said yet, for publication in gossip.
    pub fn attestation(&self) -> Attestation {
        self.inputs.attestation()
    }
}
