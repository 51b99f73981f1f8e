//! Runs the checks of `--endpoint-check`, and passes their results to the event loop.

use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    membership::{
        Member, Metadata, ReservedTag,
        check_results::{self, CheckResults, CheckState},
    },
    node::Endpoints,
    view::{
        check_failures::{AnnouncedFailure, FailureKind},
        own_check::{DEFAULT_TIMEOUT, OwnCheck},
    },
};
use chronik_os::clock::now;
use chronik_servers::connect_for_check;
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::spawn_blocking,
    time::{sleep_until, timeout},
};

use crate::{
    handle::Handle,
    services::check_definition::{CopyEvidence, EndpointCheck},
};

/// The longest time for which a start waits for a check, whatever its timeout. The others then take the agent for frozen.
const START_WAIT: Duration = Duration::from_secs(5);
/// The same for a reload, whose client is waiting.
const RELOAD_WAIT: Duration = DEFAULT_TIMEOUT;

/// A failed check. Only its kind leaves this host.
struct Failure {
    kind: FailureKind,
    detail: String,
}

impl Failure {
    fn new(kind: FailureKind, detail: impl Into<String>) -> Self {
        Self {
            kind,
            detail: detail.into(),
        }
    }

    fn of_connection(error: &io::Error) -> Self {
        let kind = if error.kind() == io::ErrorKind::ConnectionRefused {
            FailureKind::Refused
        } else {
            FailureKind::Unreachable
        };
        Self::new(kind, error.to_string())
    }
}

/// Runs each check before the agent gossips, so that a restart does not announce a working service as failing.
pub(crate) async fn check_once(handle: &Handle) {
    let checks = handle.channels.endpoint_checks.borrow().checks().to_vec();
    let endpoints = announced_endpoints(handle);

    let began = now();
    let results = join_all(
        checks
            .iter()
            .map(|check| first_result(check, &endpoints, START_WAIT, handle)),
    )
    .await;
    for (check, result) in checks.iter().zip(results) {
        publish(check, result.map(|()| began), handle);
    }
}

/// Puts `checks` into effect if the `announcement` of their `endpoints` succeeds. New addresses are checked before it,
/// so that one that fails is never offered, and one that works is offered without a gap.
pub(crate) async fn reload(
    checks: &[EndpointCheck],
    endpoints: &Endpoints,
    announcement: impl Future<Output = Result<(), String>>,
    handle: &Handle,
) -> Result<(), String> {
    let before = announced_endpoints(handle);
    let at_new_addresses: Vec<_> = checks
        .iter()
        .filter(|check| before.get(&check.endpoint) != endpoints.get(&check.endpoint))
        .map(|check| async {
            let state = match first_result(check, endpoints, RELOAD_WAIT, handle).await {
                Ok(()) => CheckState::Passing,
                Err(_) => CheckState::Failing,
            };
            (check.endpoint.clone(), state)
        })
        .collect();
    let first_results = join_all(at_new_addresses).await.into_iter().collect();

    let own_checks = &handle.channels.endpoint_checks;
    own_checks.send_modify(|own| own.stage(first_results));
    let result = announcement.await;
    own_checks.send_modify(|own| match result {
        Ok(()) => own.commit(checks),
        Err(_) => own.abort(),
    });

    handle.channels.refresh.notify_one();
    result
}

/// Adds a drain to the metadata with which the agent starts.
pub(crate) fn mark_draining(metadata: &mut Metadata) {
    let announced = check_results::encode(&CheckResults::new(), false, true);
    ReservedTag::Checks.write(&mut metadata.tags, announced.as_deref());
}

/// Runs the checks that are in effect. A reload does not interrupt those that it leaves unchanged.
pub(crate) async fn run_checks(handle: Handle) -> ! {
    let mut changes = handle.channels.endpoint_checks.subscribe();
    let mut started = Vec::new();
    let mut running = FuturesUnordered::new();

    loop {
        let current = changes.borrow_and_update().checks().to_vec();
        for check in &current {
            if !started.iter().any(|old| Arc::ptr_eq(old, check)) {
                running.push(run_until_replaced(check.clone(), &handle));
            }
        }
        started = current;

        tokio::select! {
            // The handle keeps the channel open.
            _ = changes.changed() => {}
            Some(()) = running.next() => {}
        }
    }
}

