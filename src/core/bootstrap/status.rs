//! Defines the bootstrap status that is published to the API and to library callers.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    cluster::{Cluster, Voter, server_id::ServerId},
    decision::Decision,
    operator::{directive::DirectiveSummary, override_proposal::OverrideProposal},
    paxos::certificate::Certificate,
    reason::Reason,
    replicated::signed_server_report::ServerDataClaim,
    server_report::ServerReport,
};
use crate::{cluster_id::ClusterId, node::NodeId};

/// A snapshot of the bootstrap state: the decision, the cluster and related details.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// A version number that increases with every change.
    pub index: u64,
    /// What the local server should do (such as wait, bootstrap or join), computed from the state saved on disk.
    pub decision: Decision,
    /// This node's cluster, according to the state saved on disk.
    pub cluster: Option<Cluster>,
    /// The signed votes that prove how the cluster was bootstrapped. `None` if there are none, for example because the
    /// cluster existed before its agents.
    pub certificate: Option<Arc<Certificate>>,
    /// The local server, if it has sent its id and data status to the agent.
    pub server: Option<Server>,
    /// The reason why this agent's persistent state cannot be read, trusted or written, if any.
    pub fault: Option<Reason>,
    /// Warnings that need attention but do not prevent the server from acting on the decision.
    pub remarks: Vec<Reason>,
    /// The known operator overrides, each with the initial cluster members that have not accepted it.
    pub offers: Vec<OverrideProposal>,
    /// The manual bootstrap commands that are in effect: those that choose which cluster to keep after a split brain,
    /// and those that declare a node or address permanently gone. A declaration is omitted if its node or address is
    /// responding again.
    pub directives: Vec<DirectiveSummary>,
    /// Maps the id of each server that holds data of the cluster to the node id of that server's agent.
    pub holders: BTreeMap<ServerId, NodeId>,
    /// The agent that runs beside the cluster's leader, if it has recently told this agent whether the local server has
    /// been added to the cluster.
    pub admits: Option<NodeId>,
    /// What this agent has last published about its server's data. Unlike `server`, it outlasts a restart.
    pub own_data: Option<ServerDataClaim>,
}

impl Status {
    /// Returns the fault of an agent that stays away from its cluster because its state may be a copy.
    pub fn quarantine(&self) -> Option<&Reason> {
        self.fault
            .as_ref()
            .filter(|fault| fault.is_quarantine_fault())
    }

    /// Replaces the status with `next`. If anything changed, increments the index and returns true.
    pub fn update(&mut self, mut next: Self) -> bool {
        next.index = self.index;
        let has_changed = *self != next;
        if has_changed {
            next.index += 1;
        }
        *self = next;
        has_changed
    }

    /// Returns the cluster of the local server's data, if a recovery has replaced it. A cluster that an operator has
    /// abandoned does not count: its servers keep running, so that their data can be copied.
    pub fn replaced_data(&self) -> Option<ClusterId> {
        let mut replaced = self
            .directives
            .iter()
            .filter_map(DirectiveSummary::replaced_cluster);
        replaced.find(|id| {
            self.decision
                .reasons()
                .contains(&Reason::ClusterGivenUp { cluster_id: *id })
        })
    }

    /// Returns the voter whose data the local server has, if its agent is another than `me`.
    pub fn other_voter_with_local_data(&self, me: NodeId) -> Option<&Voter> {
        let holder = *self.holders.get(&self.server.as_ref()?.report.server_id)?;
        let mut voters = self.cluster.as_ref()?.voters.iter();
        voters.find(|voter| holder != me && voter.id == Some(holder))
    }

    /// Returns the decision for the server `asker`. It must wait if a different server is already running with this
    /// agent.
    pub fn decision_for(&self, asker: Option<&ServerId>) -> Decision {
        match (asker, &self.server) {
            (Some(asker), Some(running)) if running.excludes(asker) => {
                let up = running.report.server_id.clone();
                Decision::Wait {
                    reasons: vec![Reason::AnotherServer { up }],
                }
            }
            _ => self.decision.clone(),
        }
    }
}

/// The last known state of the local server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    /// The server's id and data status, as last sent to the agent.
    pub report: ServerReport,
    /// True if the server's last heartbeat is recent enough for it to count as running; `None` if it sends no
    /// heartbeats.
    pub up: Option<bool>,
}

impl Server {
    /// Returns true if the server `other` must not start because this one is running under a different id.
    pub fn excludes(&self, other: &ServerId) -> bool {
        self.up == Some(true) && self.report.server_id != *other
    }
}
