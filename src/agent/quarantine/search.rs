//! Looks for a node's original at its recorded address, its cached peers and the seeds. Nothing changes there.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::NodeRecord,
    gossip::{DialError, MemberQuery, Peer, QueryAnswer, RemoteMembers},
};
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use tokio::{net::TcpStream, time::timeout};

use crate::{
    net::transport::{self, Frame, TransportQuotas},
    os::clock::now,
    storage::location::{
        Location,
        rule::{ClusterSighting, Evidence, Occupant},
    },
};

/// The number of cached peers, and of seeds, that one search asks. Each of them knows the whole cluster.
const MAX_ASKED: usize = 8;
/// It allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The search for the original of one node.
#[derive(Debug)]
pub(super) struct Search {
    pub(super) node: NodeRecord,
    pub(super) home: Location,
    pub(super) here: Location,
    pub(super) own_ips: Vec<IpAddr>,
    pub(super) bound: IpAddr,
    pub(super) peers: Vec<SocketAddr>,
    pub(super) query: MemberQuery,
    /// The answers to the last search.
    pub(super) answers: BTreeMap<SocketAddr, QueryAnswer>,
    pub(super) listed_alive_since: Option<Instant>,
}

impl Search {
    /// Searches once. `seeds` is `None` if no provider has listed any yet.
    pub(super) async fn run(&mut self, seeds: Option<&[SocketAddr]>) -> Evidence {
        let others = self
            .peers
            .iter()
            .take(MAX_ASKED)
            .chain(seeds.into_iter().flatten().take(MAX_ASKED));
        let asked = others.copied().chain([self.home.addr]).collect();
        let (home, ports) = (self.home.addr, self.server_ports());
        let ((), agent_listens, server_listens) = tokio::join!(
            self.ask(asked),
            listens(home),
            join_all(ports.into_iter().map(listens))
        );
        // A pod's old address says nothing, and the rollback guard deals with its restored volume.
        let is_same_pod = self.home.is_same_pod(&self.here);
        let occupant = self.occupant(agent_listens, server_listens.contains(&true));
        let is_alive = self.entries_elsewhere().any(|(_, is_alive)| *is_alive);
        self.listed_alive_since = is_alive.then(|| self.listed_alive_since.unwrap_or_else(now));
        Evidence {
            occupant: if is_same_pod && occupant != Occupant::Original {
                Occupant::Other
            } else {
                occupant
            },
            cluster: if is_same_pod {
                ClusterSighting::AtSeeds
            } else {
                self.cluster(seeds)
            },
            has_run_since: !is_same_pod
                && self
                    .entries_elsewhere()
                    .any(|(it, _)| it.epoch() > self.node.epoch),
            listed_alive_for: self.listed_alive_since.map(|since| since.elapsed()),
            is_other_workload: self.home.is_other_workload(&self.here),
        }
    }

    /// Returns a seed through which a new cluster would mix with another, according to the last search.
    pub(super) fn shared_seed(&self, seeds: &[SocketAddr]) -> Option<SocketAddr> {
        seeds
            .iter()
            .copied()
            .find(|seed| match self.answers.get(seed) {
                Some(QueryAnswer::Members(_)) => true,
                Some(QueryAnswer::OtherCluster | QueryAnswer::Unidentified) => false,
                Some(_) | None => self.is_cluster_address(*seed),
            })
    }

    async fn ask(&mut self, addrs: BTreeSet<SocketAddr>) {
        addrs.into_iter().for_each(|addr| self.query.ask(addr));
        self.answers.clear();
        let (quotas, mut dials) = (
            TransportQuotas::new(self.query.gate()),
            FuturesUnordered::new(),
        );
        loop {
            while let Some(dial) = self.query.poll_dial() {
                let (exchange, dialling) = (
                    dial.exchange,
                    transport::dial(dial, self.bound, quotas.clone()),
                );
                dials.push(async move { (exchange, timeout(ANSWER_TIMEOUT, dialling).await) });
            }
            let Some((exchange, ended)) = dials.next().await else {
                return;
            };
            let mut reply = ended.map_or(Err(DialError::Unreached(ANSWER_TIMEOUT)), |ended| {
                ended.answer
            });
            let reply = reply
                .as_mut()
                .map(Frame::bytes)
                .map_err(|error| error.clone());
            self.answers
                .extend(self.query.handle_reply(exchange, reply, now()));
        }
    }

