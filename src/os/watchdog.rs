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

use crate::os::log::Log;

/// Interval between checks. The event loop sends a heartbeat at least once a second.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checks without a heartbeat after which the event loop counts as stalled. This is less than the
/// systemd unit's 10 s watchdog timeout, so that the agent can log the cause. Counting checks instead of time means
/// that a pause of the whole process or host does not trigger it.
const MAX_MISSED_CHECKS: u32 = 8;
/// Time allowed for the final log line; logging itself may be what blocks.
const FINAL_LOG_TIMEOUT: Duration = Duration::from_secs(1);

/// A task's heartbeat counter. Dropping it signals to the watchdog that the task has ended.
#[derive(Debug, Default)]
pub(crate) struct WatchdogHeartbeat(Arc<AtomicU64>);

impl WatchdogHeartbeat {
    /// Records one heartbeat. The event loop calls this on each iteration.
    pub(crate) fn beat(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// The watchdog's state between checks.
#[derive(Debug, Default)]
struct StallDetector {
    /// The heartbeat count at the last check.
    beats: u64,
    /// Number of checks since the heartbeat count last changed.
    missed_checks: u32,
}

/// The result of one watchdog check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StallCheck {
    Alive,
    Stalled,
}

/// The reason why the watchdog stopped monitoring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WatchdogExit {
    Stalled,
    /// The task ended and dropped its heartbeat counter.
    TaskEnded,
}

impl StallDetector {
    /// Compares the heartbeat count with the previous check, and returns whether the task is stalled.
    fn check(&mut self, beats: u64) -> StallCheck {
        self.missed_checks = if beats == self.beats {
            self.missed_checks + 1
        } else {
            0
        };
        self.beats = beats;
        if self.missed_checks < MAX_MISSED_CHECKS {
            StallCheck::Alive
        } else {
            StallCheck::Stalled
        }
    }
}

/// Starts a thread that logs an error to `log` and exits the process if `heartbeat` stops. Not for use in an embedded
/// agent.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(crate) fn watch(heartbeat: &WatchdogHeartbeat, log: Log) -> io::Result<()> {
    let heartbeat = Arc::downgrade(&heartbeat.0);
    thread::Builder::new()
        .name("watchdog".to_owned())
        .spawn(move || {
            if monitor_heartbeat(&heartbeat) == WatchdogExit::Stalled {
                log_and_exit(log);
            }
        })?;
    Ok(())
}

/// Checks the heartbeat periodically until the task stalls or ends.
fn monitor_heartbeat(heartbeat: &Weak<AtomicU64>) -> WatchdogExit {
    let mut detector = StallDetector::default();
    // Nothing is ever sent: this only waits for a bounded time.
    let (_never, wait) = mpsc::sync_channel::<()>(0);
    loop {
        wait.recv_timeout(CHECK_INTERVAL).ok();
        let Some(heartbeat) = heartbeat.upgrade() else {
            return WatchdogExit::TaskEnded;
        };
        if detector.check(heartbeat.load(Ordering::Relaxed)) == StallCheck::Stalled {
            return WatchdogExit::Stalled;
        }
    }
}

/// Logs the stall on another thread, because logging may block too, and exits the process.
fn log_and_exit(log: Log) {
    let (logged, wait) = mpsc::sync_channel(1);
    let log_stall = move || {
        tracing::error!(
            "the agent's event loop has been stalled for {MAX_MISSED_CHECKS} s, \
             possibly on an unresponsive disk: exiting so that it can be restarted"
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

    /// Each check is given the total number of heartbeats so far. It counts as a miss if that total has not grown.
    #[test]
    fn detects_stall_only_after_consecutive_missed_heartbeats() {
        let mut detector = StallDetector::default();

        let last_punctual_beat = 99;
        let late_beat = last_punctual_beat + 1;

        for beats in 1..=last_punctual_beat {
            assert_eq!(detector.check(beats), StallCheck::Alive, "beat {beats}");
        }

        // The heartbeats pause for one check less than the limit.
        for missed in 1..MAX_MISSED_CHECKS {
            assert_eq!(
                detector.check(last_punctual_beat),
                StallCheck::Alive,
                "miss {missed}"
            );
        }
        assert_eq!(
            detector.check(late_beat),
            StallCheck::Alive,
            "a late heartbeat resets the count"
        );

        // They pause again until the limit is reached.
        for missed in 1..MAX_MISSED_CHECKS {
            assert_eq!(
                detector.check(late_beat),
                StallCheck::Alive,
                "miss {missed}"
            );
        }
        assert_eq!(detector.check(late_beat), StallCheck::Stalled);
    }

    #[test]
    fn stops_monitoring_when_task_ends() {
        let heartbeat = WatchdogHeartbeat::default();
        let watched = Arc::downgrade(&heartbeat.0);

        drop(heartbeat);

        assert_eq!(monitor_heartbeat(&watched), WatchdogExit::TaskEnded);
    }
}
