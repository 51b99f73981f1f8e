//! Defines the metadata that each node publishes about itself. Only the node itself can change it.

use std::num::NonZeroU16;

use super::reserved_tag::ReservedTag;
use crate::{
    cluster_id::ClusterId,
    node::{Endpoints, NodeId, NodeName, Role, Tags},
};

/// A server's statement on whether it has data, as published in gossip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attestation {
    /// The server has not yet told its agent whether it has data.
    Silent,
    /// The server has no data.
    Empty,
    /// The server has data.
    HoldsData,
}

/// The metadata that a node publishes about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metadata {
    /// The node's human-readable name.
    pub name: NodeName,
    /// The node's role: server or observer.
    pub role: Role,
    /// The number of servers that the node expects to form the initial cluster (`--bootstrap-expect`).
    pub expect: Option<NonZeroU16>,
    /// The addresses of the node's local server.
    pub endpoints: Endpoints,
    /// The node's user-defined tags.
    pub tags: Tags,
    /// A summary of the node's bootstrap state.
    pub bootstrap: BootstrapSummary,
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
    /// Digest of the list of servers that should form the initial cluster, if the node is configured with an explicit
    /// list.
    pub named: Option<u64>,
    /// Digest of the bootstrap data that nodes replicate to each other, so that peers can tell whether their copies
    /// differ; `None` if the node has no such data.
    pub replicated_state: Option<u64>,
    /// True if the node may be a participant in the Paxos vote on this cluster's initial members: it has already voted,
    /// or it may vote before its agent next restarts.
    pub may_vote: bool,
    /// True if the node has taken part in the Paxos vote on this cluster's initial members. Its vote still counts after
    /// the node has left.
    pub has_voted: bool,
}

impl BootstrapSummary {
    /// Returns true if the node's server is up, and the node does not belong to the cluster `id`.
    pub fn runs_server_outside(&self, id: ClusterId) -> bool {
        self.server_up == Some(true) && self.cluster_id != Some(id)
    }
}

impl Default for BootstrapSummary {
    /// Returns the bootstrap summary assumed for a node that has not published one. It says that the node has voted on
    /// the initial cluster, because overlooking a vote would be unsafe.
    fn default() -> Self {
        Self {
            cluster_id: None,
            config_index: 0,
            established: false,
            attestation: Attestation::Silent,
            server_up: None,
            named: None,
            replicated_state: None,
            may_vote: true,
            has_voted: true,
        }
    }
}

impl Metadata {
    /// Returns true if a server on the member's own host has reported, or has a driver.
    pub fn has_server(&self) -> bool {
        self.bootstrap.attestation != Attestation::Silent
            || self.bootstrap.server_up.is_some()
            || ReservedTag::Server.of(&self.tags).is_some()
    }

    /// Returns placeholder metadata for a node whose own has not arrived yet.
    pub fn placeholder(id: NodeId) -> Self {
        Self {
            name: id.to_string().parse().expect("a node id is a valid name"),
            role: Role::Observer,
            expect: None,
            endpoints: Endpoints::new(),
            tags: Tags::new(),
            bootstrap: BootstrapSummary::default(),
        }
    }
}
