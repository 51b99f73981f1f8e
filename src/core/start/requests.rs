//! Records the local server's reports, and the decisions that it is given.

use std::time::Instant;

use crate::bootstrap::{Bootstrap, Decision, ServerId, ServerReport, Successors};

/// The local server's requests, for the owner of a bootstrap state machine and its roster. No answer may leave before the
/// state is on disk.
pub(crate) trait StartGate {
    /// Returns the state machine, and the roster's successors.
    fn parts(&mut self) -> (&mut Bootstrap, Option<&Successors>);

    /// Completes the inputs so far, and returns the decision that follows.
    fn decide(&mut self, now: Instant) -> Decision;

    /// Records the server's id and whether it has data, and returns the decision that follows.
    fn record_report(&mut self, report: ServerReport, now: Instant) -> Decision {
        let previous = self.decide(now);
        let (bootstrap, successors) = self.parts();
        bootstrap.record_report(report, &previous, successors, now);
        self.decide(now)
    }

    /// Like [`Self::record_report`], for a report that may be a heartbeat.
    ///
    /// A server without data that sends one may act on a `bootstrap` decision without asking for it, so that counts as
    /// given. It does not once all initial members are confirmed to have no data, which holds for only one request.
    fn record_heartbeat(&mut self, report: ServerReport, now: Instant) {
        let may_initialise = !report.once && !report.has_state;
        let decision = self.record_report(report, now);

        let (bootstrap, _) = self.parts();
        let is_confirmed = bootstrap.inputs().empty_data_check().has_passed;
        if may_initialise && decision.group().is_some() && !is_confirmed {
            bootstrap.record_answer(&decision, None, now);
        }
    }

    /// Answers the server's question of what to do.
    fn answer(&mut self, server_id: Option<&ServerId>, now: Instant) -> Decision {
        let decision = self.decide(now);
        self.parts().0.record_answer(&decision, server_id, now);
        decision
    }

    /// Returns the decision for a server that is about to be started, and records the start if that allows one.
    fn begin(&mut self, report: ServerReport, now: Instant) -> Decision {
        let previous = self.decide(now);

        // Meanwhile, a retry of a start that was already granted is not mistaken for a loss of data.
        let (bootstrap, successors) = self.parts();
        bootstrap.set_starting(true);
        bootstrap.record_report(report, &previous, successors, now);
        let decision = self.decide(now);

        let (bootstrap, _) = self.parts();
        bootstrap.set_starting(false);
        bootstrap.record_start(&decision, now);
        decision
    }
}
