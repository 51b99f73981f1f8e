//! Holds the in-memory inputs of the bootstrap protocol: configuration, the gossip view, the local server's state and
//! disk faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Instant,
};

use super::{
    local_server::{
        admission_status::{AdmissionStatus, AdmissionStatusCache},
        all_founders_empty_check::SERVER_WAITING_TTL,
        recovery::PendingRecovery,
    },
    reason::Reason,
};
use crate::{
    bootstrap::{
        cluster::{founder_expectation::FounderExpectation, initial_config::Founder},
        config::{BootstrapPolicy, Config, ServerJoinMethod},
        message::Refusal,
        operator::{
            LocalServerDataState,
            directive::{DirectiveEffects, GoneTarget},
            forget_directive::NodeTombstone,
        },
        paxos::{acceptor::Participation, electorate::Electorate},
        peer_view::{Contact, PeerTable, PeerView, PeerViewEntry, SeedCoverage, SeedView},
        server_report::{EstablishedReport, ServerReport},
        storage::start_history::StartHistory,
    },
    cluster_id::ClusterId,
    membership::Attestation,
    node::{Endpoints, NodeId, Role},
    protocol_checks::ProtocolCheckResults,
};

/// Everything apart from the persistent state that this node's votes and decision depend on.
#[derive(Debug, Clone)]
pub(crate) struct DecisionInputs {
    config: Config,
    own_entry: Founder,
    peers: PeerTable,
    seed_coverage: SeedCoverage,
    protocols: ProtocolCheckResults,
    /// The servers that may cast a Paxos vote, including this one.
    electorate: Electorate,
    server: Option<ServerReport>,
    /// True while handling the request which announces that the local server is about to be started.
    is_starting: bool,
    /// Time at which the local server last showed that it is waiting to start; `None` once it has been told to start.
    last_waiting_at: Option<Instant>,
    /// Progress of the check that no initial cluster member's server has data.
    empty_data_check: EmptyDataCheckStatus,
    dissent: ServerDissent,
    /// The latest admission status for the local server, from the leader's agent.
    admission_status: AdmissionStatusCache,
    /// True if the local server has had no data since the voter list last lacked it.
    is_empty_since_removal: bool,
    /// The request that the local server recover the cluster as its only voter.
    recovery: Option<PendingRecovery>,
    /// The earlier agents of the local data whose hosts no longer run it.
    stopped_agents: BTreeSet<NodeId>,
    storage: StorageHealth,
}

/// What the local server says that may differ from what the agents know.
#[derive(Debug, Clone, Default)]
struct ServerDissent {
    /// The cluster that the local server last claimed to belong to, if it differs from this agent's cluster.
    misreported: Option<ClusterId>,
    /// The local server's own voter list, kept for comparison with the list that the agents use.
    server_list: Option<EstablishedReport>,
}

/// The condition of the persistent state.
#[derive(Debug, Clone, Default)]
struct StorageHealth {
    /// The reason why the state cannot be read, trusted or written.
    fault: Option<Reason>,
    /// True while the agent acts on its unsaved record because a write has failed. It stays true after the fault is
    /// cleared, until every change has been written.
    is_in_memory: bool,
}

/// Progress of the check that no initial cluster member's server has data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EmptyDataCheckStatus {
    /// True if all initial cluster members' servers were confirmed to have no data at the same moment, since the local
    /// server began waiting to start.
    pub(crate) has_passed: bool,
    /// True while another initial cluster member is running the check. The local server is not started meanwhile.
    pub(crate) is_start_held: bool,
    /// Initial cluster members whose servers are not yet confirmed to have no data.
    pub(crate) unconfirmed: Vec<NodeId>,
}

