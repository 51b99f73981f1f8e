//! Computes the response to `GET /v1/status`: the overall health, its one-line summary and the list of problems.

pub(crate) mod problems;
pub(crate) mod voter_states;

use self::{
    problems::{Phase, plural},
    voter_states::{Observations, available, own_name},
};
use super::status::{ClusterStatus, Health, ProviderStatus, VoterStatus};
use crate::{
    bootstrap::{Decision, Reason},
    membership::MemberStatus,
    quorum::QuorumStatus,
    snapshot::Snapshot,
};

/// Builds the response to `GET /v1/status`: the cluster's health, voters and problems. `index` is the change index for
/// long polling that the response carries.
pub(crate) fn summarize(observations: Observations<'_>, index: u64) -> ClusterStatus {
    let snapshot = observations.snapshot;
    let voters = observations.voters();
    let phase = phase(observations, &voters);
    let problems = problems::find(observations, phase, &voters);
    let health = match phase {
        Phase::Forming => Health::Forming,
        Phase::NoQuorum | Phase::Conflict => Health::Unavailable,
        _ if problems.iter().any(|problem| problem.degrades) => Health::Degraded,
        Phase::DiscoveryOnly | Phase::Quorate => Health::Healthy,
    };
    let (alive, required) = (available(&voters), snapshot.quorum.required);
    let tolerated = alive.saturating_sub(required);
    let count = format!("{alive} of {} voters {} alive", voters.len(), if alive == 1 { "is" } else { "are" });
    let summary = match phase {
        Phase::DiscoveryOnly => {
            "No server cluster is configured; the agent provides discovery only.".to_owned()
        }
        Phase::Forming if voters.is_empty() => "No cluster has been bootstrapped yet.".to_owned(),
        Phase::Forming => {
            "The cluster's initial members are agreed; waiting for their servers to start.".to_owned()
        }
        Phase::Quorate if tolerated == 0 => format!("{count}. One more failure stops the cluster."),
        Phase::Quorate => format!("{count}. The cluster can tolerate {}.", plural(tolerated, "failure")),
        Phase::NoQuorum if snapshot.quorum.stale => format!("No quorum is visible from this host: {count}."),
        Phase::NoQuorum if voters.is_empty() || alive >= required => "Quorum cannot be confirmed.".to_owned(),
        Phase::NoQuorum => format!("Quorum is lost: {count}, and the cluster needs {required}."),
        Phase::Conflict => "Split brain or a duplicate node id must be resolved.".to_owned(),
    };
    let members = || snapshot.membership.members.values();
    let providers = snapshot.discovery.providers.iter().map(|report| ProviderStatus {
        provider: report.provider.to_owned(),
        seeds: report.answered.map(|_| report.addrs.len()),
        failures: report.failures,
    });
    ClusterStatus {
        index,
        cluster: snapshot.about.cluster.clone(),
        cluster_id: snapshot.founding.cluster.as_ref().map(|cluster| cluster.id),
        node: own_name(snapshot),
        health,
        summary,
        failures_tolerated: (phase == Phase::Quorate).then_some(tolerated),
        voters,
        failure_domains: super::failure_domains::of(snapshot),
        agents: members().filter(|member| member.status != MemberStatus::Left).count(),
        agents_alive: members().filter(|member| member.status.is_active()).count(),
        discovery: providers.collect(),
        problems,
    }
}

fn phase(observations: Observations<'_>, voters: &[VoterStatus]) -> Phase {
    let Snapshot { quorum, founding: bootstrap, server, .. } = observations.snapshot;
    // The servers can keep their quorum while most agents are down.
    let has_leader = observations.server_view().is_some_and(|seen| seen.leader.is_some());
    match quorum.status {
        QuorumStatus::Conflict => Phase::Conflict,
        _ if bootstrap.cluster.is_none() && is_discovery_only(observations.snapshot) => Phase::DiscoveryOnly,
        QuorumStatus::Forming => Phase::Forming,
        // Without a driver, the cluster may never be reported as established.
        _ if server.is_some() && !observations.is_established() => Phase::Forming,
        _ if available(voters) >= quorum.required && (quorum.has_quorum() || has_leader) => Phase::Quorate,
        QuorumStatus::Quorate | QuorumStatus::Lost => Phase::NoQuorum,
    }
}

fn is_discovery_only(snapshot: &Snapshot) -> bool {
    let Decision::Wait { reasons } = &snapshot.founding.decision else { return false };
    reasons.iter().any(|reason| matches!(reason, Reason::ExpectNotSet | Reason::Observer))
        && snapshot.server.is_none()
        && snapshot.founding.server.is_none()
        && snapshot.membership.members.values().all(|member| member.expect.is_none())
}
