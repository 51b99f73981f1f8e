//! Defines pending writes of the node's persistent state, and tracks whether the current epoch is on disk.

use std::time::Instant;

use super::Machine;
use crate::{
    bootstrap::{NodeRecord, Reason, UnsavedRecord},
    node::Epoch,
    seats::SuccessionRecord,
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

impl Machine {
    /// Returns the record that must be stored before the succession can go on.
    pub fn poll_succession_save(&self) -> Option<SuccessionRecord> {
        self.voters.succession.poll_save()
    }

    /// Confirms that `record` is on disk, and releases the messages that were waiting for it.
    pub fn succession_saved(&mut self, record: SuccessionRecord, now: Instant) {
        self.voters.succession.saved(record, now);
        self.refresh_tracker.mark_outdated();
        self.finish_input(now);
    }

    /// Records why the persistent state is unusable. From then on, this node neither votes in bootstrap nor saves
    /// state. [`crate::bootstrap::Bootstrap::handle_fault`] lists the reasons.
    pub fn handle_fault(&mut self, fault: Reason, now: Instant) {
        self.refresh_tracker.mark_outdated();
        self.bootstrap.handle_fault(fault, now);
        self.finish_input(now);
    }

    /// Records that writing a [`Save`] failed. This node does not vote in bootstrap until the write succeeds. The
    /// caller must keep the value, retry, and eventually pass it to [`Self::saved`].
    pub fn save_failed(&mut self, why: String, now: Instant) {
        self.refresh_tracker.mark_outdated();
        self.bootstrap.save_failed(why, now);
        self.finish_input(now);
    }

    /// Records that the epoch with which the machine was created is not on disk after all.
    pub fn note_unsaved_epoch(&mut self) {
        self.epoch_state.begin(self.gossip.me().epoch());
    }

    /// Returns true if this node's new epoch (start timestamp) must be written to disk before anything else is sent.
    pub fn awaits_save(&self) -> bool {
        self.epoch_state.is_unsaved() && self.bootstrap.fault().is_none()
    }

    /// Returns the reason that the persistent state is unusable, if any.
    pub fn fault(&self) -> Option<&Reason> {
        self.bootstrap.fault()
    }

    /// Returns true if this node's current bootstrap state has been written to disk.
    pub fn is_durable(&self) -> bool {
        self.bootstrap.is_durable()
    }

    /// Returns the next record to persist. If [`Self::awaits_save`] is true, it must be written before anything else is
    /// sent. Other output that depends on the record is held back until [`Self::saved`] is called.
    pub fn poll_save(&mut self) -> Option<Save> {
        let record = match self.bootstrap.poll_save() {
            Some(changed) => changed,
            // Only the epoch is new, but the file is written as a whole.
            None if self.awaits_save() => self.bootstrap.repeat_save(),
            None => return None,
        };
        Some(self.epoch_state.save(record))
    }

    /// Confirms that the persistent state has been written to disk, and releases the output that was waiting for it.
    pub fn saved(&mut self, save: Save, now: Instant) {
        let record = self.epoch_state.mark_saved(save);
        self.refresh_tracker.mark_outdated();
        self.bootstrap.saved(record, now);
        self.finish_input(now);
    }
}
