//! Writes the node's persistent state to disk, one write at a time on a blocking thread, and retries failed writes.

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use chronik_core::{
    bootstrap::{NodeRecord, RecoveryRequest, ResetRefused},
    machine::{Machine, Save},
    node::NodeId,
};
use chronik_os::clock::now;
use tokio::task::JoinSet;

use crate::{
    agent::event_loop::pending_replies::PendingReplies,
    handle::{HandleError, Reply, Unwritten},
    snapshot::StateWriteStats,
    storage::{
        state_dir::{StateDir, StateError, recovery},
        succession_record,
    },
};

/// Delay before a failed write of the state file is retried. It is short enough that the agent recovers soon after an
/// operator frees disk space, and long enough not to load the disk.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A finished write of the node's persistent state, and its result.
pub(crate) struct CompletedWrite {
    write: StateWrite,
    result: Result<(), String>,
    took: Duration,
}

/// One write of the node's persistent state.
enum StateWrite {
    /// An update that the state machine needs to make durable.
    Save(Box<Save>),
    /// The initial state of a new node that replaces this one after a reset.
    PendingReset(Box<PendingReset>),
}

/// A pending reset: the new node's state, and the reply channel if an operator requested the reset.
struct PendingReset {
    record: NodeRecord,
    reply: Option<Reply<NodeId, ResetRefused>>,
}

/// A failed write of the node's persistent state that is waiting to be retried.
struct FailedWrite {
    save: Box<Save>,
    retry_at: Instant,
}

/// The writes of the node's persistent state that are in progress or queued.
pub(crate) struct StatePersister {
    state: Arc<StateDir>,
    /// The write in progress; at most one.
    in_flight: JoinSet<CompletedWrite>,
    failed: Option<FailedWrite>,
    resets: Vec<PendingReset>,
    /// True once a reset has written a new node identity to the state file. Nothing more may be written after that,
    /// because the old identity's state would overwrite it.
    is_reset: bool,
    /// Statistics on state file writes since the agent started.
    pub(crate) writes: StateWriteStats,
}

impl StatePersister {
    pub(crate) fn new(state: Arc<StateDir>) -> Self {
        Self {
            state,
            in_flight: JoinSet::new(),
            failed: None,
            resets: Vec::new(),
            is_reset: false,
            writes: StateWriteStats::default(),
        }
    }

    /// Returns the time at which a failed write of the state file should be retried.
    pub(crate) fn retry_deadline(&self) -> Option<Instant> {
        if !self.is_idle() || self.is_reset {
            return None;
        }
        self.failed.as_ref().map(|failed| failed.retry_at)
    }

    /// Returns true if no write of the state file is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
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

    /// Starts the next write unless one is in progress. Returns true if a write is now in progress.
    pub(crate) fn start_next_write(&mut self, machine: &mut Machine, now: Instant) -> bool {
        if self.is_idle() {
            let Some(write) = self.next_write(machine, now) else {
                return false;
            };
            self.spawn_write(write, machine.pending_recovery());
        }
        true
    }

    /// Waits for the write in progress, or returns `None` if there is none. Cancel-safe.
    pub(crate) async fn wait_for_write(&mut self) -> Option<CompletedWrite> {
        self.in_flight.join_next().await?.ok()
    }

    /// Handles the result of a finished write of the state file.
    pub(crate) fn handle_result(
        &mut self,
        written: CompletedWrite,
        machine: &mut Machine,
        replies: &mut PendingReplies,
        now: Instant,
    ) {
        self.writes.ended += 1;
        self.writes.failed += u64::from(written.result.is_err());
        self.writes.took += written.took;

        match written.write {
            StateWrite::Save(save) => self.handle_save_result(save, written.result, machine, now),
            StateWrite::PendingReset(next) => {
                self.handle_reset_result(*next, written.result, replies)
            }
        }
    }

    /// Returns the result for the clients that wait for their changes to be saved, or `None` while a write is in
    /// progress. It is an error if unsaved changes remain after a reset or a fault.
    pub(crate) fn outcome(&self, machine: &Machine) -> Option<Result<(), Unwritten>> {
        if !self.is_idle() {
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
    fn next_write(&mut self, machine: &mut Machine, now: Instant) -> Option<StateWrite> {
        if self.is_reset {
            return None;
        }
        if let Some(reset) = self.resets.pop() {
            return Some(StateWrite::PendingReset(Box::new(reset)));
        }

        if let Some(due) = self.failed.take_if(|failed| failed.retry_at <= now) {
            return Some(StateWrite::Save(due.save));
        }

        let save = machine.poll_save()?;
        Some(StateWrite::Save(Box::new(save)))
    }

    /// Starts `write` on a blocking thread, and stores the pending `voters recover` request with it. If `request` is
    /// `None`, any stored request is removed. A reset also tries to remove the old node's succession record.
    fn spawn_write(&mut self, write: StateWrite, request: Option<RecoveryRequest>) {
        let state = self.state.clone();
        self.in_flight.spawn(async move {
            let record = match &write {
                StateWrite::Save(save) => save.record(),
                StateWrite::PendingReset(reset) => reset.record.clone(),
            };
            let is_reset = matches!(write, StateWrite::PendingReset(_));

            let began = now();
            let task = tokio::task::spawn_blocking(move || {
                write_files(&state, &record, request, is_reset)
            });
            let result = match task.await {
                Ok(result) => result.map_err(|error| error.to_string()),
                Err(error) => Err(error.to_string()),
            };

            CompletedWrite {
                write,
                result,
                took: began.elapsed(),
            }
        });
    }

    /// Tells `machine` whether `save` is on disk. A failure sets the machine's fault, which keeps this node from voting
    /// in bootstrap until a retry succeeds.
    fn handle_save_result(
        &mut self,
        save: Box<Save>,
        result: Result<(), String>,
        machine: &mut Machine,
        now: Instant,
    ) {
        let earlier_fault = machine.fault().cloned();

        match result {
            Ok(()) => {
                // This releases the votes and responses that were held back for this write.
                machine.saved(*save, now);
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

/// Writes the node's record and its recovery request. After a reset, also removes the old node's succession record.
fn write_files(
    state: &StateDir,
    record: &NodeRecord,
    request: Option<RecoveryRequest>,
    is_reset: bool,
) -> Result<(), StateError> {
    // The request goes first, because it has no effect without the record that it belongs to.
    recovery::store(state, request, wall_clock())?;
    state.keep_node(record)?;

    // The old node's succession record holds its votes, so it is removed only after the new node's record is on disk.
    // If the removal fails, the reset still counts, and the file is reported at the next start.
    if is_reset && let Err(error) = succession_record::remove(state.path()) {
        tracing::warn!("{error}");
    }
    Ok(())
}

#[expect(
    clippy::disallowed_methods,
    reason = "a stored request expires by the wall clock"
)]
fn wall_clock() -> SystemTime {
    SystemTime::now()
}
