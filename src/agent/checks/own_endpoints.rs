//! Runs the checks of `--endpoint-check`, and passes their results to the event loop.

use std::{convert::Infallible, time::Duration};

use chronik_core::{
    membership::{Metadata, ReservedTag},
    view::check_results::{self, CheckResults, CheckState},
};
use futures_util::future::join_all;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{sleep, timeout},
};

use crate::{
    handle::Handle,
    servers::connect_for_check,
    services::check_definition::{CheckMethod, EndpointCheck},
};

/// Time between the end of one check and the start of the next.
const INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(2);
/// Number of consecutive failures after which an endpoint counts as failing, so that one lost packet does not.
const FAILURE_THRESHOLD: u32 = 2;

/// Returns the results before the first check. No endpoint is offered to clients until it has responded.
pub(crate) fn initial_results(checks: &[EndpointCheck]) -> CheckResults {
    checks
        .iter()
        .map(|check| (check.endpoint.clone(), CheckState::Failing))
        .collect()
}

/// Runs each check before the agent gossips, so that a restart does not announce a working service as failing.
pub(crate) async fn check_once(checks: &[EndpointCheck], handle: &Handle) {
    let results = checks
        .iter()
        .map(|check| timeout(TIMEOUT, probe(check, handle)));
    let results = join_all(results).await;

    for (check, result) in checks.iter().zip(results) {
        if matches!(result, Ok(Ok(()))) {
            publish(check, CheckState::Passing, handle);
        }
    }
}

/// Adds a drain to the metadata with which the agent starts.
pub(crate) fn mark_draining(metadata: &mut Metadata) {
    let announced = check_results::encode(&CheckResults::new(), &metadata.endpoints, true);
    ReservedTag::Checks.write(&mut metadata.tags, announced.as_deref());
}

pub(crate) async fn run_checks(checks: Vec<EndpointCheck>, handle: Handle) -> Infallible {
    join_all(checks.iter().map(|check| run_check(check, &handle))).await;
    std::future::pending().await
}

/// Checks one endpoint for ever, and publishes whether it is passing or failing. It starts as failing (see
/// `initial_results`), and failures below the threshold leave its state as it is.
async fn run_check(check: &EndpointCheck, handle: &Handle) {
    let endpoint = &check.endpoint;
    let mut failures: u32 = 0;

    loop {
        let result = timeout(TIMEOUT, probe(check, handle)).await;
        match result.unwrap_or_else(|_| Err(format!("no response within {TIMEOUT:?}"))) {
            Ok(()) => {
                if failures >= FAILURE_THRESHOLD {
                    tracing::info!(%endpoint, "the endpoint passes its check");
                }
                failures = 0;
                publish(check, CheckState::Passing, handle);
            }
            Err(error) => {
                failures = failures.saturating_add(1);
                if failures == FAILURE_THRESHOLD {
                    tracing::warn!(
                        %endpoint, error,
                        "the endpoint fails its check, so clients are not sent to it: \
                         start its service, or correct --endpoint or --endpoint-check"
                    );
                    publish(check, CheckState::Failing, handle);
                }
            }
        }
        sleep(INTERVAL).await;
    }
}

fn publish(check: &EndpointCheck, state: CheckState, handle: &Handle) {
    handle.channels.endpoint_checks.send_if_modified(|results| {
        let previous = results.insert(check.endpoint.clone(), state);
        previous != Some(state)
    });
}

/// Checks the endpoint at the address that this agent announces for it, which is the one that clients use.
async fn probe(check: &EndpointCheck, handle: &Handle) -> Result<(), String> {
    let address = handle
        .snapshot()
        .myself()
        .and_then(|me| me.endpoints.get(&check.endpoint).cloned());
    let address = address.ok_or("this agent announces no such endpoint")?;

    let result = Box::pin(probe_address(&address, &check.method)).await;
    result.map_err(|error| format!("{address}: {error}"))
}

async fn probe_address(address: &str, method: &CheckMethod) -> Result<(), String> {
    let stream = TcpStream::connect(address)
        .await
        .map_err(|error| error.to_string())?;

    match method {
        CheckMethod::Tcp => Ok(()),
        CheckMethod::Http { path } => request(stream, address, path).await,
        CheckMethod::Https { path, tls } => {
            let (host, _port) = address.rsplit_once(':').ok_or("the port is missing")?;
            let server_name = tls.server_name.as_deref();

            let stream =
                connect_for_check(stream, server_name.unwrap_or(host), tls.ca_file.as_deref())
                    .await?;
            request(stream, server_name.unwrap_or(address), path).await
        }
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
    use crate::http::fixture;

    #[test]
    fn only_a_changed_result_wakes_the_watchers() {
        let (api, ..) = fixture::api();
        let web_check = "web=tcp".parse().unwrap();
        publish(&web_check, CheckState::Passing, &api.handle);
        let watcher = api.handle.channels.endpoint_checks.subscribe();

        publish(&web_check, CheckState::Passing, &api.handle);
        assert!(!watcher.has_changed().unwrap());

        publish(&web_check, CheckState::Failing, &api.handle);
        assert!(watcher.has_changed().unwrap());
    }
}
