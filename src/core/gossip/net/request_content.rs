//! What an outbound connection sends, and who may answer it.

use super::request_retries::RequestRetries;
use crate::{
    gossip::encoding::{cbor, tcp_messages::Request},
    node::NodeId,
};

/// Who may answer a request.
#[derive(Debug)]
pub(crate) enum Recipient {
    Anyone,
    /// The request is an identity query. This other request is held until the response has been accepted.
    Unidentified(Box<DialContent>),
    /// Only this node.
    Identified(NodeId),
}

/// The request of a queued dial. The full state is encoded only when the connection opens, so the queue never holds
/// copies of it.
#[derive(Debug)]
pub(crate) enum DialContent {
    /// This node's full state.
    State,
    /// The digest of this node's state.
    Digest,
    /// An already encoded request.
    Payload(Vec<u8>),
    /// A retry of an earlier request.
    Retry(RequestRetries),
}

impl DialContent {
    /// Encodes a request that is already complete.
    pub(crate) fn encode(request: &Request) -> Self {
        Self::Payload(cbor::write(request))
    }
}
