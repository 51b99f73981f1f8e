//! Defines operators' membership change requests, as delivered to the leader's agent.

use tokio::sync::oneshot;

use crate::{
    council::{Granted, Outcome, Verb, Wish},
    handle::{CouncilCommand, Handle, Stopped},
    node::NodeId,
};

/// A membership change request for the reporter task to handle.
#[derive(Debug)]
pub(crate) struct Wished {
    /// The operation: add, remove or replace.
    pub(crate) verb: Verb,
    /// The agent or member to change, by id or name.
    pub(crate) node: String,
    /// True to execute the first step of the plan; false to only return the plan.
    pub(crate) does: bool,
    /// The destination of the response.
    pub(crate) answering: Answering,
}

/// The destination of the response to a membership change request.
#[derive(Debug)]
pub(crate) enum Answering {
    /// A client of this agent's own API.
    Here(oneshot::Sender<Outcome>),
    /// The node that forwarded the request, with the original request.
    There(NodeId, Wish),
}

impl Answering {
    /// Sends the response to the requester.
    pub(super) async fn send(self, granted: Granted, handle: &Handle) -> Result<(), Stopped> {
        match self {
            Self::Here(reply) => {
                // The client may have gone.
                reply.send(Outcome::here(granted)).ok();
                Ok(())
            }
            Self::There(to, wish) => handle.council(CouncilCommand::Grant { to, wish, granted }).await,
        }
    }
}
