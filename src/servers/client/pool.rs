//! Keeps idle connections, so that a poll needs no TLS handshake.

use std::time::{Duration, Instant};

use chronik_os::clock::now;
use futures_util::future::BoxFuture;
use tokio::{
    sync::{oneshot, watch},
    task::JoinSet,
    time::timeout,
};

use super::url::Url;
use crate::driver::Fault;

/// Age from which a connection is not used again. Only a new one shows a renewed or expired certificate, a changed DNS
/// record or a new firewall rule, and the status must reflect a fault within 25 s.
const MAX_AGE: Duration = Duration::from_secs(20);
/// Time for which a read continues after its caller has given up.
const LINGER_TIME: Duration = Duration::from_secs(10);

/// An open connection. Dropping it closes it.
#[derive(Debug)]
pub(crate) struct Connection<S> {
    pub(crate) sender: S,
    url: Url,
    opened_at: Instant,
    _task: JoinSet<()>,
}

/// The idle connections of a client and its clones.
///
/// A request takes a connection out, and returns it only after a success, so one that has failed is closed.
/// The server may have closed an idle connection, so only a request that is safe to repeat may take one.
#[derive(Debug)]
pub(crate) struct Pool<S>(watch::Sender<Vec<Connection<S>>>);

/// The reads in progress. They outlast their timeouts, so that a late answer still leaves an open connection. A busy
/// host would otherwise begin a handshake for every poll, and finish none.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reads(watch::Sender<JoinSet<()>>);

impl Reads {
    /// Runs `read` in its own task, and returns its result. If the caller gives up, the task goes on for a while.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        mut read: BoxFuture<'static, Result<T, Fault>>,
    ) -> Result<T, Fault> {
        let (mut sender, receiver) = oneshot::channel();
        let task = async move {
            tokio::select! {
                result = &mut read => drop(sender.send(result)),
                () = sender.closed() => drop(timeout(LINGER_TIME, read).await),
            }
        };

        self.0.send_modify(|tasks| {
            // Reap the finished reads.
            while tasks.try_join_next().is_some() {}
            tasks.spawn(task);
        });

        receiver
            .await
            .map_err(|error| Fault::Broken(error.to_string()))?
    }
}

impl<S> Connection<S> {
    pub(crate) fn new(url: &Url, sender: S, io: impl Future + Send + 'static) -> Self {
        let mut task = JoinSet::new();
        // The request reports any error.
        task.spawn(async move { drop(io.await) });
        Self {
            sender,
            url: url.clone(),
            opened_at: now(),
            _task: task,
        }
    }
}

impl<S> Pool<S> {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(Vec::new()))
    }

    pub(crate) fn take(&self, url: &Url, now: Instant) -> Option<Connection<S>> {
        let mut found = None;
        self.0.send_modify(|idle| {
            idle.retain(|connection| now < connection.opened_at + MAX_AGE);
            if let Some(index) = idle.iter().rposition(|connection| connection.url == *url) {
                found = Some(idle.remove(index));
            }
        });
        found
    }

    pub(crate) fn put(&self, connection: Connection<S>) {
        self.0.send_modify(|idle| idle.push(connection));
    }
}

impl<S> Clone for Pool<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn read_outlasts_its_caller() {
        let (reads, (answer, answered), (finish, finished)) =
            (Reads::default(), oneshot::channel(), oneshot::channel());
        let read = reads.run(Box::pin(
            async move { Ok(finish.send(answered.await.is_ok())) },
        ));
        timeout(Duration::ZERO, read).await.unwrap_err();
        answer.send(()).unwrap();
        assert!(finished.await.unwrap());
    }

    #[tokio::test]
    async fn connection_serves_one_request_to_its_own_url_until_it_is_old() {
        let [plain, secure]: [Url; 2] = ["http://a:1", "https://a:1"].map(|it| it.parse().unwrap());
        let pool = Pool::new();
        pool.put(Connection::new(&plain, (), async {}));
        assert!(pool.take(&secure, now()).is_none());
        let taken = pool.take(&plain, now()).unwrap();
        assert!(pool.take(&plain, now()).is_none());
        pool.put(taken);
        assert!(pool.take(&plain, now() + MAX_AGE).is_none());
    }
}
