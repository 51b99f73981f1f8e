//! The accept loops and their connections: bounded in number, in time, and at the end.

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

/// Accepts connections, each of which takes one of the `places`, until the server stops; then lets the answers in flight
/// finish. In a crowd each new client sends the eldest one away, which goes at once if nothing is being done for it, and else with
/// its answer.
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
            // Those that have ended first: each holds its memory until then.
            biased;
            () = stopping.wait() => break,
            Some(ended) = connections.join_next() => {
                if let Err(error) = ended {
                    tracing::error!(%error, "the task of a connection failed, which is a defect of the agent: please report it");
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
        tracing::debug!("connections were cut at the end");
    }
}

/// Serves one connection until it ends, is sent away or the server stops.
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
    // Pinned where it is made: a second place for it would double the memory of a client.
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stopping.wait() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        Ok(()) = sent_away => {
            // Perhaps it has just come, and its request is on the way.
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
