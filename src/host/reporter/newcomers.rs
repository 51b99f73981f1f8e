//! Tracks pending joins for kinds of server that add themselves to the cluster when they start. Until then, the
//! leader's agent treats each admitted server as a member, so that the admission policy counts it.

use crate::{
    admission::Change,
    servers::{Answer, MemberChange, ServerMember},
};

/// The servers that have been admitted but do not yet appear in the cluster configuration.
#[derive(Debug, Default)]
pub(super) struct Newcomers(Vec<ServerMember>);

impl Newcomers {
    /// Records an admission, or the removal of a pending join. Returns true if that completes the change, so that no
    /// request to the server is needed.
    pub(super) fn take(&mut self, change: &Change, made: &MemberChange) -> bool {
        match (change, made) {
            (
                Change::AdmitVoter(newcomer) | Change::AdmitLearner(newcomer),
                MemberChange::Admit { name, address, number, votes, .. },
            ) => {
                self.0.push(ServerMember {
                    // The server has no member id until it starts, so use its agent's id.
                    member: newcomer.node.to_string(),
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
                self.0.retain(|newcomer| newcomer.member != *member);
                self.0.len() < before
            }
            _ => false,
        }
    }

    /// Returns the server's status with the pending joins added as members, and forgets those that have completed.
    pub(super) fn complete(&mut self, answer: &Answer) -> Answer {
        let is_there = |newcomer: &ServerMember| {
            answer.members.iter().any(|member| member.addresses == newcomer.addresses)
        };
        self.0.retain(|newcomer| !is_there(newcomer));
        let mut answer = answer.clone();
        answer.members.extend(self.0.iter().cloned());
        answer
    }
}
