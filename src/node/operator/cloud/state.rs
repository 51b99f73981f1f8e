//! Holds what the platform says about the hosts.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Instant,
};

use chronik_core::{
    machine::Machine,
    node::NodeId,
    seats::{Inventory, InventoryRequest},
};
use chronik_rules::{admission::VoterCount, planner::Finding, termination::Terminations};

use super::statefulset;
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
        if let Some(number) = self.get().failed_inventory {
            machine.handle_inventory_failure(number, now);
        }
        self.inventory_request
            .update(|request| *request = machine.inventory_request().cloned());
    }

    /// Takes the result of an attempt at `action`, which completes "cannot …". The first failure in a row is logged, and
    /// the status shows the last one.
    #[cfg(feature = "aws")]
    pub(super) fn record_attempt<T>(&self, action: &str, result: &Result<T, String>) {
        let Err(error) = result else {
            self.state.update(|state| {
                state.group_failures.remove(action);
            });
            return;
        };

        if !self.get().group_failures.contains_key(action) {
            tracing::warn!(error, "cannot {action}; retrying");
        }
        self.state.update(|state| {
            state
                .group_failures
                .insert(action.to_owned(), error.clone());
        });
    }

    /// Shows in the status that `hook` holds this instance because of `obstacle`, or no longer does.
    #[cfg(feature = "aws")]
    pub(super) fn record_hold(&self, hook: &str, obstacle: Option<&Finding>) {
        self.state.update(|state| match obstacle {
            Some(obstacle) => _ = state.held_hooks.insert(hook.to_owned(), obstacle.clone()),
            None => _ = state.held_hooks.remove(hook),
        });
    }

    /// Returns the number of voters that the StatefulSet and `limit` (`--voters`) allow.
    pub(crate) fn desired_voters(&self, limit: Option<VoterCount>) -> Option<VoterCount> {
        let replicas = self
            .get()
            .ordinals
            .as_ref()
            .map(|pods| pods.end - pods.start);
        statefulset::desired_voters(replicas, limit)
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct CloudState {
    /// The last known ordinals of the desired pods of the `--statefulset`. They are never empty.
    pub(crate) ordinals: Option<Range<u32>>,
    pub(crate) terminations: Terminations,
    pub(crate) inventory: Option<Inventory>,
    /// The number of the last request for an inventory that has failed.
    pub(crate) failed_inventory: Option<u64>,
    /// The broken servers whose instances their Auto Scaling group is replacing.
    pub(crate) unhealthy: BTreeSet<NodeId>,
    /// What this agent fails to do for its Auto Scaling group, each with the last error.
    pub(crate) group_failures: BTreeMap<String, String>,
    /// The lifecycle hooks that hold this instance because no replacement would follow, each with the reason.
    pub(crate) held_hooks: BTreeMap<String, Finding>,
}
