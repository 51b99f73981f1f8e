//! Decides what one host must do under the store's record.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    evidence::{DataCopy, HostReport, ServerState},
    record::{ClusterRecord, Restoration},
};
use crate::{bootstrap::ClusterId, node::NodeId};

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
    /// The cluster that the agent knows.
    pub(super) cluster_id: Option<ClusterId>,
    /// True if that cluster already runs, or if an operator has ordered it.
    pub(super) is_cluster_confirmed: bool,
    pub(super) report: HostReport,
    pub(super) staged: Option<Staged>,
    pub(super) access: StoreAccess,
    /// True if a live agent's server is serving the record's current generation, and has had time to back it up.
    pub(super) is_record_served: bool,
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

    /// Returns what to do under `record`, the last one that this host has read.
    pub(super) fn duty(&self, record: Option<&ClusterRecord>) -> Duty {
        // A known cluster may restart without the store. The rollback guard still holds back a minority of it.
        let needs_store = match self.access {
            StoreAccess::Pending => self.cluster_id.is_none() || !self.report.is_running(),
            StoreAccess::Failed => self.cluster_id.is_none(),
            StoreAccess::Read => false,
        };
        let duty = record
            .map(|record| self.duty_under(record))
            .unwrap_or_default();
        let stop = (self.is_replaced_in_gossip && self.report.is_running()).then_some(Task::Stop);
        Duty {
            hold: duty.hold.or(needs_store.then_some(Hold::StoreUnread)),
            task: duty.task.or(stop),
            ..duty
        }
    }

    fn committed(&self, record: Option<&ClusterRecord>) -> Option<&Staged> {
        let staged = self
            .staged
            .as_ref()
            .filter(|it| !it.is_installed || self.report.data.is_some())?;
        record?.is_current(staged.cluster_id).then_some(staged)
    }

    fn duty_under(&self, record: &ClusterRecord) -> Duty {
        let held = |hold, task| Duty {
            hold: Some(hold),
            task,
            adopt: None,
        };
        let report = self.report(Some(record));
        match self.committed(Some(record)) {
            Some(staged) if !staged.is_installed => {
                return held(Hold::Recovering, Some(Task::Install(staged.cluster_id)));
            }
            Some(staged) if self.cluster_id != Some(staged.cluster_id) => {
                return Duty {
                    adopt: Some(staged.cluster_id),
                    ..held(Hold::Recovering, None)
                };
            }
            Some(_) | None => {}
        }
        let is_elsewhere = self
            .cluster_id
            .is_some_and(|id| record.generation(id).is_none());
        let is_involved =
            report.generation(record).is_some() || !is_elsewhere && report.data.is_none();
        let stop = report.is_running().then_some(Task::Stop);
        match &record.order {
            Some(order) if report.is_serving(record) && !order.overrules(self.node) => {
                Duty::default()
            }
            Some(_) if is_involved => held(Hold::Recovering, stop),
            _ if report.generation(record).is_some() && !report.has_current_data(record) => {
                // That data may have later writes. The rule for old data knows, and bootstrap holds the server back.
                if record.last_recovery.as_ref().is_some_and(|it| it.is_local)
                    && self.cluster_id.is_some_and(|id| record.is_current(id))
                {
                    return Duty {
                        task: stop,
                        ..Duty::default()
                    };
                }
                let may_move = report.server == ServerState::Stopped && self.is_record_served;
                held(Hold::Replaced, stop.or(may_move.then_some(Task::MoveAside)))
            }
            _ if self.cluster_id.is_none_or(|id| record.is_replaced(id))
                || is_elsewhere && !self.is_cluster_confirmed && report.data.is_none() =>
            {
                held(Hold::ClusterExists, None)
            }
            Some(_) | None => Duty::default(),
        }
    }
}
