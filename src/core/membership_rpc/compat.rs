//! Converts between typed values and the texts that also carry them.
//!
//! Consent to data loss and "not the leader" each travel twice: in a field, and in a text. The field decides if it is
//! present. An agent of 0.10.0 knows only the texts, so they can go once that release is refused.

use super::message::{
    ChangeOperation, ChangeRequest, ChangeResponse, ChangeResult, ChangeResultKind,
};
use crate::node::NodeId;

/// The response of an agent that does not make the changes. A requester that skips the field compares this text.
const NOT_LEADER: &str = "the server is no longer the leader";
/// Follows the member's name. An agent that does not know it finds no such member, and refuses.
const ACCEPTS_DATA_LOSS: &str = " --i-will-lose-data";

/// The subject of a membership request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeTarget<'a> {
    /// The agent or member, by id or name.
    pub node: &'a str,
    /// True if the operator accepts the loss of that member's data.
    pub accepts_data_loss: bool,
}

impl<'a> ChangeTarget<'a> {
    /// Names a node, without consent to the loss of data.
    pub fn new(node: &'a str) -> Self {
        Self {
            node,
            accepts_data_loss: false,
        }
    }

    /// Parses the name in a request, which may have the consent appended.
    pub fn from_wire(text: &'a str) -> Self {
        Self {
            node: text.trim_end_matches(ACCEPTS_DATA_LOSS),
            accepts_data_loss: text.ends_with(ACCEPTS_DATA_LOSS),
        }
    }

    /// Encodes the target. The consent suffix is first stripped from the name, so that a name cannot pass for consent.
    pub fn to_wire(self) -> String {
        let mut text = self.node.trim_end_matches(ACCEPTS_DATA_LOSS).to_owned();
        if self.accepts_data_loss {
            text.push_str(ACCEPTS_DATA_LOSS);
        }
        text
    }

    /// Returns true if the `requester` is leaving permanently, which it says by naming its own id.
    pub fn is_departure(self, operation: ChangeOperation, requester: NodeId) -> bool {
        operation == ChangeOperation::Remove && self.node == requester.to_string()
    }
}

impl ChangeRequest {
    pub(super) fn new(
        request_id: u64,
        verb: ChangeOperation,
        target: ChangeTarget<'_>,
        ticket: Option<u64>,
    ) -> Self {
        Self {
            request_id,
            verb,
            node: target.to_wire(),
            ticket,
            accepts_data_loss: Some(target.accepts_data_loss),
        }
    }

    /// Returns the member to change, and whether the operator accepts the loss of its data.
    pub fn target(&self) -> ChangeTarget<'_> {
        let named = ChangeTarget::from_wire(&self.node);
        ChangeTarget {
            node: named.node,
            accepts_data_loss: self.accepts_data_loss.unwrap_or(named.accepts_data_loss),
        }
    }
}

impl ChangeResult {
    /// Returns the answer of an agent whose server is not the leader.
    pub fn not_leader() -> Self {
        Self::of(ChangeResultKind::Waits)(NOT_LEADER.to_owned())
    }
}

impl ChangeResponse {
    /// Returns false for [`ChangeResult::not_leader`].
    pub fn is_from_leader(&self) -> bool {
        let is_not_leader = self.is_not_leader.unwrap_or(self.text == NOT_LEADER);
        !is_not_leader
    }
}

#[cfg(test)]
mod tests;
