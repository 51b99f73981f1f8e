//! Defines one write of the node's persistent state, and carries it out on a blocking thread.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use chronik_core::{
    bootstrap::{NodeRecord, RecoveryRequest, ResetRefused},
    machine::{RecordKind, Save},
    node::NodeId,
    seats::SuccessionRecord,
};
use chronik_os::clock::now;

use crate::{
    handle::Reply,
    storage::{
        state_dir::{StateDir, StateError, recovery},
        succession_record,
    },
};

/// One write of the node's persistent state.
pub(super) enum StateWrite {
    /// An update that the state machine needs to make durable.
    Save(Save),
    /// The initial state of a new node that replaces this one after a reset.
    Reset(Box<PendingReset>),
}

/// A pending reset: the new node's state, and the reply channel if an operator requested the reset.
pub(super) struct PendingReset {
    pub(super) record: NodeRecord,
    pub(super) reply: Option<Reply<NodeId, ResetRefused>>,
}

/// A finished write of the node's persistent state, and its result.
pub(crate) struct CompletedWrite {
    pub(super) write: StateWrite,
    pub(super) result: Result<(), String>,
    pub(super) took: Duration,
}

impl CompletedWrite {
    pub(crate) fn kind(&self) -> RecordKind {
        match &self.write {
            StateWrite::Save(save) => save.kind(),
            StateWrite::Reset(_) => RecordKind::Node,
        }
    }
}

impl StateWrite {
    /// Carries out the write. The pending `voters recover` request is stored with the node's record. If `request` is
    /// `None`, any stored request is removed with it.
    pub(super) async fn run(
        self,
        state: Arc<StateDir>,
        request: Option<RecoveryRequest>,
    ) -> CompletedWrite {
        let contents = self.contents(request);

        let began = now();
        let task = tokio::task::spawn_blocking(move || contents.write(&state));
        let result = task.await.unwrap_or_else(|error| Err(error.to_string()));

        CompletedWrite {
            write: self,
            result,
            took: began.elapsed(),
        }
    }

    fn contents(&self, request: Option<RecoveryRequest>) -> Contents {
        match self {
            Self::Save(save) => Contents {
                node: save.node_record(),
                request,
                is_reset: false,
                succession: save.succession_record(),
            },
            Self::Reset(reset) => Contents {
                node: Some(reset.record.clone()),
                request,
                is_reset: true,
                succession: None,
            },
        }
    }
}

/// What the blocking thread writes. It is a copy, so that the write can be retried even if that thread panics.
struct Contents {
    node: Option<NodeRecord>,
    request: Option<RecoveryRequest>,
    is_reset: bool,
    succession: Option<SuccessionRecord>,
}

impl Contents {
    fn write(self, state: &StateDir) -> Result<(), String> {
        if let Some(record) = self.node {
            write_node(state, &record, self.request, self.is_reset)
                .map_err(|error| error.to_string())?;
        }
        if let Some(record) = self.succession {
            succession_record::save(state.path(), record).map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

/// Writes the node's record and its recovery request. After a reset, also removes the old node's succession record.
fn write_node(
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
