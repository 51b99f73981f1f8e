//! Defines the reconciler's command to the event loop, which owns the planners' shared state and sends the surveys.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::{membership_rpc::AgentStatusReport, node::NodeId};
use chronik_rules::planner::Update;
use tokio::sync::oneshot;

/// An update of the shared state, followed by a survey that carries it.
#[derive(Debug)]
pub(crate) struct PlannerMessage {
    pub(crate) update: Update,
    pub(crate) asked: BTreeSet<NodeId>,
    pub(crate) about: BTreeSet<NodeId>,
    /// The responses, sent once the resulting shared state is published.
    pub(crate) reply: oneshot::Sender<BTreeMap<NodeId, AgentStatusReport>>,
}
