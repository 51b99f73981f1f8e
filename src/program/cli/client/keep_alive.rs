//! Keeps a connection to the agent open between the reports of `exec`.

use axum::body::Body;
use hyper::client::conn::http1::SendRequest;
use tokio::{sync::watch, task::JoinSet};

/// A connection to the agent, which closes when it is dropped.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) sender: SendRequest<Body>,
    pub(super) _task: JoinSet<hyper::Result<()>>,
}

/// The idle connection of one reporting loop. It outlasts the loop's clients, each of which reads the API token again.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeepAlive(watch::Sender<Option<Connection>>);

impl KeepAlive {
    pub(super) fn take(&self) -> Option<Connection> {
        let idle = self.0.send_replace(None);
        idle.filter(|connection| connection.sender.is_ready())
    }

    pub(super) fn put(&self, connection: Connection) {
        self.0.send_replace(Some(connection));
    }
}
