//! Handles `GET /v1/self`, `GET /v1/info`, and the health probes `/livez` and `/readyz`.

pub(crate) mod settings_to_json;

use axum::{
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::{IntoResponse, Response},
};
use chronik_core::membership::former_id;

use super::{bootstrap, local_server, members::coordinate};
use crate::{
    api::{
        self,
        all_settings::{AllSettings, AwsFlags, BackupFlags},
    },
    http::{
        limits::{MAX_BODY_BYTES, MAX_HEAD_BYTES, MAX_HEADERS, MAX_LONG_POLL_WAIT},
        request::query::Query,
        response::{IndexedResponse, json::json, problem::Problem},
        state::Api,
    },
    os::private_file,
    snapshot::Snapshot,
};
use settings_to_json::settings;

fn index(snapshot: &Snapshot) -> u64 {
    snapshot.membership.index
}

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
    let up = u8::from(
        server
            .as_ref()
            .is_some_and(|server| server.up == Some(true)),
    );
    let mut driver = snapshot.server.as_deref().map(bootstrap::to_api_driver);
    if let Some(driver) = driver.as_mut().filter(|driver| driver.group.is_none()) {
        driver.group = api
            .shared
            .last_report
            .configured_cluster()
            .map(|id| id.to_string());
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
    };
    let former_id = member.and_then(|member| former_id::of(&member.tags));
    let body = json(&api::former_id::SelfResponse { myself, former_id });
    let (joined, leaving) = (u8::from(snapshot.joined), u8::from(snapshot.leaving));
    let seen = snapshot
        .server
        .as_ref()
        .map(|server| (server.index, server.applied))
        .unwrap_or_default();
    let (seen, applied) = (seen.0, seen.1.unwrap_or_default());
    let more = format!(
        "{joined}-{leaving}-{}-{seen}-{applied}-{up}",
        snapshot.founding.index
    );
    Ok(IndexedResponse::new(&snapshot, index(&snapshot), body)
        .with_etag_suffix(&more)
        .to_response(&headers))
}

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
    let capacity = api.shared.limits;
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
            connections: capacity.connections,
            long_polls: capacity.long_polls,
            wait_s: api::seconds(MAX_LONG_POLL_WAIT),
        },
        encryption: encryption(&snapshot),
        founding: bootstrap::summary(&snapshot.founding),
        counters: snapshot.counters,
    };
    let all_settings = AllSettings {
        public: info.config.clone(),
        tls: config.flags.tls.clone(),
        etcd_enable_auth: config.flags.etcd_enable_auth,
        statefulset: config.flags.statefulset.clone(),
        server_timeout: humantime::format_duration(config.flags.server_timeout()).to_string(),
        aws: AwsFlags {
            aws_lifecycle_hook: config.flags.aws_hooks.termination.clone(),
            aws_launch_hook: config.flags.aws_hooks.launch.clone(),
            aws_report_unhealthy: config.flags.aws_hooks.reports_unhealthy,
        },
        backup: BackupFlags {
            backup: config.flags.backup.url.as_ref().map(ToString::to_string),
            backup_interval: humantime::format_duration(config.flags.backup.interval).to_string(),
            backup_retention: humantime::format_duration(config.flags.backup.retention).to_string(),
            backup_compression: config.flags.backup.compression().map(str::to_owned),
            backup_key_file: config.flags.backup.key_file.as_ref().map(|path| {
                let absolute = std::path::absolute(path)
                    .ok()
                    .filter(|_| private_file::variable(path).is_none());
                absolute.as_ref().unwrap_or(path).display().to_string()
            }),
            restore_from: config
                .flags
                .backup
                .restore_from
                .as_ref()
                .map(ToString::to_string),
            backup_record_only: config.flags.backup.is_record_only,
            auto_recover: config.flags.backup.auto_recover,
        },
        drain_time: humantime::format_duration(config.flags.drain_time()).to_string(),
        auto_defrag: config.flags.auto_defrag,
        no_periodic_comparison: config.flags.no_periodic_comparison,
        replace_voters: config.flags.replace_voters,
        endpoint_check: config
            .flags
            .endpoint_checks
            .iter()
            .map(ToString::to_string)
            .collect(),
        datacenter: config.flags.datacenter.clone(),
        metrics: config.flags.metrics,
        dns: config.flags.dns,
    };
    let mut info = serde_json::json!(info);
    info["config"] = serde_json::json!(all_settings);
    let body = json(&info);
    // Derive the ETag from the body, because the counters change without increasing the index.
    Ok(IndexedResponse::with_content_etag(index(&snapshot), body).to_response(&headers))
}

fn encryption(snapshot: &Snapshot) -> api::keys::Encryption {
    let keys: Vec<String> = snapshot
        .encryption
        .keys
        .iter()
        .map(ToString::to_string)
        .collect();
    let packet = snapshot.encryption.stranger.as_ref();
    api::keys::Encryption {
        enabled: !keys.is_empty(),
        sends: keys.first().cloned(),
        keys,
        trouble: snapshot.encryption.trouble.clone(),
        last_undecryptable: packet.map(|packet| api::keys::Undecryptable {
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

#[cfg(test)]
mod tests {
    use crate::http::fixture;

    #[test]
    fn serialises_counters_by_name() {
        let shown = serde_json::to_string(&fixture::counters()).unwrap();
        let expected = concat!(
            r#"{"datagrams_in":1,"datagrams_out":2,"bytes_in":3,"bytes_out":4,"exchanges_in":5,"exchanges_out":6,"#,
            r#""refused":7,"foreign":8,"undecryptable":9,"replayed":10,"challenged":11,"withheld":12,"renewals":13,"#,
            r#""stalls":14,"suspicions":15,"overlooked":16}"#
        );
        assert_eq!(shown, expected);
    }
}
