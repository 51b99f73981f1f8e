//! Gives a server's data its place back if it appears under a new agent, as when a volume moves to another host.
//!
//! Each agent publishes a claim to its server's data, and a dead voter's place goes to a live agent with the same claim.
//! The new agent therefore withholds its claim while the data's former host may still run the server. Peers need no
//! rule of their own.
//!
//! This applies to data that a launcher is about to start beside a driver. A server that already runs is only reported.

use crate::{
    bootstrap::{
        cluster::{Cluster, Voter},
        config::ServerJoinMethod,
        inputs::DecisionInputs,
        replicated::signed_server_report::ServerDataClaim,
        storage::record::BootstrapRecord,
    },
    node::NodeId,
};

/// Local data that another agent has claimed, and this one has not.
#[derive(Debug)]
pub(crate) enum MovedData<'a> {
    /// None of the other agents is a voter.
    Unlisted,
    /// The data is `voter`'s. `agents` are its agent, and any that has run the server since.
    OfVoter {
        voter: &'a Voter,
        agents: Vec<NodeId>,
    },
}

impl<'a> MovedData<'a> {
    pub(crate) fn find(
        cluster: &'a Cluster,
        record: &BootstrapRecord,
        inputs: &DecisionInputs,
    ) -> Option<Self> {
        let server = inputs.server_with_data()?;
        let has_driver = inputs.config().entry != ServerJoinMethod::Free;
        let is_foreign = server.cluster_id.is_some_and(|id| id != cluster.id);
        let has_place = cluster.has_voter(record.node_id()) || is_claimed(cluster, record, inputs);
        if !has_driver || !server.once || is_foreign || has_place {
            return None;
        }

        let mut progress_by_agent = Vec::new();
        for (agent, report) in record.replicated_state.server_reports() {
            if let Some(claim) = &report.holds
                && names_local_data(claim, cluster, inputs)
            {
                progress_by_agent.push((*agent, claim.starts));
            }
        }

        for (listed, listed_progress) in &progress_by_agent {
            let mut voters = cluster.voters.iter();
            let Some(voter) = voters.find(|voter| voter.id == Some(*listed)) else {
                continue;
            };
            let agents = progress_by_agent
                .iter()
                .filter(|(agent, progress)| agent == listed || progress > listed_progress)
                .map(|(agent, _)| *agent)
                .collect();
            return Some(Self::OfVoter { voter, agents });
        }
        (!progress_by_agent.is_empty()).then_some(Self::Unlisted)
    }

    /// Returns true if this agent may claim the data. `is_guarded` is true while the rollback guard waits for the
    /// voters' agents, so that the voter list may be out of date.
    pub(crate) fn may_claim(&self, inputs: &DecisionInputs, is_guarded: bool) -> bool {
        match self {
            Self::Unlisted => !is_guarded,
            Self::OfVoter { agents, .. } => agents.iter().all(|id| inputs.has_stopped(*id)),
        }
    }

    /// Returns the agents whose servers must have stopped, each with true if this host has its voter's endpoints.
    pub(crate) fn former_agents(&self, inputs: &DecisionInputs) -> Vec<(NodeId, bool)> {
        let Self::OfVoter { voter, agents } = self else {
            return Vec::new();
        };
        let is_here = voter.is_at(&inputs.own_entry().endpoints);
        agents
            .iter()
            .map(|id| (*id, is_here && voter.id == Some(*id)))
            .collect()
    }
}

/// Returns true if this agent has claimed the local server's present data for `cluster`.
pub(crate) fn is_claimed(
    cluster: &Cluster,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> bool {
    record
        .own_data_claim()
        .is_some_and(|claim| names_local_data(claim, cluster, inputs))
}

/// Returns true if `claim` is for the local server's present data in `cluster`.
pub(crate) fn names_local_data(
    claim: &ServerDataClaim,
    cluster: &Cluster,
    inputs: &DecisionInputs,
) -> bool {
    let server = inputs.server_with_data();
    claim.cluster_id == cluster.id
        && server.is_some_and(|server| server.server_id == claim.server_id)
}
