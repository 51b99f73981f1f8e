//! Connects the succession of voters to what gossip and bootstrap know. The succession lets the agents replace voters
//! by themselves until a server reports a voter list.

use crate::{
    bootstrap::Bootstrap,
    discovery::Discovery,
    membership::Membership,
    roster,
    seats::{Participation, Succession, SuccessionView},
};

/// Borrows the [`Surroundings`] field by field. Unlike a method, this leaves the succession free to be changed.
macro_rules! surroundings {
    ($machine:ident) => {
        $crate::machine::voter_succession::Surroundings {
            bootstrap: &$machine.bootstrap,
            membership: &$machine.membership,
            discovery: &$machine.seeds.discovery,
            has_key: $machine.gossip.keyring().is_some(),
            is_duplicate: $machine.duplicate.is_some(),
        }
    };
}
pub(super) use surroundings;

/// The parts of the machine that the succession reads.
#[derive(Clone, Copy)]
pub(super) struct Surroundings<'a> {
    pub(super) bootstrap: &'a Bootstrap,
    pub(super) membership: &'a Membership,
    pub(super) discovery: &'a Discovery,
    pub(super) has_key: bool,
    /// True while another agent uses this node's id.
    pub(super) is_duplicate: bool,
}

impl<'a> Surroundings<'a> {
    /// Returns what the succession needs to know, or `None` if there is no cluster.
    pub(super) fn view(self, succession: &Succession) -> Option<SuccessionView<'a>> {
        let cluster = self.bootstrap.cluster()?;
        let is_in_doubt = self.is_duplicate || self.bootstrap.fault().is_some();

        let listed_by_successor = roster::listed_by_successor(self.bootstrap, succession);
        let server_voters = match &listed_by_successor {
            Some(listed) => Some(&listed.voters),
            None => self.bootstrap.has_server_list().then_some(&cluster.voters),
        };
        let is_listed_by_server = server_voters.is_some()
            || cluster.initial_config.is_none()
            || succession.intent.participation == Participation::Driver;

        Some(SuccessionView {
            cluster,
            bootstrap: self.bootstrap,
            membership: self.membership,
            discovery: self.discovery,
            has_key: self.has_key,
            has_server_changed_list: server_voters
                .is_some_and(|voters| !succession.has_voters(voters)),
            server_voters: server_voters
                .map(|voters| voters.iter().filter_map(|voter| voter.id).collect()),
            is_listed_by_server,
            may_change: !is_in_doubt && !is_listed_by_server,
            has_had_server: self.bootstrap.has_had_server(),
        })
    }
}
