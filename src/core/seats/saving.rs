//! Hands out the record to save, and holds the votes back until they are on disk.

use std::time::Instant;

use super::{
    Succession,
    consensus::Outgoing,
    envelope::Envelope,
    record::{ListRecord, SuccessionRecord},
};
use crate::{bootstrap::ClusterId, node::NodeId};

/// Limit on the messages that wait for the disk. A lost message only costs a ballot.
const MAX_HELD_MESSAGES: usize = 256;

impl Succession {
    /// Returns the record to store, if it differs from the stored one.
    pub(crate) fn poll_save(&self) -> Option<SuccessionRecord> {
        let list = self.unsaved_list();
        if list.is_none() && self.hosts == self.stored.hosts {
            return None;
        }
        Some(SuccessionRecord {
            list: list.or_else(|| self.stored.list.clone()),
            hosts: self.hosts.clone(),
        })
    }

    fn unsaved_list(&self) -> Option<ListRecord> {
        let (cluster_id, consensus) = self.current.as_ref()?;
        let state = consensus.state();

        // The initial state need not be stored, because it follows from the cluster's initial members. In a conflict,
        // however, only the record says which cluster has ended with the stored hosts.
        let may_end_with_hosts = self.intent.participation.votes() && !self.hosts.is_empty();
        let is_initial = state.list.index == 0
            && state.promised.is_none()
            && !may_end_with_hosts
            && self.presented.is_none()
            && self
                .stored_record(*cluster_id)
                .is_none_or(|record| record.presented.is_none());
        let is_stored = self
            .stored_record(*cluster_id)
            .is_some_and(|record| record.state == *state && record.presented == self.presented);
        if is_initial || is_stored {
            return None;
        }
        Some(ListRecord {
            node: self.me,
            cluster_id: *cluster_id,
            state: state.clone(),
            presented: self.presented,
        })
    }

    pub(crate) fn saved(&mut self, record: SuccessionRecord, now: Instant) {
        self.stored = record;
        self.schedule.record_saved(now);
    }

    /// Returns the next encoded message for another node. No vote is sent while the state is not stored.
    pub(crate) fn poll_message(&mut self) -> Option<(NodeId, Vec<u8>)> {
        let (to, envelope) = self.unheld.pop().or_else(|| self.release_message())?;
        let bytes = minicbor::to_vec(envelope);
        Some((to, bytes.expect("writing to a vector cannot fail")))
    }

    fn release_message(&mut self) -> Option<(NodeId, Envelope)> {
        let (cluster_id, consensus) = self.current.as_ref()?;
        let position = self.next_releasable(|to| to != self.me)?;

        let (to, message) = self.held.remove(position);
        let seats = consensus
            .seats()
            .filter(|seats| seats.describes(&message.list));
        Some((
            to,
            Envelope::Succession(*cluster_id, message, seats.cloned()),
        ))
    }

    /// Returns the position of the first message to such a recipient that need not wait for the disk.
    pub(super) fn next_releasable(&self, is_recipient: impl Fn(NodeId) -> bool) -> Option<usize> {
        let is_stored = self.poll_save().is_none();
        self.held.iter().position(|(to, message)| {
            is_recipient(*to) && (is_stored || !message.body.needs_stored_state())
        })
    }

    pub(super) fn stored_record(&self, cluster_id: ClusterId) -> Option<&ListRecord> {
        let record = self.stored.list.as_ref()?;
        let applies = record.node == self.me && record.cluster_id == cluster_id;
        applies.then_some(record)
    }

    pub(super) fn hold(&mut self, messages: Outgoing) {
        self.held.extend(messages);
        self.held.truncate(MAX_HELD_MESSAGES);
    }
}