impl DecisionInputs {
    /// Creates the inputs of the node `id` at startup: no peers or seeds, no report from its server, and no fault.
    pub(crate) fn new(config: Config, id: NodeId) -> Self {
        let founder = Founder {
            id,
            name: config.name.clone(),
            addr: config.addr,
            endpoints: config.endpoints.clone(),
        };
        let mut inputs = Self {
            config,
            own_entry: founder,
            peers: PeerTable::default(),
            seed_coverage: SeedCoverage::default(),
            protocols: ProtocolCheckResults::default(),
            electorate: Electorate::default(),
            server: None,
            is_starting: false,
            last_waiting_at: None,
            empty_data_check: EmptyDataCheckStatus::default(),
            dissent: ServerDissent::default(),
            admission_status: AdmissionStatusCache::default(),
            is_empty_since_removal: false,
            recovery: None,
            stopped_agents: BTreeSet::new(),
            storage: StorageHealth::default(),
        };
        // This adds the node itself to the electorate.
        inputs.set_peer_view(PeerView::default());
        inputs
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Returns true if `id` is an earlier agent of the local data, and its host no longer runs that data.
    pub(crate) fn has_stopped(&self, id: NodeId) -> bool {
        self.stopped_agents.contains(&id) && !self.is_alive(id)
    }

    /// Returns true if they have changed.
    pub(crate) fn set_stopped_agents(&mut self, agents: BTreeSet<NodeId>) -> bool {
        let has_changed = self.stopped_agents != agents;
        self.stopped_agents = agents;
        has_changed
    }

    pub(crate) fn set_terms(&mut self, expectation: Option<FounderExpectation>) {
        self.config.terms = expectation;
    }

    pub(crate) fn announce(&mut self, endpoints: Endpoints, zone: Option<String>) {
        self.own_entry.endpoints = endpoints;
        self.config.zone = zone;
    }

    /// Returns this node's id, name and addresses, as they would be listed if it became an initial member of a new
    /// cluster.
    pub(crate) fn own_entry(&self) -> &Founder {
        &self.own_entry
    }

    pub(crate) fn peer_view(&self) -> &PeerView {
        self.peers.view()
    }

    pub(crate) fn peers(&self) -> &PeerTable {
        &self.peers
    }

    pub(crate) fn seed_coverage(&self) -> SeedCoverage {
        self.seed_coverage
    }

    pub(crate) fn set_seed_coverage(&mut self, coverage: SeedCoverage) {
        self.seed_coverage = coverage;
    }

    pub(crate) fn protocols(&self) -> &ProtocolCheckResults {
        &self.protocols
    }

    pub(crate) fn set_protocols(&mut self, protocols: ProtocolCheckResults) {
        self.protocols = protocols;
    }

    /// Replaces the view of peers and seed addresses, and resets the set of possible Paxos participants from it. This
    /// node always counts as a participant, and never as a peer.
    pub(crate) fn set_peer_view(&mut self, mut peer_view: PeerView) {
        peer_view.nodes.remove(&self.own_entry.id);
        self.peers = PeerTable::new(peer_view);
        self.reset_electorate();
    }

    /// Like [`Self::set_peer_view`], but keeps the peers.
    pub(crate) fn set_seed_view(&mut self, seeds: SeedView) {
        self.peers.set_seeds(seeds);
        self.reset_electorate();
    }

    pub(crate) fn set_peer(&mut self, id: NodeId, entry: Option<PeerViewEntry>) {
        self.peers.set(id, entry);
    }

    pub(crate) fn set_counted(&mut self, id: NodeId, addr: Option<SocketAddr>) {
        self.peers.set_counted(id, addr);
        self.electorate.set(id, addr);
    }

    pub(crate) fn update_contacts(&mut self, contact_of: impl Fn(NodeId) -> Contact) {
        self.peers.update_contacts(contact_of);
    }

    fn reset_electorate(&mut self) {
        self.electorate.clone_from(&self.peers.view().counted);
        self.electorate
            .ids
            .insert(self.own_entry.id, self.own_entry.addr);
    }

    /// Applies operator commands to the set of servers that may vote in a bootstrap. Nodes removed with `forget` stay
    /// in the set if they may have voted. Nodes declared permanently gone are dropped, and so are those in `settled`,
    /// which are departed initial cluster members of clusters that no longer exist.
    pub(crate) fn adjust_electorate(
        &mut self,
        effects: &DirectiveEffects,
        settled: &BTreeSet<NodeId>,
        forgotten: &BTreeMap<NodeId, NodeTombstone>,
    ) {
        self.peers.view().adjust_electorate(
            &mut self.electorate,
            self.own_entry.id,
            effects,
            settled,
            forgotten,
        );
    }

    /// Returns true if the node `id` is alive according to gossip. Only one node at an address counts as alive,
    /// even before the failure detector notices that the other has gone.
    pub(crate) fn is_alive(&self, id: NodeId) -> bool {
        if id == self.own_entry.id {
            return true;
        }
        let Some(node) = self
            .peers
            .view()
            .nodes
            .get(&id)
            .filter(|node| node.is_alive())
        else {
            return false;
        };

        // A peer at this node's own address is never alive. Of two live peers at one address, only the one with the
        // higher id counts. Ids say nothing about age, so that may be the departed one until gossip declares it failed.
        let addr = node.founder.addr;
        let is_successor = |other: &NodeId| *other > id && self.is_in_view(*other);
        addr != self.own_entry.addr && !self.peers.at(addr).iter().any(is_successor)
    }

    /// Returns true if a node or address that an operator declared permanently gone is in fact alive according to
    /// gossip.
    pub(crate) fn is_responding(&self, gone: GoneTarget) -> bool {
        match gone {
            GoneTarget::Id(id) => self.is_in_view(id),
            GoneTarget::Addr(addr) => self.peers.at(addr).iter().any(|id| self.is_in_view(*id)),
        }
    }

    /// Returns true if gossip shows the peer `id` as alive.
    pub(crate) fn is_in_view(&self, id: NodeId) -> bool {
        self.peers
            .view()
            .nodes
            .get(&id)
            .is_some_and(PeerViewEntry::is_alive)
    }

    /// Returns a node's currently advertised name and addresses, or `None` for a peer that has advertised no endpoints.
    pub(crate) fn announced(&self, id: NodeId) -> Option<&Founder> {
        if id == self.own_entry.id {
            return Some(&self.own_entry);
        }
        let founder = self.peers.view().nodes.get(&id).map(|node| &node.founder);
        founder.filter(|founder| !founder.endpoints.is_empty())
    }

    /// Returns a node's display name from gossip, or its id if the node is unknown.
    pub(crate) fn name_of(&self, id: NodeId) -> String {
        if id == self.own_entry.id {
            return self.own_entry.name.to_string();
        }
        self.peers
            .view()
            .nodes
            .get(&id)
            .map_or_else(|| id.to_string(), |node| node.founder.name.to_string())
    }

    /// Returns the cluster that the local server last claimed to belong to, if it differs from this agent's cluster.
    pub(crate) fn misreported(&self) -> Option<ClusterId> {
        self.dissent.misreported
    }

    /// Records the cluster that the local server wrongly claimed to belong to, or clears it with `None`.
    pub(crate) fn set_misreported(&mut self, cluster_id: Option<ClusterId>) {
        self.dissent.misreported = cluster_id;
    }

    /// Returns the local server's own voter list, if one was supplied for comparison with the agents' list.
    pub(crate) fn server_list(&self) -> Option<&EstablishedReport> {
        self.dissent.server_list.as_ref()
    }

    /// Stores the local server's own voter list.
    pub(crate) fn set_server_list(&mut self, list: Option<EstablishedReport>) {
        self.dissent.server_list = list;
    }

    /// Returns the latest message from the leader's agent on whether the local server has been added to the cluster
    /// `id`, unless it has expired.
    pub(crate) fn admission_status(&self, id: ClusterId) -> Option<&AdmissionStatus> {
        self.admission_status.for_cluster(id)
    }

    /// Stores an admission status received from the leader's agent.
    pub(crate) fn set_admission_status(
        &mut self,
        from: NodeId,
        status: AdmissionStatus,
        now: Instant,
    ) {
        self.admission_status.store(from, status, now);
    }

    /// Notes that the voter list lacks the local server.
    pub(crate) fn record_unlisted(&mut self) {
        self.is_empty_since_removal = self.server_is_empty();
    }

    /// Returns true if the local server was removed and added again, although neither its id nor a member number shows
    /// that. This applies only to servers that the leader's agent adds.
    ///
    /// Either that agent has sent an explicit readmission, or it lists a server that has been empty since the voter
    /// list lacked it. The second case needs both facts: the voter list alone may be wrong, and the leader alone may
    /// have missed a start.
    pub(crate) fn is_added_again(&self, id: ClusterId) -> bool {
        if self.config.entry != ServerJoinMethod::Admitted {
            return false;
        }
        let Some(status) = self.admission_status(id) else {
            return false;
        };

        let is_listed_after_removal = status.is_listed && self.is_empty_since_removal;
        status.is_readmission() || is_listed_after_removal
    }

    /// Discards the stored admission status.
    pub(crate) fn clear_admission_status(&mut self) {
        self.admission_status = AdmissionStatusCache::default();
    }

    /// Returns the cluster that the local server must recover as its only voter, if any.
    pub(crate) fn recovering_cluster(&self) -> Option<ClusterId> {
        self.recovery.map(|pending| pending.request.cluster_id)
    }

    pub(crate) fn recovery(&self) -> Option<PendingRecovery> {
        self.recovery
    }

    /// Sets the recovery in progress. `None` ends it.
    pub(crate) fn set_recovery(&mut self, recovery: Option<PendingRecovery>) {
        self.recovery = recovery;
    }

    /// Returns the agent that last told this one whether the local server has been added to the cluster, unless that
    /// message has expired.
    pub(crate) fn admission_sender(&self) -> Option<NodeId> {
        self.admission_status.sender()
    }

    /// Discards the admission status if it has expired. Otherwise returns its expiry time.
    pub(crate) fn expire_admission_status(&mut self, now: Instant) -> Option<Instant> {
        self.admission_status.expire(now)
    }

    pub(crate) fn server(&self) -> Option<&ServerReport> {
        self.server.as_ref()
    }

    /// Stores the local server's latest report, and discards what is known only about its previous data or identity.
    pub(crate) fn set_server(&mut self, report: ServerReport) {
        // An admission status applies to the member whose data the server had. If that data is gone, the leader's agent
        // must confirm again that the member has never run.
        if self.server_holds_data() && !report.has_state && !self.is_starting {
            self.clear_admission_status();
        }

        let is_same_server = self
            .server()
            .is_some_and(|last| last.server_id == report.server_id);
        if report.has_state || !is_same_server {
            self.is_empty_since_removal = false;
        }

        self.server = Some(report);
    }

    pub(crate) fn is_starting(&self) -> bool {
        self.is_starting
    }

    pub(crate) fn set_starting(&mut self, is_starting: bool) {
        self.is_starting = is_starting;
    }

    /// Returns true if the local server's request to start is a retry of one that was already granted: it has the same
    /// server id and start counter as in `history`. This means that the first response was lost and the server never
    /// started.
    pub(crate) fn is_repeated_start_request(&self, history: &StartHistory) -> bool {
        let Some(server) = &self.server else {
            return false;
        };
        let is_same_start =
            server.starts.is_some() && history.progress_of(&server.server_id) == server.starts;
        self.is_starting && is_same_start
    }

    /// Records that the local server has just shown that it is waiting to start.
    pub(crate) fn record_waiting(&mut self, now: Instant) {
        self.last_waiting_at = Some(now);
    }

    /// Records that the local server is no longer waiting: it was told to start, or has started.
    pub(crate) fn end_wait(&mut self) {
        self.last_waiting_at = None;
    }

    /// Returns true if the local server has no data and has recently shown that it is waiting to start.
    pub(crate) fn is_empty_and_waiting(&self, now: Instant) -> bool {
        let waits = self
            .last_waiting_at
            .is_some_and(|since| now < since + SERVER_WAITING_TTL);
        waits && self.server_is_empty()
    }

    /// Returns whether the local server has data and whether it is waiting to start. These facts decide whether this
    /// node may accept a list of initial cluster members that an operator set by hand.
    pub(crate) fn server_data_state(&self, now: Instant) -> LocalServerDataState {
        LocalServerDataState {
            holds_data: self.server_holds_data(),
            is_empty_and_waiting: self.is_empty_and_waiting(now),
        }
    }

    /// Returns the progress of the check that no initial cluster member's server has data.
    pub(crate) fn empty_data_check(&self) -> &EmptyDataCheckStatus {
        &self.empty_data_check
    }

    /// Stores the progress of the check that no initial cluster member's server has data.
    pub(crate) fn set_empty_data_check(&mut self, status: EmptyDataCheckStatus) {
        self.empty_data_check = status;
    }

    pub(crate) fn fault(&self) -> Option<&Reason> {
        self.storage.fault.as_ref()
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.storage.is_in_memory
    }

    /// Records that the disk has every change.
    pub(crate) fn mark_durable(&mut self) {
        if self.storage.fault.is_none() {
            self.storage.is_in_memory = false;
        }
    }

    /// Returns the fault, unless the agent carries on from memory.
    pub(crate) fn blocking_fault(&self) -> Option<&Reason> {
        if self.storage.is_in_memory {
            None
        } else {
            self.fault()
        }
    }

    /// Records that the persistent state is unreadable. A later successful write does not clear this fault.
    pub(crate) fn set_fault(&mut self, fault: Reason) {
        self.storage = StorageHealth {
            fault: Some(fault),
            is_in_memory: false,
        };
    }

    /// Records a write failure, unless the more serious fault of an unreadable record is already set. `is_in_memory` is
    /// true if the agent is to carry on from its unsaved record.
    pub(crate) fn set_save_failed(&mut self, why: String, is_in_memory: bool) {
        let is_unreadable = matches!(
            self.storage.fault,
            Some(Reason::Fault { .. } | Reason::OldRecord)
        );
        if !is_unreadable {
            self.storage = StorageHealth {
                fault: Some(Reason::SaveFailed { why }),
                is_in_memory,
            };
        }
    }

    /// Clears a write failure. Returns true if there was one.
    pub(crate) fn clear_save_failed(&mut self) -> bool {
        let had_failed = matches!(self.storage.fault, Some(Reason::SaveFailed { .. }));
        if had_failed {
            self.storage.fault = None;
        }
        had_failed
    }

    /// Returns the settings and state with which this node currently takes part in ballots.
    pub(crate) fn participation(&self) -> Participation<'_> {
        let expectation = match (&self.config.terms, self.refusal()) {
            (_, Some(refusal)) => Err(refusal),
            (Some(expectation), None) => Ok(expectation),
            (None, None) => Err(Refusal::NotTakingPart),
        };
        Participation {
            cluster_name: &self.config.cluster_name,
            terms: expectation,
            founder: &self.own_entry,
            zone: self.config.zone.as_deref(),
            electorate: &self.electorate,
            server_limit: self.server_limit(),
        }
    }

