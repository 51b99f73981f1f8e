//! Acts on the events that gossip reports.

use std::time::Instant;

use chronik_core::{
    bootstrap::{NodeRecord, Reason},
    gossip::Event,
};

use super::EventLoop;
use crate::handle::JoinOutcome;

impl EventLoop {
    /// Acts on an event from gossip.
    pub(super) fn handle_event(&mut self, event: Event, now: Instant) {
        match event {
            Event::JoinEnded(join, outcomes) => {
                let outcomes = outcomes
                    .into_iter()
                    .map(|(addr, error)| JoinOutcome { addr, error })
                    .collect();
                // The client's next read must show the members that it has joined.
                self.publisher.refresh(now);
                self.replies.join_ended(join, outcomes);
            }
            Event::RecordAccepted(stamp) => self.replies.record_accepted(stamp),
            Event::KeysAnswered(query, answers) => self.replies.keys_answered(query, answers),
            Event::ChangeKeys(change) => {
                // The task that owns the key file applies the change. If its queue is full or closed, an error is
                // recorded, and the current keys stay in use.
                let queued = self.key_changes.try_send(change);
                if queued.is_err() {
                    let error = "too many gossip key changes at once: try again".to_owned();
                    self.machine.set_keyring(Err(error));
                }
            }
            Event::Left => self.leaving.is_done = true,
            // Another process has used this node's key. `renew_key` restarts the agent under a new id, unless the
            // bootstrap state depends on the current one.
            Event::ForeignLife(_) => self.renew_key(),
            // A running agent has this node's id. The one that started later stops gossiping, and `stopped` is true if
            // that is this one. The key is no longer unique to either, so each takes a new one if its state allows.
            Event::DuplicateId { addr, stopped } => {
                tracing::error!(other = %addr, stopped, "{}", Reason::DuplicateId { addr });
                self.renew_key();
                self.publisher.refresh(now);
            }
            Event::DuplicateGone => {
                tracing::info!("the duplicate agent that was using this node's id is gone");
                self.publisher.refresh(now);
            }
            // The state machine handles these two itself.
            Event::SaveEpoch(_) | Event::BootstrapMessage(..) => {}
        }
    }

    /// Restarts the agent with a new key and node id, after another process was found to have used the current key.
    /// That happens if the state directory was copied or restored. Does nothing if the bootstrap state depends on the
    /// current id.
    fn renew_key(&mut self) {
        if let Some(record) = self.machine.bootstrap().afresh((self.new_key)()) {
            tracing::warn!(
                node = %record.node_id(),
                "another agent has this node's key; continuing under a new node id"
            );
            let record = NodeRecord {
                epoch: self.about.epoch,
                bootstrap: record,
            };
            self.persister.queue_reset(record, None);
        }
    }
}
