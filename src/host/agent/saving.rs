//! Writes the node's persistent state to disk, one write at a time on a blocking thread, and retries failed writes.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::task::JoinSet;

use super::replies::Replies;
use crate::{
    bootstrap::{NodeRecord, ResetRefused},
    handle::{NotDone, Reply, Unwritten},
    machine::{Machine, Save},
    node::NodeId,
    snapshot::Writes,
    state_dir::StateDir,
};

/// Delay before a failed write is retried: short for an operator who has just freed space, but no load on the disk.
const RETRY: Duration = Duration::from_secs(5);

/// A finished write and its result.
pub(super) struct Written {
    write: Write,
    result: Result<(), String>,
    took: Duration,
}

/// One write of the node's persistent state.
enum Write {
    /// An update that the state machine needs to make durable.
    Save(Box<Save>),
    /// The initial state of a new node that replaces this one after a reset.
    StartOver(Box<StartOver>),
}

/// A pending reset: the new node's state, and the reply channel if an operator requested the reset.
struct StartOver {
    record: NodeRecord,
    reply: Option<Reply<NodeId, ResetRefused>>,
}

/// A failed write that is waiting to be retried.
struct Refused {
    save: Box<Save>,
    again_at: Instant,
}

/// The writes that are in progress or queued.
pub(super) struct Saving {
    state: Arc<StateDir>,
    /// The write in progress; at most one.
    under_way: JoinSet<Written>,
    refused: Option<Refused>,
    resets: Vec<StartOver>,
    /// True once a reset has put the new node's state on disk. This node's state must not overwrite it.
    starts_over: bool,
    /// Write statistics since the agent started.
    pub(super) writes: Writes,
}

impl Saving {
    pub(super) fn new(state: Arc<StateDir>) -> Self {
        Self {
            state,
            under_way: JoinSet::new(),
            refused: None,
            resets: Vec::new(),
            starts_over: false,
            writes: Writes::default(),
        }
    }

    /// Returns the time at which a failed write should be retried.
    pub(super) fn due(&self) -> Option<Instant> {
        let refused = self.refused.as_ref().filter(|_| self.is_idle() && !self.starts_over);
        refused.map(|refused| refused.again_at)
    }

    /// Returns true if no write is in progress.
    pub(super) fn is_idle(&self) -> bool {
        self.under_way.is_empty()
    }

    /// Returns true if a reset has been persisted, so that the agent will restart as a new node.
    pub(super) fn starts_over(&self) -> bool {
        self.starts_over
    }

    /// Queues a reset. It takes effect once `record`, the new node's state, is on disk.
    pub(super) fn start_over(&mut self, record: NodeRecord, reply: Option<Reply<NodeId, ResetRefused>>) {
        self.resets.push(StartOver { record, reply });
    }

    /// Starts the next write unless one is in progress. Returns true if a write is now in progress.
    pub(super) fn begin(&mut self, machine: &mut Machine, now: Instant) -> bool {
        if self.is_idle() {
            let Some(write) = self.next(machine, now) else { return false };
            self.write(write);
        }
        true
    }

    /// Waits for the write in progress, or returns `None` if there is none. Cancel-safe.
    pub(super) async fn ended(&mut self) -> Option<Written> {
        self.under_way.join_next().await?.ok()
    }

    /// Handles the result of a finished write.
    pub(super) fn take(
        &mut self,
        written: Written,
        machine: &mut Machine,
        replies: &mut Replies,
        now: Instant,
    ) {
        self.writes.ended += 1;
        self.writes.failed += u64::from(written.result.is_err());
        self.writes.took += written.took;
        match written.write {
            Write::Save(save) => self.take_saved(save, written.result, machine, now),
            Write::StartOver(next) => self.take_start_over(*next, written.result, replies),
        }
    }

    /// Returns whether all changes so far were persisted, or `None` while a write is in progress.
    pub(super) fn outcome(&self, machine: &Machine) -> Option<Result<(), Unwritten>> {
        if !self.is_idle() {
            return None;
        }
        let unwritten = match machine.fault() {
            _ if machine.is_durable() => None,
            _ if self.starts_over => Some("this node is being reset".to_owned()),
            fault => fault.map(ToString::to_string),
        };
        Some(unwritten.map_or(Ok(()), |why| Err(Unwritten(why))))
    }

    /// Returns the next write. A reset has priority, and nothing more is written once it has succeeded.
    fn next(&mut self, machine: &mut Machine, now: Instant) -> Option<Write> {
        if self.starts_over {
            return None;
        }
        if let Some(next) = self.resets.pop() {
            return Some(Write::StartOver(Box::new(next)));
        }
        let again = self.refused.take_if(|refused| refused.again_at <= now).map(|refused| refused.save);
        again.or_else(|| machine.poll_save().map(Box::new)).map(Write::Save)
    }

    fn write(&mut self, write: Write) {
        let state = self.state.clone();
        self.under_way.spawn(async move {
            let record = match &write {
                Write::Save(save) => save.record(),
                Write::StartOver(next) => next.record.clone(),
            };
            let began = now();
            let written = tokio::task::spawn_blocking(move || state.keep_node(&record)).await;
            let result = match written {
                Ok(result) => result.map_err(|error| error.to_string()),
                Err(error) => Err(error.to_string()),
            };
            Written { write, result, took: began.elapsed() }
        });
    }

    fn take_saved(
        &mut self,
        save: Box<Save>,
        result: Result<(), String>,
        machine: &mut Machine,
        now: Instant,
    ) {
        let before = machine.fault().cloned();
        match result {
            Ok(()) => {
                machine.saved(*save, now);
                if before.is_some() && machine.fault().is_none() {
                    tracing::info!("the state file was written: this agent can vote in bootstrap again");
                }
            }
            Err(why) => {
                machine.save_failed(why, now);
                self.refused = Some(Refused { save, again_at: now + RETRY });
                // Logged once, not at every attempt.
                if let Some(fault) = machine.fault().filter(|fault| before.as_ref() != Some(fault)) {
                    tracing::error!("{fault}");
                }
            }
        }
    }

    /// Handles the result of writing a reset. If the write failed, the node keeps its identity and the operator can
    /// retry.
    fn take_start_over(&mut self, next: StartOver, result: Result<(), String>, replies: &mut Replies) {
        let StartOver { record, reply } = next;
        self.starts_over = result.is_ok();
        let answer = match result {
            Ok(()) => Ok(record.founding.node_id()),
            Err(why) => Err(NotDone::Unwritten(Unwritten(format!("the node was not reset: {why}")))),
        };
        match (reply, answer) {
            (Some(reply), answer) => replies.await_turn(reply, answer),
            (None, Ok(_)) => {}
            (None, Err(why)) => tracing::error!("cannot write the new node's state file: {why}"),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "how long the disk takes is no matter of the core")]
fn now() -> Instant {
    Instant::now()
}
