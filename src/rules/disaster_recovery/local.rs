//! Decides what one host must do under the store's record.

use chronik_core::{bootstrap::ClusterId, node::NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    evidence::{DataCopy, HostReport, ServerState},
    record::{ClusterRecord, Restoration},
};

/// A new cluster that the launcher has staged, and not yet started.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Staged {
    /// What was staged.
    pub restoration: Restoration,
    /// The id of the new cluster.
    pub cluster_id: ClusterId,
    /// True once it has taken the place of the old data.
    pub is_installed: bool,
}

/// The launcher's part in a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "action", content = "subject")]
pub enum Task {
    /// Stop the server.
    Stop,
    /// Stage a new cluster.
    Stage(Restoration),
    /// Move any data aside, and put this staged cluster in its place.
    Install(ClusterId),
    /// Move the data aside.
    MoveAside,
}

/// The reason why no cluster may be bootstrapped, and no server started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold {
    StoreUnread,
    ClusterExists,
    Recovering,
    Replaced,
    /// `--restore-from` takes the place of the bootstrap.
    Importing,
}

/// The result of the latest attempt to read the record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum StoreAccess {
    #[default]
    Pending,
    Failed,
    Read,
}

#[derive(Debug, Clone)]
pub(super) struct LocalHost {
    pub(super) node: NodeId,
    /// The cluster that the agent knows. It may differ from that of the data on disk, which `report` describes.
    pub(super) cluster_id: Option<ClusterId>,
    /// True if that cluster already runs, or if an operator has ordered it.
    pub(super) is_cluster_confirmed: bool,
    pub(super) report: HostReport,
    pub(super) staged: Option<Staged>,
    pub(super) access: StoreAccess,
    /// True if some host's server is serving the record's current cluster, and that cluster has a backup or has had
    /// time to take one. Until then, the data of a replaced cluster may still be the best copy.
    pub(super) is_current_cluster_settled: bool,
    /// True if gossip says that a recovery has replaced the local server's cluster. That already keeps it from starting.
    pub(super) is_replaced_in_gossip: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Duty {
    pub(super) hold: Option<Hold>,
    pub(super) task: Option<Task>,
    /// The restored cluster, if the agent must now declare its server the only voter.
    pub(super) adopt: Option<ClusterId>,
}

impl Duty {
    fn held(hold: Hold, task: Option<Task>) -> Self {
        Self {
            hold: Some(hold),
            task,
            adopt: None,
        }
    }
}

impl LocalHost {
    /// Returns the report to gossip. Committed data counts as present before it is installed.
    pub(super) fn report(&self, record: Option<&ClusterRecord>) -> HostReport {
        let data = match self.committed(record) {
            Some(Staged { cluster_id, .. }) => Some(DataCopy {
                cluster_id: Some(*cluster_id),
                ..DataCopy::default()
            }),
            None => self.report.data,
        };
        HostReport {
            token: record.map(|record| record.token),
            data,
            ..self.report.clone()
        }
    }

    /// Returns what this host must do. `record` is the last one that it has read, or `None` if it knows none.
    pub(super) fn duty(&self, record: Option<&ClusterRecord>) -> Duty {
        let mut duty = match record {
            Some(record) => self.duty_under(record),
            None => Duty::default(),
        };

        // An agent that knows no cluster must read the store, which may record one. If it knows its cluster, a stopped
        // server waits only while the first read is pending, and may restart once that has failed. The guard against
        // rolled-back data then still holds back a minority of the cluster.
        let needs_store = match self.access {
            StoreAccess::Pending => self.cluster_id.is_none() || !self.report.is_running(),
            StoreAccess::Failed => self.cluster_id.is_none(),
            StoreAccess::Read => false,
        };
        if needs_store && duty.hold.is_none() {
            duty.hold = Some(Hold::StoreUnread);
        }

        // A server whose cluster gossip shows to be replaced is stopped even if no record says so, because its writes
        // would be lost.
        if self.is_replaced_in_gossip && duty.task.is_none() {
            duty.task = self.stop_if_running();
        }
        duty
    }

