//! Defines pending writes of the node's persistent state, and tracks whether the current epoch is on disk.

use crate::{
    bootstrap::{NodeRecord, UnsavedRecord},
    node::Epoch,
};

/// A pending write of the node's persistent state.
#[derive(Debug)]
pub struct Save {
    epoch: Epoch,
    bootstrap: UnsavedRecord,
}

impl Save {
    /// Returns the node state to write to disk.
    pub fn record(&self) -> NodeRecord {
        NodeRecord {
            epoch: self.epoch,
            bootstrap: self.bootstrap.record().clone(),
        }
    }
}

/// This node's current epoch (start timestamp), and whether it has been written to disk.
#[derive(Debug)]
pub(super) struct EpochSaveState {
    epoch: Epoch,
    saved: bool,
}

impl EpochSaveState {
    /// Creates the state for an epoch (start timestamp) that is already on disk.
    pub(super) fn saved(epoch: Epoch) -> Self {
        Self { epoch, saved: true }
    }

    /// Switches to a later epoch (start timestamp), which has not been saved yet.
    pub(super) fn begin(&mut self, epoch: Epoch) {
        *self = Self {
            epoch,
            saved: false,
        };
    }

    /// Returns true if the current epoch (start timestamp) is not on disk yet.
    pub(super) fn is_unsaved(&self) -> bool {
        !self.saved
    }

    /// Combines the current epoch (start timestamp) and the unsaved bootstrap state into one pending write.
    pub(super) fn save(&self, bootstrap: UnsavedRecord) -> Save {
        Save {
            epoch: self.epoch,
            bootstrap,
        }
    }

    /// Records that a write has completed, and returns its bootstrap part.
    pub(super) fn mark_saved(&mut self, save: Save) -> UnsavedRecord {
        self.saved |= save.epoch == self.epoch;
        save.bootstrap
    }
}
