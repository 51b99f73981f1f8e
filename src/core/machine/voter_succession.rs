//! Connects the succession of voters to what gossip and bootstrap know. The succession lets the agents replace voters
//! by themselves until a server reports a voter list.

use std::collections::BTreeSet;

use crate::{
    bootstrap::{Bootstrap, Cluster, Decision, Reason, Successors, Voter, VoterName},
    discovery::Discovery,
    membership::Membership,
    mode::VoterSource,
    node::{Endpoints, NodeId},
    succession::{NoPeers, Participation, Succession, SuccessionView, VoterListReport},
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
        let is_listed_by_server = self.source(succession) != VoterSource::Agents;

        Some(SuccessionView {
            cluster,
            bootstrap: self.bootstrap,
            membership: self.membership,
            discovery: self.discovery,
            has_key: self.has_key,
            predecessor: succession
                .predecessor(|voter| self.bootstrap.current_agent_of(voter, cluster.id)),
            is_listed_by_server,
            may_change: !is_in_doubt && !is_listed_by_server,
            has_had_server: self.bootstrap.has_had_server(),
        })
    }

    /// Returns the view for a request of the local server, unless this agent or that server belongs elsewhere.
    pub(super) fn view_for_server(
        self,
        succession: &Succession,
    ) -> Result<SuccessionView<'a>, NoPeers> {
        let decision = self.bootstrap.decision();
        let has_other_data = matches!(
            decision.reasons(),
            [Reason::ClusterGivenUp { .. } | Reason::ServerDisagrees { .. }]
        );
        let may_be_copy = self
            .bootstrap
            .fault()
            .is_some_and(Reason::is_quarantine_fault);

        if has_other_data || may_be_copy || matches!(decision, Decision::Conflict(_)) {
            return Err(NoPeers::NoCluster);
        }
        self.view(succession).ok_or(NoPeers::NoCluster)
    }

    /// Returns the voters that have taken the place of the initial members, unless bootstrap has a server's list.
    pub(super) fn successors(self, succession: &Succession) -> Option<Successors> {
        let cluster = self.bootstrap.cluster()?;
        let chosen = succession.voters(cluster)?;
        if self.bootstrap.has_server_list() {
            return None;
        }
        let mut agents: BTreeSet<_> = chosen.iter().map(|(id, _)| *id).collect();
        if let Some(reported) = self.bootstrap.voters_listed_by(&agents) {
            return Some(reported);
        }

        // Only a new agent of the same server inherits an ordinal, so all founders may still bootstrap together.
        let is_seated = |ordinal| chosen.iter().any(|(_, seated)| *seated == Some(ordinal));
        let has_all_founders = (1..).take(cluster.voters.len()).all(is_seated);

        let mut voters = Vec::new();
        for (voter, ordinal) in chosen {
            // As with an initial member, the vote goes with the server's data if its agent has lost its state.
            let current_agent = self.bootstrap.current_agent_of(voter, cluster.id);
            let is_other_agent = agents.insert(current_agent);
            let agent = if is_other_agent { current_agent } else { voter };
            voters.push(describe_voter(agent, ordinal, cluster, self.membership));
        }

        Some(Successors {
            cluster_id: cluster.id,
            voters,
            config_index: None,
            has_creator: succession.has_creator(),
            is_restarted: succession.is_restarted() && !has_all_founders,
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

/// An initial member keeps the ordinal that it has among the founders, even if it has been replaced and has returned.
fn describe_voter(
    id: NodeId,
    ordinal: Option<u32>,
    cluster: &Cluster,
    membership: &Membership,
) -> Voter {
    if let Some(founder) = cluster.voters.iter().find(|voter| voter.id == Some(id)) {
        return founder.clone();
    }

    let member = membership.members.get(&id);
    Voter {
        id: Some(id),
        ordinal: ordinal.and_then(|ordinal| ordinal.try_into().ok()),
        name: member.map(|member| VoterName(member.name.clone())),
        endpoints: member.map_or_else(Endpoints::new, |member| member.endpoints.clone()),
    }
}
