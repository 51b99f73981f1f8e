//! Defines the response to `GET /v1/rtt`, which gives the round-trip time between two members.

use chronik_core::node::{NodeId, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response to `GET /v1/rtt`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Rtt {
    /// The source member.
    pub from: RttEnd,
    /// The destination member.
    pub to: RttEnd,
    /// The round-trip time between the two members, in seconds; null if it is not known yet.
    pub rtt_s: Option<f64>,
    /// The method by which `rtt_s` was obtained; null if `rtt_s` is null.
    pub basis: Option<RttBasis>,
    /// The error of an estimate as a fraction of the round-trip time, as reported by the members; null if the time was
    /// measured.
    pub relative_error: Option<f64>,
}

/// One of the two members in a round-trip time query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RttEnd {
    /// The member's node id.
    pub id: NodeId,
    /// The member's human-readable name.
    pub name: NodeName,
}

/// The method by which a round-trip time was obtained.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RttBasis {
    /// Measured by the probes of the responding agent, which is one of the two members.
    Measured,
    /// Estimated from the network coordinates of both members.
    Estimated,
}
