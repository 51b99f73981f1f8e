//! Tracks details of the last `PUT /v1/server` request that the snapshot does not include.

use std::time::{Duration, Instant};

use chronik_core::bootstrap::{ClusterId, ServerId, ServerReport};
use tokio::sync::watch;

use crate::snapshot::Snapshot;

/// How long a heartbeat from the local server counts as recent: three times the documented heartbeat interval. The
/// bootstrap state machine uses the same limit.
const HEARTBEAT_TTL: Duration = Duration::from_secs(30);

/// The id and data status that the local server last sent with `PUT /v1/server`.
#[derive(Debug, Default)]
pub(crate) struct LastReport(watch::Sender<Option<ReceivedServerReport>>);

#[derive(Debug)]
struct ReceivedServerReport {
    server_id: ServerId,
    once: bool,
    is_launcher: bool,
    configured_cluster: Option<ClusterId>,
    at: Instant,
}

impl LastReport {
    /// Remembers the data status that the local server sent over HTTP. Call this before passing it to the state
    /// machine. Otherwise a concurrent request could see the new status in the agent's state while the old one is still
    /// stored here.
    pub(crate) fn set(
        &self,
        report: &ServerReport,
        is_launcher: bool,
        configured_cluster: Option<ClusterId>,
    ) {
        #[expect(
            clippy::disallowed_methods,
            reason = "the HTTP layer is outside the sans-IO core"
        )]
        let at = Instant::now();
        let server_id = report.server_id.clone();
        self.0.send_replace(Some(ReceivedServerReport {
            server_id,
            once: report.once,
            is_launcher,
            configured_cluster,
            at,
        }));
    }

    /// Returns true if the local server's latest data status came from a launcher such as `exec`. A launcher tells the
    /// agent explicitly when it starts the server, so the agent need not treat an anonymous `GET /v1/bootstrap` as
    /// coming from a starting server.
    pub(crate) fn is_from_launcher(&self, snapshot: &Snapshot) -> bool {
        self.is_current_and(snapshot, |last| last.once && last.is_launcher)
    }

    /// Returns the cluster id that the launcher found in the server's previous configuration.
    pub(crate) fn configured_cluster(&self) -> Option<ClusterId> {
        self.0.borrow().as_ref()?.configured_cluster
    }

    /// Returns true if the local server has sent a heartbeat over HTTP in the last 30 s. Always false if the agent
    /// polls the server itself (`--server`).
    ///
    /// Use this for display only. One heartbeat is not enough to count the server towards quorum, or to keep a second
    /// server from using this agent; both need repeated heartbeats.
    pub(crate) fn is_fresh_heartbeat(&self, snapshot: &Snapshot) -> bool {
        snapshot.server.is_none()
            && self.is_current_and(snapshot, |last| {
                !last.once && last.at.elapsed() <= HEARTBEAT_TTL
            })
    }

    /// Returns true if the last server data status received over HTTP is still the agent's current one, and passes
    /// `test`. It is no longer current if a status from elsewhere, such as a driver or a library call, has replaced it.
    fn is_current_and(
        &self,
        snapshot: &Snapshot,
        test: impl FnOnce(&ReceivedServerReport) -> bool,
    ) -> bool {
        let Some(server) = &snapshot.founding.server else {
            return false;
        };
        let last = self.0.borrow();
        let Some(last) = last.as_ref() else {
            return false;
        };

        let current = &server.report;
        let is_current = last.server_id == current.server_id && last.once == current.once;
        is_current && test(last)
    }
}
