//! Reports on the replica groups: how many failures the weakest tolerates, and which data is unavailable or has one copy.

use super::inputs::Inputs;
use crate::{
    admission::{ClusterObservation, Hold, Placement, Redundancy, ReplicaGroup, summarize},
    bootstrap::ServerId,
    problem_code::Code,
    shared_state::verdict::{Finding, host_of, hosts_to_spare},
};

const SINGLE_COPY: &str = "the servers do not replicate their data: each one's share is unavailable while it is down, and \
                           lost with its disk; a restart, or a change in the number of voters, can make data unreadable";

/// The placement of the data in one round.
pub(super) struct DataFindings<'a> {
    pub(super) inputs: &'a Inputs<'a>,
    pub(super) observation: &'a ClusterObservation,
    pub(super) placement: &'a Placement<ServerId>,
}

impl DataFindings<'_> {
    /// Returns the number of hosts that every replicated group can lose, or `None` if there are no such groups.
    pub(super) fn failures_tolerated(&self) -> Option<usize> {
        // This holds for the data that is yet to come, too.
        if self.placement.is_single_copy() {
            return Some(0);
        }
        let is_running = |id| {
            self.observation
                .list
                .members
                .get(id)
                .is_some_and(|member| member.is_up())
        };
        let unknown = self.placement.unlisted.iter().any(is_running).then_some(0);
        self.placement
            .groups
            .iter()
            .filter_map(|group| self.tolerance(group))
            .chain(unknown)
            .min()
    }

    /// Returns the findings, given the number of failures that the voters tolerate.
    pub(super) fn findings(&self, by_voters: usize) -> Vec<Finding> {
        let names = |holds: &dyn Fn(&ReplicaGroup<ServerId>) -> bool| {
            summarize(
                self.placement
                    .groups
                    .iter()
                    .filter(|it| holds(it))
                    .map(|it| it.name.as_str()),
            )
        };
        let is_unavailable = |it: &ReplicaGroup<ServerId>| {
            it.current.is_empty() && !matches!(it.redundancy, Redundancy::Failover(_))
        };
        let is_orphaned = |it: &ReplicaGroup<ServerId>| {
            self.placement.is_pinned
                && !it
                    .holders
                    .iter()
                    .any(|id| self.observation.list.members.contains_key(id))
        };
        let orphaned = names(&is_orphaned).map(|data| {
            let message = format!("a removed member is still assigned {data}");
            let fix = "wait a minute for the server to reassign it; if this persists, see the server's page in the manual";
            Finding::problem(&Code::DataUnavailable, None, message, Some(fix))
        });
        let unavailable = names(&|it| is_unavailable(it) && !is_orphaned(it)).map(|data| {
            let fix = Some("start the servers that hold it");
            Finding::problem(
                &Code::DataUnavailable,
                None,
                format!("no server is serving {data}"),
                fix,
            )
        });
        let pending = self.placement.pending.as_ref().map(|it| {
            Finding::problem(
                &Code::ReplicationPending,
                None,
                format!("replication is not complete: {it}"),
                None,
            )
        });
        let weakest = self
            .failures_tolerated()
            .filter(|it| *it < by_voters && pending.is_none());
        let limit = weakest
            .and_then(|_| names(&|it| self.tolerance(it) == weakest))
            .map(|data| {
                let message = format!("the failure tolerance is limited by {data}");
                Finding::problem(&Code::FewerReplicas, None, message, None).into_remark()
            });
        let single_copy = self.placement.is_single_copy().then(|| {
            Finding::problem(&Code::UnreplicatedData, None, SINGLE_COPY.to_owned(), None)
                .into_remark()
        });
        let unsupported = self
            .placement
            .unsupported
            .clone()
            .map(Hold::UnsupportedVersion)
            .map(|hold| {
                let message = format!(
                    "no server is added, removed or replaced, because {}",
                    hold.problem()
                );
                Finding::problem(
                    &Code::UnsupportedVersion,
                    None,
                    message,
                    Some(&hold.remedy()),
                )
                .into_remark()
            });
        let unreplicated = self
            .observation
            .list
            .members
            .iter()
            .filter_map(|(id, member)| {
                let data = names(&|it| it.quorum().is_none() && it.current.contains(id))?;
                let message = format!("{} holds the only copy of {data}", member.name);
                let fix = (!self.placement.is_single_copy()).then_some(
                    "give that data three replicas if it must survive the loss of the host",
                );
                Some(
                    Finding::problem(&Code::UnreplicatedData, Some(&member.name), message, fix)
                        .into_remark(),
                )
            });
        [
            unavailable,
            orphaned,
            pending,
            limit,
            single_copy,
            unsupported,
        ]
        .into_iter()
        .flatten()
        .chain(unreplicated)
        .collect()
    }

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
