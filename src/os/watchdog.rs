//! Runs a watchdog thread that exits the process if the event loop stalls. The thread never blocks on the agent.
//!
//! The service manager then restarts the agent. Recovery within the process is impossible: a task stuck in a system
//! call or a loop cannot be cancelled, and it holds the state directory's lock and the sockets.
//!
//! An agent that is only starved of CPU keeps running, because a restart would add work for it and for its peers.

mod stall;
mod threads;

use std::{
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use self::{
    stall::{LastBeat, MAX_MISSED_CHECKS, StallCause, StallCheck, StallDetector},
    threads::ThreadSample,
};
use crate::{log::Log, systemd};

/// Interval between checks. The event loop sends a heartbeat at least once a second.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time allowed for the final log line; logging itself may be what blocks.
const FINAL_LOG_TIMEOUT: Duration = Duration::from_secs(1);

/// A task's heartbeat counter. Dropping it signals to the watchdog that the task has ended.
#[derive(Debug, Default)]
pub struct WatchdogHeartbeat(Arc<SharedHeartbeat>);

impl WatchdogHeartbeat {
    /// Records one heartbeat. The event loop calls this on each iteration.
    pub fn beat(&self) {
        self.0
            .thread
            .store(threads::current_id(), Ordering::Relaxed);
        self.0.count.fetch_add(1, Ordering::Relaxed);
    }
}

/// The state that the event loop shares with the watchdog.
#[derive(Debug, Default)]
struct SharedHeartbeat {
    count: AtomicU64,
    /// The thread of the latest iteration.
    thread: AtomicU32,
}

/// The reason why the watchdog stopped monitoring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WatchdogExit {
    Stalled(StallCause),
    /// The task ended and dropped its heartbeat counter.
    TaskEnded,
}

/// Starts a thread that logs an error to `log` and exits the process if `heartbeat` stops. Not for use in an embedded
/// agent.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub fn watch(heartbeat: &WatchdogHeartbeat, log: Log) -> io::Result<()> {
    let heartbeat = Arc::downgrade(&heartbeat.0);
    thread::Builder::new()
        .name("watchdog".to_owned())
        .spawn(move || {
            if let WatchdogExit::Stalled(cause) = monitor_heartbeat(&heartbeat) {
                log_and_exit(log, cause);
            }
        })?;
    Ok(())
}

/// Checks the heartbeat periodically until the task stalls or ends.
fn monitor_heartbeat(heartbeat: &Weak<SharedHeartbeat>) -> WatchdogExit {
    let mut detector = StallDetector::default();
    // Nothing is ever sent: this only waits for a bounded time.
    let (_never, wait) = mpsc::sync_channel::<()>(0);
    loop {
        wait.recv_timeout(CHECK_INTERVAL).ok();
        let Some(heartbeat) = heartbeat.upgrade() else {
            return WatchdogExit::TaskEnded;
        };
        let beat = LastBeat {
            count: heartbeat.count.load(Ordering::Relaxed),
            thread: heartbeat.thread.load(Ordering::Relaxed),
        };

        match detector.check(beat, ThreadSample::take) {
            // systemd cannot tell a starved loop from a stuck one. Its timeout starts with the first iteration.
            StallCheck::Late if beat.count > 0 => systemd::keep_alive(),
            StallCheck::Alive | StallCheck::Late => {}
            StallCheck::Stalled(cause) => return WatchdogExit::Stalled(cause),
        }
    }
}

/// Logs the stall on another thread, because logging may block too, and exits the process.
fn log_and_exit(log: Log, cause: StallCause) {
    let (logged, wait) = mpsc::sync_channel(1);
    let log_stall = move || {
        tracing::error!(
            "the agent's event loop has been stalled for {MAX_MISSED_CHECKS} s or more: \
             {cause}; exiting so that it can be restarted"
        );
        // The log thread writes the line, and would be killed by the exit, so wait for it.
        log.flush();
        logged.send(()).ok();
    };

    // If the thread cannot be spawned, exit without logging.
    thread::Builder::new().spawn(log_stall).ok();
    wait.recv_timeout(FINAL_LOG_TIMEOUT).ok();
    std::process::exit(1);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stops_monitoring_when_task_ends() {
        let heartbeat = WatchdogHeartbeat::default();
        let watched = Arc::downgrade(&heartbeat.0);

        drop(heartbeat);

        assert_eq!(monitor_heartbeat(&watched), WatchdogExit::TaskEnded);
    }
}
