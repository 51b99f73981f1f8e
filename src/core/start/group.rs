//! Describes the cluster and the local server's role in it, for a decision that starts the server.

use super::facts::Facts;
use crate::bootstrap::{
    ActiveClusters, BootstrapRecord, Cluster, DecisionInputs, Founders, Group, InitialConfig,
    LocalServerRole, Reason, Voter, VoterName, data_identity,
};

impl Group {
    pub(super) fn founder_ids(&self) -> Founders {
        Founders(self.founders.iter().map(|founder| founder.id).collect())
    }
}

impl Facts<'_> {
    /// Describes `cluster`, and the local server's role in it, for a decision that starts the server.
    pub(super) fn group(&self, cluster: &Cluster) -> Group {
        let voters = self.voters_as_announced(cluster);
        // The members, which include learners, are known only while the leader's agent lists the local server.
        let members = match self.inputs.admission_status(cluster.id) {
            Some(status) if status.is_listed => status.members.clone(),
            Some(_) | None => Vec::new(),
        };
        let founders = cluster.initial_config.as_ref().map(InitialConfig::founders);
        let role = self.local_role(cluster, &voters, &members);

        Group {
            cluster_id: cluster.id,
            established: cluster.established,
            me: role,
            founders: founders.unwrap_or_default().to_vec(),
            // This is true if the server must recover the cluster as its only voter.
            recovers: role.voter && self.inputs.recovering_cluster() == Some(cluster.id),
            members,
            voters,
        }
    }

    /// Returns the cluster's voters, with the names and endpoints that their agents announce now.
    fn voters_as_announced(&self, cluster: &Cluster) -> Vec<Voter> {
        let mut voters = cluster.voters.clone();
        for voter in &mut voters {
            if let Some(announced) = voter.id.and_then(|id| self.inputs.announced(id)) {
                voter.name = Some(VoterName(announced.name.clone()));
                voter.endpoints.clone_from(&announced.endpoints);
            }
        }
        voters
    }

    /// Finds the local server among the initial members, the `voters` and the `members` that the leader's agent lists.
    fn local_role(
        &self,
        cluster: &Cluster,
        voters: &[Voter],
        members: &[Voter],
    ) -> LocalServerRole {
        let Self {
            saved,
            inputs,
            active,
            ..
        } = self;
        let me = saved.node_id();
        let is_local = |server: &&Voter| server.is(me, &inputs.own_entry().endpoints);
        let as_voter = voters.iter().find(is_local);
        let as_member = members.iter().find(is_local);
        // This is the node itself, or a dead initial member whose server's data this node now has.
        let as_founder = active.represented_founder(cluster.id, me, &|id| inputs.is_alive(id));

        // The ordinal comes from the voter list, else from the leader's member list, else from the initial
        // configuration. The last does not apply to an initial member that was removed, which is never given its old
        // ordinal again.
        let mut ordinal = as_voter.or(as_member).and_then(|entry| entry.ordinal);
        let is_removed = cluster.established && as_voter.is_none();
        if ordinal.is_none() && !is_removed {
            ordinal = as_founder.and_then(|id| cluster.initial_config.as_ref()?.ordinal(id));
        }

        LocalServerRole {
            founder: as_founder.is_some(),
            voter: as_voter.is_some(),
            ordinal,
        }
    }
}

/// Completes `group` for a server with data, in a cluster whose voter list no server has published. If the cluster is
/// resumed from its data, the servers that hold that data stand in for the voters.
///
/// # Errors
/// For a cluster that is resumed from its data, returns the reason to wait unless the live ones among those servers are
/// a majority of the expected number, and include the local server. For any other, `group` is returned unchanged.
pub(super) fn group_from_data(
    saved: &BootstrapRecord,
    inputs: &DecisionInputs,
    active: &ActiveClusters<'_>,
    cluster: &Cluster,
    group: Group,
) -> Result<Group, Reason> {
    let is_alive = |id| inputs.is_alive(id);
    let reports = active
        .authority
        .authoritative_reports(cluster.id, None, &is_alive);
    // The cluster is resumed from its data if no server has reported it as running, and its id is the derived one.
    let is_resumed_from_data =
        reports.is_empty() && data_identity::derived_id(inputs) == Some(cluster.id);
    if !is_resumed_from_data {
        return Ok(group);
    }

    // Copies of one member's data have the same server id, so they count once.
    let mut voters = Vec::new();
    for holder in active.holders(cluster.id, &is_alive).into_values() {
        if is_alive(holder)
            && let Some(agent) = inputs.announced(holder)
        {
            // Only the agent's id, name and endpoints are known. The ordinal 0 is a placeholder that `None` overrides.
            voters.push(Voter {
                ordinal: None,
                ..Voter::founder(0, agent)
            });
        }
    }

    let expectation = inputs.config().terms.as_ref();
    let expected = expectation.map_or(0, |expectation| expectation.expect());
    let is_majority = voters.len() > expected / 2;
    let includes_local_server = voters.iter().any(|voter| voter.id == Some(saved.node_id()));
    if is_majority && includes_local_server {
        Ok(Group { voters, ..group })
    } else {
        Err(Reason::ServerHoldsData)
    }
}
