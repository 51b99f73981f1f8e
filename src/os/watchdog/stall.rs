//! Decides whether an event loop without a heartbeat is stuck, or only starved of CPU.
//!
//! A starved process has a thread that waits for a CPU, and uses little CPU time. A stuck one either has nothing to
//! run, or uses CPU time without making progress. Each of those two has a limit.

use std::{collections::BTreeSet, fmt, time::Duration};

use super::threads::{ThreadId, ThreadSample};

/// Number of consecutive checks without a heartbeat before the event loop can count as stalled. Counting checks instead
/// of time means that a pause of the whole process or host does not count.
pub(super) const MAX_MISSED_CHECKS: u32 = 8;
/// CPU time that the process may use without a heartbeat: 200 times the 20 ms allowed for an iteration.
const MAX_CPU_TIME: Duration = Duration::from_secs(4);

/// The event loop's latest heartbeat.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastBeat {
    /// Number of heartbeats so far.
    pub(super) count: u64,
    /// The thread that sent it.
    pub(super) thread: ThreadId,
}

/// The result of one watchdog check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StallCheck {
    Alive,
    /// The heartbeat is missing, but nothing shows yet that the loop is stuck.
    Late,
    Stalled(StallCause),
}

/// Why the event loop makes no progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StallCause {
    /// The same thread was in uninterruptible sleep at every check.
    Io,
    /// The loop's thread was runnable at every check.
    Spinning,
    /// The loop waits for something else, such as a lock, a pipe or another task.
    Blocked,
}

impl fmt::Display for StallCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Io => "a thread is in uninterruptible sleep, probably on an unresponsive disk",
            Self::Spinning => "it is spinning, using CPU time without making progress",
            Self::Blocked => "it is blocked, waiting for a system call or another task",
        })
    }
}

/// The watchdog's state between checks.
#[derive(Debug, Default)]
pub(super) struct StallDetector {
    /// The heartbeat count at the last check.
    beats: u64,
    evidence: Option<StallEvidence>,
}

impl StallDetector {
    /// Runs one check. Calls `sample` only if there was no heartbeat since the previous one.
    pub(super) fn check(
        &mut self,
        beat: LastBeat,
        sample: impl FnOnce() -> ThreadSample,
    ) -> StallCheck {
        if beat.count != self.beats {
            self.beats = beat.count;
            self.evidence = None;
            return StallCheck::Alive;
        }

        let sample = sample();
        let evidence = self
            .evidence
            .get_or_insert_with(|| StallEvidence::new(&sample));
        evidence.record(&sample, beat.thread);

        let cpu_used = sample.cpu_time.saturating_sub(evidence.first_cpu_time);
        let has_had_cpu = evidence.missed_checks >= MAX_MISSED_CHECKS && cpu_used >= MAX_CPU_TIME;
        if has_had_cpu || evidence.idle_checks >= MAX_MISSED_CHECKS {
            StallCheck::Stalled(evidence.cause())
        } else {
            StallCheck::Late
        }
    }
}

/// What the checks since the last heartbeat have found.
#[derive(Debug)]
struct StallEvidence {
    missed_checks: u32,
    /// Number of checks at which no thread wanted a CPU.
    idle_checks: u32,
    /// The process's CPU time at the first check.
    first_cpu_time: Duration,
    has_loop_slept: bool,
    always_uninterruptible: BTreeSet<ThreadId>,
}

impl StallEvidence {
    fn new(first: &ThreadSample) -> Self {
        Self {
            missed_checks: 0,
            idle_checks: 0,
            first_cpu_time: first.cpu_time,
            has_loop_slept: false,
            always_uninterruptible: first.uninterruptible.clone(),
        }
    }

    fn record(&mut self, sample: &ThreadSample, loop_thread: ThreadId) {
        self.missed_checks += 1;
        // Every thread counts, because the loop may be waiting for another one, such as the writer of the state file.
        self.idle_checks += u32::from(sample.runnable.is_empty());
        self.has_loop_slept |= !sample.runnable.contains(&loop_thread);
        self.always_uninterruptible
            .retain(|id| sample.uninterruptible.contains(id));
    }

