//! Runs the checks of `--endpoint-check`, and passes their results to the event loop.

use std::{convert::Infallible, sync::Arc, time::Duration};

use chronik_core::{
    membership::{Metadata, ReservedTag},
    node::Endpoints,
    view::{
        check_results::{self, CheckResults, CheckState},
        own_check::{DEFAULT_TIMEOUT, OwnCheck},
    },
};
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{sleep_until, timeout},
};

use crate::{
    handle::Handle, os::clock::now, servers::connect_for_check,
    services::check_definition::EndpointCheck,
};

/// The longest time for which a start waits for a check, whatever its timeout. The others then take the agent for frozen.
const START_WAIT: Duration = Duration::from_secs(5);
/// The same for a reload, whose client is waiting.
const RELOAD_WAIT: Duration = DEFAULT_TIMEOUT;

/// Runs each check before the agent gossips, so that a restart does not announce a working service as failing.
pub(crate) async fn check_once(handle: &Handle) {
    let checks = handle.channels.endpoint_checks.borrow().checks().to_vec();
    let endpoints = announced_endpoints(handle);

    let states = join_all(
        checks
            .iter()
            .map(|check| first_state(check, &endpoints, START_WAIT)),
    )
    .await;
    for (check, state) in checks.iter().zip(states) {
        publish(check, state, handle);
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
            (
                check.endpoint.clone(),
                first_state(check, endpoints, RELOAD_WAIT).await,
            )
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
    let announced = check_results::encode(&CheckResults::new(), &metadata.endpoints, true);
    ReservedTag::Checks.write(&mut metadata.tags, announced.as_deref());
}

/// Runs the checks that are in effect. A reload does not interrupt those that it leaves unchanged.
pub(crate) async fn run_checks(handle: Handle) -> Infallible {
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
        never = run_check(&check, handle) => match never {},
    }
}

/// Checks one endpoint for ever, and publishes whether it is passing or failing.
async fn run_check(check: &Arc<EndpointCheck>, handle: &Handle) -> Infallible {
    let endpoint = &check.endpoint;
    let mut progress = OwnCheck::default();
    let mut logged = CheckState::Passing;

    loop {
        let started = now();
        let result = probe(check, &announced_endpoints(handle)).await;

        if let Some(state) = progress.handle_result(result.is_ok()) {
            match result {
                _ if state == logged => {}
                Ok(()) => tracing::info!(%endpoint, "the endpoint passes its check"),
                Err(error) => tracing::warn!(
                    %endpoint, error,
                    "the endpoint fails its check, so clients are not sent to it: \
                     start its service, or correct --endpoint or --endpoint-check"
                ),
            }
            logged = state;
            publish(check, state, handle);
        }
        sleep_until(OwnCheck::next_start(started).into()).await;
    }
}

fn publish(check: &Arc<EndpointCheck>, state: CheckState, handle: &Handle) {
    let own_checks = &handle.channels.endpoint_checks;
    if own_checks.send_if_modified(|own| own.record(check, state)) {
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

async fn first_state(check: &EndpointCheck, endpoints: &Endpoints, wait: Duration) -> CheckState {
    match timeout(wait, probe(check, endpoints)).await {
        Ok(Ok(())) => CheckState::Passing,
        Ok(Err(_)) | Err(_) => CheckState::Failing,
    }
}

async fn probe(check: &EndpointCheck, endpoints: &Endpoints) -> Result<(), String> {
    let endpoint = endpoints
        .get(&check.endpoint)
        .ok_or("this agent announces no such endpoint")?;
    let (host, _port) = endpoint.rsplit_once(':').ok_or("the port is missing")?;
    let address = match check.port {
        Some(port) => format!("{host}:{port}"),
        None => endpoint.clone(),
    };

    timeout(
        check.timeout,
        Box::pin(probe_address(check, host, &address)),
    )
    .await
    .unwrap_or_else(|_| Err(format!("no response within {:?}", check.timeout)))
    .map_err(|error| format!("{address}: {error}"))
}

async fn probe_address(check: &EndpointCheck, host: &str, address: &str) -> Result<(), String> {
    let stream = TcpStream::connect(address)
        .await
        .map_err(|error| error.to_string())?;
    let Some(http) = &check.http else {
        return Ok(());
    };

    let server_name = http.server_name.as_deref();
    let host_header = server_name.unwrap_or(address);
    if http.uses_tls {
        let stream =
            connect_for_check(stream, server_name.unwrap_or(host), http.ca_file.as_deref()).await?;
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
) -> Result<(), String> {
    let status = super::http_request::get(stream, host, path).await?;
    if status.is_success() || status.is_redirection() {
        Ok(())
    } else {
        Err(format!("status {status}"))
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
        publish(&web_check, CheckState::Passing, &api.handle);
        let watcher = api.handle.channels.endpoint_checks.subscribe();

        publish(&web_check, CheckState::Passing, &api.handle);
        assert!(!watcher.has_changed().unwrap());

        publish(&web_check, CheckState::Failing, &api.handle);
        assert!(watcher.has_changed().unwrap());
    }
}
