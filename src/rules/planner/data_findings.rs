//! Reports on the replica groups: how many failures the weakest tolerates, and which data is unavailable or has one copy.

use chronik_core::{
    bootstrap::ServerId,
    problem_code::Code,
    shared_state::verdict::{Finding, host_of, hosts_to_spare},
};

use super::inputs::Inputs;
use crate::admission::{ClusterObservation, Hold, Placement, Redundancy, ReplicaGroup, summarize};

/// The placement of the data in one round.
pub(super) struct DataFindings<'a> {
    pub(super) inputs: &'a Inputs<'a>,
    pub(super) observation: &'a ClusterObservation,
    pub(super) placement: &'a Placement<ServerId>,
}

impl DataFindings<'_> {
    /// Returns the number of hosts that every replicated group can lose. It is 0 if a running member may hold
    /// unlisted data. Otherwise, it is `None` if no group is replicated.
    pub(super) fn failures_tolerated(&self) -> Option<usize> {
        // Data that cannot be listed may have no other copy.
        let members = &self.observation.list.members;
        let is_running = |id| members.get(id).is_some_and(|member| member.is_up());
        if self.placement.unlisted.iter().any(is_running) {
            return Some(0);
        }

        self.placement
            .groups
            .iter()
            .filter_map(|group| self.tolerance(group))
            .min()
    }

    /// Returns the findings about unavailable, incompletely replicated and unreplicated data, and about a server
    /// version that prevents changes. `by_voters` is the number of host failures that the voters' quorum tolerates.
    pub(super) fn findings(&self, by_voters: usize) -> Vec<Finding> {
        let mut findings = self.unavailable_data();

        // The weakest groups are named only once replication is complete.
        match &self.placement.pending {
            Some(detail) => {
                let message = format!("replication is not complete: {detail}");
                findings.push(Finding::problem(
                    &Code::ReplicationPending,
                    None,
                    message,
                    None,
                ));
            }
            None => findings.extend(self.weakest_groups(by_voters)),
        }

        if let Some(losses) = &self.placement.known_losses {
            let fix = "see \"Upgrade Chronik\" in chronik.md";
            let finding = Finding::problem(&Code::KnownDefects, None, losses.clone(), Some(fix));
            findings.push(finding.into_remark());
        }

        // The driver forbids all membership changes for this server version. A remark does not degrade the health.
        if let Some(reason) = &self.placement.unsupported {
            let hold = Hold::UnsupportedVersion(reason.clone());
            let problem = hold.problem();
            let message = format!("no server is added, removed or replaced, because {problem}");
            let fix = hold.remedy();
            let finding = Finding::problem(&Code::UnsupportedVersion, None, message, Some(&fix));
            findings.push(finding.into_remark());
        }

        if let Some(reason) = &self.placement.unknown_version {
            let message = format!(
                "servers are added, removed and replaced only with --i-will-lose-data, because \
                 {reason}"
            );
            let fix = "upgrade the agent, or see \"Versions\" in chronik.md";
            let finding = Finding::problem(&Code::UnsupportedVersion, None, message, Some(fix));
            findings.push(finding.into_remark());
        }

        for (id, member) in &self.observation.list.members {
            findings.extend(self.only_copies(id, &member.name));
        }
        findings
    }

    /// Names the data that no server is serving. If the placement is pinned (the server finds its data by the members'
    /// ordinals), the data that only removed members are assigned gets a finding of its own instead.
    fn unavailable_data(&self) -> Vec<Finding> {
        let mut findings = Vec::new();

        let unserved = self.group_names(|group| {
            // A failover group consists of processes, and holds no data.
            let has_data = !matches!(group.redundancy, Redundancy::Failover(_));
            has_data && group.current.is_empty() && !self.is_orphaned(group)
        });
        if let Some(data) = unserved {
            let message = format!("no server is serving {data}");
            let fix = "start the servers that hold it";
            findings.push(Finding::problem(
                &Code::DataUnavailable,
                None,
                message,
                Some(fix),
            ));
        }

        // No holder of such a group is a member any more, so starting a server would not help.
        if let Some(data) = self.group_names(|group| self.is_orphaned(group)) {
            let message = format!("a removed member is still assigned {data}");
            let fix = "wait a minute for the server to reassign it; if this persists, see the \
                       server's page in the manual";
            findings.push(Finding::problem(
                &Code::DataUnavailable,
                None,
                message,
                Some(fix),
            ));
        }
        findings
    }

    /// Names the groups that tolerate the fewest failures, if that is fewer than the voters tolerate.
    fn weakest_groups(&self, by_voters: usize) -> Option<Finding> {
        let by_data = self.failures_tolerated()?;
        if by_data >= by_voters {
            return None;
        }

        let data = self.group_names(|group| self.tolerance(group) == Some(by_data))?;
        let message = format!("the failure tolerance is limited by {data}");
        Some(Finding::problem(&Code::FewerReplicas, None, message, None).into_remark())
    }

    /// Names the unreplicated data that a member serves.
    fn only_copies(&self, id: &ServerId, name: &str) -> Option<Finding> {
        let data =
            self.group_names(|group| group.quorum().is_none() && group.current.contains(id))?;
        let message = format!("{name} holds the only copy of {data}");
        let fix = if self.placement.is_pinned {
            "see \"A topic with one replica\" in chronik.md"
        } else {
            "give that data three replicas if it must survive the loss of the host"
        };
        Some(
            Finding::problem(&Code::UnreplicatedData, Some(name), message, Some(fix)).into_remark(),
        )
    }

    /// Returns true if the placement is pinned, and all holders of the group have been removed.
    fn is_orphaned(&self, group: &ReplicaGroup<ServerId>) -> bool {
        let members = &self.observation.list.members;
        self.placement.is_pinned && !group.holders.iter().any(|id| members.contains_key(id))
    }

    /// Summarizes the names of the groups that match. Returns `None` if none does.
    fn group_names(&self, matches: impl Fn(&ReplicaGroup<ServerId>) -> bool) -> Option<String> {
        let groups = self.placement.groups.iter().filter(|group| matches(group));
        summarize(groups.map(|group| group.name.as_str()))
    }

    /// Returns the number of hosts that the group can lose, or `None` if it is not replicated.
    fn tolerance(&self, group: &ReplicaGroup<ServerId>) -> Option<usize> {
        let members = group
            .current
            .iter()
            .filter_map(|id| self.observation.list.members.get(id));
        let hosts = members.map(|member| {
            member
                .node
                .and_then(|node| host_of(self.inputs.agents, node))
        });
        Some(hosts_to_spare(hosts, group.quorum()?))
    }
}
