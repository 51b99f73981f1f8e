//! Holds the state shared by all request handlers, and implements long polling.

use std::sync::Arc;

use axum::http::StatusCode;
use chronik_core::node::Endpoints;
use chronik_os::quota::Quota;
use chronik_servers::{Driver, TlsFiles};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    endpoints::local_server::last_report::LastReport,
    limits::{ApiConcurrencyLimits, MAX_UNREAD_BYTES},
    middleware::request_metrics::ApiRequestMetrics,
    request::query::{LongPollParams, Query},
    response::{cache::ApiResponseCache, problem::Problem},
    shutdown::ApiShutdownSignal,
};
use crate::{
    handle::{Handle, live_config::LiveConfig},
    snapshot::Snapshot,
};

/// The state passed to every request handler: a handle to the agent, and the HTTP server's shared state.
#[derive(Debug, Clone)]
pub(crate) struct Api {
    /// The handle to the agent. It is in an `Arc` because the router clones this state several times per request.
    pub(crate) handle: Arc<Handle>,
    pub(crate) shared: Arc<SharedApiState>,
}

/// The HTTP server's state, shared by all requests.
#[derive(Debug)]
pub(crate) struct SharedApiState {
    pub(crate) configuration: LiveConfig,
    /// The driver for the local server, if `--server` is set.
    pub(crate) driver: Option<Box<dyn Driver>>,
    pub(super) limits: ApiConcurrencyLimits,
    /// The semaphore that limits concurrent long polls and event streams.
    pub(super) long_poll_permits: Arc<Semaphore>,
    pub(crate) last_report: LastReport,
    /// Lets one request at a time start or cancel a drain.
    pub(super) drain_writer: Arc<Semaphore>,
    pub(crate) response_cache: ApiResponseCache,
    pub(super) requests: ApiRequestMetrics,
    /// The memory quota for large responses that clients have not read yet.
    pub(super) unread_quota: Arc<Quota>,
    pub(super) shutdown: ApiShutdownSignal,
}

impl SharedApiState {
    pub(super) fn new(
        configuration: LiveConfig,
        capacity: ApiConcurrencyLimits,
        stopping: ApiShutdownSignal,
    ) -> Self {
        let config = configuration.now().config.clone();
        let server = config.server.as_ref();
        Self {
            configuration,
            driver: server
                .map(|server| server.driver(&Endpoints::new(), &TlsFiles::default(), None)),
            limits: capacity,
            long_poll_permits: Arc::new(Semaphore::new(capacity.long_polls)),
            last_report: LastReport::default(),
            drain_writer: Arc::new(Semaphore::new(1)),
            response_cache: ApiResponseCache::default(),
            requests: ApiRequestMetrics::new(),
            unread_quota: Quota::new("api_bytes", MAX_UNREAD_BYTES, MAX_UNREAD_BYTES),
            shutdown: stopping,
        }
    }
}

impl Api {
    /// Returns the agent state from which to answer a `GET` request. For a long poll whose `index` parameter equals the
    /// resource's current index, first waits for a change or the timeout. Any other index returns at once, even a
    /// larger one, which comes from before the agent restarted.
    pub(crate) async fn snapshot(
        &self,
        query: &Query,
        index: impl Fn(&Snapshot) -> u64,
    ) -> Result<Arc<Snapshot>, Problem> {
        let now = self.handle.snapshot();
        match query.poll()? {
            Some(poll) if index(&now) == poll.index => {
                self.wait_for_change(&now, poll, index).await
            }
            Some(_) | None => Ok(now),
        }
    }

