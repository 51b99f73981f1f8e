//! Holds the in-memory inputs of the bootstrap protocol: configuration, the gossip view, the local server's state and
//! disk faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use super::{
    acceptor::Participation,
    admittance::{Admittance, Heard},
    config::{Admission, Config, Entry},
    counted::Counted,
    forgetting::Forgotten,
    founding::{ClusterId, Founder},
    look::SEEN_FOR,
    message::Refusal,
    notes::Notes,
    operator::ServerSeen,
    protocols::Protocols,
    reason::Reason,
    server::{EstablishedReport, ServerReport},
    sightings::{Attestation, Sighting, Sightings},
    terms::Terms,
    word::{Gone, Spoken},
};
use crate::node::{Endpoints, NodeId, Role};

/// Everything apart from the persistent record that this node's votes and decision depend on.
#[derive(Debug, Clone)]
pub(super) struct Situation {
    config: Config,
    founder: Founder,
    sightings: Sightings,
    protocols: Protocols,
    /// The servers that may cast a Paxos vote, including this one.
    counted: Counted,
    server: Option<ServerReport>,
    /// True while handling a report that the local server is about to be started.
    begins: bool,
    /// Time at which the local server last showed that it is waiting to start; `None` once it has been told to start.
    waits_since: Option<Instant>,
    /// Progress of the check that no founder's server has data.
    looking: Looking,
    /// The cluster that the local server last reported, if it differs from this agent's cluster.
    misreported: Option<ClusterId>,
    /// The local server's own voter list, kept for comparison with the list that the agents use.
    server_list: Option<EstablishedReport>,
    /// The latest admission status for the local server, from the leader's agent.
    admittance: Heard,
    /// The cluster that the local server must recover as its only voter. Cleared when the server next reports the
    /// cluster.
    recovers: Option<ClusterId>,
    /// The reason why the persistent state cannot be read, trusted or written.
    fault: Option<Reason>,
}

/// Progress of the check that no founder's server has data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Looking {
    /// True if all founders had no data at the same moment during the local server's current wait.
    pub(super) has_passed: bool,
    /// True while another founder is running the check. The local server is not started meanwhile.
    pub(super) is_held: bool,
    /// Founders whose servers are not yet confirmed to have no data.
    pub(super) unseen: Vec<NodeId>,
}

impl Situation {
    pub(super) fn new(config: Config, id: NodeId) -> Self {
        let founder =
            Founder { id, name: config.name.clone(), addr: config.addr, endpoints: config.endpoints.clone() };
        let mut situation = Self {
            config,
            founder,
            sightings: Sightings::default(),
            protocols: Protocols::default(),
            counted: Counted::default(),
            server: None,
            begins: false,
            waits_since: None,
            looking: Looking::default(),
            misreported: None,
            server_list: None,
            admittance: Heard::default(),
            recovers: None,
            fault: None,
        };
        situation.set_sightings(Sightings::default());
        situation
    }

    pub(super) fn config(&self) -> &Config {
        &self.config
    }

    pub(super) fn set_terms(&mut self, terms: Option<Terms>) {
        self.config.terms = terms;
    }

    pub(super) fn announce(&mut self, endpoints: Endpoints, zone: Option<String>) {
        self.founder.endpoints = endpoints;
        self.config.zone = zone;
    }

    /// Returns this node's entry for an initial configuration.
    pub(super) fn founder(&self) -> &Founder {
        &self.founder
    }

    pub(super) fn sightings(&self) -> &Sightings {
        &self.sightings
    }

    pub(super) fn protocols(&self) -> &Protocols {
        &self.protocols
    }

    pub(super) fn set_protocols(&mut self, protocols: Protocols) {
        self.protocols = protocols;
    }

    /// Replaces the view of peers and seeds. This node is removed from the peers and added to the counted servers.
    pub(super) fn set_sightings(&mut self, sightings: Sightings) {
        self.sightings = sightings;
        self.sightings.nodes.remove(&self.founder.id);
        self.counted.clone_from(&self.sightings.counted);
        self.counted.ids.insert(self.founder.id, self.founder.addr);
    }

    /// Adjusts the set of possible Paxos participants: forgotten nodes still count, while nodes declared gone and those
    /// in `settled` do not.
    pub(super) fn discount(
        &mut self,
        spoken: &Spoken,
        settled: &BTreeSet<NodeId>,
        forgotten: &BTreeMap<NodeId, Forgotten>,
    ) {
        self.sightings.discount(&mut self.counted, self.founder.id, spoken, settled, forgotten);
    }

    /// Returns true if the node `id` is alive according to gossip. A node whose address is now used by a newer node
    /// counts as dead, even before the failure detector notices.
    pub(super) fn is_alive(&self, id: NodeId) -> bool {
        if id == self.founder.id {
            return true;
        }
        let Some(node) = self.sightings.nodes.get(&id).filter(|node| node.is_alive()) else { return false };
        let addr = node.founder.addr;
        let is_heir =
            |(other, heir): (&NodeId, &Sighting)| *other > id && heir.is_alive() && heir.founder.addr == addr;
        addr != self.founder.addr && !self.sightings.nodes.iter().any(is_heir)
    }

