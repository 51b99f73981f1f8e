//! Describes an existing cluster: its founders and its voters.

pub(crate) mod founder_expectation;
pub(crate) mod id_hash;
pub(crate) mod initial_config;
pub(crate) mod server_id;

use std::fmt;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::cbor;
use crate::{
    cluster_id::ClusterId,
    membership::{Member, Membership},
    node::{ClusterName, Endpoints, NodeId, NodeName},
};
use initial_config::{Founder, InitialConfig};
use server_id::ServerId;

/// The known state of a cluster, derived from its initial configuration and the voter lists that its servers have
/// published.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct Cluster {
    /// The cluster id.
    #[n(0)]
    pub id: ClusterId,
    /// The initial configuration; `None` if the cluster existed before its agents and is known only because its servers
    /// have named it.
    #[n(1)]
    #[serde(rename = "founding")]
    pub initial_config: Option<InitialConfig>,
    /// The current voters. These are the initial cluster members until a server reports a voter list.
    #[n(2)]
    pub voters: Vec<Voter>,
    /// Version of `voters`, as numbered by the servers; 0 until a server reports a list.
    #[n(3)]
    pub config_index: u64,
    /// True if a server has reported that the cluster is running.
    #[n(4)]
    pub established: bool,
}

/// A voting member of the cluster. Some of its details may be unknown.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct Voter {
    /// Its agent's id; `None` if the server named an endpoint that no known agent announces.
    #[cbor(n(0), with = "cbor::maybe_node_id")]
    pub id: Option<NodeId>,
    /// The voter's member number. An initial cluster member's comes from the initial configuration; other voters get
    /// one on admission, if the server numbers its members.
    #[n(1)]
    pub ordinal: Option<u16>,
    /// The voter's node name, if known.
    #[n(2)]
    pub name: Option<VoterName>,
    /// The voter's known endpoints.
    #[cbor(n(3), with = "cbor::endpoints")]
    pub endpoints: Endpoints,
}

/// The display name of a voter.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(transparent)]
#[cbor(transparent)]
pub struct VoterName(#[cbor(n(0), with = "cbor::text")] pub NodeName);

impl Voter {
    /// Creates the voter entry for an initial cluster member with the given ordinal (integer member id).
    pub(crate) fn founder(ordinal: u16, founder: &Founder) -> Self {
        Self {
            id: Some(founder.id),
            ordinal: Some(ordinal),
            name: Some(VoterName(founder.name.clone())),
            endpoints: founder.endpoints.clone(),
        }
    }

    /// Returns true if both entries refer to the same voter. Compares ids, or endpoints if neither has an id.
    pub(crate) fn is_same_voter(&self, other: &Self) -> bool {
        match (self.id, other.id) {
            (Some(one), Some(other)) => one == other,
            _ => self.id == other.id && self.endpoints == other.endpoints,
        }
    }

    /// Returns true if this voter has endpoints, and all of them are among `endpoints`.
    pub(super) fn is_at(&self, endpoints: &Endpoints) -> bool {
        let is_advertised = |(name, address)| endpoints.get(name) == Some(address);
        !self.endpoints.is_empty() && self.endpoints.iter().all(is_advertised)
    }

    /// Returns true if this voter is the server of the agent `id`, which advertises `endpoints`.
    pub fn is(&self, id: NodeId, endpoints: &Endpoints) -> bool {
        match self.id {
            Some(voter) => voter == id,
            None => self
                .endpoints
                .iter()
                .any(|(name, address)| endpoints.get(name) == Some(address)),
        }
    }
}

impl fmt::Display for Voter {
    /// Writes the voter's name, falling back to its id and then to one of its endpoints.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.name, self.id, self.endpoints.first_key_value()) {
            (Some(VoterName(name)), ..) => name.fmt(f),
            (None, Some(id), _) => id.fmt(f),
            (None, None, Some((name, address))) => write!(f, "{name}={address}"),
            (None, None, None) => f.write_str("unknown"),
        }
    }
}

impl Cluster {
    /// Creates a newly bootstrapped cluster, whose voters are its initial members.
    pub fn founded(initial_config: InitialConfig) -> Self {
        let voters = (1..)
            .zip(initial_config.founders())
            .map(|(ordinal, founder)| Voter::founder(ordinal, founder))
            .collect();
        Self {
            id: initial_config.id(),
            initial_config: Some(initial_config),
            voters,
            config_index: 0,
            established: false,
        }
    }

    /// Returns true if the node `id` is one of the initial cluster members.
    pub fn has_founder(&self, id: NodeId) -> bool {
        self.initial_config
            .as_ref()
            .is_some_and(|initial_config| initial_config.founder(id).is_some())
    }

