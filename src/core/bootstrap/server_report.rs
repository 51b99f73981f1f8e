//! Defines the local server's reports to its agent: one about its own data, and one about its running cluster and
//! voters.

use std::fmt;

use super::cluster::{Cluster, Voter, VoterName, initial_config::Founder, server_id::ServerId};
use crate::{
    cluster_id::ClusterId,
    node::{EndpointName, NodeId},
};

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
        Self {
            server_id,
            has_state: false,
            cluster_id: None,
            once: false,
            starts: None,
            unwritten: false,
        }
    }

    /// Creates the heartbeat of a server that is running with its data.
    pub fn running(
        server_id: ServerId,
        cluster_id: Option<ClusterId>,
        starts: Option<u64>,
    ) -> Self {
        Self {
            has_state: true,
            cluster_id,
            starts,
            ..Self::blank(server_id)
        }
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
        Self {
            voter,
            number: None,
        }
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
    #[error(
        "the cluster has no initial member or voter with number {0}: name it by id or endpoint"
    )]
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
    #[error(
        "voter {0} may be any of several servers, which all advertise that endpoint: name it by id"
    )]
    Ambiguous(VoterRef),
}

/// An agent to which a voter list can refer.
#[derive(Debug)]
pub(crate) struct KnownAgent<'a> {
    pub(crate) entry: &'a Founder,
    pub(crate) is_alive: bool,
    /// True if the agent's server had data of the cluster at its last report.
    pub(crate) holds_data: bool,
    /// True if the agent is an initial member, or if any stored voter list of the cluster names it by id.
    pub(crate) was_listed: bool,
}

impl KnownAgent<'_> {
    /// Returns true if the agent is gone, and its server may have run as a voter that is known only by its endpoint.
    pub(crate) fn ran_unlisted(&self) -> bool {
        !self.is_alive && self.holds_data && !self.was_listed
    }

    /// Describes this agent's server as a voter. The number comes from `cluster`, and so do the endpoints if the agent
    /// announces none.
    fn to_voter(&self, cluster: &Cluster) -> Voter {
        let Founder {
            id,
            name,
            endpoints,
            ..
        } = self.entry;

        let mut voter = listed_voter(*id, cluster);
        voter.name = Some(VoterName(name.clone()));
        if voter.ordinal.is_none()
            && let Some(initial_config) = &cluster.initial_config
        {
            voter.ordinal = initial_config.ordinal(*id);
        }
        if !endpoints.is_empty() {
            voter.endpoints.clone_from(endpoints);
        }
        voter
    }
}

/// Returns the voter `id` with the number, name and endpoints that it has in the current list, if any.
fn listed_voter(id: NodeId, cluster: &Cluster) -> Voter {
    let listed = cluster.voters.iter().find(|voter| voter.id == Some(id));
    Voter {
        id: Some(id),
        ordinal: listed.and_then(|voter| voter.ordinal),
        name: listed.and_then(|voter| voter.name.clone()),
        endpoints: listed
            .map(|voter| voter.endpoints.clone())
            .unwrap_or_default(),
    }
}

