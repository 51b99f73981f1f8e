//! Tracks details of the last `PUT /v1/server` request that the snapshot does not include.

use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::{
    bootstrap::{ServerId, ServerReport},
    snapshot::Snapshot,
};

/// The time for which a heartbeat counts as recent: three documented heartbeat intervals, as in the core.
const HEARTBEAT_TTL: Duration = Duration::from_secs(30);

/// The local server's last report that arrived over HTTP.
#[derive(Debug, Default)]
pub(crate) struct LastReport(watch::Sender<Option<ReceivedServerReport>>);

#[derive(Debug)]
struct ReceivedServerReport {
    server_id: ServerId,
    once: bool,
    is_launcher: bool,
    at: Instant,
}

impl LastReport {
    /// Records the local server's report. Call it before the report is passed to the state machine, so that the agent's
    /// published state never shows a newer one.
    pub(crate) fn set(&self, report: &ServerReport, is_launcher: bool) {
        #[expect(clippy::disallowed_methods, reason = "the HTTP layer is outside the sans-IO core")]
        let at = Instant::now();
        let server_id = report.server_id.clone();
        self.0.send_replace(Some(ReceivedServerReport { server_id, once: report.once, is_launcher, at }));
    }

    /// Returns true if the current report came from a launcher such as `exec`, which announces every start with
    /// `begun`. A request without a server id then cannot be the one that starts the server.
    pub(crate) fn is_from_launcher(&self, snapshot: &Snapshot) -> bool {
        self.is_current_and(snapshot, |last| last.once && last.is_launcher)
    }

    /// Returns true if the server has sent a heartbeat recently. This is for display only: counting towards quorum and
    /// excluding a second server both need repeated heartbeats, and a driver's observation takes precedence.
    pub(crate) fn is_fresh_heartbeat(&self, snapshot: &Snapshot) -> bool {
        snapshot.server.is_none()
            && self.is_current_and(snapshot, |last| !last.once && last.at.elapsed() <= HEARTBEAT_TTL)
    }

    /// Applies `test` to the last HTTP report. Returns false if the core holds a different report, such as one from a
    /// driver or a library call.
    fn is_current_and(&self, snapshot: &Snapshot, test: impl FnOnce(&ReceivedServerReport) -> bool) -> bool {
        let Some(current) = snapshot.founding.server.as_ref().map(|server| &server.report) else {
            return false;
        };
        let is_current =
            |last: &&ReceivedServerReport| last.server_id == current.server_id && last.once == current.once;
        self.0.borrow().as_ref().filter(is_current).is_some_and(test)
    }
}
