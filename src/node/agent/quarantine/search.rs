//! Looks for a node's original at its recorded address, its cached peers and the seeds. Nothing changes there.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{BootstrapRecipient, NodeRecord},
    gossip::{MemberQuery, Peer, QueryAnswer, RemoteMembers},
    node::NodeId,
    seats::announced_voters,
};
use chronik_os::clock::now;
use futures_util::future::join_all;
use tokio::{net::TcpStream, time::timeout};

use crate::{
    config::Config,
    net::member_query,
    storage::location::{
        Location,
        rule::{ClusterSighting, Evidence, Occupant, Renewal},
    },
};

/// The number of cached peers, and of seeds, that one search asks. Each of them knows the whole cluster.
const MAX_ASKED: usize = 8;
/// It allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The search for the original of one node.
#[derive(Debug)]
pub(super) struct Search {
    /// The stored state, which may be a copy.
    pub(super) node: NodeRecord,
    /// The place in which that state was last used.
    pub(super) home: Location,
    pub(super) here: Location,
    /// True if the state directory is on another machine or disk than before.
    pub(super) has_new_fingerprint: bool,
    pub(super) own_ips: Vec<IpAddr>,
    /// The address from which to connect.
    pub(super) bound: IpAddr,
    /// The members' addresses that the original has cached.
    pub(super) peers: Vec<SocketAddr>,
    pub(super) query: MemberQuery,
    /// The answers to the last search.
    pub(super) answers: BTreeMap<SocketAddr, QueryAnswer>,
    /// The time since which every search has found this node listed as alive at another address.
    pub(super) listed_alive_since: Option<Instant>,
}

impl Search {
    /// Searches once: asks the agents at the recorded address, the cached peers and the seeds, and tries the ports of
    /// the original's agent and server. `seeds` is `None` if there are providers, but none has listed a seed yet.
    pub(super) async fn run(&mut self, seeds: Option<&[SocketAddr]>) -> Evidence {
        let home = self.home.addr;
        let mut agents = BTreeSet::from([home]);
        agents.extend(self.peers.iter().take(MAX_ASKED));
        agents.extend(seeds.unwrap_or_default().iter().take(MAX_ASKED));
        let server_addrs = self.server_addrs();

        let ((), agent_listens, server_ports_open) = tokio::join!(
            self.query_agents(agents),
            is_listening(home),
            join_all(server_addrs.into_iter().map(is_listening))
        );
        let server_listens = server_ports_open.contains(&true);

        // Peers may list a node that has stopped as alive for a while, so the verdict depends on how long that lasts.
        let is_listed_alive = self.entries_elsewhere().any(|(_, is_alive)| *is_alive);
        if !is_listed_alive {
            self.listed_alive_since = None;
        } else if self.listed_alive_since.is_none() {
            self.listed_alive_since = Some(now());
        }

        let mut evidence = Evidence {
            occupant: self.occupant(agent_listens, server_listens),
            cluster: self.locate_cluster(seeds),
            // The epoch rises with each start, so a higher one shows a start that the stored state has not seen.
            has_run_since: self
                .entries_elsewhere()
                .any(|(peer, _)| peer.epoch() > self.node.epoch),
            listed_alive_for: self.listed_alive_since.map(|since| since.elapsed()),
            is_other_workload: self.home.is_other_workload(&self.here),
        };

        // A pod changes its address when it restarts, so whatever runs at the old one is no sign of a copy. For the
        // same pod, only an agent that answers with this node's id, or peers that list it as alive, count. A volume
        // that was restored to an older state is left to the rollback guard.
        if self.home.is_same_pod(&self.here) {
            if evidence.occupant != Occupant::Original {
                evidence.occupant = Occupant::Other;
            }
            evidence.cluster = ClusterSighting::AtSeeds;
            evidence.has_run_since = false;
        }
        evidence
    }

