//! Loads the succession's record at startup, and writes each change to it on a blocking thread.

use std::{
    io,
    path::PathBuf,
    time::{Duration, Instant},
};

use chronik_core::{
    machine::Machine,
    seats::{Participation, SuccessionRecord},
};
use tokio::task::JoinSet;

use crate::{config::Config, storage::succession_record};

/// Delay before a failed write is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A finished write of the record.
pub(crate) type WrittenRecord = (SuccessionRecord, io::Result<()>);

#[derive(Debug)]
pub(crate) struct SuccessionStore {
    /// `None` if the stored record is unreadable. It is left as it is, or the next start would vote without it.
    state_dir: Option<PathBuf>,
    in_flight: JoinSet<WrittenRecord>,
    /// Set while the last write has failed.
    retry_at: Option<Instant>,
}

impl SuccessionStore {
    /// Loads the stored record, and starts `machine`'s part in replacing voters with it. If the record is unreadable,
    /// the agent takes no part, and the returned store never writes. `seed` must be random.
    pub(crate) fn open(config: &Config, machine: &mut Machine, seed: u64, now: Instant) -> Self {
        let participation = if config.server.is_some() {
            Participation::Driver
        } else if config.replace_voters {
            Participation::Successor
        } else {
            Participation::Voter
        };

        let state_dir = match succession_record::load(&config.state_dir) {
            Ok(stored) => {
                machine.start_succession(participation, Some(stored), seed, now);
                Some(config.state_dir.clone())
            }
            Err(error) => {
                tracing::warn!(%error, "this agent takes no part in replacing voters");
                None
            }
        };
        Self {
            state_dir,
            in_flight: JoinSet::new(),
            retry_at: None,
        }
    }

    /// Starts writing the record if it has changed.
    pub(crate) fn start_write(&mut self, machine: &Machine, now: Instant) {
        let Some(state_dir) = &self.state_dir else {
            return;
        };
        let is_waiting = self.retry_at.is_some_and(|at| now < at);
        // A node with a fault may run under a temporary identity, which must not overwrite the record of the stored
        // one.
        if is_waiting || !self.in_flight.is_empty() || machine.fault().is_some() {
            return;
        }
        let Some(record) = machine.poll_succession_save() else {
            return;
        };

        let state_dir = state_dir.clone();
        self.in_flight.spawn_blocking(move || {
            let result = succession_record::save(&state_dir, record.clone());
            (record, result)
        });
    }

    /// Waits for the write in progress, or returns `None` if there is none. It is safe to cancel.
    pub(crate) async fn wait_for_write(&mut self) -> Option<WrittenRecord> {
        self.in_flight.join_next().await?.ok()
    }

    /// Reports a finished write to `machine`, or schedules a retry if it has failed.
    pub(crate) fn handle_result(
        &mut self,
        written: WrittenRecord,
        machine: &mut Machine,
        now: Instant,
    ) {
        match written {
            (record, Ok(())) => {
                self.retry_at = None;
                // This releases the messages that were held back until the record was on disk.
                machine.succession_saved(record, now);
            }
            (_, Err(error)) => {
                // Logged once, not at every attempt.
                if self.retry_at.is_none() {
                    tracing::error!(
                        %error,
                        "cannot store the voters, so this agent may be unable to replace one: \
                         make the state directory writable"
                    );
                }
                self.retry_at = Some(now + RETRY_DELAY);
            }
        }
    }
}
