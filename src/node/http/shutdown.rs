//! Signals the HTTP server's shutdown to connections, long polls and event streams.

use tokio::sync::watch;

/// A shutdown signal for the HTTP server. The watched value becomes true when shutdown begins.
#[derive(Debug, Clone)]
pub(super) struct ApiShutdownSignal(watch::Receiver<bool>);

impl ApiShutdownSignal {
    pub(super) fn new(stopping: watch::Receiver<bool>) -> Self {
        Self(stopping)
    }

    /// Waits until the HTTP server begins to shut down. Returns immediately if it has already stopped.
    pub(super) async fn wait(&self) {
        self.0.clone().wait_for(|stopping| *stopping).await.ok();
    }
}
