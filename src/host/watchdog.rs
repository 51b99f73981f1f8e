//! Runs a watchdog thread that exits the process if the event loop stalls. The thread never blocks on the agent.
//!
//! The service manager then restarts the agent. Recovery within the process is impossible: a task stuck in a system
//! call or a loop cannot be cancelled, and it holds the state directory's lock and the sockets.

use std::{
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use crate::log::Log;

/// Interval between checks. The event loop sends a heartbeat at least once a second.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Number of consecutive checks without a heartbeat after which the event loop counts as stalled. This is less than the
/// systemd unit's 10 s watchdog timeout, so that the agent can log the cause. Counting checks instead of time means
/// that a pause of the whole process or host does not trigger it.
const LOOKS: u32 = 8;
/// Time allowed for the final log line; logging itself may be what blocks.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// A task's heartbeat counter. Dropping it signals to the watchdog that the task has ended.
#[derive(Debug, Default)]
pub(crate) struct Pulse(Arc<AtomicU64>);

impl Pulse {
    /// Records one heartbeat. The event loop calls this on each iteration.
    pub(crate) fn beat(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// The watchdog's state between checks.
#[derive(Debug, Default)]
struct Watcher {
    /// The heartbeat count at the last check.
    beats: u64,
    /// Number of checks since the heartbeat count last changed.
    looks_without_beat: u32,
}

/// The result of one watchdog check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Found {
    Alive,
    StandsStill,
}

/// The reason why the watchdog stopped monitoring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    StandsStill,
    /// The task ended and dropped its heartbeat counter.
    Ended,
}

impl Watcher {
    /// Compares the heartbeat count with the previous check, and returns whether the task is stalled.
    fn look(&mut self, beats: u64) -> Found {
        self.looks_without_beat = if beats == self.beats { self.looks_without_beat + 1 } else { 0 };
        self.beats = beats;
        if self.looks_without_beat < LOOKS { Found::Alive } else { Found::StandsStill }
    }
}

/// Starts a thread that logs an error to `log` and exits the process if `pulse` stops. Not for use in an embedded
/// agent.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(crate) fn watch(pulse: &Pulse, log: Log) -> io::Result<()> {
    let pulse = Arc::downgrade(&pulse.0);
    thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
        if await_end(&pulse) == End::StandsStill {
            give_up(log);
        }
    })?;
    Ok(())
}

/// Checks the heartbeat periodically until the task stalls or ends.
fn await_end(pulse: &Weak<AtomicU64>) -> End {
    let mut watcher = Watcher::default();
    // Nothing is ever sent: this only waits for a bounded time.
    let (_never, wait) = mpsc::sync_channel::<()>(0);
    loop {
        wait.recv_timeout(LOOK_EVERY).ok();
        let Some(pulse) = pulse.upgrade() else { return End::Ended };
        if watcher.look(pulse.load(Ordering::Relaxed)) == Found::StandsStill {
            return End::StandsStill;
        }
    }
}

fn give_up(log: Log) {
    let (logged, wait) = mpsc::sync_channel(1);
    let last_words = move || {
        tracing::error!(
            "the agent's event loop has been stalled for {LOOKS} s, possibly on an unresponsive disk: exiting so that \
             it can be restarted"
        );
        // The log thread writes the line, and would be killed by the exit, so wait for it.
        log.flush();
        logged.send(()).ok();
    };
    // If the thread cannot be spawned, exit without logging.
    thread::Builder::new().spawn(last_words).ok();
    wait.recv_timeout(LAST_WORDS).ok();
    std::process::exit(1);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_comes_round_is_alive_and_one_that_does_not_is_not() {
        let mut watcher = Watcher::default();
        assert!((1..100).all(|beats| watcher.look(beats) == Found::Alive));
        assert!((1..LOOKS).all(|_| watcher.look(99) == Found::Alive));
        assert_eq!(watcher.look(100), Found::Alive, "at the last moment");
        assert!((1..LOOKS).all(|_| watcher.look(100) == Found::Alive));
        assert_eq!(watcher.look(100), Found::StandsStill);
    }

    #[test]
    fn a_task_that_has_ended_is_watched_no_more() {
        let pulse = Pulse::default();
        let watched = Arc::downgrade(&pulse.0);
        drop(pulse);
        assert_eq!(await_end(&watched), End::Ended);
    }
}
