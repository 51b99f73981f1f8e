//! Tracks the local server's reports and heartbeats, and derives from them whether it is running.

use std::time::{Duration, Instant};

use crate::{
    bootstrap::{
        Attestation, Bootstrap, Reason, Server, ServerJoinMethod, ServerReport, is_further,
    },
    membership::held_back::HeldBack,
};

/// How long the local server counts as running after a heartbeat: three times the documented heartbeat interval of ten
/// seconds.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an empty server that was told to wait counts as ready to start: one heartbeat interval, with a margin.
const WAITING_TIMEOUT: Duration = Duration::from_secs(15);
/// Initial and maximum interval at which a running server's progress counter (such as its log index) is saved to disk
/// and gossiped. The interval starts short, because a newly started server changes quickly, and doubles up to the
/// maximum.
const PROGRESS_RECORD_INTERVAL: (Duration, Duration) =
    (Duration::from_secs(2), Duration::from_secs(60));

/// Tracks the local server's latest heartbeat, and whether it is up.
#[derive(Debug, Default)]
pub(super) struct LocalServerTracker {
    last: Option<Heartbeat>,
    /// Set while the server is not responding to polls.
    is_unresponsive: bool,
    /// Set while the server responds to its driver, which shows that it runs whatever the decision is.
    answers_polls: bool,
    /// Set while the server's reports come from a process that waits for permission to start.
    is_held_back: bool,
}

#[derive(Debug)]
struct Heartbeat {
    /// The local server's latest data status, except that its progress counter (`starts`) is the last one that was
    /// saved. The counter is saved only periodically, to limit disk writes.
    report: ServerReport,
    at: Instant,
    /// Set once this server has sent the same status twice. Only repeated messages count as heartbeats.
    is_repeated: bool,
    /// The latest progress counter that the server reported, which may not have been recorded yet.
    latest_progress: Option<u64>,
    /// When the server's progress counter (such as its log index) is next saved, and how long to wait for the save
    /// after that.
    next_record: (Instant, Duration),
}

impl Heartbeat {
    /// Creates a heartbeat with the schedule of a new run, which saves the progress counter at once. If it belongs to
    /// the same run as the last one, [`Self::continue_schedule`] adjusts that.
    fn new(report: ServerReport, now: Instant) -> Self {
        let (interval, _) = PROGRESS_RECORD_INTERVAL;
        Self {
            latest_progress: report.starts,
            report,
            at: now,
            is_repeated: false,
            next_record: (now + interval, interval * 2),
        }
    }

    /// Returns true if `next` is from the same server, and that server has now sent one status twice, apart from its counter.
    fn is_repeated_by(&self, next: &ServerReport) -> bool {
        let is_same_server = self.report.server_id == next.server_id;
        let with_same_counter = ServerReport {
            starts: self.report.starts,
            ..next.clone()
        };
        is_same_server && (self.is_repeated || self.report == with_same_counter)
    }

    /// Returns true if `next` is a heartbeat of the same server, and its progress counter has not gone backwards.
    fn is_same_run(&self, next: &ServerReport) -> bool {
        let has_gone_backwards = is_further(self.latest_progress, next.starts);
        self.report.server_id == next.server_id && !next.once && !has_gone_backwards
    }

    /// Keeps the counter that was saved with `last` until the next save is due, and then doubles the interval.
    fn continue_schedule(&mut self, last: &Self, now: Instant) {
        let (due_at, interval) = last.next_record;
        if now < due_at {
            self.report.starts = last.report.starts;
            self.next_record = last.next_record;
        } else {
            let (_, max_interval) = PROGRESS_RECORD_INTERVAL;
            self.next_record = (now + interval, (interval * 2).min(max_interval));
        }
    }

    /// Returns the status with the latest progress counter, if that is above the saved one.
    fn into_unsaved_report(self) -> Option<ServerReport> {
        if !is_further(self.latest_progress, self.report.starts) {
            return None;
        }
        Some(ServerReport {
            starts: self.latest_progress,
            ..self.report
        })
    }
}

