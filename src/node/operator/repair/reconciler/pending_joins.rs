//! Tracks pending joins for kinds of server that add themselves to the cluster when they start. Until then, the
//! leader's agent treats each admitted server as a member, so that the admission policy counts it.
//!
//! The simulator has no such server.

use chronik_rules::admission::Change;
use chronik_servers::{MemberChange, ServerMember, ServerPollResult};

/// The servers that have been admitted but do not yet appear in the cluster configuration.
#[derive(Debug, Default)]
pub(super) struct PendingJoins(Vec<ServerMember>);

impl PendingJoins {
    /// Updates the list of servers that are about to join: adds one that is being admitted, or drops one that is being
    /// removed before it has joined. Returns true if it did either, because the change is then complete. Returns false
    /// for any other change, which must be sent to the server.
    pub(super) fn record_change(&mut self, change: &Change, made: &MemberChange) -> bool {
        match (change, made) {
            (
                Change::AdmitVoter(joiner) | Change::AdmitLearner(joiner),
                MemberChange::Admit {
                    name,
                    address,
                    number,
                    votes,
                    ..
                },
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

    /// Returns a copy of the poll result whose member list also includes the servers that were admitted but have not
    /// joined yet. Servers that the poll result already lists have joined, and are no longer tracked.
    pub(super) fn merge_into(&mut self, response: &ServerPollResult) -> ServerPollResult {
        let has_joined = |joiner: &ServerMember| {
            response
                .members
                .iter()
                .any(|member| member.addresses == joiner.addresses)
        };
        self.0.retain(|joiner| !has_joined(joiner));

        let mut response = response.clone();
        response.members.extend(self.0.iter().cloned());
        response
    }
}