    /// Returns the addresses at which the original's server would listen. Names are not resolved, because they may
    /// have followed the move.
    fn server_ports(&self) -> BTreeSet<SocketAddr> {
        let ports = self.home.endpoints.iter().filter_map(|(name, endpoint)| {
            let exact = endpoint
                .parse()
                .ok()
                .filter(|_| self.here.endpoints.get(name) != Some(endpoint));
            exact.or(Some(SocketAddr::new(
                self.home.addr.ip(),
                endpoint.rsplit_once(':')?.1.parse().ok()?,
            )))
        });
        ports
            .filter(|addr| !self.own_ips.contains(&addr.ip()))
            .collect()
    }

    fn occupant(&self, agent_listens: bool, server_listens: bool) -> Occupant {
        match self.answers.get(&self.home.addr) {
            _ if self
                .lists()
                .any(|(_, it)| it.agent.id == self.node.founding.node_id()) =>
            {
                Occupant::Original
            }
            // The original's agent may have lost its state.
            Some(QueryAnswer::Members(list)) if list.name.as_ref() == Some(&self.home.name) => {
                if server_listens {
                    Occupant::Unidentified
                } else {
                    Occupant::Nobody
                }
            }
            Some(QueryAnswer::Members(_) | QueryAnswer::OtherCluster) => Occupant::Other,
            _ if agent_listens || server_listens => Occupant::Unidentified,
            _ => Occupant::Nobody,
        }
    }

    fn cluster(&self, seeds: Option<&[SocketAddr]>) -> ClusterSighting {
        if self.lists().next().is_none() {
            let has_other_key =
                |peer| matches!(self.answers.get(peer), Some(QueryAnswer::Unidentified));
            let is_locked_out = self.peers.iter().any(has_other_key);
            return if is_locked_out {
                ClusterSighting::OutsideSeeds
            } else {
                ClusterSighting::Nowhere
            };
        }
        match seeds {
            None => ClusterSighting::SeedsUnknown,
            Some(seeds)
                if seeds.is_empty() || seeds.iter().any(|seed| self.is_cluster_address(*seed)) =>
            {
                ClusterSighting::AtSeeds
            }
            Some(_) => ClusterSighting::OutsideSeeds,
        }
    }

    fn is_cluster_address(&self, addr: SocketAddr) -> bool {
        let is_listed = |list: &RemoteMembers| {
            list.members
                .iter()
                .any(|(it, is_alive)| *is_alive && it.addr() == addr)
        };
        addr == self.home.addr
            || self.peers.contains(&addr)
            || self
                .lists()
                .any(|(from, list)| from == addr || is_listed(list))
    }

    /// Returns the member lists of the recorded cluster. A detached copy has its name, but none of its nodes.
    fn lists(&self) -> impl Iterator<Item = (SocketAddr, &RemoteMembers)> {
        let state = &self.node.founding;
        let is_known =
            |it: &Peer| it.id == state.node_id() || state.knowledge.reports.contains_key(&it.id);
        self.answers.iter().filter_map(move |(from, answer)| {
            let QueryAnswer::Members(list) = answer else {
                return None;
            };
            (is_known(&list.agent) || list.members.iter().any(|(it, _)| is_known(it)))
                .then_some((*from, list))
        })
    }

    /// Returns the peers' entries for this node at another address.
    fn entries_elsewhere(&self) -> impl Iterator<Item = &(Peer, bool)> {
        let entries = self.lists().flat_map(|(_, list)| &list.members);
        entries
            .filter(|(it, _)| it.id == self.node.founding.node_id() && it.addr() != self.here.addr)
    }
}

async fn listens(addr: SocketAddr) -> bool {
    matches!(
        timeout(CONNECT_TIMEOUT, TcpStream::connect(addr)).await,
        Ok(Ok(_))
    )
}
