//! Defines the initial configuration: the agreed set of servers that bootstrap the cluster. Its digest is the cluster
//! id.

use std::{collections::BTreeSet, net::SocketAddr};

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{
    founder_expectation::{FounderExpectation, MOST_FOUNDERS},
    id_hash,
};
use crate::{
    bootstrap::{cbor, operator::author::Author, paxos::ballot::Ballot},
    cluster_id::ClusterId,
    node::{ClusterName, Endpoints, NodeId, NodeName},
};

impl ClusterId {
    /// Derives a cluster id for a cluster that was running before its agents were installed, from its name and its
    /// voters. Every node that passes the same values gets the same id.
    pub fn adopted(name: &ClusterName, voters: &BTreeSet<NodeId>) -> Self {
        let mut hash = Sha256::new();
        hash.update(b"chronik-adopted-1");
        hash.update([u8::try_from(name.as_str().len()).unwrap_or(u8::MAX)]);
        hash.update(name.as_str());
        for id in voters {
            hash.update(id.as_bytes());
        }
        id_hash::truncate_digest(hash).into()
    }

    /// Derives a cluster id for a cluster that was running before its agents were installed. `kind` is the type of
    /// server, and `group` is the servers' own name for their cluster. Every node that passes the same values gets the
    /// same id.
    pub fn adopted_group(name: &ClusterName, kind: &str, group: &str) -> Self {
        let mut hash = Sha256::new();
        hash.update(b"chronik-adopted-group-1");
        for part in [name.as_str(), kind, group] {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        id_hash::truncate_digest(hash).into()
    }
}

/// A server's entry in an initial configuration, taken from its Paxos promise.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct Founder {
    /// The node id of the server's agent.
    #[cbor(n(0), with = "cbor::node_id")]
    pub id: NodeId,
    /// The node's display name.
    #[cbor(n(1), with = "cbor::text")]
    pub name: NodeName,
    /// The agent's gossip address.
    #[cbor(n(2), with = "cbor::text")]
    pub addr: SocketAddr,
    /// The server's endpoints.
    #[cbor(n(3), with = "cbor::endpoints")]
    pub endpoints: Endpoints,
}

/// The initial configuration of a cluster: an immutable set of initial members. Two configurations with the same id are
/// identical.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct InitialConfig {
    #[n(0)]
    id: ClusterId,
    /// The ballot that first proposed this configuration. It does not change when a later ballot proposes it again.
    #[n(1)]
    ballot: Ballot,
    #[n(2)]
    founders: Vec<Founder>,
    #[n(3)]
    operator: Option<Override>,
}

/// The details of an operator override, in which an operator names the initial cluster members regardless of any
/// earlier bootstrap.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Encode,
    Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct Override {
    /// The clusters that the operator's override replaces; empty if none was known.
    #[n(0)]
    pub overrides: BTreeSet<ClusterId>,
    /// True if an initial cluster member may accept the override even though its server has been started
    /// (`--i-will-lose-data`).
    #[n(1)]
    pub forced: bool,
    /// The person who named the initial cluster members.
    #[n(2)]
    pub by: Author,
}

impl InitialConfig {
    /// Creates the initial configuration for the cluster `name` and computes its id. `founders` may be in any order.
    pub fn new(
        name: &ClusterName,
        ballot: Ballot,
        mut founders: Vec<Founder>,
        operator: Option<Override>,
    ) -> Self {
        founders.sort();
        let mut initial_config = Self {
            id: [0; 16].into(),
            ballot,
            founders,
            operator,
        };
        initial_config.id = id_hash::truncate_digest(initial_config.hash(name)).into();
        initial_config
    }

    /// Rebuilds a configuration from the old `record 1` state format, with the id that it was stored under.
    pub(crate) fn from_legacy_parts(
        id: ClusterId,
        ballot: Ballot,
        founders: Vec<Founder>,
        operator: Option<Override>,
    ) -> Self {
        Self {
            id,
            ballot,
            founders,
            operator,
        }
    }

    /// Returns true if this configuration was created by an old agent version, in which node ids were not yet derived
    /// from signing keys.
    pub fn is_legacy(&self) -> bool {
        self.ballot.node.is_legacy()
    }

    /// Replaces each initial cluster member's node id with the result of `rename`. The cluster id and the initial
    /// members' member numbers stay the same, so the cluster id is no longer the hash of the returned configuration.
    pub(crate) fn map_founder_ids(mut self, rename: impl Fn(NodeId) -> NodeId) -> Self {
        for founder in &mut self.founders {
            founder.id = rename(founder.id);
        }
        self
    }

    /// Returns the SHA-256 digest of the configuration. The cluster id is its first half.
    pub fn digest(&self, name: &ClusterName) -> [u8; 32] {
        self.hash(name).finalize().into()
    }

    /// Returns true if the id matches the content, and the initial cluster members are sorted, distinct and within the
    /// size limit. A configuration from a peer must pass this check.
    pub fn is_genuine(&self, name: &ClusterName) -> bool {
        self.founders
            .is_sorted_by(|earlier, later| earlier.id < later.id)
            && (1..=MOST_FOUNDERS).contains(&self.founders.len())
            && self.id == id_hash::truncate_digest(self.hash(name)).into()
    }