    /// Returns true if a node declared gone is alive, or if a live node uses an address declared gone.
    pub(super) fn answers(&self, gone: Gone) -> bool {
        match gone {
            Gone::Id(id) => self.is_in_view(id),
            Gone::Addr(addr) => {
                self.sightings.nodes.values().any(|node| node.is_alive() && node.founder.addr == addr)
            }
        }
    }

    /// Returns true if gossip shows the peer `id` as alive.
    pub(super) fn is_in_view(&self, id: NodeId) -> bool {
        self.sightings.nodes.get(&id).is_some_and(Sighting::is_alive)
    }

    /// Returns a node's currently advertised name and addresses, or `None` for a peer that has advertised no endpoints.
    pub(super) fn announced(&self, id: NodeId) -> Option<&Founder> {
        if id == self.founder.id {
            return Some(&self.founder);
        }
        let founder = self.sightings.nodes.get(&id).map(|node| &node.founder);
        founder.filter(|founder| !founder.endpoints.is_empty())
    }

    /// Returns a node's display name from gossip, or its id if the node is unknown.
    pub(super) fn name_of(&self, id: NodeId) -> String {
        if id == self.founder.id {
            return self.founder.name.to_string();
        }
        self.sightings.nodes.get(&id).map_or_else(|| id.to_string(), |node| node.founder.name.to_string())
    }

    /// Returns the cluster that the local server last reported, if it differs from this agent's cluster.
    pub(super) fn misreported(&self) -> Option<ClusterId> {
        self.misreported
    }

    /// Records the cluster that the local server wrongly reported, or clears it with `None`.
    pub(super) fn set_misreported(&mut self, cluster_id: Option<ClusterId>) {
        self.misreported = cluster_id;
    }

    /// Returns the local server's own voter list, if one was supplied for comparison with the agents' list.
    pub(super) fn server_list(&self) -> Option<&EstablishedReport> {
        self.server_list.as_ref()
    }

    /// Stores the local server's own voter list.
    pub(super) fn set_server_list(&mut self, list: Option<EstablishedReport>) {
        self.server_list = list;
    }

    /// Returns the local server's admission status in this cluster, if one was received recently.
    pub(super) fn admittance(&self, id: ClusterId) -> Option<&Admittance> {
        self.admittance.about(id)
    }

    /// Stores an admission status received from the leader's agent.
    pub(super) fn hear_admittance(&mut self, from: NodeId, word: Admittance, now: Instant) {
        self.admittance.hear(from, word, now);
    }

    /// Discards the stored admission status.
    pub(super) fn spend_admittance(&mut self) {
        self.admittance = Heard::default();
    }

    /// Returns the cluster that the local server must recover as its only voter, if any.
    pub(super) fn recovers(&self) -> Option<ClusterId> {
        self.recovers
    }

    /// Sets the cluster that the local server must recover as its only voter. `None` ends the recovery.
    pub(super) fn set_recovers(&mut self, cluster_id: Option<ClusterId>) {
        self.recovers = cluster_id;
    }

    /// Returns the agent that sent the current admission status.
    pub(super) fn admits(&self) -> Option<NodeId> {
        self.admittance.from()
    }

    /// Discards the admission status if it has expired. Otherwise returns its expiry time.
    pub(super) fn end_admittance(&mut self, now: Instant) -> Option<Instant> {
        self.admittance.end(now)
    }

    pub(super) fn server(&self) -> Option<&ServerReport> {
        self.server.as_ref()
    }

    pub(super) fn set_server(&mut self, report: ServerReport) {
        self.server = Some(report);
    }

    pub(super) fn set_begins(&mut self, begins: bool) {
        self.begins = begins;
    }

    /// Returns true if the server is repeating the start request that is already recorded. The first response was then
    /// lost, and nothing was started.
    pub(super) fn begins_again(&self, notes: &Notes) -> bool {
        let start = self.server.as_ref().and_then(|server| Some((&server.server_id, server.starts?)));
        self.begins && start.is_some_and(|(server, number)| notes.start_of(server) == Some(number))
    }

    /// Records that the local server has just shown that it is waiting to start.
    pub(super) fn note_wait(&mut self, now: Instant) {
        self.waits_since = Some(now);
    }

    /// Records that the local server is no longer waiting: it was told to start, or has started.
    pub(super) fn end_wait(&mut self) {
        self.waits_since = None;
    }

    /// Returns true if the local server has no data and has recently shown that it is waiting to start.
    pub(super) fn is_seen_blank(&self, now: Instant) -> bool {
        let waits = self.waits_since.is_some_and(|since| now < since + SEEN_FOR);
        waits && self.server.as_ref().is_some_and(|server| !server.has_state)
    }

