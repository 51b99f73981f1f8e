//! Passes the local server's reports and its requests for the decision to the start gate.

use std::time::Instant;

use super::{Machine, former_host};
use crate::{
    bootstrap::{
        Author, Bootstrap, Decision, EstablishedReport, ReportRefused, ServerId, ServerReport,
        Successors,
    },
    seats::Asker,
    start::{Start, StartGate},
};

impl StartGate for Machine {
    fn parts(&mut self) -> (&mut Bootstrap, Option<&Successors>) {
        self.refresh_tracker.mark_outdated();
        (&mut self.bootstrap, self.voters.roster.successors.as_ref())
    }

    fn decide(&mut self, now: Instant) -> Decision {
        self.update_start(now);
        self.start.decision.clone()
    }
}

impl Machine {
    /// Completes the bootstrap's inputs, and decides under the last roster.
    pub(super) fn update_start(&mut self, now: Instant) {
        self.bootstrap
            .finish_input(self.voters.roster.successors.as_ref(), now);
        self.start = self.start_for(Asker::Observer, now);
    }

    pub(super) fn start_for(&self, asker: Asker, now: Instant) -> Start {
        self.with_seats(|seats| {
            Start::decide(&self.bootstrap, &self.voters.roster, seats, asker, now)
        })
    }

    /// Records the local server's id and whether it has data. Repeated calls serve as its heartbeat. Calls with a
    /// different server id are ignored while the current local server is running.
    pub fn server_attests(&mut self, report: ServerReport, now: Instant) {
        if self.is_other_server(&report.server_id, now) {
            return;
        }
        // A report without an id takes that of the last one.
        let is_new_server = match self.bootstrap.server_report() {
            Some(last) => last.server_id != report.server_id,
            None => !self.voters.succession.is_seat_used(),
        };
        self.voters
            .succession
            .note_decision_request(is_new_server, now);

        let report = self.track_report(report, now);
        self.record_heartbeat(report, now);
    }

    /// Passes the local server's heartbeat to the liveness tracker, and returns the data status that bootstrap should
    /// store. Its progress counter (start count or log index) is updated only periodically, to limit disk writes. If
    /// the server has restarted or its counter went backwards, the last counter from before is stored first, so that a
    /// restore from backup can be detected.
    fn track_report(&mut self, report: ServerReport, now: Instant) -> ServerReport {
        if former_host::is_data_waiting(&self.bootstrap, &self.membership) {
            self.server.hasten_record(now);
        }

        let (before, report) = self.server.record_report(report, now);
        if let Some(before) = before {
            self.record_report(before, now);
        }
        report
    }

    /// Marks the local server as down after several polls went unanswered. A later heartbeat clears this.
    pub fn server_is_silent(&mut self, now: Instant) {
        if self.server.is_up(now) != Some(false) {
            self.refresh_tracker.mark_outdated();
        }
        self.server.mark_unresponsive();
    }

    fn is_other_server(&self, server_id: &ServerId, now: Instant) -> bool {
        self.server
            .status(now)
            .is_some_and(|running| running.excludes(server_id))
    }

    /// Handles the local server's request for a bootstrap decision, optionally under its server id. The caller must not
    /// deliver the returned decision until the state is on disk.
    pub fn server_asks(&mut self, server_id: Option<&ServerId>, now: Instant) -> Decision {
        if server_id.is_some_and(|id| self.is_other_server(id, now)) {
            return self.bootstrap_status.decision_for(server_id);
        }

        let is_new_server = false;
        self.voters
            .succession
            .note_decision_request(is_new_server, now);
        // The server starts from its seat, so this is someone else's read.
        if self.voters.succession.is_seat_used() && server_id.is_none() {
            return self.decide(now);
        }
        self.answer(server_id, now)
    }

    /// Records that the local server is being started now, and returns the decision that it starts under.
    pub fn server_begins(&mut self, report: ServerReport, now: Instant) -> Decision {
        if self.is_other_server(&report.server_id, now) {
            return self.bootstrap_status.decision_for(Some(&report.server_id));
        }
        let report = self.track_report(report, now);
        self.begin(report, now)
    }

    /// Records that the local server's cluster is running, and stores the voter list that the server sent.
    ///
    /// # Errors
    /// Fails if the list belongs to another or an unknown cluster, if its entries do not resolve to distinct voters, or
    /// if this node may not adopt it.
    pub fn established(
        &mut self,
        report: &EstablishedReport,
        now: Instant,
    ) -> Result<(), ReportRefused> {
        let decision = self.decide(now);
        self.bootstrap().established(report, &decision, now)
    }

    /// Like [`Self::established`], but an adoption of the local data by the operator `by` replaces the known cluster.
    ///
    /// # Errors
    /// Also fails if this agent would then select a third cluster.
    pub fn established_by(
        &mut self,
        report: &EstablishedReport,
        by: Author,
        now: Instant,
    ) -> Result<(), ReportRefused> {
        let decision = self.decide(now);
        self.bootstrap().established_by(report, by, &decision, now)
    }

    /// Stops advertising the local server as either up or down, because the driver cannot determine its state.
    pub fn server_is_unknown(&mut self, now: Instant) {
        if self.server.is_up(now).is_some() {
            self.refresh_tracker.mark_outdated();
        }
        self.server.mark_unknown();
    }

    /// Records whether the local server responded to its driver. One that does counts as up even if it was told to wait.
    pub fn server_was_polled(&mut self, has_answered: bool) {
        self.refresh_tracker.mark_outdated();
        self.server.record_poll(has_answered);
    }

    /// Gives the local data its voter's place, on an operator's word that its former host no longer runs it. Returns
    /// false unless the data waits for that.
    pub fn declare_data_moved(&mut self, now: Instant) -> bool {
        let (bootstrap, successors) = self.parts();
        bootstrap.declare_data_moved(successors, now)
    }
}