    /// Returns the staged cluster if `record` has made it the current one, unless its data was lost after the installation.
    fn committed(&self, record: Option<&ClusterRecord>) -> Option<&Staged> {
        let staged = self.staged.as_ref()?;
        let is_lost = staged.is_installed && self.report.data.is_none();
        let is_committed = record?.is_current(staged.cluster_id);
        (is_committed && !is_lost).then_some(staged)
    }

    /// Returns what `record` demands of this host. The default duty means that it demands nothing.
    fn duty_under(&self, record: &ClusterRecord) -> Duty {
        // The host that has restored the data installs it, and then makes the new cluster its own.
        if let Some(staged) = self.committed(Some(record)) {
            if !staged.is_installed {
                return Duty::held(Hold::Recovering, Some(Task::Install(staged.cluster_id)));
            }
            if self.cluster_id != Some(staged.cluster_id) {
                return Duty {
                    adopt: Some(staged.cluster_id),
                    ..Duty::held(Hold::Recovering, None)
                };
            }
        }

        let report = self.report(Some(record));
        let has_recorded_data = report.generation(record).is_some();
        let is_empty = report.data.is_none();
        let knows_other_cluster = self
            .cluster_id
            .is_some_and(|id| record.generation(id).is_none());

        // An order for a recovery stops every host with data of the recorded cluster, and holds back every empty host
        // that knows no other cluster. A voter that still has a leader keeps running, because it shows that the
        // recovery is not needed, unless the operator has ordered the recovery despite that leader.
        if let Some(order) = &record.order {
            if report.is_serving(record) && !order.overrules(self.node) {
                return Duty::default();
            }
            let is_involved = has_recorded_data || (is_empty && !knows_other_cluster);
            if is_involved {
                return Duty::held(Hold::Recovering, self.stop_if_running());
            }
        }

        if has_recorded_data && !report.has_current_data(record) {
            return self.duty_with_replaced_data(record);
        }

        // No second cluster may be bootstrapped beside the recorded one.
        let lacks_cluster = self.cluster_id.is_none_or(|id| record.is_replaced(id));
        let is_bootstrapping_other = knows_other_cluster && !self.is_cluster_confirmed && is_empty;
        if lacks_cluster || is_bootstrapping_other {
            return Duty::held(Hold::ClusterExists, None);
        }
        Duty::default()
    }

    /// Returns what a host must do whose data belongs to a cluster that a recovery has replaced.
    ///
    /// A running server is always stopped. The data is moved aside once the server is known to be stopped and the new
    /// cluster no longer needs that copy. After a recovery without the store it is left in place.
    fn duty_with_replaced_data(&self, record: &ClusterRecord) -> Duty {
        // After a recovery without the store, the old data may have writes that the new cluster lacks, so it is not
        // moved here. `launch::old_data` checks for such writes, and decides whether the data may be moved. No hold is
        // needed either: once the agent knows the new cluster, bootstrap refuses to start a server of the old one.
        let was_without_store = record
            .last_recovery
            .as_ref()
            .is_some_and(|recovery| recovery.is_local);
        let knows_new_cluster = self.cluster_id.is_some_and(|id| record.is_current(id));
        if was_without_store && knows_new_cluster {
            return Duty {
                task: self.stop_if_running(),
                ..Duty::default()
            };
        }

        let may_move_data = !was_without_store
            && self.report.server == ServerState::Stopped
            && self.is_current_cluster_settled;
        let task = if may_move_data {
            Some(Task::MoveAside)
        } else {
            self.stop_if_running()
        };
        Duty::held(Hold::Replaced, task)
    }

    fn stop_if_running(&self) -> Option<Task> {
        self.report.is_running().then_some(Task::Stop)
    }
}
