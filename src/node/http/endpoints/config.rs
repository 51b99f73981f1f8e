//! Handles `GET /v1/config`, and run-time changes through `POST /v1/config/reload` and `POST /v1/config/set`.

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};
use chronik_core::node::check_tag_value;

use crate::{
    api::configuration::{Change, ConfigChangeResponse, Configuration, SetRequest, Setting},
    config::FLAGS,
    handle::live_config::{ActiveConfig, ConfigUpdate},
    http::{
        request::{body::read_json, query::Query},
        response::{
            IndexedResponse,
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
};

const SET_BODY_HINT: &str = r#"send {"tags":{"zone":"a"},"log_level":"debug"}, or one of them"#;

/// Handles `GET /v1/config`: each setting with its value, its origin, and any value that waits for a restart.
pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    Query::parse(&uri, &[])?;
    let ActiveConfig {
        config,
        waiting,
        readings,
        ..
    } = &*api.shared.configuration.now();
    let settings = FLAGS.iter().map(|flag| {
        // These two have defaults that depend on the host, so the values in effect are shown.
        let values = match flag.name {
            "node-name" => vec![config.node_name.to_string()],
            "state-dir" => vec![config.state_dir.display().to_string()],
            _ => flag.show(&config.flags),
        };
        let origin = config.origins.get(flag.name);
        Setting {
            flag: flag.name.to_owned(),
            values,
            origin: origin.map_or("default", String::as_str).to_owned(),
            after_restart: waiting
                .iter()
                .find(|change| change.flag == flag.name)
                .map(|change| change.now.clone()),
        }
    });
    // `readings`, the number of times that the configuration has been loaded, serves as the index.
    let body = json(&Configuration {
        index: *readings,
        settings: settings.collect(),
    });
    Ok(IndexedResponse::with_content_etag(*readings, body).to_response(&headers))
}

/// Reloads the configuration file and returns the changes.
pub(crate) async fn reload(State(api): State<Api>) -> Result<Response, Problem> {
    apply_config_update(&api, ConfigUpdate::reload()).await
}

/// Sets tags and the log level until the agent restarts.
pub(crate) async fn set(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let SetRequest { tags, log_level } = read_json(&headers, body, SET_BODY_HINT).await?;
    for (key, value) in &tags {
        check_tag_value(value.as_deref().unwrap_or_default()).map_err(|error| {
            Problem::bad_request(format!("tag {key}: invalid value: write {}", error.rule))
        })?;
    }

    let update = ConfigUpdate::set_tags_and_log_level(tags, log_level);
    apply_config_update(&api, update).await
}

/// Has the agent apply `wanted`, and returns the settings that differ. Any failure gives 409.
async fn apply_config_update(api: &Api, wanted: ConfigUpdate) -> Result<Response, Problem> {
    let changes = api
        .shared
        .configuration
        .change(wanted)
        .await
        .map_err(|error| Problem::conflict(&error))?;
    let changes = changes.into_iter().map(|change| Change {
        text: change.to_string(),
        flag: change.flag.to_owned(),
        was: change.was,
        now: change.now,
        needs_restart: change.waits,
    });
    Ok(ok_response(json(&ConfigChangeResponse {
        changes: changes.collect(),
    })))
}