impl LocalServerTracker {
    /// Handles a heartbeat from the local server, and returns the data statuses that the caller must store, in order.
    /// The second is the one in this heartbeat. Its progress counter (such as the log index) is updated only
    /// periodically, to limit disk writes.
    ///
    /// The first is set if the server has restarted, been replaced or gone backwards while its previous counter was
    /// still unsaved. It carries that counter, so that a restore from backup can be detected.
    pub(super) fn record_report(
        &mut self,
        report: ServerReport,
        now: Instant,
    ) -> (Option<ServerReport>, ServerReport) {
        // A one-off report comes from a launcher, and does not show that the server responds.
        if !report.once {
            self.is_unresponsive = false;
        }

        let mut heartbeat = Heartbeat::new(report, now);
        let mut unsaved = None;
        if let Some(last) = self.last.take() {
            heartbeat.is_repeated = last.is_repeated_by(&heartbeat.report);
            if last.is_same_run(&heartbeat.report) {
                heartbeat.continue_schedule(&last, now);
            } else {
                unsaved = last.into_unsaved_report();
            }
        }

        let report = heartbeat.report.clone();
        self.last = Some(heartbeat);
        (unsaved, report)
    }

    /// Records whether the server responded to its driver's last poll.
    pub(super) fn record_poll(&mut self, has_answered: bool) {
        self.answers_polls = has_answered;
    }

    /// Derives from the current decision whether the server's reports come from a process that only waits for
    /// permission to start (`is_held_back`), so that they do not show that the server is up.
    ///
    /// That is the case if a cluster is known, the server does not answer its driver's polls, and it is told to wait
    /// while it is empty, removed, or has faulty data. Other waits, such as the rollback guard's, do not count, because
    /// they also occur while a server runs.
    pub(super) fn record_decision(&mut self, bootstrap: &Bootstrap) {
        let reasons = bootstrap.decision().reasons();
        // `RemovedVoter` counts only without a driver. With one, a running learner has this reason too, until the
        // leader's agent contacts the learner's agent.
        let is_removed = bootstrap.config().entry == ServerJoinMethod::Free
            && matches!(reasons, [Reason::RemovedVoter { .. }]);
        let is_empty = bootstrap.attestation() == Attestation::Blank && !reasons.is_empty();
        let cannot_run = is_empty || is_removed || reasons.iter().any(HeldBack::is_data_fault);
        self.is_held_back = cannot_run && !self.answers_polls && bootstrap.cluster().is_some();
    }

    /// Returns true if an empty server sends heartbeats while it waits for permission to start.
    pub(super) fn is_waiting(&self, now: Instant) -> bool {
        let is_polling = |last: &Heartbeat| {
            !last.report.once && !last.report.has_state && now < last.at + WAITING_TIMEOUT
        };
        self.is_held_back && self.last.as_ref().is_some_and(is_polling)
    }

    /// Records that the server did not respond to polling.
    pub(super) fn mark_unresponsive(&mut self) {
        self.is_unresponsive = true;
    }

    /// Records that the server's state cannot be determined: it is neither up nor down until its next heartbeat.
    pub(super) fn mark_unknown(&mut self) {
        self.is_unresponsive = false;
        if let Some(last) = &mut self.last {
            last.is_repeated = false;
        }
    }

    /// Returns whether the server counts as running. It does not if it has failed to answer polls, only waits to start,
    /// or has let its heartbeat expire. Otherwise returns `None` if it sends no repeated heartbeats.
    pub(super) fn is_up(&self, now: Instant) -> Option<bool> {
        if self.is_unresponsive || self.is_held_back {
            return Some(false);
        }
        let Heartbeat { at, .. } = self
            .last
            .as_ref()
            .filter(|last| last.is_repeated && !last.report.once)?;
        Some(now.duration_since(*at) <= HEARTBEAT_TIMEOUT)
    }

