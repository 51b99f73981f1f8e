//! Defines the commands that a status suggests while the agents keep the voters themselves.

use std::fmt;

use chronik_core::{membership::Membership, node::NodeId, suggestion::Suggestion};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    Forget(NodeArgument),
    ReplaceVoter(NodeArgument),
    AddVoter(NodeArgument),
    RenewVoters,
}

/// A node, as a command names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeArgument {
    pub id: NodeId,
    text: String,
}

impl NodeArgument {
    /// Uses the node's name, unless another member has it too.
    pub(super) fn new(membership: &Membership, id: NodeId) -> Self {
        let name = membership.members.get(&id).map(|member| &member.name);
        let usable = name.filter(|name| {
            let members = membership.members.values();
            members.filter(|member| member.name == **name).count() == 1
        });

        let text = usable.map_or_else(|| id.to_string(), ToString::to_string);
        Self { id, text }
    }
}

impl fmt::Display for NodeArgument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Forget(node) => Suggestion::Forget(&node.text).fmt(f),
            Self::ReplaceVoter(node) => Suggestion::ReplaceVoter(&node.text).fmt(f),
            Self::AddVoter(node) => Suggestion::AddVoter(&node.text).fmt(f),
            Self::RenewVoters => f.write_str(
                "`chronik-agent voters renew` on any one host, which keeps the cluster and deletes no data",
            ),
        }
    }
}
