//! Defines the local server's reports to its agent: one about its own data, and one about its running cluster and
//! voters.

use std::fmt;

use super::cluster::{
    Cluster, Voter, VoterName,
    initial_config::{ClusterId, Founder},
    server_id::ServerId,
};
use crate::node::{EndpointName, NodeId};

/// What the local server tells its agent about itself: its id, whether it has data, and which cluster that data belongs
/// to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerReport {
    /// The server's id, which it stores with its data.
    pub server_id: ServerId,
    /// True if the server has data of a cluster.
    pub has_state: bool,
    /// The cluster that the data belongs to, if the server knows it.
    pub cluster_id: Option<ClusterId>,
    /// True if the server sends its status only once, not as a heartbeat. Silence then does not mean that the server
    /// has stopped.
    pub once: bool,
    /// A progress counter that only grows with the data: the start count stored with it, or the last log index. `None`
    /// if the server has no counter.
    pub starts: Option<u64>,
    /// True if nothing was written to the data directory since the server's last start, which means that the start
    /// failed.
    pub unwritten: bool,
}

impl ServerReport {
    /// Creates the heartbeat of a server that has no data.
    pub fn blank(server_id: ServerId) -> Self {
        Self { server_id, has_state: false, cluster_id: None, once: false, starts: None, unwritten: false }
    }

    /// Creates the heartbeat of a server that is running with its data.
    pub fn running(server_id: ServerId, cluster_id: Option<ClusterId>, starts: Option<u64>) -> Self {
        Self { has_state: true, cluster_id, starts, ..Self::blank(server_id) }
    }
}

/// The message with which a server tells its agent that its cluster is running, and lists the current voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EstablishedReport {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// Version of the list of voters, such as the log index of the configuration; `None` if the server has none.
    pub config_index: Option<u64>,
    /// The voters; empty if the server does not list them.
    pub voters: Vec<VoterReport>,
    /// The highest member number in use, including learners; `None` if the server does not number its members.
    pub highest_number: Option<u16>,
    /// True if an operator vouches for this voter list. An unknown cluster is then accepted even if the local server
    /// has not reported having data. For a known cluster, this voter list supersedes all earlier ones.
    pub adopt: bool,
}

/// One entry in the voter list that a server sends to its agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterReport {
    /// The voter.
    pub voter: VoterRef,
    /// The server's member number for this voter; `None` keeps the number that it already has.
    pub number: Option<u16>,
}

/// A reference to a voter, in whichever form the server knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VoterRef {
    /// By its agent's id.
    Id(NodeId),
    /// By its member number, from the initial configuration or an earlier voter list.
    Ordinal(u16),
    /// By one of its endpoints.
    Endpoint(EndpointName, String),
}

impl From<VoterRef> for VoterReport {
    fn from(voter: VoterRef) -> Self {
        Self { voter, number: None }
    }
}

impl fmt::Display for VoterRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Ordinal(ordinal) => write!(f, "ordinal {ordinal}"),
            Self::Endpoint(name, address) => write!(f, "{name}={address}"),
        }
    }
}

/// The reason why the agent rejected the cluster id and voter list that a server sent. A rejected list is not stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReportRefused {
    /// The voter list belongs to a different cluster from this agent's.
    #[error(
        "the server claims to be in cluster {reported}, but this agent belongs to cluster {known}: use the cluster id \
         {known}, or move this server's data directory aside"
    )]
    OtherCluster {
        /// The cluster that the server named.
        reported: ClusterId,
        /// The cluster that is known.
        known: ClusterId,
    },
    /// No cluster is known, and the local server has not reported having data.
    #[error(
        "no cluster is known here, and the local server has not told this agent that it has data: to adopt cluster \
         {0}, repeat the request with \"adopt\":true"
    )]
    Unknown(ClusterId),
    /// This agent is not trusted to publish the cluster's voter list, because its server is neither an initial member
    /// nor a voter.
    #[error(
        "this agent's server is neither an initial member nor a voter of cluster {0}, so it cannot set the voter list: \
         send the list to one of the agents that `chronik-agent bootstrap` lists"
    )]
    NotNamed(ClusterId),
    /// The voter list refers to a member number that no initial cluster member or voter has.
    #[error("the cluster has no initial member or voter with number {0}: name it by id or endpoint")]
    NoSuchOrdinal(u16),
    /// Two references resolve to the same voter.
    #[error("voters {first} and {second} are the same server: name each voter once")]
    SameVoter {
        /// The first reference.
        first: VoterRef,
        /// The second one.
        second: VoterRef,
    },
    /// Two voters have the same member number.
    #[error("two voters have number {0}: give each its own")]
    SameNumber(u16),
    /// More than one server advertises the endpoint that identifies a voter.
    #[error("voter {0} may be any of several servers, which all advertise that endpoint: name it by id")]
    Ambiguous(VoterRef),
}

