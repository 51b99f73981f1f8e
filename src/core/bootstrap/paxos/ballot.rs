//! Defines Paxos ballot numbers, which order the attempts to agree on the initial configuration.

use std::fmt;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::{bootstrap::cbor, node::NodeId};

/// A Paxos ballot number, identifying one attempt to agree on the initial configuration. Ballots are ordered by round,
/// then by node, so two nodes never use the same one. A node never reuses a ballot, because it saves its own promise
/// before announcing it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct Ballot {
    /// Number of the attempt; it grows across restarts.
    #[n(0)]
    pub round: u64,
    /// The proposer.
    #[cbor(n(1), with = "cbor::node_id")]
    pub node: NodeId,
}

/// Maximum number of rounds by which a ballot may exceed the last promise. It is far more than all servers could start
/// while one is offline, but small enough that no message can exhaust the round numbers.
const MAX_ROUNDS_AHEAD: u64 = 1 << 32;

impl Ballot {
    /// Returns true if this ballot's round is at most `MAX_ROUNDS_AHEAD` rounds above the last promised ballot.
    pub(crate) fn is_within_round_limit(&self, promised: Option<Self>) -> bool {
        self.round
            .saturating_sub(promised.map_or(0, |promised| promised.round))
            <= MAX_ROUNDS_AHEAD
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.round, self.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::fixture::id;

    #[test]
    fn limits_how_far_round_may_exceed_last_promise() {
        let ballot = |round| Ballot { round, node: id(0) };

        assert!(ballot(MAX_ROUNDS_AHEAD).is_within_round_limit(None));
        assert!(!ballot(MAX_ROUNDS_AHEAD + 1).is_within_round_limit(None));

        let promised = Some(ballot(7));
        assert!(ballot(0).is_within_round_limit(promised));
        assert!(ballot(7 + MAX_ROUNDS_AHEAD).is_within_round_limit(promised));
        assert!(!ballot(8 + MAX_ROUNDS_AHEAD).is_within_round_limit(promised));
    }
}