    /// Returns true if the node `id` is an initial cluster member or a current voter. Only such nodes are trusted to
    /// say who the cluster's members are.
    pub fn has_say(&self, id: NodeId) -> bool {
        self.has_founder(id) || self.has_voter(id)
    }

    /// Returns true if the server of the node `id` is a voter.
    pub fn has_voter(&self, id: NodeId) -> bool {
        self.voters.iter().any(|voter| voter.id == Some(id))
    }

    /// Creates a cluster that the agents did not bootstrap and know only because a server says that it belongs to it.
    pub(super) fn reported(id: ClusterId) -> Self {
        Self {
            id,
            initial_config: None,
            voters: Vec::new(),
            config_index: 0,
            established: true,
        }
    }
}

/// The only kind of server whose data names its cluster and its members, and that can start from the data alone.
const SELF_DESCRIBING_KIND: &str = "etcd";

impl Membership {
    /// Returns a voter's agent. If the voter is known only by an endpoint, an active member comes first.
    pub fn agent_of(&self, voter: &Voter) -> Option<&Member> {
        if let Some(id) = voter.id {
            return self.members.get(&id);
        }
        let agents = self
            .members
            .values()
            .filter(|member| voter.is(member.id, &member.endpoints));
        // `false` sorts first, so this is the first active agent if there is one.
        agents.min_by_key(|member| !member.status.is_active())
    }
}

impl ClusterId {
    /// Derives the id under which agents adopt the cluster whose data the server `server_id` holds. Returns `None` if
    /// the server id does not name a cluster.
    pub fn of_server_data(name: &ClusterName, server_id: &ServerId) -> Option<Self> {
        let server_id = server_id.to_string();
        let (kind, identity) = server_id.split_once(':')?;
        let (group, _member) = identity.split_once('/')?;
        let names_cluster = kind == SELF_DESCRIBING_KIND && u64::from_str_radix(group, 16).is_ok();
        names_cluster.then(|| Self::adopted_group(name, kind, group))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::{
        Ballot,
        fixture::{founder, id, name},
    };

    #[test]
    fn voter_is_identified_by_id_or_else_by_endpoints() {
        let ordinal = 1;
        let voter = Voter::founder(ordinal, &founder(1));
        let moved = Voter {
            endpoints: founder(2).endpoints,
            ..voter.clone()
        };
        let [anonymous, anonymous_elsewhere] = [&voter, &moved].map(|voter| Voter {
            id: None,
            name: None,
            ..voter.clone()
        });

        // With an id, the endpoints do not matter.
        assert!(voter.is_same_voter(&moved));
        assert!(voter.is(id(1), &founder(2).endpoints));
        assert!(!voter.is(id(2), &founder(1).endpoints));

        // Without an id, only the endpoints do.
        let any_id = id(7);
        assert!(anonymous.is_same_voter(&anonymous));
        assert!(!anonymous.is_same_voter(&anonymous_elsewhere));
        assert!(anonymous.is(any_id, &founder(1).endpoints));
        assert!(!anonymous.is(any_id, &founder(2).endpoints));

        assert!(
            !anonymous.is_same_voter(&voter),
            "only one of them has an id"
        );
    }

    #[test]
    fn voter_is_displayed_by_name_or_else_id_or_else_endpoints() {
        let ordinal = 1;
        // Server 1 is named "b", and has the address 10.0.0.2.
        let named_b = Voter::founder(ordinal, &founder(1));
        let unnamed = Voter {
            name: None,
            ..named_b.clone()
        };
        let anonymous = Voter {
            id: None,
            ..unnamed.clone()
        };

        assert_eq!(named_b.to_string(), "b");
        assert_eq!(unnamed.to_string(), id(1).to_string());
        assert_eq!(anonymous.to_string(), "raft=10.0.0.2:5001");
    }

    #[test]
    fn founders_and_voters_have_membership_authority() {
        let ordinal = 1;
        let [sole_founder, later_voter, outsider] = [1, 2, 3];
        let ballot = Ballot {
            round: 1,
            node: id(sole_founder),
        };
        let cluster = Cluster::founded(InitialConfig::new(
            &name(),
            ballot,
            vec![founder(sole_founder)],
            None,
        ));
        let voters = vec![Voter::founder(ordinal, &founder(later_voter))];
        let cluster = Cluster { voters, ..cluster };

        assert!(cluster.has_say(id(sole_founder)));
        assert!(cluster.has_say(id(later_voter)));
        assert!(!cluster.has_say(id(outsider)));

        assert!(cluster.has_founder(id(sole_founder)));
        assert!(!cluster.has_founder(id(later_voter)));
        assert!(!cluster.has_founder(id(outsider)));
    }
}
