//! Holds what the agent's tasks publish beside the `Snapshot`, which is a public struct that cannot gain fields.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use chronik_core::{
    admission::RepairCause,
    launch::HostHistory,
    node::NodeId,
    planner::SharedState,
    status::Problem,
    survivors::{Outlived, Support},
    turn::HostTurn,
};
use tokio::sync::watch;

use crate::{
    disk_space::SpaceState,
    fingerprints::Fingerprints,
    pki::finding::TlsState,
    repair_inputs::{maintenance::Maintenance, termination::Terminations},
    server_list::ShownServers,
    servers::{Kind, PolledServerStatus, ServerHealth},
    snapshot::{LostVoters, MemberVersions, ShownVerdict},
};

/// The published state at one moment. The event loop acts on a change with its next snapshot.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct AgentState {
    /// Updated just before the poll that it belongs to.
    pub(crate) server_health: ServerHealth,
    pub(crate) versions: Arc<MemberVersions>,
    pub(crate) verdict: ShownVerdict,
    pub(crate) servers: ShownServers,
    pub(crate) status: StatusState,
    pub(crate) data_loss: LostVoters,
    /// The planners' verdict and history.
    pub(crate) shared: SharedState,
    /// The number of automatic repairs that this agent has made, by cause.
    pub(crate) repairs: BTreeMap<RepairCause, u64>,
    pub(crate) maintenance: Maintenance,
    pub(crate) turn: HostTurn,
    /// The last known replicas of the `--statefulset`, other than zero.
    pub(crate) replicas: Option<u32>,
    pub(crate) terminations: Terminations,
    /// The broken servers whose instances their Auto Scaling group is replacing.
    pub(crate) unhealthy: BTreeSet<NodeId>,
    /// The reports of `exec`, and the termination notice.
    pub(crate) host: HostHistory,
    pub(crate) copy: LocalCopy,
    pub(crate) space: SpaceState,
}

/// What is known about the local copy of the data.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct LocalCopy {
    pub(super) support: Support,
    /// The committed index, unless the server has had a leader since it was read.
    pub(crate) committed: Option<u64>,
    pub(crate) outlived: Outlived,
    /// The progress of `clone detach`.
    pub(crate) detach: Option<&'static str>,
}

impl LocalCopy {
    pub(crate) fn new(kind: Kind, outlived: Outlived) -> Self {
        Self { support: kind.recovery_support(), committed: None, outlived, detach: None }
    }

    pub(super) fn handle_poll(&mut self, seen: &PolledServerStatus) {
        if seen.leader.is_some() {
            self.committed = None;
        } else if seen.answers && self.support == Support::Ranked {
            // A restarted server first has to apply its log again.
            self.committed = self.committed.max(seen.applied);
        }
    }
}

/// The change index of the status, and those of its inputs that come from the configuration and the file system.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct StatusState {
    pub(crate) index: u64,
    pub(crate) is_repair_off: bool,
    pub(crate) statefulset: Option<String>,
    pub(crate) notes: Vec<Problem>,
    pub(crate) tls: TlsState,
    /// All but those of the gossip keys, which the snapshot has.
    pub(crate) fingerprints: Fingerprints,
    pub(crate) secret_notes: Vec<Problem>,
}

/// The channel that carries the [`AgentState`]. Readers hold no lock.
#[derive(Debug, Clone, Default)]
pub(crate) struct PublishedState(watch::Sender<Arc<AgentState>>);

impl PublishedState {
    pub(crate) fn get(&self) -> Arc<AgentState> {
        self.0.borrow().clone()
    }

    /// Applies `change`, which must not use this channel. If it changes anything, wakes the subscribers and returns true.
    pub(crate) fn update(&self, change: impl FnOnce(&mut AgentState)) -> bool {
        self.0.send_if_modified(|state| {
            let before = state.clone();
            change(Arc::make_mut(state));
            before != *state
        })
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<AgentState>> {
        self.0.subscribe()
    }
}
