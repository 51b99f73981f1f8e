//! Holds what the platform says about the hosts.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use chronik_core::{
    admission::VoterCount,
    machine::Machine,
    node::NodeId,
    succession::{Inventory, InventoryRequest},
};

use super::{statefulset, termination::Terminations};
use crate::operator::published::{Changes, Published};

#[derive(Debug)]
pub(crate) struct Cloud {
    pub(super) state: Published<CloudState>,
    pub(super) inventory_request: Published<Option<InventoryRequest>>,
}

impl Cloud {
    pub(crate) fn new(changes: &Changes) -> Self {
        Self {
            state: Published::new(changes),
            inventory_request: Published::new(changes),
        }
    }

    pub(crate) fn get(&self) -> Arc<CloudState> {
        self.state.get()
    }

    /// Gives `machine` the latest inventory, and passes on its request for another.
    pub(crate) fn exchange_inventory(&self, machine: &mut Machine, now: Instant) {
        if let Some(inventory) = &self.get().inventory {
            machine.handle_inventory(inventory, now);
        }
        self.inventory_request
            .update(|request| *request = machine.inventory_request().cloned());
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
    pub(crate) inventory: Option<Inventory>,
    /// The broken servers whose instances their Auto Scaling group is replacing.
    pub(crate) unhealthy: BTreeSet<NodeId>,
}
