//! Defines the commands that a status suggests while the agents keep the voters themselves.

use std::fmt;

use chronik_core::{membership::Membership, node::NodeId};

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
    /// Uses the node's name, unless another member has it too, or a shell would not pass it on as it is.
    pub(super) fn new(membership: &Membership, id: NodeId) -> Self {
        let name = membership.members.get(&id).map(|member| &member.name);
        let usable = name.filter(|name| {
            let members = membership.members.values();
            let is_unique = members.filter(|member| member.name == **name).count() == 1;
            is_unique && is_plain_word(name.as_str())
        });

        let text = usable.map_or_else(|| id.to_string(), ToString::to_string);
        Self { id, text }
    }
}

fn is_plain_word(text: &str) -> bool {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || matches!(char, '-' | '_' | '.');
    !text.starts_with('-') && text.chars().all(is_plain)
}

impl fmt::Display for NodeArgument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Forget(node) => write!(f, "`chronik-agent forget {node}`"),
            Self::ReplaceVoter(node) => write!(f, "`chronik-agent voters replace {node}`"),
            Self::AddVoter(node) => write!(f, "`chronik-agent voters add {node}`"),
            Self::RenewVoters => f.write_str(
                "`chronik-agent voters renew` on any one host, which keeps the cluster and its data",
            ),
        }
    }
}
