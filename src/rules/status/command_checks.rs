//! Creates the commands that a status suggests.
//!
//! Each constructor makes the checks of the command itself, so a status cannot show one that would be refused.

use chronik_core::node::NodeId;

use super::{
    command::{Command, NodeArgument},
    facts::Facts,
};
use crate::{seat_change::SeatChange, survivors};

impl Command {
    pub(super) fn forget(facts: &Facts<'_>, id: NodeId) -> Option<Self> {
        let member = facts.membership.members.get(&id)?;
        let recovered = survivors::lost_successor(facts.membership, facts.bootstrap);
        if member.status.is_active() || recovered.is_some_and(|cluster| cluster.has_voter(id)) {
            return None;
        }

        Some(Self::Forget(NodeArgument::new(facts.membership, id)))
    }

    pub(super) fn replace_voter(facts: &Facts<'_>, id: NodeId) -> Option<Self> {
        let node = NodeArgument::new(facts.membership, id);
        seat_change(facts)?
            .plan_replacement(&node.to_string())
            .ok()?;
        Some(Self::ReplaceVoter(node))
    }

    pub(super) fn add_voter(facts: &Facts<'_>, id: NodeId) -> Option<Self> {
        let node = NodeArgument::new(facts.membership, id);
        seat_change(facts)?
            .plan_addition(&node.to_string())
            .ok()??;
        Some(Self::AddVoter(node))
    }

    pub(super) fn renew_voters(facts: &Facts<'_>) -> Option<Self> {
        let is_accepted = facts.contact.renewal_refusal.is_none();
        is_accepted.then_some(Self::RenewVoters)
    }
}

fn seat_change<'a>(facts: &'a Facts<'_>) -> Option<SeatChange<'a>> {
    Some(SeatChange {
        me: facts.me,
        membership: facts.membership,
        cluster: facts.cluster_of_agents()?,
        quorum: facts.quorum,
        size: facts.roster.list.target_size,
        last_copies: &facts.roster.list.last_copies,
        unreachable: facts.contact.unreachable,
    })
}
