//! Defines what is stored about the seats.

use serde::{Deserialize, Serialize};

use super::{consensus::DurableState, identity::Presented, voter_hosts::VoterHosts};
use crate::{bootstrap::ClusterId, node::NodeId};

/// The state that must survive a restart. Each part has a file of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SuccessionRecord {
    /// `None` while there is nothing to store about the agents' own list, as with a driver.
    pub list: Option<ListRecord>,
    /// The voters' hosts. They are kept both with a driver and with seats.
    pub hosts: VoterHosts,
}

/// The agents' own list, and this node's vote on the next one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRecord {
    pub(super) node: NodeId,
    pub(super) cluster_id: ClusterId,
    #[serde(flatten)]
    pub(super) state: DurableState,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) presented: Option<Presented>,
}
