//! Holds what the platform says about the hosts.

use std::{collections::BTreeSet, sync::Arc};

use chronik_core::{admission::VoterCount, node::NodeId};

use super::{statefulset, termination::Terminations};
use crate::operator::published::{Changes, Published};

#[derive(Debug)]
pub(crate) struct Cloud {
    pub(super) state: Published<CloudState>,
}

impl Cloud {
    pub(crate) fn new(changes: &Changes) -> Self {
        Self {
            state: Published::new(changes),
        }
    }

    pub(crate) fn get(&self) -> Arc<CloudState> {
        self.state.get()
    }

    /// Returns the number of voters that the StatefulSet and `limit` (`--voters`) allow.
    pub(crate) fn desired_voters(&self, limit: Option<VoterCount>) -> Option<VoterCount> {
        statefulset::desired_voters(self.get().replicas, limit)
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct CloudState {
    /// The last known replicas of the `--statefulset`, other than zero.
    pub(crate) replicas: Option<u32>,
    pub(crate) terminations: Terminations,
    /// The broken servers whose instances their Auto Scaling group is replacing.
    pub(crate) unhealthy: BTreeSet<NodeId>,
}
