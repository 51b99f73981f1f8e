//! Hands out the record to save, and handles the faults of a record that cannot be read, trusted or written.

use std::time::Instant;

use super::{
    Bootstrap,
    decision::Decision,
    operator::{DataLoss, ResetRefused, author::Author},
    reason::Reason,
    storage::{
        self, distrust_reasons::UntrustedRecord, outbox::UnsavedRecord, record::BootstrapRecord,
    },
};
use crate::signing::NodeKey;

impl Bootstrap {
    /// Returns the record that the agent acts on: the saved one, unless it carries on from memory because writes fail.
    pub(crate) fn record(&self) -> &BootstrapRecord {
        if self.inputs.is_in_memory() {
            self.paxos.record()
        } else {
            self.outbox.record()
        }
    }

    /// Returns the record with its unsaved changes.
    pub(crate) fn latest_record(&self) -> &BootstrapRecord {
        self.paxos.record()
    }

    /// Returns the persistent bootstrap state to write to disk, if it has changed. Returns `None` while there is a
    /// fault.
    pub fn poll_save(&mut self) -> Option<UnsavedRecord> {
        if self.inputs.fault().is_some() {
            None
        } else {
            self.outbox.poll_save(self.paxos.record())
        }
    }

    /// Returns the record that [`Self::poll_save`] last returned, or the initial record. For callers that must rewrite
    /// the file because other data in it has changed.
    pub fn repeat_save(&self) -> UnsavedRecord {
        self.outbox.repeat_save()
    }

    /// Confirms that the persistent state in `unsaved` is on disk and would survive a power failure. Messages and
    /// decisions that were withheld until this write are released, and any earlier write failure is cleared.
    pub fn saved(&mut self, unsaved: UnsavedRecord, now: Instant) {
        self.outbox.saved(unsaved);
        if self.inputs.clear_save_failed() {
            self.note_input(now);
        }
    }

    /// Records that writing the state returned by [`Self::poll_save`] failed. Until a write succeeds, this agent does
    /// not vote, return more state to save or tell the server to bootstrap. The caller must keep the unsaved state,
    /// retry the write, and finally pass it to [`Self::saved`]. Meanwhile, a server that has started before may resume,
    /// and the decision and the cluster follow the unsaved state.
    pub fn save_failed(&mut self, why: String, now: Instant) {
        self.inputs
            .set_save_failed(why, self.outbox.record().has_started_server());
        self.note_input(now);
    }

    /// Returns true if the replicated state and the local server's start history have no unsaved changes.
    pub fn is_durable(&self) -> bool {
        let saved = self.outbox.record();
        let latest = self.paxos.record();
        saved.replicated_state == latest.replicated_state && saved.notes == latest.notes
    }

    /// Returns true if the server may act on `decision` even if the record cannot be saved.
    pub fn needs_no_write(&self, decision: &Decision) -> bool {
        storage::write_failure::allows(decision, self.outbox.record(), self.paxos.record())
    }

    /// Records that the persistent state is unreadable or untrusted ([`Reason::Fault`] or [`Reason::OldRecord`]). From
    /// then on this agent does not vote, save its record or tell the server to bootstrap.
    ///
    /// A fault which says that the state may be a copy keeps the server from starting at all.
    pub fn handle_fault(&mut self, fault: Reason, now: Instant) {
        self.inputs.set_fault(fault);
        self.note_input(now);
    }

    /// Returns the reason why the persistent state cannot be read, trusted or written, if there is one.
    pub fn fault(&self) -> Option<&Reason> {
        self.inputs.fault()
    }

    /// Records evidence that this node's persistent state was copied or rolled back. The node stops voting, unless it
    /// already knows a chosen initial configuration, which makes earlier votes irrelevant.
    pub fn doubt(&mut self, distrust: UntrustedRecord, now: Instant) {
        self.paxos.distrust_record(distrust);
        self.note_input(now);
    }

    /// Returns this node's persistent state under a new identity, or `None` if giving up the current id would lose
    /// something, such as a vote or the link to the server's data.
    pub fn afresh(&self, new_key: NodeKey) -> Option<BootstrapRecord> {
        if self.inputs.server_holds_data() {
            return None;
        }
        self.paxos.record().afresh(new_key)
    }

    /// Builds fresh persistent state for `bootstrap reset`: a new node id, with no votes and no cluster. The caller
    /// must save it, then restart this state machine and gossip from it.
    ///
    /// # Errors
    /// Fails if the cluster has been reported as running and `loss` does not allow data loss.
    pub fn reset(
        &self,
        key: NodeKey,
        loss: DataLoss,
        by: Author,
    ) -> Result<BootstrapRecord, ResetRefused> {
        if let Some(cluster) = self.cluster()
            && cluster.established
            && loss == DataLoss::Refused
        {
            return Err(ResetRefused(cluster.id));
        }

        // The old id is not retired while another agent uses it.
        let has_duplicate = self.inputs.peer_view().duplicate.is_some();
        let retired_by = if has_duplicate { None } else { Some(by) };
        Ok(self.paxos.record().after_reset(key, retired_by))
    }
}
