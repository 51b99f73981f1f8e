//! Defines the commands that query or change the membership of the server's cluster.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::{
    bootstrap::{AdmissionStatus, ClusterId, ReportRefused},
    membership_rpc::{
        AgentStatusReport, ChangeOperation, ChangeRequest, ChangeResponse, ChangeResult,
    },
    node::NodeId,
};
use tokio::sync::oneshot;

use super::error::HandleError;

/// A command that queries or changes the membership of the server's cluster.
#[derive(Debug)]
pub enum MembershipRpcCommand {
    /// Ask other agents for the state of their servers, and which of the nodes in `about` they consider down.
    Survey {
        /// The nodes to ask about.
        about: BTreeSet<NodeId>,
        /// True to send the query to the nodes in `about` themselves; false to send it to all agents that run next to a
        /// server.
        among: bool,
        /// The agents' responses received within about a second, plus this agent's own.
        reply: oneshot::Sender<BTreeMap<NodeId, AgentStatusReport>>,
    },
    /// Send each of these agents its server's admission status: added to the cluster, or why it must wait.
    Tell(Vec<(NodeId, AdmissionStatus)>),
    /// Forward an operator's membership change request to the leader's agent.
    Wish {
        /// The leader's agent, which may be this node.
        leader: NodeId,
        /// The operation: add, remove or replace.
        verb: ChangeOperation,
        /// The agent or member to change, by id or name.
        node: String,
        /// The one-time number that confirms a change. A request with `None` is a dry run, which returns the planned
        /// change and such a number. Repeating the request with that number carries out the plan.
        ticket: Option<u64>,
        /// The channel for the request's outcome.
        reply: oneshot::Sender<ChangeResponse>,
    },
    /// Record an operator's command that makes the local server the only voter from now on.
    Recover {
        /// The cluster to recover.
        cluster_id: ClusterId,
        /// The reply, sent once the operator's command is persisted or rejected.
        reply: oneshot::Sender<Result<(), HandleError<ReportRefused>>>,
    },
    /// Respond to a membership change request that another node forwarded.
    Grant {
        /// The node that sent the request.
        to: NodeId,
        /// The operator's request to add, remove or replace a member, which this command answers.
        wish: ChangeRequest,
        /// The response.
        granted: ChangeResult,
    },
}
