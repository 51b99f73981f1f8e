//! Decides whose list of voters counts, and whether there is any sign of a server.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    bootstrap::{Attestation, Bootstrap, Cluster, Reason, Status},
    membership::{Member, Membership, ReservedTag},
    node::Role,
};

/// Whose list of voters the quorum counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VoterSource {
    /// There are no voters, because no agent is configured to bootstrap a cluster.
    #[default]
    None,
    /// No cluster is chosen yet, so the quorum counts the hosts that `--bootstrap-expect` waits for.
    Expected,
    /// The agents keep the list. It says nothing about a server's own members or data.
    Agents,
    /// A server lists the voters.
    Server,
}

impl VoterSource {
    /// `is_listed_by_server` is true if a server has listed the voters, or if the local one has a driver, which will.
    pub(crate) fn of(
        bootstrap: &Bootstrap,
        membership: &Membership,
        is_listed_by_server: bool,
    ) -> Self {
        let mut members = counted_members(membership, bootstrap.cluster());
        match bootstrap.cluster() {
            Some(cluster) if is_listed_by_server || cluster.initial_config.is_none() => {
                Self::Server
            }
            Some(_) => Self::Agents,
            None if members.any(|member| member.expect.is_some()) => Self::Expected,
            None => Self::None,
        }
    }
}

/// What one agent knows about servers. Every question of the form "is there no server?" is answered from this.
#[derive(Debug, Clone, Copy)]
pub struct ServerSigns<'a> {
    /// The gossip members.
    pub membership: &'a Membership,
    /// The bootstrap status of this agent.
    pub bootstrap: &'a Status,
    /// True if a driver follows the local server.
    pub has_driver: bool,
}

impl ServerSigns<'_> {
    /// Returns true if no server has reported to any agent. One may still be starting, or may only poll, so this must
    /// not decide about data.
    pub fn has_only_agents(&self) -> bool {
        let cluster = self.bootstrap.cluster.as_ref();
        let is_established = cluster.is_some_and(|cluster| cluster.established);

        let mut members = counted_members(self.membership, cluster);
        !self.has_local_server() && !is_established && !members.any(shows_server)
    }

    /// Returns true if the others take this agent, whose record is `me`, for the agent of a server.
    pub fn is_server_host(&self, me: Option<&Member>) -> bool {
        self.has_driver || me.is_some_and(shows_server)
    }

    /// Returns true if there is no cluster and no local server, and no agent is configured to bootstrap one.
    pub fn is_discovery_only(&self, voters: VoterSource) -> bool {
        let mut reasons = self.bootstrap.decision.reasons().iter();
        let never_bootstraps =
            reasons.any(|reason| matches!(reason, Reason::ExpectNotSet | Reason::Observer));

        never_bootstraps && !self.has_local_server() && voters == VoterSource::None
    }

    /// Returns true if the agents are the cluster. That no server has reported is not enough, because one may be
    /// starting, so this agent must be one that `keeps_voters`.
    pub fn is_serverless(&self, keeps_voters: bool) -> bool {
        keeps_voters && self.bootstrap.cluster.is_some() && self.has_only_agents()
    }

    /// Returns true if the members stand for the servers, because no agent has a server or is about to start one.
    pub fn lists_members_as_servers(&self, voters: VoterSource, is_view_complete: bool) -> bool {
        if voters == VoterSource::Expected || !self.has_only_agents() {
            return false;
        }

        // Departed hosts count, so that a fleet that has shrunk to none has an empty list.
        let is_plain_host = |member: &Member| {
            member.role == Role::Server && !expects_cluster(member, self.bootstrap)
        };
        self.membership.members.values().any(is_plain_host) || !is_view_complete
    }

    /// Returns true if the servers' cluster exists. A server that only reports its data never says that its cluster has
    /// formed, so that report stands for it.
    pub fn has_formed_cluster(&self) -> bool {
        let Some(cluster) = &self.bootstrap.cluster else {
            return false;
        };

        let only_reports_data = |member: &Member| {
            let summary = &member.bootstrap;
            let is_followed =
                summary.server_up.is_some() || ReservedTag::Server.of(&member.tags).is_some();
            summary.attestation == Attestation::HoldsData && !is_followed
        };
        let mut members = counted_members(self.membership, Some(cluster));
        cluster.established || (!self.has_driver && members.any(only_reports_data))
    }

    fn has_local_server(&self) -> bool {
        self.has_driver || self.bootstrap.server.is_some()
    }
}

/// Returns true if the member has a server, or waits for a bootstrap.
pub fn expects_cluster(member: &Member, bootstrap: &Status) -> bool {
    shows_server(member) || (member.expect.is_some() && bootstrap.cluster.is_none())
}

/// Returns true if the member has a server, or knows that one has formed its cluster.
pub fn shows_server(member: &Member) -> bool {
    member.has_server() || member.bootstrap.established
}

/// Returns the live members, and the departed ones on which a cluster may depend. A host that joined with the wrong
/// settings thus stops counting when it goes, but a cluster whose agents are all down is still one.
fn counted_members<'a>(
    membership: &'a Membership,
    cluster: Option<&'a Cluster>,
) -> impl Iterator<Item = &'a Member> {
    let members = membership.members.values();
    members.filter(move |member| member.status.is_active() || may_be_needed(member, cluster))
}

fn may_be_needed(member: &Member, cluster: Option<&Cluster>) -> bool {
    let summary = &member.bootstrap;
    let may_be_voter = match cluster {
        Some(cluster) => cluster
            .voters
            .iter()
            .any(|voter| voter.is(member.id, &member.endpoints)),
        None => summary.cluster_id.is_some() || summary.has_voted,
    };
    let is_of_former_cluster = cluster
        .zip(summary.cluster_id)
        .is_some_and(|(cluster, id)| cluster.id != id);
    let has_data = summary.established || summary.attestation == Attestation::HoldsData;
    may_be_voter || (has_data && !is_of_former_cluster)
}
