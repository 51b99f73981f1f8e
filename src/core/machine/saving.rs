//! Hands out the records to save, and releases the output that waits for them.

use std::time::Instant;

use super::{
    Machine,
    persist::{Record, RecordKind, Save},
};
use crate::bootstrap::{Reason, UnsavedRecord};

impl Machine {
    /// Records why the persistent state is unusable. From then on, this node neither votes in bootstrap nor saves
    /// state. [`crate::bootstrap::Bootstrap::handle_fault`] lists the reasons.
    pub fn handle_fault(&mut self, fault: Reason, now: Instant) {
        self.refresh_tracker.mark_outdated();
        self.bootstrap.handle_fault(fault, now);
        self.finish_input(now);
    }

    /// Records that writing the node's record failed. This node does not vote in bootstrap until the write succeeds.
    /// The caller must keep the [`Save`], retry, and eventually pass it to [`Self::saved`].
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

    /// Returns the next record to persist, of either kind. If [`Self::awaits_save`] is true, it must be written before
    /// anything else is sent. Other output that depends on the record is held back until [`Self::saved`] is called.
    pub fn poll_save(&mut self) -> Option<Save> {
        self.poll_save_of(RecordKind::Node)
            .or_else(|| self.poll_save_of(RecordKind::Succession))
    }

    /// Like [`Self::poll_save`], for a caller that writes the records independently of each other.
    ///
    /// A change of the node's record is returned once, so a failed write goes to [`Self::save_failed`]. The
    /// succession's record is returned until it has been saved, so a failed write is dropped and polled again.
    pub fn poll_save_of(&mut self, kind: RecordKind) -> Option<Save> {
        let record = match kind {
            RecordKind::Node => Record::Node {
                epoch: self.epoch_state.epoch,
                bootstrap: self.poll_bootstrap_record()?,
            },
            RecordKind::Succession => {
                Record::Succession(Box::new(self.voters.succession.poll_save()?))
            }
        };
        Some(Save(record))
    }

    /// Confirms that a record has been written to disk, and releases the output that was waiting for it.
    pub fn saved(&mut self, save: Save, now: Instant) {
        self.refresh_tracker.mark_outdated();
        match save.0 {
            Record::Node { epoch, bootstrap } => {
                self.epoch_state.mark_saved(epoch);
                self.bootstrap.saved(bootstrap, now);
            }
            Record::Succession(record) => self.voters.succession.saved(*record, now),
        }
        self.finish_input(now);
    }

    fn poll_bootstrap_record(&mut self) -> Option<UnsavedRecord> {
        match self.bootstrap.poll_save() {
            Some(changed) => Some(changed),
            // Only the epoch is new, but the file is written as a whole.
            None if self.awaits_save() => Some(self.bootstrap.repeat_save()),
            None => None,
        }
    }
}