    /// Returns what the last search, which gave `evidence`, means for starting as a new node.
    pub(super) fn renewal(&self, evidence: Evidence, config: &Config) -> Renewal {
        let stored = &self.node.bootstrap;
        let has_same_name = stored.cluster_name.as_ref() == Some(&config.cluster);
        // A new node has no cached peers, so it needs seeds.
        let is_at_seeds =
            evidence.cluster == ClusterSighting::AtSeeds && !config.retry_join.is_empty();

        let voters: Vec<_> = self
            .member_lists()
            .filter_map(|(_, list)| self.voters(list))
            .flatten()
            .collect();
        let has_lost_vote = !voters.is_empty() && !voters.contains(&stored.node_id());

        Renewal {
            may_have_data: self.may_have_data(config),
            would_join: has_same_name && is_at_seeds,
            is_replaced: has_lost_vote && self.has_new_fingerprint,
        }
    }

    /// Returns true if a server's data may have come along with the stored state. A server that only polls leaves one
    /// trace: it was told to bootstrap.
    pub(super) fn may_have_data(&self, config: &Config) -> bool {
        let stored = &self.node.bootstrap;
        let was_told = stored
            .notes
            .as_ref()
            .is_some_and(|history| history.told != BootstrapRecipient::Nobody);

        was_told || self.has_known_server(config) || !stored.shelved.is_empty()
    }

    /// Returns true if this agent has a driver, or any server of the recorded cluster has reported a start or data.
    fn has_known_server(&self, config: &Config) -> bool {
        let stored = &self.node.bootstrap;
        let has_begun = stored.notes.as_ref().is_some_and(|history| history.begun);
        let mut reports = stored.replicated_state.reports.values();
        let has_reported = reports.any(|report| report.holds.is_some() || report.group.is_some());

        config.server.is_some() || has_begun || has_reported
    }

    /// Returns a seed through which a new cluster would mix with another, according to the last search.
    pub(super) fn shared_seed(&self, seeds: &[SocketAddr]) -> Option<SocketAddr> {
        seeds
            .iter()
            .copied()
            .find(|seed| match self.answers.get(seed) {
                // An agent there accepts the stored cluster name and this gossip key.
                Some(QueryAnswer::Members(_)) => true,
                // Agents with another cluster name or gossip key never merge with this one.
                Some(QueryAnswer::OtherCluster | QueryAnswer::Unidentified) => false,
                // The seed was silent or was not asked.
                Some(_) | None => self.is_cluster_address(*seed),
            })
    }

    /// Asks the agents at `addrs` for their members, all at once, and replaces the answers of the last search.
    async fn query_agents(&mut self, addrs: BTreeSet<SocketAddr>) {
        self.answers = member_query::ask(&mut self.query, addrs, self.bound).await;
    }

    /// Returns the addresses at which the original's server would listen. Names are not resolved, because they may
    /// have followed the move.
    fn server_addrs(&self) -> BTreeSet<SocketAddr> {
        let mut addrs = BTreeSet::new();
        for (name, endpoint) in &self.home.endpoints {
            let port = endpoint
                .rsplit_once(':')
                .and_then(|(_, port)| port.parse().ok());
            let Some(port) = port else {
                continue;
            };

            // The endpoint is used as it is only if it is an IP address that this host does not announce too. Otherwise
            // it does not identify the original, so its port is tried at the original's gossip address.
            let is_announced_here = self.here.endpoints.get(name) == Some(endpoint);
            let addr = match endpoint.parse::<SocketAddr>() {
                Ok(addr) if !is_announced_here => addr,
                Ok(_) | Err(_) => SocketAddr::new(self.home.addr.ip(), port),
            };

            // A server on one of this host's own addresses is not the original.
            if !self.own_ips.contains(&addr.ip()) {
                addrs.insert(addr);
            }
        }
        addrs
    }

    /// Determines what runs at the recorded address. An agent with this node's id counts wherever it has answered.
    fn occupant(&self, agent_listens: bool, server_listens: bool) -> Occupant {
        let own_id = self.node.bootstrap.node_id();
        let has_original_answered = self.member_lists().any(|(_, list)| list.agent.id == own_id);
        if has_original_answered {
            return Occupant::Original;
        }

        let may_be_original = match self.answers.get(&self.home.addr) {
            // An agent with the original's name but another id may be the original after it has lost its state. That
            // matters only if its server still runs.
            Some(QueryAnswer::Members(list)) if list.name.as_ref() == Some(&self.home.name) => {
                server_listens
            }
            // Another node has taken over the address.
            Some(QueryAnswer::Members(_) | QueryAnswer::OtherCluster) => return Occupant::Other,
            // No agent has identified itself there, so any open port may belong to the original.
            Some(_) | None => agent_listens || server_listens,
        };
        if may_be_original {
            Occupant::Unidentified
        } else {
            Occupant::Nobody
        }
    }

