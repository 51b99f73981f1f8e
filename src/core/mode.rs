//! Decides whose list of voters counts, and whether there is any sign of a server.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    bootstrap::{Attestation, Bootstrap, Cluster, Status},
    membership::{Member, Membership, ReservedTag},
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
            Some(cluster) if is_listed_by_server || cluster.founding.is_none() => Self::Server,
            Some(_) => Self::Agents,
            None if members.any(|member| member.expect.is_some()) => Self::Expected,
            None => Self::None,
        }
    }
}

/// Returns true if no server has reported to any agent. One may still be starting, or may only poll, so this must not
/// decide about data.
pub fn has_only_agents(membership: &Membership, bootstrap: &Status) -> bool {
    let cluster = bootstrap.cluster.as_ref();
    let is_established = cluster.is_some_and(|cluster| cluster.established);

    let mut members = counted_members(membership, cluster);
    bootstrap.server.is_none() && !is_established && !members.any(shows_server)
}

/// Returns true if the member's metadata shows any sign of a server.
pub fn shows_server(member: &Member) -> bool {
    let summary = &member.founding;
    summary.attestation != Attestation::Silent
        || summary.server_up.is_some()
        || summary.established
        || ReservedTag::Server.of(&member.tags).is_some()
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
    let summary = &member.founding;
    let may_be_voter = match cluster {
        Some(cluster) => cluster
            .voters
            .iter()
            .any(|voter| voter.is(member.id, &member.endpoints)),
        None => summary.cluster_id.is_some() || summary.has_voted,
    };
    may_be_voter || summary.established || summary.attestation == Attestation::HoldsData
}
