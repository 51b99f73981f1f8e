//! Defines the metadata that each node publishes about itself. Only the node itself can change it.

use std::num::NonZeroU16;

use crate::{
    bootstrap::{Attestation, ClusterId},
    node::{Endpoints, NodeId, NodeName, Role, Tags},
};

/// The metadata that a node publishes about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metadata {
    /// The node's human-readable name.
    pub name: NodeName,
    /// The node's role: server or observer.
    pub role: Role,
    /// The number of founders that the node is configured to expect (`--bootstrap-expect`).
    pub expect: Option<NonZeroU16>,
    /// The addresses of the node's local server.
    pub endpoints: Endpoints,
    /// The node's user-defined tags.
    pub tags: Tags,
    /// A summary of the node's bootstrap state.
    pub founding: BootstrapSummary,
}

/// The gossiped summary of a node's bootstrap state. The full state is sent only on request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BootstrapSummary {
    /// Id of the cluster that the node knows, if any.
    pub cluster_id: Option<ClusterId>,
    /// Version of the voter list that the node knows.
    pub config_index: u64,
    /// True if the node knows that the servers' cluster has actually formed.
    pub established: bool,
    /// The local server's report of whether it has data.
    pub attestation: Attestation,
    /// Whether the node's local server is up, judging by its heartbeats; `None` if unknown.
    pub server_up: Option<bool>,
    /// Digest of the node's list of founders, if it is configured with an explicit list.
    pub named: Option<u64>,
    /// Digest of the node's replicated bootstrap state; `None` if that is empty.
    pub knowledge: Option<u64>,
    /// True if the node has voted in a bootstrap under this cluster name, or may do so during the current run of its
    /// agent.
    pub may_vote: bool,
    /// True if the node has voted in a bootstrap under this cluster name. Such a vote still counts after the node has
    /// left.
    pub has_voted: bool,
}

impl Default for BootstrapSummary {
    /// Returns the summary assumed for a node that has published none. To be safe, such a node is assumed to have
    /// voted.
    fn default() -> Self {
        Self {
            cluster_id: None,
            config_index: 0,
            established: false,
            attestation: Attestation::Silent,
            server_up: None,
            named: None,
            knowledge: None,
            may_vote: true,
            has_voted: true,
        }
    }
}

impl Metadata {
    /// Returns placeholder metadata for a node whose own has not arrived yet.
    pub(crate) fn placeholder(id: NodeId) -> Self {
        Self {
            name: id.to_string().parse().expect("a node id is a valid name"),
            role: Role::Observer,
            expect: None,
            endpoints: Endpoints::new(),
            tags: Tags::new(),
            founding: BootstrapSummary::default(),
        }
    }
}
