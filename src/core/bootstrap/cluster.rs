//! A cluster that exists: its founders and its voters.

use std::fmt;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::{
    cbor,
    founding::{ClusterId, Founder, Founding},
};
use crate::node::{Endpoints, NodeId, NodeName};

/// Everything that is known of a cluster, computed from the words of its founders and servers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct Cluster {
    /// Its identity.
    #[n(0)]
    pub id: ClusterId,
    /// Its founding; `None` if a server reported a cluster that is older than its agents.
    #[n(1)]
    pub founding: Option<Founding>,
    /// The servers that vote in it: the founders, until a server reports others.
    #[n(2)]
    pub voters: Vec<Voter>,
    /// Version of `voters`, in the servers' own count; 0 until a server reports.
    #[n(3)]
    pub config_index: u64,
    /// True if a server reported that the group exists.
    #[n(4)]
    pub established: bool,
}

/// A server with a vote in the group, as far as it is known.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct Voter {
    /// Its agent's id; `None` if the server named an endpoint that no known agent announces.
    #[cbor(n(0), with = "cbor::maybe_node_id")]
    pub id: Option<NodeId>,
    /// Its number: a founder's from the founding, any other's from its admission, if the server gives numbers.
    #[n(1)]
    pub ordinal: Option<u16>,
    /// Its name, if it is known.
    #[n(2)]
    pub name: Option<VoterName>,
    /// Its addresses, as far as they are known.
    #[cbor(n(3), with = "cbor::endpoints")]
    pub endpoints: Endpoints,
}

/// The name of a voter, for people.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode)]
#[serde(transparent)]
#[cbor(transparent)]
pub struct VoterName(#[cbor(n(0), with = "cbor::text")] pub NodeName);

impl Voter {
    /// The founder with this number.
    pub(super) fn founder(ordinal: u16, founder: &Founder) -> Self {
        Self {
            id: Some(founder.id),
            ordinal: Some(ordinal),
            name: Some(VoterName(founder.name.clone())),
            endpoints: founder.endpoints.clone(),
        }
    }

    /// True if both are the same voter, whatever else is known of it.
    pub(super) fn names_the_same(&self, other: &Self) -> bool {
        match (self.id, other.id) {
            (Some(one), Some(other)) => one == other,
            _ => self.id == other.id && self.endpoints == other.endpoints,
        }
    }

    /// True if this voter is the server of agent `id`, which announces `endpoints`.
    pub fn is(&self, id: NodeId, endpoints: &Endpoints) -> bool {
        match self.id {
            Some(voter) => voter == id,
            None => self.endpoints.iter().any(|(name, address)| endpoints.get(name) == Some(address)),
        }
    }
}

impl fmt::Display for Voter {
    /// Its name, else its id, else one of its endpoints.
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
    /// A cluster that was just founded.
    pub fn founded(founding: Founding) -> Self {
        let voters = (1..)
            .zip(founding.founders())
            .map(|(ordinal, founder)| Voter::founder(ordinal, founder))
            .collect();
        Self { id: founding.id(), founding: Some(founding), voters, config_index: 0, established: false }
    }

    /// True if this node is one of its founders.
    pub(super) fn has_founder(&self, id: NodeId) -> bool {
        self.founding.as_ref().is_some_and(|founding| founding.founder(id).is_some())
    }

    /// True if the word of this node on the members counts: it is a founder's or a voter's.
    pub fn has_say(&self, id: NodeId) -> bool {
        self.has_founder(id) || self.has_voter(id)
    }

    /// True if this node's server votes.
    pub fn has_voter(&self, id: NodeId) -> bool {
        self.voters.iter().any(|voter| voter.id == Some(id))
    }

    /// A cluster that a server with data belongs to, and that no agent founded.
    pub(super) fn reported(id: ClusterId) -> Self {
        Self { id, founding: None, voters: Vec::new(), config_index: 0, established: true }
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
    fn a_voter_is_known_by_its_id_and_without_one_by_its_endpoints() {
        let voter = Voter::founder(1, &founder(1));
        let moved = Voter { endpoints: founder(2).endpoints, ..voter.clone() };
        assert!(voter.names_the_same(&moved));
        let [unknown, other] = [&voter, &moved].map(|voter| Voter { id: None, name: None, ..voter.clone() });
        assert!(unknown.names_the_same(&unknown) && !unknown.names_the_same(&other));
        assert!(!unknown.names_the_same(&voter), "one has an id");
        assert!(unknown.is(id(7), &founder(1).endpoints) && !unknown.is(id(7), &founder(2).endpoints));
        assert!(voter.is(id(1), &founder(2).endpoints) && !voter.is(id(2), &founder(1).endpoints));
        assert_eq!(voter.to_string(), "b");
        assert_eq!(Voter { name: None, ..voter.clone() }.to_string(), id(1).to_string());
        assert_eq!(unknown.to_string(), "raft=10.0.0.2:5001");
    }

    #[test]
    fn founders_and_voters_have_a_say() {
        let ballot = Ballot { round: 1, node: id(1) };
        let cluster = Cluster::founded(Founding::new(&name(), ballot, vec![founder(1)], None));
        let voters = vec![Voter::founder(1, &founder(2))];
        let cluster = Cluster { voters, ..cluster };
        assert_eq!([1, 2, 3].map(|server| cluster.has_say(id(server))), [true, true, false]);
        assert_eq!([1, 2, 3].map(|server| cluster.has_founder(id(server))), [true, false, false]);
    }
}