    /// Returns the reason why this node refuses every ballot at the moment, if it does.
    fn refusal(&self) -> Option<Refusal> {
        // A vote is unsafe if it cannot be saved, or if another agent could vote under the same id (`duplicate`).
        if self.storage.fault.is_some() || self.peers.view().duplicate.is_some() {
            Some(Refusal::Fault)
        } else if self.config.role == Role::Observer
            || self.config.admission != BootstrapPolicy::Found
        {
            // Observers, and agents with `--join-only` or `--cluster-id`, never bootstrap.
            Some(Refusal::NotTakingPart)
        } else if self.server_holds_data() {
            Some(Refusal::ServerHoldsData)
        } else if self.exceeded_server_limit().is_some() {
            Some(Refusal::TooManyServers)
        } else if self.protocols.forbid_voting(&self.electorate) {
            // A seed with an incompatible or unchecked protocol may belong to a running cluster.
            Some(Refusal::NotTakingPart)
        } else {
            None
        }
    }

    /// Returns the cluster id set with `--cluster-id`, the only cluster that this agent may join.
    pub(crate) fn pinned_cluster(&self) -> Option<ClusterId> {
        match self.config.admission {
            BootstrapPolicy::Only(id) => Some(id),
            BootstrapPolicy::Found | BootstrapPolicy::JoinOnly => None,
        }
    }

