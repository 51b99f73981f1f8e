//! Handles `GET /v1/self`, `GET /v1/info`, and the health probes `/livez` and `/readyz`.

pub(crate) mod settings_to_json;

use std::time::Duration;

use axum::{
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::{IntoResponse, Response},
};
use chronik_core::membership::former_id;
use settings_to_json::settings;

use super::{bootstrap, local_server, members::coordinate};
use crate::{
    api,
    http::{
        limits::{MAX_BODY_BYTES, MAX_HEAD_BYTES, MAX_HEADERS, MAX_LONG_POLL_WAIT},
        request::query::Query,
        response::{IndexedResponse, json::json, problem::Problem},
        state::Api,
    },
    snapshot::Snapshot,
};

fn index(snapshot: &Snapshot) -> u64 {
    snapshot.membership.index
}

/// Handles `GET /v1/self`, which describes this agent and its server. A long poll first waits for a change.
pub(crate) async fn get_self(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &[])?;
    let snapshot = api.snapshot(&query, index).await?;
    let about = &snapshot.about;
    let config = &api.shared.configuration.now().config;
    let member = snapshot.myself();

    let server = local_server::to_api_server(&api.shared.last_report, &snapshot);
    let is_server_up = server
        .as_ref()
        .is_some_and(|server| server.up == Some(true));

    // If the driver has not learned the server's cluster, show the one that the launcher found in its configuration.
    let mut driver = snapshot.server.as_deref().map(bootstrap::to_api_driver);
    if let Some(driver) = &mut driver
        && driver.group.is_none()
    {
        let configured_cluster = api.shared.last_report.configured_cluster();
        driver.group = configured_cluster.map(|id| id.to_string());
    }

    let myself = api::LocalAgentInfo {
        index: index(&snapshot),
        cluster: about.cluster.clone(),
        id: about.id,
        name: member
            .map_or(&config.node_name, |member| &member.name)
            .clone(),
        role: config.role,
        status: member.map(|member| member.status),
        addr: about.advertised,
        addr_because: about.advertised_because.clone(),
        bound: about.bound,
        tags: config.tags.clone(),
        endpoints: member
            .map(|member| member.endpoints.clone())
            .unwrap_or_default(),
        epoch: about.epoch,
        started: api::Time::at(about, about.started.instant),
        joined: snapshot.joined,
        leaving: snapshot.leaving,
        coordinate: member
            .and_then(|member| member.coordinate.as_ref())
            .map(coordinate),
        server,
        driver,
        former_id: member.and_then(|member| former_id::of(&member.tags)),
    };
    let body = json(&myself);

    Ok(IndexedResponse::new(&snapshot, index(&snapshot), body)
        .with_etag_suffix(&self_etag_suffix(&snapshot, is_server_up))
        .to_response(&headers))
}

/// Encodes the state behind `GET /v1/self` that can change without increasing the membership index.
fn self_etag_suffix(snapshot: &Snapshot, is_server_up: bool) -> String {
    let joined = u8::from(snapshot.joined);
    let leaving = u8::from(snapshot.leaving);
    let bootstrap_index = snapshot.founding.index;
    let up = u8::from(is_server_up);

    let polled = snapshot.server.as_deref();
    let poll_index = polled.map_or(0, |server| server.index);
    let applied = polled.and_then(|server| server.applied).unwrap_or(0);

    format!("{joined}-{leaving}-{bootstrap_index}-{poll_index}-{applied}-{up}")
}