impl EstablishedReport {
    /// Matches each entry of this voter list, given by id, number or endpoint, to a voter of `cluster`. `known` holds
    /// the nodes currently known to gossip.
    pub(super) fn resolve(&self, cluster: &Cluster, known: &[&Founder]) -> Result<Vec<Voter>, ReportRefused> {
        let mut voters: Vec<(Voter, &VoterRef)> = Vec::new();
        for VoterReport { voter: reference, number } in &self.voters {
            let voter = reference.resolve(cluster, known)?;
            let voter = Voter { ordinal: number.or(voter.ordinal), ..voter };
            if let Some((_, first)) = voters.iter().find(|(other, _)| other.is_same_voter(&voter)) {
                let (first, second) = ((*first).clone(), reference.clone());
                return Err(ReportRefused::SameVoter { first, second });
            }
            if let Some(number) =
                voter.ordinal.filter(|_| voters.iter().any(|(other, _)| other.ordinal == voter.ordinal))
            {
                return Err(ReportRefused::SameNumber(number));
            }
            voters.push((voter, reference));
        }
        Ok(voters.into_iter().map(|(voter, _)| voter).collect())
    }
}

impl VoterRef {
    fn resolve(&self, cluster: &Cluster, known: &[&Founder]) -> Result<Voter, ReportRefused> {
        let founders =
            || (1_u16..).zip(cluster.founding.iter().flat_map(|initial_config| initial_config.founders()));
        // Gossip comes first: it knows the address of a founder that has moved since.
        let is_known = |id: NodeId| known.iter().any(|founder| founder.id == id);
        let gone = founders().map(|(_, founder)| founder).filter(|founder| !is_known(founder.id));
        let nodes: Vec<&Founder> = known.iter().copied().chain(gone).collect();
        let number_of = |id: NodeId| cluster.voters.iter().find(|voter| voter.id == Some(id))?.ordinal;
        let voter = |founder: &Founder| {
            let founded = founders().find(|(_, other)| other.id == founder.id).map(|(ordinal, _)| ordinal);
            Voter {
                id: Some(founder.id),
                ordinal: number_of(founder.id).or(founded),
                name: Some(VoterName(founder.name.clone())),
                endpoints: founder.endpoints.clone(),
            }
        };
        let unknown = |id: Option<NodeId>| Voter {
            id,
            ordinal: id.and_then(number_of),
            name: None,
            endpoints: [].into(),
        };
        Ok(match self {
            Self::Id(id) => nodes
                .iter()
                .find(|founder| founder.id == *id)
                .map_or_else(|| unknown(Some(*id)), |node| voter(node)),
            Self::Ordinal(ordinal) => {
                let votes = cluster.voters.iter().find(|voter| voter.ordinal == Some(*ordinal)).cloned();
                let founded = || founders().find(|(number, _)| number == ordinal).map(|(_, it)| voter(it));
                let named = votes.or_else(founded).ok_or(ReportRefused::NoSuchOrdinal(*ordinal))?;
                let now = nodes.iter().find(|node| Some(node.id) == named.id);
                now.map_or(named, |node| voter(node))
            }
            Self::Endpoint(name, address) => {
                let mut found = nodes.iter().filter(|founder| founder.endpoints.get(name) == Some(address));
                match (found.next(), found.next()) {
                    (Some(node), None) => voter(node),
                    (Some(_), Some(_)) => return Err(ReportRefused::Ambiguous(self.clone())),
                    (None, _) => {
                        Voter { endpoints: [(name.clone(), address.clone())].into(), ..unknown(None) }
                    }
                }
            }
        })
    }
}