async fn run_until_replaced(check: Arc<EndpointCheck>, handle: &Handle) {
    let mut changes = handle.channels.endpoint_checks.subscribe();
    tokio::select! {
        _ = changes.wait_for(|own| !own.contains(&check)) => {}
        never = run_check(&check, handle) => never,
    }
}

/// Checks one endpoint for ever, and publishes whether it is passing or failing.
async fn run_check(check: &Arc<EndpointCheck>, handle: &Handle) -> ! {
    let endpoint = &check.endpoint;
    let mut progress = OwnCheck::default();
    let mut announced = AnnouncedFailure::default();
    let mut logged = CheckState::Passing;

    loop {
        let started = now();
        let result = probe(check, &announced_endpoints(handle), handle).await;

        if let Some(state) = progress.handle_result(result.is_ok()) {
            match &result {
                _ if state == logged => {}
                Ok(()) => tracing::info!(%endpoint, "the endpoint passes its check"),
                Err(failure) => tracing::warn!(
                    %endpoint, error = failure.detail,
                    "the endpoint fails its check, so clients are not sent to it: \
                     start its service, or correct --endpoint or --endpoint-check; behind a \
                     published port, give the check the option address=127.0.0.1:PORT"
                ),
            }
            logged = state;

            if result.is_ok() {
                announced = AnnouncedFailure::default();
            }
            let result = result.map_err(|failure| announced.handle_failure(failure.kind));
            publish(check, result.map(|()| started), handle);
        }
        wait_for_next_start(started, handle).await;
    }
}

/// Waits for the attempt after the one that began at `started`. It comes early if an agent asks for a new result.
async fn wait_for_next_start(started: Instant, handle: &Handle) {
    let mut rechecks = handle.channels.latest_recheck.subscribe();
    loop {
        let due_at = OwnCheck::next_start(started, *rechecks.borrow_and_update());
        tokio::select! {
            () = sleep_until(due_at.into()) => return,
            // The handle keeps the channel open.
            _ = rechecks.changed() => {}
        }
    }
}

fn publish(check: &Arc<EndpointCheck>, result: Result<Instant, FailureKind>, handle: &Handle) {
    let own_checks = &handle.channels.endpoint_checks;
    let has_changed = own_checks.send_if_modified(|own| own.record(check, result));
    if has_changed || handle.channels.latest_recheck.borrow().is_some() {
        handle.channels.refresh.notify_one();
    }
}

/// Returns the addresses that this agent announces, which are those that clients use.
fn announced_endpoints(handle: &Handle) -> Endpoints {
    let snapshot = handle.snapshot();
    snapshot
        .myself()
        .map(|me| me.endpoints.clone())
        .unwrap_or_default()
}

async fn first_result(
    check: &EndpointCheck,
    endpoints: &Endpoints,
    wait: Duration,
    handle: &Handle,
) -> Result<(), FailureKind> {
    match timeout(wait, probe(check, endpoints, handle)).await {
        Ok(result) => result.map_err(|failure| failure.kind),
        Err(_) => Err(FailureKind::Timeout),
    }
}

async fn probe(
    check: &EndpointCheck,
    endpoints: &Endpoints,
    handle: &Handle,
) -> Result<(), Failure> {
    let without_address = |detail| Failure::new(FailureKind::Unreachable, detail);
    let endpoint = endpoints
        .get(&check.endpoint)
        .ok_or_else(|| without_address("this agent announces no such endpoint"))?;
    let (host, _port) = endpoint
        .rsplit_once(':')
        .ok_or_else(|| without_address("the port is missing"))?;
    let published = match check.port {
        Some(port) => format!("{host}:{port}"),
        None => endpoint.clone(),
    };
    let address = check.local_address.as_ref().unwrap_or(&published);

    let probing = Box::pin(async {
        let stream = TcpStream::connect(address)
            .await
            .map_err(|error| Failure::of_connection(&error))?;
        if check.copy.is_some() {
            require_own_server(check, &stream, handle)?;
        }

        probe_stream(check, stream, host, &published).await?;
        match &check.copy {
            Some(CopyEvidence::File(file)) => probe_file(file).await,
            Some(CopyEvidence::Response) | None => Ok(()),
        }
    });
    let result = timeout(check.timeout, probing).await.unwrap_or_else(|_| {
        let detail = format!("no response within {:?}", check.timeout);
        Err(Failure::new(FailureKind::Timeout, detail))
    });
    result.map_err(|Failure { kind, detail }| Failure::new(kind, format!("{address}: {detail}")))
}

