//! Decides when the node's records are written, acts on the results, and retries failed writes.
//!
//! Each record has at most one write in progress, and neither waits for the other. Only a failed write of the node's
//! record is a fault. A failed write of the succession's record just holds back the votes that depend on it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{NodeRecord, ResetRefused},
    machine::{Machine, RecordKind, Save},
    node::NodeId,
};
use tokio::task::JoinSet;

use super::write::{CompletedWrite, PendingReset, StateWrite};
use crate::{
    agent::event_loop::pending_replies::PendingReplies,
    handle::{HandleError, Reply, Unwritten},
    snapshot::StateWriteStats,
    storage::state_dir::StateDir,
};

/// Delay before a failed write is retried. It is short enough that the agent recovers soon after an operator frees disk
/// space, and long enough not to load the disk.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A failed write of the node's record that is waiting to be retried.
struct FailedWrite {
    save: Save,
    retry_at: Instant,
}

/// The progress of writing the succession's record.
struct SuccessionWrites {
    /// False if the stored record is unreadable. It is left as it is, or the next start would vote without it.
    is_allowed: bool,
    is_writing: bool,
    /// Set while the last write has failed.
    retry_at: Option<Instant>,
}

/// The writes of the node's persistent state that are in progress or queued.
pub(crate) struct StatePersister {
    state: Arc<StateDir>,
    /// The writes in progress; at most one for each record.
    in_flight: JoinSet<CompletedWrite>,
    is_writing_node: bool,
    failed: Option<FailedWrite>,
    resets: Vec<PendingReset>,
    /// True once a reset has written a new node identity to the state file. Nothing more may be written after that,
    /// because the old identity's state would overwrite it.
    is_reset: bool,
    succession: SuccessionWrites,
    /// Statistics on the writes of the node's record since the agent started.
    pub(crate) writes: StateWriteStats,
}

impl StatePersister {
    /// Creates the writer. It never writes the succession's record unless the machine `has_succession`.
    pub(crate) fn new(state: StateDir, has_succession: bool) -> Self {
        Self {
            state: Arc::new(state),
            in_flight: JoinSet::new(),
            is_writing_node: false,
            failed: None,
            resets: Vec::new(),
            is_reset: false,
            succession: SuccessionWrites {
                is_allowed: has_succession,
                is_writing: false,
                retry_at: None,
            },
            writes: StateWriteStats::default(),
        }
    }

    pub(crate) fn state_dir(&self) -> Arc<StateDir> {
        self.state.clone()
    }

    /// Returns the time at which a failed write of the state file should be retried.
    pub(crate) fn retry_deadline(&self) -> Option<Instant> {
        if self.is_writing_node || self.is_reset {
            return None;
        }
        self.failed.as_ref().map(|failed| failed.retry_at)
    }

    /// Returns true if a write of the node's record is in progress.
    pub(crate) fn is_writing_node(&self) -> bool {
        self.is_writing_node
    }

    /// Returns true if a reset has been persisted, so that the agent will restart as a new node.
    pub(crate) fn is_reset(&self) -> bool {
        self.is_reset
    }

    /// Queues a reset of the agent to a new node. It takes effect once `record`, the new node's state, is on disk.
    pub(crate) fn queue_reset(
        &mut self,
        record: NodeRecord,
        reply: Option<Reply<NodeId, ResetRefused>>,
    ) {
        self.resets.push(PendingReset { record, reply });
    }

    /// Starts writing each record that has changed, unless it is being written.
    pub(crate) fn start_writes(&mut self, machine: &mut Machine, now: Instant) {
        if let Some(save) = self.next_succession_save(machine, now) {
            self.succession.is_writing = true;
            self.in_flight
                .spawn(StateWrite::Save(save).run(self.state_dir(), None));
        }
        self.start_node_write(machine, now);
    }

    /// Starts the next write of the node's record unless one is in progress. Returns true if one is now in progress.
    pub(crate) fn start_node_write(&mut self, machine: &mut Machine, now: Instant) -> bool {
        if !self.is_writing_node
            && let Some(write) = self.next_node_write(machine, now)
        {
            self.is_writing_node = true;
            self.in_flight
                .spawn(write.run(self.state_dir(), machine.pending_recovery()));
        }
        self.is_writing_node
    }

    /// Waits for a write in progress, or returns `None` if there is none. Cancel-safe.
    pub(crate) async fn wait_for_write(&mut self) -> Option<CompletedWrite> {
        let written = self.in_flight.join_next().await.and_then(Result::ok);
        // A task that was cancelled has no result, and must not leave its record marked as being written.
        if self.in_flight.is_empty() {
            self.is_writing_node = false;
            self.succession.is_writing = false;
        }
        written
    }

