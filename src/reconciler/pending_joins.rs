//! Tracks pending joins for kinds of server that add themselves to the cluster when they start. Until then, the
//! leader's agent treats each admitted server as a member, so that the admission policy counts it.

use crate::{
    admission::Change,
    servers::{MemberChange, ServerMember, ServerPollResult},
};

/// The servers that have been admitted but do not yet appear in the cluster configuration.
#[derive(Debug, Default)]
pub(super) struct PendingJoins(Vec<ServerMember>);

impl PendingJoins {
    /// Records an admission, or the removal of a pending join. Returns true if that completes the change, so that no
    /// request to the server is needed.
    pub(super) fn record_change(&mut self, change: &Change, made: &MemberChange) -> bool {
        match (change, made) {
            (
                Change::AdmitVoter(joiner) | Change::AdmitLearner(joiner),
                MemberChange::Admit { name, address, number, votes, .. },
            ) => {
                self.0.push(ServerMember {
                    // The server has no member id until it starts, so use its agent's id.
                    member: joiner.node.to_string(),
                    name: name.clone(),
                    addresses: vec![address.clone()],
                    votes: *votes,
                    number: *number,
                    has_run: Some(false),
                    is_up: Some(false),
                });
                true
            }
            (_, MemberChange::Remove { member, .. }) => {
                let before = self.0.len();
                self.0.retain(|joiner| joiner.member != *member);
                self.0.len() < before
            }
            _ => false,
        }
    }

    /// Returns the server's status with the pending joins added as members, and forgets those that have completed.
    pub(super) fn merge_into(&mut self, response: &ServerPollResult) -> ServerPollResult {
        let has_joined = |joiner: &ServerMember| {
            response.members.iter().any(|member| member.addresses == joiner.addresses)
        };
        self.0.retain(|joiner| !has_joined(joiner));
        let mut response = response.clone();
        response.members.extend(self.0.iter().cloned());
        response
    }
}