    pub(crate) fn server_holds_data(&self) -> bool {
        self.server.as_ref().is_some_and(|server| server.has_state)
    }

    /// Returns the local server's report, if it says that the server has data.
    pub(crate) fn server_with_data(&self) -> Option<&ServerReport> {
        self.server().filter(|server| server.has_state)
    }

    /// Returns true if the local server has reported that it has no data.
    pub(crate) fn server_is_empty(&self) -> bool {
        self.server().is_some_and(|server| !server.has_state)
    }

    /// Returns true if the local server has no data and is of a kind that adds itself to the cluster when it starts.
    pub(crate) fn is_newcomer(&self) -> bool {
        self.config.entry == ServerJoinMethod::ByItself && self.server_is_empty()
    }

    /// Returns whether the local server has data, has none, or has not said yet.
    pub(crate) fn attestation(&self) -> Attestation {
        match &self.server {
            None => Attestation::Silent,
            Some(server) if server.has_state => Attestation::HoldsData,
            Some(_) => Attestation::Empty,
        }
    }

    /// Returns the maximum number of servers in a ballot, or `None` if there is no limit.
    fn server_limit(&self) -> Option<usize> {
        self.config.terms.as_ref()?.server_limit()
    }

    /// Returns the limit on servers in the bootstrap vote if it is exceeded, and `None` otherwise. The limit is 128, or
    /// 2N - 1 if that is more, and bounds the traffic of a ballot.
    pub(crate) fn exceeded_server_limit(&self) -> Option<usize> {
        self.server_limit()
            .filter(|max| self.electorate.len() > *max)
    }

    /// Returns the servers that may cast a Paxos vote, including this one.
    pub(crate) fn electorate(&self) -> &Electorate {
        &self.electorate
    }

    /// Returns the live peers that have the server role.
    pub(crate) fn alive_servers(&self) -> impl Iterator<Item = &PeerViewEntry> {
        self.peers
            .view()
            .nodes
            .values()
            .filter(|node| node.role == Role::Server && node.is_alive())
    }

    /// Returns the id, name and addresses of every node known to gossip, including this one.
    pub(crate) fn known_nodes(&self) -> Vec<&Founder> {
        let others = self.peers.view().nodes.values().map(|node| &node.founder);
        others.chain([&self.own_entry]).collect()
    }

    /// Returns the ids of all known peers, alive or not.
    pub(crate) fn peer_ids(&self) -> Vec<NodeId> {
        self.peers.view().nodes.keys().copied().collect()
    }
}