/// Returns the voter whose agent is `id`, if that agent is known.
fn known_voter(id: NodeId, cluster: &Cluster, known: &[KnownAgent<'_>]) -> Option<Voter> {
    let agent = known.iter().find(|agent| agent.entry.id == id)?;
    Some(agent.to_voter(cluster))
}

/// Returns the listed voter with this member number, or else the initial member that had it.
fn voter_with_ordinal(ordinal: u16, cluster: &Cluster, known: &[KnownAgent<'_>]) -> Option<Voter> {
    let mut voters = cluster.voters.iter();
    if let Some(listed) = voters.find(|voter| voter.ordinal == Some(ordinal)) {
        let as_announced = listed.id.and_then(|id| known_voter(id, cluster, known));
        return Some(as_announced.unwrap_or_else(|| listed.clone()));
    }

    let position = usize::from(ordinal).checked_sub(1)?;
    let founder = cluster.initial_config.as_ref()?.founders().get(position)?;
    known_voter(founder.id, cluster, known)
}

impl EstablishedReport {
    /// Matches each entry of this voter list, given by id, number or endpoint, to a voter of `cluster`.
    ///
    /// A member number in an entry replaces the one that the voter had. Fails if an entry cannot be matched, or if two
    /// entries have the same voter or the same number.
    pub(crate) fn resolve(
        &self,
        cluster: &Cluster,
        known: &[KnownAgent<'_>],
    ) -> Result<Vec<Voter>, ReportRefused> {
        let mut voters: Vec<Voter> = Vec::new();
        for entry in &self.voters {
            let mut voter = entry.resolve(cluster, known)?;
            voter.ordinal = entry.number.or(voter.ordinal);

            if let Some(position) = voters.iter().position(|other| other.is_same_voter(&voter)) {
                return Err(ReportRefused::SameVoter {
                    first: self.voters[position].voter.clone(),
                    second: entry.voter.clone(),
                });
            }
            if let Some(number) = voter.ordinal
                && voters.iter().any(|other| other.ordinal == Some(number))
            {
                return Err(ReportRefused::SameNumber(number));
            }

            voters.push(voter);
        }
        Ok(voters)
    }
}

impl VoterReport {
    /// Returns the voter that this entry refers to, preferring what its agent announces now.
    fn resolve(&self, cluster: &Cluster, known: &[KnownAgent<'_>]) -> Result<Voter, ReportRefused> {
        match &self.voter {
            VoterRef::Id(id) => {
                let voter = known_voter(*id, cluster, known);
                Ok(voter.unwrap_or_else(|| listed_voter(*id, cluster)))
            }
            VoterRef::Ordinal(ordinal) => voter_with_ordinal(*ordinal, cluster, known)
                .ok_or(ReportRefused::NoSuchOrdinal(*ordinal)),
            VoterRef::Endpoint(name, address) => {
                self.resolve_endpoint(name, address, cluster, known)
            }
        }
    }

    /// Returns the voter that the endpoint `name`=`address` refers to.
    ///
    /// Several agents may have announced the same endpoint, for example if a host was reinstalled. The order of
    /// preference keeps a new agent without data from inheriting the vote of the server that had the endpoint before:
    ///
    /// 1. A live agent that is already a voter.
    /// 2. A live agent whose server has data of this cluster.
    /// 3. An agent, alive or not, that is already a voter, unless this entry has a different member number.
    /// 4. A voter that the current list shows at the endpoint, again unless the number differs. One without an id
    ///    counts only in a cluster that is older than its agents.
    /// 5. A departed agent whose server had data but was never listed by id, if the list has a voter at the endpoint.
    /// 6. Any live agent.
    /// 7. The first departed agent that was never listed by id.
    ///
    /// All but the fourth consider only agents that announce the endpoint. If none applies, the result is a voter
    /// without an id, which is known only by its endpoint.
    ///
    /// # Errors
    /// Fails if the first group that is not empty has more than one candidate, unless it is the last group.
    fn resolve_endpoint(
        &self,
        name: &EndpointName,
        address: &String,
        cluster: &Cluster,
        known: &[KnownAgent<'_>],
    ) -> Result<Voter, ReportRefused> {
        // Selects among the agents that announce the endpoint.
        let agents_where = |condition: &dyn Fn(&KnownAgent<'_>) -> bool| -> Vec<Voter> {
            known
                .iter()
                .filter(|agent| agent.entry.endpoints.get(name) == Some(address))
                .filter(|agent| condition(agent))
                .map(|agent| agent.to_voter(cluster))
                .collect()
        };

        // A listed voter with another member number is another server, and has no claim to the endpoint.
        let mut same_number = cluster.voters.clone();
        same_number.retain(|voter| self.keeps_number_of(voter));
        let keeps_its_place = |id| same_number.iter().any(|voter| voter.id == Some(id));

        let mut listed_at_endpoint = same_number.clone();
        listed_at_endpoint.retain(|voter| voter.endpoints.get(name) == Some(address));
        let is_endpoint_listed = !listed_at_endpoint.is_empty();
        // A listed voter without an id is a candidate only in a cluster that is older than its agents, where it may
        // have run without one. In any other cluster, the later groups look for its agent.
        listed_at_endpoint.retain(|voter| voter.id.is_some() || cluster.initial_config.is_none());

        // Several candidates in this last group are not an ambiguity, so the first is taken. The group is reached only
        // if all have departed. Whichever becomes the voter, a later server without data at this endpoint is not that
        // voter, and has to wait.
        let mut first_never_listed = agents_where(&|agent| !agent.was_listed);
        first_never_listed.truncate(1);

        let live_voters =
            agents_where(&|agent| agent.is_alive && cluster.has_voter(agent.entry.id));
        let live_with_data = agents_where(&|agent| agent.is_alive && agent.holds_data);
        let voters_with_same_number = agents_where(&|agent| keeps_its_place(agent.entry.id));
        let gone_with_unlisted_data =
            agents_where(&|agent| agent.ran_unlisted() && is_endpoint_listed);
        let live_agents = agents_where(&|agent| agent.is_alive);

        // The first group that is not empty decides.
        let by_preference = [
            live_voters,
            live_with_data,
            voters_with_same_number,
            listed_at_endpoint,
            gone_with_unlisted_data,
            live_agents,
            first_never_listed,
        ];
        let best = by_preference
            .iter()
            .find(|candidates| !candidates.is_empty());

        match best.map(Vec::as_slice) {
            Some([voter]) => Ok(voter.clone()),
            Some(_) => Err(ReportRefused::Ambiguous(self.voter.clone())),
            None => Ok(Voter {
                id: None,
                ordinal: None,
                name: None,
                endpoints: [(name.clone(), address.clone())].into(),
            }),
        }
    }

    /// Returns false if this entry has another member number than the `listed` voter, and so is another server.
    fn keeps_number_of(&self, listed: &Voter) -> bool {
        match (self.number, listed.ordinal) {
            (Some(new), Some(old)) => new == old,
            _ => true,
        }
    }
}