    /// Returns the local server's state as needed to accept or refuse an operator override.
    pub(super) fn server_seen(&self, now: Instant) -> ServerSeen {
        ServerSeen { holds_data: self.server_holds_data(), is_seen_blank: self.is_seen_blank(now) }
    }

    /// Returns the progress of the check that no founder's server has data.
    pub(super) fn looking(&self) -> &Looking {
        &self.looking
    }

    /// Stores the progress of the check that no founder's server has data.
    pub(super) fn set_looking(&mut self, looking: Looking) {
        self.looking = looking;
    }

    pub(super) fn fault(&self) -> Option<&Reason> {
        self.fault.as_ref()
    }

    /// Records that the persistent state is unreadable. A later successful write does not clear this fault.
    pub(super) fn set_fault(&mut self, fault: Reason) {
        self.fault = Some(fault);
    }

    /// Records a write failure, unless the more serious fault of an unreadable record is already set.
    pub(super) fn set_unsaved(&mut self, why: String) {
        if !matches!(self.fault, Some(Reason::Fault { .. } | Reason::OldRecord)) {
            self.fault = Some(Reason::SaveFailed { why });
        }
    }

    /// Clears a write failure. Returns true if there was one.
    pub(super) fn clear_unsaved(&mut self) -> bool {
        self.fault.take_if(|fault| matches!(fault, Reason::SaveFailed { .. })).is_some()
    }

    /// Returns the settings and state with which this node currently takes part in ballots.
    pub(super) fn participation(&self) -> Participation<'_> {
        let terms = match (&self.config.terms, self.refusal()) {
            (_, Some(refusal)) => Err(refusal),
            (Some(terms), None) => Ok(terms),
            (None, None) => Err(Refusal::NotTakingPart),
        };
        Participation {
            cluster_name: &self.config.cluster_name,
            terms,
            founder: &self.founder,
            zone: self.config.zone.as_deref(),
            counted: &self.counted,
            most: self.most_servers(),
        }
    }

    fn refusal(&self) -> Option<Refusal> {
        if self.fault.is_some() || self.sightings.duplicate.is_some() {
            Some(Refusal::Fault)
        } else if self.config.role == Role::Observer || self.config.admission != Admission::Found {
            Some(Refusal::NotTakingPart)
        } else if self.server_holds_data() {
            Some(Refusal::ServerHoldsData)
        } else if self.too_many_servers().is_some() {
            Some(Refusal::TooManyServers)
        } else if self.protocols.forbid_voting(&self.counted) {
            Some(Refusal::NotTakingPart)
        } else {
            None
        }
    }

    /// Returns the cluster id set with `--cluster-id`, the only cluster that this agent may join.
    pub(super) fn pinned(&self) -> Option<ClusterId> {
        match self.config.admission {
            Admission::Only(id) => Some(id),
            Admission::Found | Admission::JoinOnly => None,
        }
    }

    pub(super) fn server_holds_data(&self) -> bool {
        self.server.as_ref().is_some_and(|server| server.has_state)
    }

    /// Returns true if the local server has no data and is of a kind that adds itself to the cluster when it starts.
    pub(super) fn is_newcomer(&self) -> bool {
        self.config.entry == Entry::ByItself && self.server.as_ref().is_some_and(|server| !server.has_state)
    }

    /// Returns whether the local server has reported having data.
    pub(super) fn attestation(&self) -> Attestation {
        match &self.server {
            None => Attestation::Silent,
            Some(server) if server.has_state => Attestation::HoldsData,
            Some(_) => Attestation::Blank,
        }
    }

    /// Returns the maximum number of servers for which quorums still overlap, or `None` if there is no limit.
    fn most_servers(&self) -> Option<usize> {
        self.config.terms.as_ref()?.most_servers()
    }

    /// Returns the server limit if the number of counted servers exceeds it.
    pub(super) fn too_many_servers(&self) -> Option<usize> {
        self.most_servers().filter(|most| self.counted.len() > *most)
    }

    /// Returns the servers that may cast a Paxos vote, including this one.
    pub(super) fn counted(&self) -> &Counted {
        &self.counted
    }

    /// Returns the live peers that have the server role.
    pub(super) fn alive_servers(&self) -> impl Iterator<Item = &Sighting> {
        self.sightings.nodes.values().filter(|node| node.role == Role::Server && node.is_alive())
    }

    /// Returns the id, name and addresses of every node known to gossip, including this one.
    pub(super) fn known_founders(&self) -> Vec<&Founder> {
        let others = self.sightings.nodes.values().map(|node| &node.founder);
        others.chain([&self.founder]).collect()
    }

    /// Returns the ids of all known peers, alive or not.
    pub(super) fn others(&self) -> Vec<NodeId> {
        self.sightings.nodes.keys().copied().collect()
    }
}