    /// Returns the server's latest data status and whether it is up, for API readers; `None` if it has never sent a
    /// status.
    pub(super) fn status(&self, now: Instant) -> Option<Server> {
        let Heartbeat { report, .. } = self.last.as_ref()?;
        Some(Server {
            report: report.clone(),
            up: self.is_up(now),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `is_up` is `None`, for unknown, until a server sends the same report twice. From then on its reports are
    /// heartbeats, and it is down if none arrives within `HEARTBEAT_TIMEOUT`.
    #[test]
    fn repeated_report_counts_as_heartbeat() {
        #[expect(
            clippy::disallowed_methods,
            reason = "tests need an arbitrary start time"
        )]
        let now = Instant::now();
        let blank = ServerReport::blank("s1".to_owned().try_into().unwrap());
        let report = |has_state| ServerReport {
            has_state,
            ..blank.clone()
        };
        let mut server = LocalServerTracker::default();

        server.record_report(report(false), now);
        server.record_report(report(true), now);
        assert_eq!(
            server.is_up(now + HEARTBEAT_TIMEOUT * 2),
            None,
            "differing reports are no heartbeat"
        );

        server.record_report(report(true), now);
        assert_eq!(server.is_up(now), Some(true));
        assert_eq!(server.is_up(now + HEARTBEAT_TIMEOUT * 2), Some(false));

        // A failed poll marks the server as down until its next heartbeat.
        server.mark_unresponsive();
        assert_eq!(
            server.is_up(now),
            Some(false),
            "the server did not respond to polls"
        );

        server.record_report(
            ServerReport {
                once: true,
                ..report(true)
            },
            now,
        );
        assert_eq!(
            server.is_up(now),
            Some(false),
            "a one-off report is not a heartbeat"
        );

        server.record_report(report(true), now);
        assert_eq!(server.is_up(now), Some(true));

        // An unknown state is neither up nor down, and does not time out.
        server.mark_unresponsive();
        server.mark_unknown();
        assert_eq!(server.is_up(now), None);
        assert_eq!(server.is_up(now + HEARTBEAT_TIMEOUT * 2), None);

        server.record_report(report(true), now);
        assert_eq!(server.is_up(now), Some(true));
    }

    /// To limit disk writes, a server's progress counter is saved at an interval that doubles from 2 s to 60 s.
    #[test]
    fn progress_is_recorded_periodically_and_before_it_regresses() {
        const ONE_OFF: bool = true;
        const HEARTBEAT: bool = false;
        #[expect(
            clippy::disallowed_methods,
            reason = "tests need an arbitrary start time"
        )]
        let now = Instant::now();
        let at = |seconds| now + Duration::from_secs(seconds);
        let running = ServerReport::running("s1".to_owned().try_into().unwrap(), None, None);
        let report = |starts, once| ServerReport {
            once,
            starts: Some(starts),
            ..running.clone()
        };
        let mut server = LocalServerTracker::default();
        // Reports a counter, and returns the counters to store.
        let mut recorded = |starts, once, now| -> Vec<u64> {
            let (before, recorded) = server.record_report(report(starts, once), now);
            before
                .into_iter()
                .chain([recorded])
                .filter_map(|report| report.starts)
                .collect()
        };

        // The stored counter stays the same until the next save is due.
        assert_eq!(recorded(5, ONE_OFF, now), [5]);
        assert_eq!(recorded(6, HEARTBEAT, at(1)), [5]);
        assert_eq!(
            recorded(9, HEARTBEAT, at(2)),
            [9],
            "two seconds have passed"
        );
        assert_eq!(recorded(12, HEARTBEAT, at(5)), [9]);
        assert_eq!(
            recorded(13, HEARTBEAT, at(6)),
            [13],
            "the interval has doubled"
        );
        assert_eq!(recorded(15, HEARTBEAT, at(7)), [13]);

        // When the counter goes back, its last unsaved value is stored first, so that a restore can be detected.
        assert_eq!(
            recorded(7, ONE_OFF, at(8)),
            [15, 7],
            "its data was replaced while it was down"
        );
        assert_eq!(recorded(8, HEARTBEAT, at(9)), [7]);
        assert_eq!(
            recorded(3, HEARTBEAT, at(10)),
            [8, 3],
            "a heartbeat reports less progress"
        );

        // The counter now rises every second. It is saved after 0, 4, 12 and 28 s, and then at each of nine full
        // minutes.
        let recordings = (0..600)
            .filter(|second| recorded(100 + second, HEARTBEAT, at(100 + second)) == [100 + second]);
        assert_eq!(recordings.count(), 13, "recordings in ten minutes");
    }

    #[test]
    fn server_that_never_answers_polls_is_down() {
        #[expect(
            clippy::disallowed_methods,
            reason = "tests need an arbitrary start time"
        )]
        let now = Instant::now();
        let mut server = LocalServerTracker::default();
        assert_eq!(server.is_up(now), None);

        server.mark_unresponsive();
        assert_eq!(server.is_up(now), Some(false));
    }
}