/// Handles `GET /v1/info`: the version, settings, limits and counters. A long poll first waits for a change.
pub(crate) async fn info(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &[])?;
    let snapshot = api.snapshot(&query, index).await?;

    let compiled = [
        ("dns", cfg!(feature = "dns")),
        ("aws", cfg!(feature = "aws")),
        ("tls", cfg!(feature = "tls")),
        ("k8s", cfg!(feature = "k8s")),
    ];
    let features = compiled.iter().filter(|(_, enabled)| *enabled);

    let limits = api.shared.limits;
    let config = api.shared.configuration.now().config.clone();
    let info = api::Info {
        index: index(&snapshot),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        features: features.map(|(name, _)| (*name).to_owned()).collect(),
        id: snapshot.about.id,
        started: api::Time::at(&snapshot.about, snapshot.about.started.instant),
        config: settings(&config),
        limits: api::Limits {
            body_bytes: MAX_BODY_BYTES,
            head_bytes: MAX_HEAD_BYTES,
            headers: MAX_HEADERS,
            connections: limits.connections,
            long_polls: limits.long_polls,
            wait_s: api::seconds(MAX_LONG_POLL_WAIT),
        },
        encryption: encryption(&snapshot),
        bootstrap: bootstrap::summary(&snapshot.founding),
        counters: snapshot.counters,
    };

    let body = json(&info);

    // Derive the ETag from the body, because the counters change without increasing the index.
    Ok(IndexedResponse::with_content_etag(index(&snapshot), body).to_response(&headers))
}

/// Describes the gossip encryption by key ids, never by the keys themselves. The first key is used for sending.
fn encryption(snapshot: &Snapshot) -> api::keys::Encryption {
    let keys: Vec<String> = snapshot
        .encryption
        .keys
        .iter()
        .map(ToString::to_string)
        .collect();
    // `stranger` is the latest sender that shares no key with this agent. `trouble` is the error of the last key change
    // or reload of the key file.
    let undecryptable = snapshot.encryption.stranger.as_ref();

    api::keys::Encryption {
        enabled: !keys.is_empty(),
        sends: keys.first().cloned(),
        keys,
        trouble: snapshot.encryption.trouble.clone(),
        last_undecryptable: undecryptable.map(|packet| api::keys::Undecryptable {
            from: packet.from,
            error: packet.why.to_string(),
            at: api::Time::at(&snapshot.about, packet.at),
        }),
    }
}

/// Handles the liveness probe, which succeeds whenever the process responds.
pub(crate) async fn livez() -> &'static str {
    "ok\n"
}

/// Handles the readiness probe, which succeeds if the agent has loaded its state and is not leaving. It does not check
/// quorum, because that would deadlock a rolling deployment.
pub(crate) fn readiness(api: &Api) -> Response {
    if api.handle.snapshot().leaving {
        let leaving = Problem::new(StatusCode::SERVICE_UNAVAILABLE, "the agent is leaving");
        return leaving.into_response();
    }
    "ok\n".into_response()
}

/// Handles `GET /readyz?for=startup`, which holds an application back until its agent has first found the other members.
/// It never fails afterwards, because the application works without gossip.
pub(crate) fn startup(api: &Api) -> Response {
    /// The others may be unreachable or have no agent yet, which must not block a rollout.
    const MAX_WAIT: Duration = Duration::from_secs(30);

    let snapshot = api.handle.snapshot();
    let has_started_up = &api.handle.channels.has_started_up;
    let has_timed_out = snapshot.taken >= snapshot.about.started.instant + MAX_WAIT;
    if api.handle.view().is_complete() || has_timed_out {
        has_started_up.send_replace(true);
    }

    if !*has_started_up.borrow() {
        let detail = "the agent is still looking for the other members";
        return Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail).into_response();
    }
    "ok\n".into_response()
}

#[cfg(test)]
mod tests {
    use crate::http::fixture;

    #[test]
    fn serialises_counters_by_name() {
        // The sample numbers its counters from 1 to 16 in the order of their fields, so that a swap would show.
        let numbered_counters = fixture::counters();

        let shown = serde_json::to_string(&numbered_counters).unwrap();

        let expected = concat!(
            r#"{"datagrams_in":1,"datagrams_out":2,"bytes_in":3,"bytes_out":4,"exchanges_in":5,"exchanges_out":6,"#,
            r#""refused":7,"foreign":8,"undecryptable":9,"replayed":10,"challenged":11,"withheld":12,"renewals":13,"#,
            r#""stalls":14,"suspicions":15,"overlooked":16}"#
        );
        assert_eq!(shown, expected);
    }
}
