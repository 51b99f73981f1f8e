//! Defines operators' membership change requests, as delivered to the leader's agent.

use chronik_core::{
    membership_rpc::{ChangeOperation, ChangeRequest, ChangeResponse, ChangeResult},
    node::NodeId,
};
use tokio::sync::oneshot;

use super::{Handle, MembershipRpcCommand, Stopped};

/// A membership change request for the reconciler to handle.
#[derive(Debug)]
pub(crate) struct QueuedChangeRequest {
    /// The operation: add, remove or replace.
    pub(crate) operation: ChangeOperation,
    /// The agent or member to change, by id or name.
    pub(crate) node: String,
    /// True to execute the first step of the plan; false to only return the plan.
    pub(crate) execute: bool,
    /// The destination of the response.
    pub(crate) requester: ChangeRequester,
}

/// The destination of the response to a membership change request.
#[derive(Debug)]
pub(crate) enum ChangeRequester {
    /// A client of this agent's own API.
    Local(oneshot::Sender<ChangeResponse>),
    /// The node that forwarded the request, with the original request.
    Remote(NodeId, ChangeRequest),
}

impl ChangeRequester {
    /// Returns the agent that received the request from its client. `me` is the local agent.
    pub(crate) fn agent(&self, me: NodeId) -> NodeId {
        match self {
            Self::Local(_) => me,
            Self::Remote(agent, _) => *agent,
        }
    }

    /// Sends the outcome of the request to the requester. Despite its name, `granted` may also be a refusal. A remote
    /// response is only queued for the event loop, which fails if the agent has stopped.
    pub(crate) async fn respond(
        self,
        granted: ChangeResult,
        handle: &Handle,
    ) -> Result<(), Stopped> {
        match self {
            Self::Local(reply) => {
                // The client may have gone.
                reply.send(ChangeResponse::here(granted)).ok();
                Ok(())
            }
            Self::Remote(to, request) => {
                let response = MembershipRpcCommand::Grant {
                    to,
                    wish: request,
                    granted,
                };
                handle.membership_rpc(response).await
            }
        }
    }
}