    /// Acquires a permit for a long poll or event stream. Fails with 503 if the limit is reached.
    pub(crate) fn acquire_long_poll_permit(&self) -> Result<OwnedSemaphorePermit, Problem> {
        let permits = self.shared.long_poll_permits.clone();
        permits.try_acquire_owned().map_err(|_| {
            let detail = format!(
                "{} requests are already waiting for a change: retry later, or omit `index`",
                self.shared.limits.long_polls
            );
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail)
        })
    }

    /// Waits until the index, `joined` or `leaving` changes, and returns the new state. On a timeout or at shutdown, it
    /// returns the current state. Fails with 503 if too many requests are waiting.
    async fn wait_for_change(
        &self,
        now: &Snapshot,
        poll: LongPollParams,
        index: impl Fn(&Snapshot) -> u64,
    ) -> Result<Arc<Snapshot>, Problem> {
        let _permit = self.acquire_long_poll_permit()?;

        let has_changed = |next: &Snapshot| {
            index(next) != poll.index || next.joined != now.joined || next.leaving != now.leaving
        };
        tokio::select! {
            changed = self.handle.wait_for(has_changed) => Ok(changed?),
            () = tokio::time::sleep(poll.wait) => Ok(self.handle.snapshot()),
            () = self.shared.shutdown.wait() => Ok(self.handle.snapshot()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::http::fixture;

    fn membership_index(snapshot: &Snapshot) -> u64 {
        snapshot.membership.index
    }

    fn query(text: &str) -> Query {
        Query::parse(&format!("/?{text}").parse().unwrap(), &[]).unwrap()
    }

    /// A poll for the current index waits. It holds a permit until it returns.
    #[tokio::test]
    async fn long_poll_returns_when_index_changes() {
        let (api, snapshots, _stop) = fixture::api();
        let limit = api.shared.limits.long_polls;
        let current_index = api.handle.snapshot().membership.index;
        let next_index = current_index + 1;
        let query = query(&format!("index={current_index}&wait=10m"));

        let polled = api.snapshot(&query, membership_index);
        let changed = async {
            // Once the poll waits, publish a snapshot with the current index, and then one with a new index.
            while api.shared.long_poll_permits.available_permits() == limit {
                tokio::task::yield_now().await;
            }
            snapshots.send_replace(Arc::new(fixture::snapshot(current_index)));
            snapshots.send_replace(Arc::new(fixture::snapshot(next_index)));
        };
        let (polled, ()) = tokio::join!(polled, changed);

        assert_eq!(polled.unwrap().membership.index, next_index);
        assert_eq!(api.shared.long_poll_permits.available_permits(), limit);
    }

    /// A request waits for a change only if it names the current index.
    #[tokio::test]
    async fn non_current_index_returns_immediately() {
        let (api, _snapshots, _stop) = fixture::api();
        let current_index = api.handle.snapshot().membership.index;
        let older = format!("index={}&wait=10m", current_index - 1);
        let newer = "index=900&wait=10m";
        let without_index = "";
        assert!(current_index < 900);

        for text in [older.as_str(), newer, without_index] {
            let request = query(text);
            let poll = api.snapshot(&request, membership_index);
            let ended = tokio::time::timeout(Duration::from_secs(60), poll).await;

            let snapshot = ended.expect("the request must not wait").unwrap();

            assert_eq!(snapshot.membership.index, current_index, "{text}");
        }
    }

    #[tokio::test]
    async fn long_poll_returns_the_unchanged_snapshot_when_its_wait_ends() {
        let (api, _snapshots, _stop) = fixture::api();
        let current_index = api.handle.snapshot().membership.index;
        let short_poll = query(&format!("index={current_index}&wait=1ms"));

        let snapshot = api.snapshot(&short_poll, membership_index).await.unwrap();

        assert_eq!(snapshot.membership.index, current_index);
    }

    #[tokio::test]
    async fn long_poll_returns_early_on_shutdown() {
        let (api, _snapshots, shutdown) = fixture::api();
        let current_index = api.handle.snapshot().membership.index;
        let ten_minute_poll = query(&format!("index={current_index}&wait=10m"));
        let one_minute = Duration::from_secs(60);

        shutdown.send_replace(true);
        let poll = api.snapshot(&ten_minute_poll, membership_index);
        let ended = tokio::time::timeout(one_minute, poll).await;

        let snapshot = ended.expect("the poll must not wait").unwrap();
        assert_eq!(snapshot.membership.index, current_index);
    }

    /// A poll for the current index has to wait, and each waiting poll holds a permit.
    #[tokio::test]
    async fn rejects_long_polls_above_limit() {
        let (api, _snapshots, _stop) = fixture::api();
        let current_index = api.handle.snapshot().membership.index;
        let long_poll = query(&format!("index={current_index}&wait=10m"));
        let limit = api.shared.limits.long_polls;
        assert_eq!(limit, 512);

        let all_permits = api
            .shared
            .long_poll_permits
            .try_acquire_many(u32::try_from(limit).unwrap());

        let refused = api
            .snapshot(&long_poll, membership_index)
            .await
            .unwrap_err();

        let detail = "512 requests are already waiting for a change: retry later, or omit `index`";
        assert_eq!(
            refused,
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail)
        );
        drop(all_permits);
    }
}