/// Fails unless `file` is a regular file. A directory would also exist during a copy.
async fn probe_file(file: &Path) -> Result<(), Failure> {
    let path = file.to_owned();
    let found = spawn_blocking(move || path.metadata()).await;

    let problem = match found.map_err(io::Error::other).flatten() {
        Ok(metadata) if metadata.is_file() => return Ok(()),
        Ok(_) => "it is not a regular file".to_owned(),
        Err(error) => error.to_string(),
    };
    let detail = format!("{} shows no complete copy: {problem}", file.display());
    Err(Failure::new(FailureKind::NoCopy, detail))
}

/// Fails if `stream` may lead to another host's server, whose copy says nothing about this host's. The option `address`
/// can name a container beside this one.
fn require_own_server(
    check: &EndpointCheck,
    stream: &TcpStream,
    handle: &Handle,
) -> Result<(), Failure> {
    let ip_of = |end: io::Result<SocketAddr>| match end {
        Ok(addr) => Ok(addr.ip().to_canonical()),
        Err(error) => Err(Failure::of_connection(&error)),
    };
    let target = ip_of(stream.peer_addr())?;
    if target.is_loopback() || target == ip_of(stream.local_addr())? {
        return Ok(());
    }

    let snapshot = handle.snapshot();
    let is_other_host =
        |member: &Member| member.id != snapshot.about.id && member.addr.ip() == target;
    if check.local_address.is_some() && !snapshot.membership.active().any(is_other_host) {
        return Ok(());
    }
    let detail = "the option `copy` needs this host's own server: give its address=HOST:PORT";
    Err(Failure::new(FailureKind::NoCopy, detail))
}

/// Asks over `stream` for the `published` address, as a client would.
async fn probe_stream(
    check: &EndpointCheck,
    stream: TcpStream,
    host: &str,
    published: &str,
) -> Result<(), Failure> {
    let Some(http) = &check.http else {
        return Ok(());
    };

    let server_name = http.server_name.as_deref();
    let host_header = server_name.unwrap_or(published);
    if http.uses_tls {
        let stream =
            connect_for_check(stream, server_name.unwrap_or(host), http.ca_file.as_deref())
                .await
                .map_err(|error| Failure::new(FailureKind::Tls, error))?;
        request(stream, host_header, &http.path).await
    } else {
        request(stream, host_header, &http.path).await
    }
}

/// Succeeds on a status from 200 to 399, as a Kubernetes probe does.
async fn request(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    host: &str,
    path: &str,
) -> Result<(), Failure> {
    let status = super::http_request::get(stream, host, path)
        .await
        .map_err(|error| Failure::new(FailureKind::BadResponse, error))?;
    if status.is_success() || status.is_redirection() {
        Ok(())
    } else {
        let kind = FailureKind::Status(status.as_u16());
        Err(Failure::new(kind, format!("status {status}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{http::fixture, services::own_checks::OwnChecks};

    #[test]
    fn only_a_changed_result_wakes_the_watchers() {
        let (api, ..) = fixture::api();
        let own = OwnChecks::new(&["web=tcp".parse().unwrap()]);
        let web_check = own.checks()[0].clone();
        api.handle.channels.endpoint_checks.send_replace(own);
        publish(&web_check, Ok(now()), &api.handle);
        let watcher = api.handle.channels.endpoint_checks.subscribe();

        publish(&web_check, Ok(now()), &api.handle);
        assert!(!watcher.has_changed().unwrap());

        publish(&web_check, Err(FailureKind::Refused), &api.handle);
        assert!(watcher.has_changed().unwrap());
    }
}
