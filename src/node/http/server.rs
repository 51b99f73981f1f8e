//! Accepts and serves HTTP connections, with connection limits, timeouts and graceful shutdown.

use std::{future::pending, pin::pin, sync::Arc};

use axum::body::Body;
use chronik_os::accept_loop::{AcceptFailures, EvictionQueue};
use futures_util::FutureExt as _;
use hyper::{Request, body::Incoming, server::conn::http1};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{Semaphore, oneshot, watch},
    task::JoinSet,
    time::timeout,
};
use tokio_io_timeout::TimeoutStream;

use super::{
    limits::{
        DRAIN_TIMEOUT, EVICTION_GRACE, EVICTION_THRESHOLD, HEAD_TIMEOUT, MAX_HEAD_BYTES,
        MAX_HEADERS, WRITE_TIMEOUT,
    },
    listener::{AcceptedApiStream, ApiConnectionInfo, Listener},
    middleware::ApiMiddleware,
    request::query::is_long_poll,
    shutdown::ApiShutdownSignal,
};

/// Accepts connections until shutdown, then gives in-flight responses `DRAIN_TIMEOUT` to finish. Each connection holds
/// one permit from `permits`.
///
/// Once many connections are open, each new one evicts the oldest, so that idle ones cannot lock clients out. An
/// evicted connection closes after its current response, or at once if it is idle. One that has sent no request yet
/// first gets `EVICTION_GRACE` to send one. One that sends only long polls stays open while there is a free permit,
/// because all watchers would otherwise reconnect after every change.
pub(super) async fn accept(
    listener: Listener,
    middleware: Arc<ApiMiddleware>,
    permits: Arc<Semaphore>,
    stopping: ApiShutdownSignal,
) {
    let mut connections = JoinSet::new();
    let mut clients = EvictionQueue::default();
    let mut failures = AcceptFailures::default();

    loop {
        let next = async {
            let permit = permits.clone().acquire_owned().await;
            (listener.accept().await, permit)
        };
        let (accepted, permit) = tokio::select! {
            // Reap finished connection tasks before accepting more, because each holds memory until it is joined.
            biased;
            () = stopping.wait() => break,
            Some(ended) = connections.join_next() => {
                if let Err(error) = ended {
                    tracing::error!(
                        %error,
                        "an API connection task failed: please report this bug"
                    );
                }
                continue;
            }
            next = next => next,
        };
        let (stream, info) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // An error such as too many open files would recur at once, so the loop sleeps before it retries.
                failures.pause("a connection", &error).await;
                continue;
            }
        };

        if clients.count() >= EVICTION_THRESHOLD {
            clients.evict_oldest();
            tokio::task::yield_now().await;
        }
        let eviction = clients.register();

        let middleware = middleware.clone();
        let stopping = stopping.clone();
        let permits = permits.clone();
        connections.spawn(async move {
            let _permit = permit;
            match stream {
                AcceptedApiStream::Tcp(stream) => {
                    serve_client(stream, info, middleware, stopping, eviction, &permits).await
                }
                AcceptedApiStream::Unix(stream) => {
                    serve_client(stream, info, middleware, stopping, eviction, &permits).await
                }
            }
        });
    }

    drop(listener);
    let drained = async { while connections.join_next().await.is_some() {} };
    if timeout(DRAIN_TIMEOUT, drained).await.is_err() {
        tracing::debug!("closed API connections that were still open at shutdown");
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    LongPoll,
    Other,
}

impl RequestKind {
    fn of(request: &Request<Incoming>) -> Self {
        if is_long_poll(request.uri()) {
            Self::LongPoll
        } else {
            Self::Other
        }
    }
}

/// Serves one connection until it closes, it is evicted or the HTTP server shuts down.
async fn serve_client(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    info: ApiConnectionInfo,
    middleware: Arc<ApiMiddleware>,
    stopping: ApiShutdownSignal,
    eviction: oneshot::Receiver<()>,
    permits: &Semaphore,
) {
    let middleware = &*middleware;
    let (requests, mut last_request) = watch::channel(None);
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        requests.send_replace(Some(RequestKind::of(&request)));
        middleware
            .handle_request(request.map(Body::new), info)
            .never_error()
    });

    let mut stream = Box::pin(TimeoutStream::new(stream));
    stream
        .as_mut()
        .set_write_timeout_pinned(Some(WRITE_TIMEOUT));

    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_headers(MAX_HEADERS)
        .max_header_size(MAX_HEAD_BYTES)
        .max_buf_size(MAX_HEAD_BYTES);
    // Pin the future where it is created: moving it would double the memory used per connection.
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));

    // Returns false if the client has not sent a request, so that there is nothing to finish.
    let evicted = async {
        if eviction.await.is_err() {
            return pending().await;
        }

        // The client may have only just connected, so give its first request time to arrive.
        let first_request = last_request.wait_for(Option::is_some);
        if timeout(EVICTION_GRACE, first_request).await.is_err() {
            return false;
        }

        let must_close = |kind: &Option<RequestKind>| {
            *kind != Some(RequestKind::LongPoll) || permits.available_permits() == 0
        };
        last_request.wait_for(must_close).await.ok();
        true
    };

    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stopping.wait() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        has_request = evicted => {
            if !has_request {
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