    fn cause(&self) -> StallCause {
        // During a hung write, the loop keeps running and withholds its heartbeat, so I/O comes first.
        if !self.always_uninterruptible.is_empty() {
            StallCause::Io
        } else if self.has_loop_slept {
            StallCause::Blocked
        } else {
            StallCause::Spinning
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOP: ThreadId = 1;
    const WRITER: ThreadId = 2;

    #[test]
    fn detects_stall_only_after_consecutive_missed_heartbeats() {
        let mut detector = StallDetector::default();
        let mut check = |count| detector.check(beat(count), ThreadSample::default);

        for count in 1..=3 {
            assert_eq!(check(count), StallCheck::Alive);
            for missed in 1..MAX_MISSED_CHECKS {
                assert_eq!(check(count), StallCheck::Late, "miss {missed}");
            }
        }

        assert_eq!(check(3), StallCheck::Stalled(StallCause::Blocked));
    }

    #[test]
    fn starved_loop_or_writer_is_not_a_stall() {
        for thread in [LOOP, WRITER] {
            for millicores in [0, 1, 10] {
                let stall = first_stall(|second| sample(&[thread], &[], second * millicores));

                assert_eq!(stall, None, "thread {thread} at {millicores}m");
            }
        }
    }

    #[test]
    fn spinning_loop_stalls_once_it_has_had_its_cpu_time() {
        for (millicores, seconds) in [(1000, 8), (100, 41), (20, 201)] {
            let stall = first_stall(|second| sample(&[LOOP], &[], second * millicores));

            assert_eq!(stall, Some((seconds, StallCause::Spinning)));
        }
    }

    #[test]
    fn other_work_does_not_hide_a_blocked_loop() {
        let constant = first_stall(|second| sample(&[WRITER], &[], second * 1000));
        let occasional = first_stall(|second| match second % 2 {
            0 => sample(&[], &[], second),
            _ => sample(&[WRITER], &[], second),
        });

        assert_eq!(constant, Some((8, StallCause::Blocked)));
        assert_eq!(occasional, Some((16, StallCause::Blocked)));
    }

    #[test]
    fn disk_is_blamed_only_if_a_thread_stays_uninterruptible() {
        let lasting = first_stall(|_| sample(&[], &[WRITER], 0));
        let under_load = first_stall(|second| sample(&[LOOP], &[WRITER], second * 1000));
        let brief = first_stall(|second| match second {
            1 | 8 => sample(&[], &[WRITER], 0),
            _ => sample(&[], &[], 0),
        });

        assert_eq!(lasting, Some((8, StallCause::Io)));
        assert_eq!(under_load, Some((8, StallCause::Io)));
        assert_eq!(brief, Some((8, StallCause::Blocked)));
    }

    /// Checks for five minutes without a heartbeat. Returns the second and the cause of the first stall.
    fn first_stall(sample_at: impl Fn(u64) -> ThreadSample) -> Option<(u64, StallCause)> {
        let mut detector = StallDetector::default();
        for second in 1..=300 {
            if let StallCheck::Stalled(cause) = detector.check(beat(0), || sample_at(second)) {
                return Some((second, cause));
            }
        }
        None
    }

    fn beat(count: u64) -> LastBeat {
        LastBeat {
            count,
            thread: LOOP,
        }
    }

    /// Returns a sample of a process that had used a minute of CPU time before its last heartbeat.
    fn sample(runnable: &[ThreadId], uninterruptible: &[ThreadId], cpu_ms: u64) -> ThreadSample {
        ThreadSample {
            runnable: runnable.iter().copied().collect(),
            uninterruptible: uninterruptible.iter().copied().collect(),
            cpu_time: Duration::from_millis(60_000 + cpu_ms),
        }
    }
}
