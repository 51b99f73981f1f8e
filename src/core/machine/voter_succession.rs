//! Connects the succession of voters to what gossip and bootstrap know. The succession lets the agents replace voters
//! by themselves until a server reports a voter list.

use crate::{
    bootstrap::{Bootstrap, Cluster, Successors, Voter, VoterName},
    discovery::Discovery,
    membership::Membership,
    mode::VoterSource,
    node::{Endpoints, NodeId},
    succession::{Participation, Succession, SuccessionView, VoterListReport},
};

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

        Some(SuccessionView {
            cluster,
            membership: self.membership,
            discovery: self.discovery,
            has_key: self.has_key,
            predecessor: succession
                .predecessor(|voter| self.bootstrap.current_agent_of(voter, cluster.id)),
            may_change: !is_in_doubt && self.source(succession) == VoterSource::Agents,
            has_had_server: self.bootstrap.has_had_server(),
        })
    }

    /// Returns the voters that have taken the place of the initial members, unless bootstrap has a server's list.
    pub(super) fn successors(self, succession: &Succession) -> Option<Successors> {
        let cluster = self.bootstrap.cluster()?;
        let chosen = succession.voters(cluster.id)?;
        if self.bootstrap.has_server_list() {
            return None;
        }
        if let Some(reported) = self.bootstrap.voters_listed_by(chosen) {
            return Some(reported);
        }

        // As with an initial member, the vote goes with the server's data if its agent has lost its state.
        let mut agents = chosen.clone();
        for voter in chosen {
            let is_other_agent = agents.insert(self.bootstrap.current_agent_of(*voter, cluster.id));
            if is_other_agent {
                agents.remove(voter);
            }
        }

        let voters = agents
            .iter()
            .map(|id| describe_voter(*id, cluster, self.membership));
        Some(Successors {
            cluster_id: cluster.id,
            voters: voters.collect(),
            config_index: None,
        })
    }

    /// Describes the list of voters of `cluster`, which is the one that API readers see.
    pub(super) fn report(
        self,
        succession: &Succession,
        cluster: Option<&Cluster>,
    ) -> VoterListReport {
        let mut report = VoterListReport {
            source: self.source(succession),
            ..VoterListReport::default()
        };

        if report.source == VoterSource::Agents
            && let Some(view) = self.view(succession)
        {
            succession.describe(&view, &mut report);
        }
        if let Some(cluster) = cluster {
            report.add_announcements(cluster, self.membership);
        }
        report
    }

    fn source(self, succession: &Succession) -> VoterSource {
        let is_reported = |successors: Successors| successors.config_index.is_some();
        let is_listed_by_server = succession.intent.participation == Participation::Driver
            || self.bootstrap.has_server_list()
            || self.successors(succession).is_some_and(is_reported);
        VoterSource::of(self.bootstrap, self.membership, is_listed_by_server)
    }
}

fn describe_voter(id: NodeId, cluster: &Cluster, membership: &Membership) -> Voter {
    if let Some(founder) = cluster.voters.iter().find(|voter| voter.id == Some(id)) {
        return founder.clone();
    }

    let member = membership.members.get(&id);
    Voter {
        id: Some(id),
        ordinal: None,
        name: member.map(|member| VoterName(member.name.clone())),
        endpoints: member.map_or_else(Endpoints::new, |member| member.endpoints.clone()),
    }
}
