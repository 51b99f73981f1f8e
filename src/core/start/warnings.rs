//! Collects the warnings that need attention, but do not keep the local server from acting on its decision.

use super::facts::Facts;
use crate::bootstrap::{
    AdmissionDelay, Bootstrap, Cluster, ClusterId, Decision, DisplayList, Group, Reason,
    UnmatchedVoters, Usage, Voter, WaitCause, reused_endpoint,
};

impl Facts<'_> {
    /// Collects the warnings that accompany a `bootstrap`, `resume` or `join` decision.
    pub(super) fn warnings(&self, decision: &Decision, cluster: Option<&Cluster>) -> Vec<Reason> {
        let Self { inputs, active, .. } = self;
        let Some(cluster) = cluster else {
            return Vec::new();
        };

        let mut warnings = Vec::new();
        if let Decision::Join(group) = decision {
            warnings.extend(self.delayed_promotion_warning(cluster.id, group));
        }

        for rival in active.clusters.keys().filter(|id| **id != cluster.id) {
            warnings.push(self.split_brain_reason(cluster.id, *rival));
        }
        // The local server's last voter list was refused because it named this other cluster.
        if let Some(server) = inputs.misreported()
            && server != cluster.id
        {
            warnings.push(Reason::ServerDisagrees {
                server,
                known: cluster.id,
            });
        }

        // Two trusted nodes list different voters under the same version, or after concurrent operator commands.
        if let Some([one, other]) = active.differing_lists(cluster.id, &|id| inputs.is_alive(id)) {
            warnings.push(Reason::VotersDiffer {
                one: DisplayList(one),
                other: DisplayList(other),
            });
        }
        warnings.extend(self.members_differ_warning(cluster));

        // The server has not said whether it has data, so a lost disk would go undetected.
        if matches!(decision, Decision::Bootstrap(_)) && inputs.server().is_none() {
            warnings.push(Reason::ServerUnknown);
        }
        warnings
    }

    /// Returns the reason why the local server, which has been added to the cluster, is not promoted to voter yet. A
    /// reason in free text is left out.
    fn delayed_promotion_warning(&self, cluster_id: ClusterId, group: &Group) -> Option<Reason> {
        let status = self.inputs.admission_status(cluster_id)?;
        // `members` is empty until the leader's agent lists the server as a member. A readmission carries the delay
        // `Removed` only as a marker, so it is no reason for a warning.
        if group.members.is_empty() || status.is_readmission() {
            return None;
        }

        let delay = status.wait.as_ref()?;
        if matches!(delay, AdmissionDelay::Other(..)) {
            return None;
        }
        Some(delay.reason(cluster_id))
    }

    /// Returns a warning if the local server's own voter list differs from the list that the agents use.
    fn members_differ_warning(&self, cluster: &Cluster) -> Option<Reason> {
        let report = self.inputs.server_list()?;
        if report.cluster_id != cluster.id {
            return None;
        }

        // The server names voters by id, number or endpoint. A list that cannot be matched to agents gives no warning.
        let agents = reused_endpoint::known_agents(cluster, self.saved, self.inputs);
        let server_voters = report.resolve(cluster, &agents).ok()?;
        let only_at_server = voters_only_in(&server_voters, &cluster.voters);
        let only_at_agent = voters_only_in(&cluster.voters, &server_voters);
        if only_at_server.0.is_empty() && only_at_agent.0.is_empty() {
            return None;
        }

        Some(Reason::MembersDiffer {
            server: only_at_server,
            counting: only_at_agent,
        })
    }
}

/// Says how a server that starts from its seat must read the decision `bootstrap`.
pub(super) fn about_creator(decision: &Decision) -> Option<Reason> {
    let remedy = "start this server alone, and the others join it";
    matches!(decision, Decision::Bootstrap(_))
        .then(|| WaitCause::SEAT.reason("creates the cluster", remedy))
}

/// Returns the warnings about the agents' state and peers, which apply to any decision.
pub(super) fn about_agents(bootstrap: &Bootstrap) -> Vec<Reason> {
    let mut warnings = Vec::new();
    for usage in bootstrap
        .latest_record()
        .replicated_state
        .nearly_reached_limits()
    {
        let Usage {
            entries,
            used,
            limit,
        } = usage;
        let details = format!("{used} of {limit} {entries}");
        let remedy = "see \"Limits\" in docs/bootstrapping.md";
        warnings.push(WaitCause::STATE_LIMIT.reason(&details, remedy));
    }

    if bootstrap.cluster().is_some() {
        let protocols = bootstrap.inputs().protocols();
        warnings.extend(protocols.warning());
        warnings.extend(protocols.foreign_seed_warning());
    }
    warnings
}

/// Returns the voters in `list` that `other` lacks.
fn voters_only_in(list: &[Voter], other: &[Voter]) -> UnmatchedVoters {
    let is_missing = |voter: &&Voter| !other.iter().any(|known| known.is_same_voter(voter));
    UnmatchedVoters(list.iter().filter(is_missing).cloned().collect())
}
