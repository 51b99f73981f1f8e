//! Defines the succession's view of the rest of the machine.

use std::collections::BTreeSet;

use crate::{
    bootstrap::{Bootstrap, Cluster},
    discovery::Discovery,
    membership::Membership,
    node::NodeId,
};

/// What a node knows beside the succession's own state.
#[derive(Debug, Clone)]
pub(crate) struct SuccessionView<'a> {
    /// The cluster according to bootstrap.
    pub(crate) cluster: &'a Cluster,
    pub(crate) bootstrap: &'a Bootstrap,
    pub(crate) membership: &'a Membership,
    pub(crate) discovery: &'a Discovery,
    /// True if gossip is encrypted, so that every member is trusted.
    pub(crate) has_key: bool,
    /// True if a server has listed the voters, or if the local one has a driver, which will.
    pub(crate) is_listed_by_server: bool,
    /// The agents of the voters that a server has listed, if one has.
    pub(crate) server_voters: Option<BTreeSet<NodeId>>,
    /// True if a server's list has other voters than the agents', which ends the seats.
    pub(crate) has_server_changed_list: bool,
    /// False if a server has listed the voters, or if this node's identity or state is in doubt.
    pub(crate) may_change: bool,
    /// True if a server has ever reported data of the cluster.
    pub(crate) has_had_server: bool,
}
