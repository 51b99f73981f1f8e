//! Defines a founder's reply to an operator override (`bootstrap override`).

use std::{collections::BTreeSet, fmt};

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::{bootstrap::reason::list_format::DisplayList, cluster_id::ClusterId};

/// An initial cluster member's reply to an operator override: acceptance, or the reason for refusing.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(rename_all = "snake_case")]
pub enum OverrideReply {
    /// The initial cluster member has accepted the override. This is irrevocable.
    #[n(0)]
    Accepted,
    /// Refused: the initial member knows of these clusters, and the operator's override does not list them among those
    /// that it replaces. Accepting could cause a split brain.
    #[n(1)]
    Unnamed(#[n(0)] BTreeSet<ClusterId>),
    /// Refused: this cluster is already running.
    #[n(2)]
    Established(#[n(0)] ClusterId),
    /// Refused: the initial cluster member's server has been started or has data.
    #[n(3)]
    Begun,
    /// Refused: the initial cluster member no longer votes because its persistent state was copied or rolled back. See
    /// [`UntrustedRecord`](crate::bootstrap::UntrustedRecord).
    #[n(4)]
    Doubted,
    /// Refused: there is no gossip key, so the initial cluster member accepts only an override issued at its own agent.
    #[n(5)]
    Unsaid,
}

impl fmt::Display for OverrideReply {
    /// Writes the reply as a phrase that follows the initial cluster member's name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Accepted => f.write_str("has accepted"),
            Self::Unnamed(clusters) => {
                let clusters = DisplayList(clusters.iter().copied().collect());
                write!(
                    f,
                    "knows cluster {clusters}, which this `bootstrap override` does not replace"
                )
            }
            Self::Established(cluster) => {
                write!(f, "knows that cluster {cluster} has already formed")
            }
            Self::Doubted => f.write_str("cannot vote in the bootstrap until its agent is reset"),
            Self::Unsaid => f.write_str(
                "does not accept operator commands from other agents without \
                 --encrypt-key-file: run the same command on its own agent",
            ),
            Self::Begun => {
                f.write_str("has a server that has been started, holds data, or was told to start")
            }
        }
    }
}
