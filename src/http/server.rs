//! Accepts and serves HTTP connections, with connection limits, timeouts and graceful shutdown.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::body::Body;
use futures_util::FutureExt as _;
use hyper::{Request, body::Incoming, server::conn::http1};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{Semaphore, oneshot},
    task::JoinSet,
    time::timeout,
};
use tokio_io_timeout::TimeoutStream;

use super::{
    bounds::{CROWD, DRAIN_MAX, HEAD_MAX, HEAD_WITHIN, HEAD_WITHIN_CROWD, HEADERS_MAX, WRITE_STALL_MAX},
    front::Front,
    listener::{Arrival, Listener, Stream},
    stopping::Stopping,
    undated,
};
use crate::accepting::{AcceptFailures, Crowd};

/// Accepts connections until shutdown, then lets in-flight responses finish. Each connection holds one permit from
/// `places`.
///
/// Once many connections are open, each new one evicts the oldest. An evicted connection closes immediately if it is
/// idle, and otherwise after its current response.
pub(super) async fn accept(
    listener: Listener,
    front: Arc<Front>,
    places: Arc<Semaphore>,
    stopping: Stopping,
) {
    let mut connections = JoinSet::new();
    let mut clients = Crowd::default();
    let mut failures = AcceptFailures::default();
    loop {
        let next = async {
            let place = places.clone().acquire_owned().await;
            (listener.accept().await, place)
        };
        let (accepted, place) = tokio::select! {
            // Reap finished connection tasks before accepting more, because each holds memory until it is joined.
            biased;
            () = stopping.wait() => break,
            Some(ended) = connections.join_next() => {
                if let Err(error) = ended {
                    tracing::error!(%error, "an API connection task failed: please report this bug");
                }
                continue;
            }
            next = next => next,
        };
        let (stream, arrival) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                failures.pause("a connection", &error).await;
                continue;
            }
        };
        if clients.count() >= CROWD {
            clients.send_eldest_away();
            tokio::task::yield_now().await;
        }
        let sent_away = clients.admit();
        let (front, stopping) = (front.clone(), stopping.clone());
        connections.spawn(async move {
            let _place = place;
            match stream {
                Stream::Tcp(stream) => converse(stream, arrival, front, stopping, sent_away).await,
                Stream::Unix(stream) => converse(stream, arrival, front, stopping, sent_away).await,
            }
        });
    }
    drop(listener);
    let drained = async { while connections.join_next().await.is_some() {} };
    if timeout(DRAIN_MAX, drained).await.is_err() {
        tracing::debug!("closed API connections that were still open at shutdown");
    }
}

/// Serves one connection until it closes, it is evicted or the HTTP server shuts down.
async fn converse(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    arrival: Arrival,
    front: Arc<Front>,
    stopping: Stopping,
    sent_away: oneshot::Receiver<()>,
) {
    let front = &*front;
    let has_asked = &AtomicBool::new(false);
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        has_asked.store(true, Ordering::Relaxed);
        front.answer(request.map(Body::new), arrival).never_error()
    });
    let mut stream = Box::pin(TimeoutStream::new(stream));
    stream.as_mut().set_write_timeout_pinned(Some(WRITE_STALL_MAX));
    if undated::is_needed() {
        let evicted = async {
            sent_away.await.ok();
            tokio::time::sleep(HEAD_WITHIN_CROWD).await;
        };
        // Boxed, so that ordinary connections do not pay for its memory.
        Box::pin(async {
            tokio::select! {
                _ = undated::serve(stream, arrival, front) => {}
                () = evicted => {}
            }
        })
        .await;
        return;
    }
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_WITHIN)
        .max_headers(HEADERS_MAX)
        .max_header_size(HEAD_MAX)
        .max_buf_size(HEAD_MAX);
    // Pin the future where it is created: moving it would double the memory used per connection.
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stopping.wait() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        Ok(()) = sent_away => {
            // The client may have only just connected, so give its first request time to arrive.
            let is_new = !has_asked.load(Ordering::Relaxed);
            let has_ended = is_new && timeout(HEAD_WITHIN_CROWD, connection.as_mut()).await.is_ok();
            if has_ended || !has_asked.load(Ordering::Relaxed) {
                return;
            }
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a client's connection broke");
    }
}