    /// Determines whether the recorded cluster runs, and whether `seeds` lead to it.
    fn locate_cluster(&self, seeds: Option<&[SocketAddr]>) -> ClusterSighting {
        let has_cluster_answered = self.member_lists().next().is_some();
        if !has_cluster_answered {
            // A cached peer that cannot be identified may be that cluster under another gossip key.
            let is_locked_out = self
                .peers
                .iter()
                .any(|peer| matches!(self.answers.get(peer), Some(QueryAnswer::Unidentified)));
            return if is_locked_out {
                ClusterSighting::OutsideSeeds
            } else {
                ClusterSighting::Nowhere
            };
        }

        let Some(seeds) = seeds else {
            return ClusterSighting::SeedsUnknown;
        };
        // An empty list means that no provider is configured, so there are no seeds that could lead elsewhere.
        if seeds.is_empty() || seeds.iter().any(|seed| self.is_cluster_address(*seed)) {
            ClusterSighting::AtSeeds
        } else {
            ClusterSighting::OutsideSeeds
        }
    }

    /// Returns true if `addr` belongs to the recorded cluster, according to the stored state or the last search.
    fn is_cluster_address(&self, addr: SocketAddr) -> bool {
        if addr == self.home.addr || self.peers.contains(&addr) {
            return true;
        }

        self.member_lists().any(|(responder, list)| {
            let is_listed_alive = list
                .members
                .iter()
                .any(|(member, is_alive)| *is_alive && member.addr() == addr);
            responder == addr || is_listed_alive
        })
    }

    /// Returns the member lists that agents of the recorded cluster sent in the last search, each with its sender's
    /// address. A list counts only if it has a node that the stored state knows, because a cluster that was detached
    /// from a copy has the same cluster name, but none of the same nodes. An image can outlast all the nodes that it
    /// knows, so a list also counts if its sender announces voters of the recorded cluster.
    fn member_lists(&self) -> impl Iterator<Item = (SocketAddr, &RemoteMembers)> {
        self.answers.iter().filter_map(|(responder, answer)| {
            let QueryAnswer::Members(list) = answer else {
                return None;
            };
            let has_known_node = self.is_known(&list.agent)
                || list.members.iter().any(|(member, _)| self.is_known(member));
            let is_same_cluster = has_known_node || self.voters(list).is_some();
            is_same_cluster.then_some((*responder, list))
        })
    }

    /// Returns the voters that the sender of `list` announces, if they are those of the recorded cluster.
    fn voters(&self, list: &RemoteMembers) -> Option<Vec<NodeId>> {
        let (cluster_id, voters) = announced_voters(list.succession.as_ref()?)?;
        let known = &self.node.bootstrap.replicated_state.initial_configs;
        known.contains_key(&cluster_id).then_some(voters)
    }

    /// Returns true if `peer` is the stored node, or one whose report that node has stored.
    fn is_known(&self, peer: &Peer) -> bool {
        let stored = &self.node.bootstrap;
        peer.id == stored.node_id() || stored.replicated_state.reports.contains_key(&peer.id)
    }

    /// Returns the peers' entries for this node at another address, each with whether it is listed as alive.
    fn entries_elsewhere(&self) -> impl Iterator<Item = &(Peer, bool)> {
        let entries = self.member_lists().flat_map(|(_, list)| &list.members);
        entries.filter(|(peer, _)| {
            peer.id == self.node.bootstrap.node_id() && peer.addr() != self.here.addr
        })
    }
}

async fn is_listening(addr: SocketAddr) -> bool {
    matches!(
        timeout(CONNECT_TIMEOUT, TcpStream::connect(addr)).await,
        Ok(Ok(_))
    )
}