    /// Returns true if the initial cluster members match the expected number or the named list in `expectation`.
    pub(crate) fn matches_expectation(&self, expectation: &FounderExpectation) -> bool {
        match expectation {
            FounderExpectation::Count(_) => self.founders.len() == expectation.expect(),
            FounderExpectation::Named(named) => self.ids().eq(named.ids().iter().copied()),
        }
    }

    /// Returns the cluster id.
    pub fn id(&self) -> ClusterId {
        self.id
    }

    /// Returns the ballot that first proposed this configuration.
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Returns the initial cluster members, ordered by node id. The first has ordinal (member number) 1.
    pub fn founders(&self) -> &[Founder] {
        &self.founders
    }

    /// Returns the override details if an operator named the initial cluster members, or `None` if Paxos chose them.
    pub fn operator(&self) -> Option<&Override> {
        self.operator.as_ref()
    }

    /// Returns true if this is an override that names the cluster `id` among those that it replaces.
    pub(crate) fn replaces(&self, id: ClusterId) -> bool {
        self.operator()
            .is_some_and(|operator| operator.overrides.contains(&id))
    }

    /// Returns the entry for the node `id`, if it is an initial cluster member.
    pub fn founder(&self, id: NodeId) -> Option<&Founder> {
        self.founders.iter().find(|founder| founder.id == id)
    }

    /// Returns an initial cluster member's position, from 1 to N. It is the same on every node.
    pub fn ordinal(&self, id: NodeId) -> Option<u16> {
        let position = self.founders.iter().position(|founder| founder.id == id)?;
        u16::try_from(position + 1).ok()
    }

    /// Returns the initial cluster members' node ids.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.founders.iter().map(|founder| founder.id)
    }

    /// Hashes the configuration. Each field is length-prefixed, so that the boundaries between fields are unambiguous.
    /// The id is left out, because it is derived from this hash.
    fn hash(&self, name: &ClusterName) -> Sha256 {
        let Self {
            ballot,
            founders,
            operator,
            ..
        } = self;

        let mut hash = Sha256::new();
        let mut field = |bytes: &[u8]| {
            hash.update((bytes.len() as u64).to_be_bytes());
            hash.update(bytes);
        };
        let number = |count: usize| (count as u64).to_be_bytes();

        field(b"chronik-founding-1");
        field(name.as_str().as_bytes());
        field(&ballot.round.to_be_bytes());
        field(ballot.node.as_bytes());

        field(&number(founders.len()));
        for founder in founders {
            field(founder.id.as_bytes());
            field(founder.name.as_str().as_bytes());
            field(founder.addr.to_string().as_bytes());
            field(&number(founder.endpoints.len()));
            for (name, address) in &founder.endpoints {
                field(name.as_str().as_bytes());
                field(address.as_bytes());
            }
        }

        if let Some(operator) = operator {
            field(if operator.forced {
                b"operator, forced"
            } else {
                b"operator"
            });
            for overridden in &operator.overrides {
                field(overridden.as_bytes());
            }
            // Old versions recorded no author, and the ids of their configurations must still match.
            if !self.is_legacy() {
                field(operator.by.to_string().as_bytes());
                field(&operator.by.at_ms.to_be_bytes());
            }
        }
        hash
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::fixture::{founder, id, name};

    #[test]
    fn ballot_is_displayed_as_round_and_proposer() {
        let ballot = Ballot {
            round: 3,
            node: id(1),
        };

        assert_eq!(ballot.to_string(), format!("3 of {}", id(1)));
    }

    #[test]
    fn rejects_config_that_is_malformed_altered_or_for_other_cluster() {
        let ballot = Ballot {
            round: 3,
            node: id(1),
        };
        let config_of = |founders: &[usize]| {
            InitialConfig::new(
                &name(),
                ballot,
                founders.iter().copied().map(founder).collect(),
                None,
            )
        };
        let valid = config_of(&[2, 0, 1]);

        assert!(valid.is_genuine(&name()));
        assert!(!valid.is_genuine(&"other".parse().unwrap()));
        assert!(!config_of(&[]).is_genuine(&name()), "no founders");
        assert!(
            !config_of(&[0, 0, 1]).is_genuine(&name()),
            "duplicate founder"
        );

        // The id is a hash of the contents, and no longer matches them.
        let altered = InitialConfig {
            ballot: Ballot { round: 4, ..ballot },
            ..valid
        };
        assert!(!altered.is_genuine(&name()));
    }

    /// The time at which an operator issued an override cannot be altered without changing the cluster id.
    #[test]
    fn time_of_override_is_part_of_cluster_id() {
        let ballot = Ballot {
            round: 3,
            node: id(1),
        };
        let id_if_issued_at = |at_ms: u64| {
            let operator = Override {
                by: Author { by: None, at_ms },
                ..Override::default()
            };
            InitialConfig::new(&name(), ballot, vec![founder(0)], Some(operator)).id()
        };

        assert_ne!(id_if_issued_at(1), id_if_issued_at(2));
    }
}
