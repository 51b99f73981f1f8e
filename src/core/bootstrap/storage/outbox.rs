//! Holds back outgoing messages until the state that they may depend on is saved to disk.

use std::{collections::VecDeque, sync::Arc};

use super::record::BootstrapRecord;
use crate::{
    bootstrap::message::{Body, Message, Outgoing},
    node::{ClusterName, NodeId},
};

/// Maximum number of messages held back, so that they do not pile up during a long disk failure. The oldest are
/// dropped, which is equivalent to packet loss.
const MAX_HELD_MESSAGES: usize = 1_024;

/// A version of the persistent bootstrap state that must be written to disk. It also serves as a single-use token for
/// confirming the write.
#[derive(Debug)]
#[must_use = "messages are held back until this is saved and handed to `saved`"]
pub struct UnsavedRecord {
    version: u64,
    record: Arc<BootstrapRecord>,
}

impl UnsavedRecord {
    /// Returns the bootstrap state to write to disk.
    pub fn record(&self) -> &BootstrapRecord {
        &self.record
    }
}

/// A message that is waiting for a version of the persistent bootstrap state to be saved.
#[derive(Debug)]
struct HeldBootstrapMessage {
    version: u64,
    outgoing: Outgoing,
}

/// A queue that holds each outgoing bootstrap message until the state that produced it is on disk, so that a crash
/// cannot undo a vote that a peer has seen.
///
/// `PaxosInstance` owns the persistent state. The outbox tracks up to three versions of it: the saved one, the one last
/// handed out for saving, and the next one if the state has changed since.
#[derive(Debug)]
pub(crate) struct Outbox {
    cluster_name: ClusterName,
    /// Messages produced while handling the current event. They are not yet tied to a version of the persistent state,
    /// because the event may still change it.
    uncommitted: Vec<Outgoing>,
    held: VecDeque<HeldBootstrapMessage>,
    /// The persistent state as last handed out for saving, or as loaded at startup.
    submitted: Arc<BootstrapRecord>,
    submitted_version: u64,
    /// True if the persistent state has changed at any point since `submitted` was handed out.
    has_changed: bool,
    saved: Arc<BootstrapRecord>,
    saved_version: u64,
}

impl Outbox {
    /// Creates an empty outbox for a record that is already on disk.
    pub(crate) fn new(cluster_name: ClusterName, record: BootstrapRecord) -> Self {
        let record = Arc::new(record);
        Self {
            cluster_name,
            uncommitted: Vec::new(),
            held: VecDeque::new(),
            submitted: Arc::clone(&record),
            submitted_version: 0,
            has_changed: false,
            saved: record,
            saved_version: 0,
        }
    }

    /// Queues a message to the node `to`. It is sent only after the current state has been committed and saved.
    pub(crate) fn push(&mut self, to: NodeId, body: Body) {
        let message = Message {
            cluster_name: self.cluster_name.clone(),
            body,
        };
        self.uncommitted.push(Outgoing { to, message });
    }

    pub(crate) fn push_to_all(&mut self, all: Vec<NodeId>, body: &Body) {
        for to in all {
            self.push(to, body.clone());
        }
    }

    /// Marks the end of handling one event. The messages queued during it are held until `record`, the resulting
    /// persistent state, has been written to disk.
    pub(crate) fn commit(&mut self, record: &BootstrapRecord) {
        self.has_changed |= *record != *self.submitted;

        // After a change, the messages wait for the version that will be handed out next.
        let version = self.submitted_version + u64::from(self.has_changed);
        for outgoing in self.uncommitted.drain(..) {
            self.held
                .push_back(HeldBootstrapMessage { version, outgoing });
        }

        let excess = self.held.len().saturating_sub(MAX_HELD_MESSAGES);
        self.held.drain(..excess);
    }

    /// Returns the persistent state to write to disk, or `None` if it has not changed since it was last handed out.
    pub(crate) fn poll_save(&mut self, record: &BootstrapRecord) -> Option<UnsavedRecord> {
        if !self.has_changed {
            return None;
        }

        self.has_changed = false;
        self.submitted_version += 1;
        self.submitted = Arc::new(record.clone());
        Some(self.repeat_save())
    }

    /// Returns once more the version of the persistent state that was last handed out for saving.
    pub(crate) fn repeat_save(&self) -> UnsavedRecord {
        UnsavedRecord {
            version: self.submitted_version,
            record: Arc::clone(&self.submitted),
        }
    }

    /// Records that a version of the persistent state has been written to disk.
    pub(crate) fn saved(&mut self, unsaved: UnsavedRecord) {
        if unsaved.version > self.saved_version {
            self.saved_version = unsaved.version;
            self.saved = unsaved.record;
        }
    }

    pub(crate) fn poll_message(&mut self) -> Option<Outgoing> {
        let next = self.held.front()?;
        if next.version > self.saved_version {
            return None;
        }
        self.held.pop_front().map(|held| held.outgoing)
    }

    /// Removes the first held message that matches, without waiting for the disk.
    pub(super) fn take(&mut self, matches: fn(&Body) -> bool) -> Option<Outgoing> {
        let position = self
            .held
            .iter()
            .position(|held| matches(&held.outgoing.message.body))?;
        self.held.remove(position).map(|held| held.outgoing)
    }

    /// Returns the latest bootstrap state that has been written to disk.
    pub(crate) fn record(&self) -> &BootstrapRecord {
        &self.saved
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::fixture::{id, key, name};

    /// A message waits until the record is saved. A change that is undone before the save must not strand it.
    #[test]
    fn message_is_released_after_one_save_if_record_changed_back() {
        let empty = BootstrapRecord::empty(key(0));
        let changed = BootstrapRecord {
            cluster_name: Some(name()),
            ..empty.clone()
        };
        let mut outbox = Outbox::new(name(), empty.clone());
        outbox.push(id(1), Body::Ask(7));

        // One event changes the record, which holds the message until the next save. A second event undoes the
        // change.
        outbox.commit(&changed);
        outbox.commit(&empty);
        assert_eq!(outbox.poll_message(), None);

        // Exactly one save is still requested, although the record equals the one on disk.
        let unsaved = outbox.poll_save(&empty).unwrap();
        assert!(outbox.poll_save(&empty).is_none());

        outbox.saved(unsaved);
        assert!(outbox.poll_message().is_some());
    }
}