    /// Handles the result of a finished write.
    pub(crate) fn handle_result(
        &mut self,
        written: CompletedWrite,
        machine: &mut Machine,
        replies: &mut PendingReplies,
        now: Instant,
    ) {
        let kind = written.kind();
        let CompletedWrite {
            write,
            result,
            took,
        } = written;

        if kind == RecordKind::Node {
            self.is_writing_node = false;
            self.writes.ended += 1;
            self.writes.failed += u64::from(result.is_err());
            self.writes.took += took;
        }

        match write {
            StateWrite::Save(save) => match kind {
                RecordKind::Node => self.handle_node_result(save, result, machine, now),
                RecordKind::Succession => self.handle_succession_result(save, result, machine, now),
            },
            StateWrite::Reset(next) => self.handle_reset_result(*next, result, replies),
        }
    }

    /// Returns the result for the clients that wait for their changes to be saved, or `None` while the node's record is
    /// being written. It is an error if unsaved changes remain after a reset or a fault.
    pub(crate) fn outcome(&self, machine: &Machine) -> Option<Result<(), Unwritten>> {
        if self.is_writing_node {
            return None;
        }

        let outcome = if machine.is_durable() {
            Ok(())
        } else if self.is_reset {
            Err(Unwritten("this node is being reset".to_owned()))
        } else if let Some(fault) = machine.fault() {
            Err(Unwritten(fault.to_string()))
        } else {
            Ok(())
        };
        Some(outcome)
    }

    /// Returns the next write of the state file. A reset to a new node has priority, and nothing more is written once
    /// it has succeeded.
    fn next_node_write(&mut self, machine: &mut Machine, now: Instant) -> Option<StateWrite> {
        if self.is_reset {
            return None;
        }
        if let Some(reset) = self.resets.pop() {
            return Some(StateWrite::Reset(Box::new(reset)));
        }

        if let Some(due) = self.failed.take_if(|failed| failed.retry_at <= now) {
            return Some(StateWrite::Save(due.save));
        }

        machine.poll_save_of(RecordKind::Node).map(StateWrite::Save)
    }

    /// Returns the succession's record if it has changed and may be written now.
    fn next_succession_save(&self, machine: &mut Machine, now: Instant) -> Option<Save> {
        let is_waiting = self.succession.retry_at.is_some_and(|at| now < at);
        if !self.succession.is_allowed || self.succession.is_writing || is_waiting {
            return None;
        }
        // A node with a fault may run under a temporary identity, which must not overwrite the record of the stored
        // one.
        if machine.fault().is_some() {
            return None;
        }

        machine.poll_save_of(RecordKind::Succession)
    }

    /// Tells `machine` whether `save` is on disk. A failure sets the machine's fault, which keeps this node from voting
    /// in bootstrap until a retry succeeds.
    fn handle_node_result(
        &mut self,
        save: Save,
        result: Result<(), String>,
        machine: &mut Machine,
        now: Instant,
    ) {
        let earlier_fault = machine.fault().cloned();

        match result {
            Ok(()) => {
                // This releases the votes and responses that were held back for this write.
                machine.saved(save, now);
                if earlier_fault.is_some() && machine.fault().is_none() {
                    tracing::info!(
                        "the state file was written: this agent can take part in bootstrap again"
                    );
                }
            }
            Err(why) => {
                // The same write is tried again after `RETRY_DELAY`.
                machine.save_failed(why, now);
                self.failed = Some(FailedWrite {
                    save,
                    retry_at: now + RETRY_DELAY,
                });

                // The fault is logged only when it is new, not at every attempt.
                if let Some(fault) = machine.fault()
                    && earlier_fault.as_ref() != Some(fault)
                {
                    tracing::error!("{fault}");
                }
            }
        }
    }

    /// Tells `machine` that `save` is on disk, or schedules a write of the record as it will be then.
    fn handle_succession_result(
        &mut self,
        save: Save,
        result: Result<(), String>,
        machine: &mut Machine,
        now: Instant,
    ) {
        self.succession.is_writing = false;

        match result {
            Ok(()) => {
                self.succession.retry_at = None;
                // This releases the messages that were held back until the record was on disk.
                machine.saved(save, now);
            }
            Err(error) => {
                // Logged once, not at every attempt.
                if self.succession.retry_at.is_none() {
                    tracing::error!(
                        %error,
                        "cannot store the voters, so this agent may be unable to replace one: \
                         make the state directory writable"
                    );
                }
                self.succession.retry_at = Some(now + RETRY_DELAY);
            }
        }
    }

    /// Handles the result of writing a reset. If the write failed, the node keeps its identity and the operator can
    /// retry.
    fn handle_reset_result(
        &mut self,
        next: PendingReset,
        result: Result<(), String>,
        replies: &mut PendingReplies,
    ) {
        let PendingReset { record, reply } = next;
        self.is_reset = result.is_ok();

        let answer = match result {
            Ok(()) => Ok(record.bootstrap.node_id()),
            Err(why) => Err(HandleError::Unwritten(Unwritten(format!(
                "the node was not reset: {why}"
            )))),
        };

        // A reset has no client if the agent started it itself, after finding that another agent has its key.
        match (reply, answer) {
            (Some(reply), answer) => replies.reply_after_iteration(reply, answer),
            (None, Ok(_)) => {}
            (None, Err(why)) => tracing::error!("cannot write the new node's state file: {why}"),
        }
    }
}
