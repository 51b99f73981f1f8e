//! Keeps a connection to the agent open between requests.

use axum::body::Body;
use hyper::client::conn::http1::SendRequest;
use tokio::{sync::watch, task::JoinSet};

/// A connection to the agent, which closes when it is dropped.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) sender: SendRequest<Body>,
    pub(super) _task: JoinSet<hyper::Result<()>>,
}

/// The idle connection of a series of requests. It can outlast their clients, each of which reads the API token again.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeepAlive(watch::Sender<Option<Connection>>);

impl KeepAlive {
    /// Returns the connection, unless the agent has closed it.
    pub(super) async fn take(&self) -> Option<Connection> {
        let mut idle = self.0.send_replace(None)?;
        idle.sender.ready().await.ok()?;
        Some(idle)
    }

    pub(super) fn put(&self, connection: Connection) {
        self.0.send_replace(Some(connection));
    }
}
