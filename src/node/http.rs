//! Serves the local HTTP API. It accesses the agent only through a `Handle`, by reading snapshots and sending commands.

pub(crate) mod endpoints;
#[cfg(test)]
pub(crate) mod fixture;
mod limits;
mod listener;
mod middleware;
mod openapi;
pub(crate) mod request;
pub(crate) mod response;
mod routes;
mod server;
mod shutdown;
pub(crate) mod state;

use std::{future::Future, sync::Arc};

use chronik_os::fd_limit;
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
};

pub(crate) use self::listener::bind_metrics;
pub use self::listener::try_bind_metrics;
pub use self::listener::{BindError, Listener, bind, try_bind};

use self::{
    limits::ApiConcurrencyLimits,
    listener::ListenerExposure,
    middleware::ApiMiddleware,
    shutdown::ApiShutdownSignal,
    state::{Api, SharedApiState},
};
use crate::handle::{Handle, live_config::LiveConfig};

/// Serves the API on all `listeners` until `shutdown` completes. Then ends long polls, lets in-flight responses finish,
/// and removes socket files. Returns early only if a listener's task fails.
///
/// If a token is configured, it is required for writes, and on exposed listeners also for reads other than the health
/// probes. Otherwise, the client's user decides whether it may write.
pub async fn serve(
    listeners: Vec<Listener>,
    handle: Handle,
    configuration: LiveConfig,
    shutdown: impl Future<Output = ()>,
) {
    let (stop, stopping) = watch::channel(false);
    let stopping = ApiShutdownSignal::new(stopping);
    let limits = ApiConcurrencyLimits::from_fd_limit(fd_limit::soft_limit());
    let shared = Arc::new(SharedApiState::new(configuration, limits, stopping.clone()));
    let middleware = Arc::new(ApiMiddleware::new(Api {
        handle: handle.into(),
        shared,
    }));

    // Separate pools, so that remote clients cannot lock out the local server.
    let local_permits = Arc::new(Semaphore::new(limits.connections));
    let exposed_permits = Arc::new(Semaphore::new(limits.connections));

    let mut loops = JoinSet::new();
    for listener in listeners {
        if listener.exposure() == ListenerExposure::MetricsOnly {
            tracing::info!(at = %listener.addr(), "serving metrics");
        } else {
            tracing::info!(at = %listener.addr(), "the API is listening");
        }

        let permits = match listener.exposure() {
            ListenerExposure::Local => &local_permits,
            ListenerExposure::Exposed | ListenerExposure::MetricsOnly => &exposed_permits,
        };
        loops.spawn(server::accept(
            listener,
            middleware.clone(),
            permits.clone(),
            stopping.clone(),
        ));
    }

    tokio::select! {
        () = shutdown => {}
        Some(ended) = loops.join_next() => tracing::error!(
            ?ended,
            "an API listener stopped unexpectedly: restart the agent, and please report this bug"
        ),
    }

    stop.send_replace(true);
    while loops.join_next().await.is_some() {}
}
