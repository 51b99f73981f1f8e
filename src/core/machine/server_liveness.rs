//! Tracks the local server's reports and heartbeats, and derives from them whether it is running.

use std::time::{Duration, Instant};

use crate::{
    bootstrap::{
        Attestation, Bootstrap, Decision, Reason, Server, ServerJoinMethod, ServerReport,
        WaitCause, is_further,
    },
    held_back::HeldBack,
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
    (Duration::from_secs(2), Duration::from_mins(1));
/// The same while another host waits with data, which may be a snapshot of this server's.
const URGENT_RECORD_INTERVAL: Duration = Duration::from_secs(2);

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

    /// Saves the progress counter soon, so that a snapshot of the data shows as outdated before it could take over.
    pub(super) fn hasten_record(&mut self, now: Instant) {
        if let Some(last) = &mut self.last {
            let (due_at, _) = &mut last.next_record;
            *due_at = (*due_at).min(now + URGENT_RECORD_INTERVAL);
        }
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
    pub(super) fn record_decision(&mut self, bootstrap: &Bootstrap, decision: &Decision) {
        let reasons = decision.reasons();
        // `RemovedVoter` counts only without a driver. With one, a running learner has this reason too, until the
        // leader's agent contacts the learner's agent.
        let is_removed = bootstrap.config().entry == ServerJoinMethod::Free
            && matches!(reasons, [Reason::RemovedVoter { .. }]);
        // A server that waits for its peers has not failed, and the seats' own problems describe it.
        let must_wait = reasons
            .iter()
            .any(|reason| reason.wait_cause() != Some(WaitCause::SEAT));
        let is_empty = bootstrap.attestation() == Attestation::Empty && must_wait;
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

    #[expect(
        clippy::disallowed_methods,
        reason = "tests need an arbitrary start time"
    )]
    fn now() -> Instant {
        Instant::now()
    }

    fn heartbeat() -> ServerReport {
        ServerReport {
            has_state: true,
            ..ServerReport::blank("s1".to_owned().try_into().unwrap())
        }
    }

    fn server_that_is_up(now: Instant) -> LocalServerTracker {
        let mut server = LocalServerTracker::default();
        server.record_report(heartbeat(), now);
        server.record_report(heartbeat(), now);
        assert_eq!(server.is_up(now), Some(true));
        server
    }

    fn heartbeat_with_progress(counter: u64) -> ServerReport {
        ServerReport {
            starts: Some(counter),
            ..ServerReport::running("s1".to_owned().try_into().unwrap(), None, None)
        }
    }

    /// `is_up` is `None`, for unknown, until a server sends the same report twice.
    #[test]
    fn repeated_report_counts_as_heartbeat() {
        let now = now();
        let after_timeout = now + HEARTBEAT_TIMEOUT * 2;
        let without_data = ServerReport::blank("s1".to_owned().try_into().unwrap());
        let with_data = ServerReport {
            has_state: true,
            ..without_data.clone()
        };
        let mut server = LocalServerTracker::default();

        server.record_report(without_data, now);
        server.record_report(with_data.clone(), now);
        assert_eq!(server.is_up(after_timeout), None, "the reports differ");

        server.record_report(with_data, now);
        assert_eq!(server.is_up(now), Some(true));
        assert_eq!(server.is_up(after_timeout), Some(false));
    }

    #[test]
    fn unresponsive_server_is_up_again_after_a_heartbeat_but_not_after_a_one_off_report() {
        let now = now();
        let mut server = server_that_is_up(now);

        server.mark_unresponsive();
        assert_eq!(server.is_up(now), Some(false));

        let one_off = ServerReport {
            once: true,
            ..heartbeat()
        };
        server.record_report(one_off, now);
        assert_eq!(server.is_up(now), Some(false));

        server.record_report(heartbeat(), now);
        assert_eq!(server.is_up(now), Some(true));
    }

    #[test]
    fn server_marked_unknown_is_neither_up_nor_down_until_its_next_heartbeat() {
        let now = now();
        let mut server = server_that_is_up(now);
        server.mark_unresponsive();
        assert_eq!(server.is_up(now), Some(false));

        server.mark_unknown();
        assert_eq!(server.is_up(now), None);
        assert_eq!(server.is_up(now + HEARTBEAT_TIMEOUT * 2), None);

        server.record_report(heartbeat(), now);
        assert_eq!(server.is_up(now), Some(true));
    }

    /// A server's progress counter (`starts`) is saved only periodically. If it goes back, its last unsaved value is
    /// stored first, so that a restore from backup can be detected.
    #[test]
    fn progress_is_recorded_periodically_and_before_it_regresses() {
        const ONE_OFF: bool = true;
        const HEARTBEAT: bool = false;
        let start = now();
        let mut server = LocalServerTracker::default();

        for (case, second, once, counter, expected_to_store) in [
            ("first report", 0, ONE_OFF, 5, vec![5]),
            ("not due, so unchanged", 1, HEARTBEAT, 6, vec![5]),
            ("due after 2 s", 2, HEARTBEAT, 9, vec![9]),
            ("not due, so unchanged", 5, HEARTBEAT, 12, vec![9]),
            ("due after 4 s more", 6, HEARTBEAT, 13, vec![13]),
            ("not due, so unchanged", 7, HEARTBEAT, 15, vec![13]),
            ("goes back at a restart", 8, ONE_OFF, 7, vec![15, 7]),
            ("not due, so unchanged", 9, HEARTBEAT, 8, vec![7]),
            ("goes back while running", 10, HEARTBEAT, 3, vec![8, 3]),
        ] {
            let report = ServerReport {
                once,
                ..heartbeat_with_progress(counter)
            };
            let at = start + Duration::from_secs(second);

            let (before_regression, current) = server.record_report(report, at);

            let reports = before_regression.into_iter().chain([current]);
            let to_store: Vec<u64> = reports.filter_map(|report| report.starts).collect();
            assert_eq!(to_store, expected_to_store, "second {second}: {case}");
        }
    }

    /// The interval between saves of a server's progress counter (`starts`) doubles from two seconds to a minute.
    #[test]
    fn interval_between_saves_starts_again_after_progress_goes_back() {
        let start = now();
        let at = |second| start + Duration::from_secs(second);
        let mut server = LocalServerTracker::default();

        // Saves after two and four seconds raise the interval to eight. Then the counter goes back.
        for (second, counter) in [(0, 5), (2, 9), (6, 13)] {
            server.record_report(heartbeat_with_progress(counter), at(second));
        }
        server.record_report(heartbeat_with_progress(3), at(10));

        // Later, the counter rises every second. The first save is overdue, and ends the new two-second interval.
        let mut saved_at = Vec::new();
        for second in 100..700 {
            let counter = second;
            let (_, to_store) = server.record_report(heartbeat_with_progress(counter), at(second));
            if to_store.starts == Some(counter) {
                saved_at.push(second);
            }
        }

        let intervals: Vec<u64> = saved_at.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert_eq!(intervals, [4, 8, 16, 32, 60, 60, 60, 60, 60, 60, 60, 60]);
    }

    #[test]
    fn interval_between_saves_of_progress_doubles_from_two_seconds_to_a_minute() {
        let start = now();
        let mut server = LocalServerTracker::default();

        // The progress counter (`starts`) rises every second for ten minutes.
        let mut saved_at = Vec::new();
        for second in 0..600 {
            let counter = 100 + second;
            let at = start + Duration::from_secs(second);
            let (_, to_store) = server.record_report(heartbeat_with_progress(counter), at);
            if to_store.starts == Some(counter) {
                saved_at.push(second);
            }
        }

        let intervals: Vec<u64> = saved_at.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert_eq!(intervals, [2, 4, 8, 16, 32, 60, 60, 60, 60, 60, 60, 60, 60]);
    }

    #[test]
    fn server_that_never_answers_polls_is_down() {
        let now = now();
        let mut server = LocalServerTracker::default();
        assert_eq!(server.is_up(now), None);

        server.mark_unresponsive();
        assert_eq!(server.is_up(now), Some(false));
    }
}
