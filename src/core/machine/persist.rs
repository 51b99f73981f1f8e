//! Defines pending writes of the node's persistent state, and tracks whether the current epoch is on disk.

use crate::{
    bootstrap::{NodeRecord, UnsavedRecord},
    node::Epoch,
    seats::SuccessionRecord,
};

/// One of the records that a node keeps on disk. Each has files of its own, so either can be written without the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordKind {
    /// The node's identity, its epoch and its bootstrap state.
    Node,
    /// The voters that the agents have agreed on, and this node's vote on the next list.
    Succession,
}

/// A pending write of one of the node's records.
#[derive(Debug)]
pub struct Save(pub(super) Record);

#[derive(Debug)]
pub(super) enum Record {
    Node {
        epoch: Epoch,
        bootstrap: UnsavedRecord,
    },
    Succession(Box<SuccessionRecord>),
}

impl Save {
    /// Returns which record this write replaces.
    pub fn kind(&self) -> RecordKind {
        match self.0 {
            Record::Node { .. } => RecordKind::Node,
            Record::Succession(_) => RecordKind::Succession,
        }
    }

    /// Returns the node's record, if that is the one to write.
    pub fn node_record(&self) -> Option<NodeRecord> {
        match &self.0 {
            Record::Node { epoch, bootstrap } => Some(NodeRecord {
                epoch: *epoch,
                bootstrap: bootstrap.record().clone(),
            }),
            Record::Succession(_) => None,
        }
    }

    /// Returns the succession's record, if that is the one to write.
    pub fn succession_record(&self) -> Option<SuccessionRecord> {
        match &self.0 {
            Record::Node { .. } => None,
            Record::Succession(record) => Some(SuccessionRecord::clone(record)),
        }
    }
}

/// This node's current epoch (start timestamp), and whether it has been written to disk.
#[derive(Debug)]
pub(super) struct EpochSaveState {
    pub(super) epoch: Epoch,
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

    /// Records that `epoch` has been written to disk.
    pub(super) fn mark_saved(&mut self, epoch: Epoch) {
        self.saved |= epoch == self.epoch;
    }
}

#[cfg(test)]
impl Save {
    pub(super) fn record(&self) -> NodeRecord {
        self.node_record().expect("the node's record has changed")
    }
}
