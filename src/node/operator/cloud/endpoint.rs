//! Handles `GET /v1/statefulset`, which tells a scale-down from a restart. It always asks the Kubernetes API, because a
//! pod is stopped within moments of the change.

use axum::{
    extract::State,
    http::{StatusCode, Uri},
    response::Response,
};
use chronik_os::kubernetes::pod_ordinal;

use super::statefulset::ReplicaReader;
use crate::{
    api::statefulset::StatefulSetStatus,
    http::{
        request::query::Query,
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
};

/// Returns the desired replicas, and whether a scale-down removes this pod, for `leave --if-scaled-down`.
pub(crate) async fn get(State(api): State<Api>, uri: Uri) -> Result<Response, Problem> {
    Query::parse(&uri, &[])?;
    let config = api.shared.configuration.now().config.clone();
    let Some(name) = &config.statefulset else {
        return Err(Problem::conflict(&"this agent has no --statefulset"));
    };

    let desired = ReplicaReader::new(name).read().await;
    let desired = desired.map_err(|error| Problem::new(StatusCode::BAD_GATEWAY, error))?;

    // Scaling to zero only stops the cluster, so every server stays a member.
    let ordinal = pod_ordinal(config.node_name.as_str(), name);
    let scaled_down =
        !desired.is_empty() && ordinal.is_some_and(|ordinal| !desired.contains(&ordinal));
    Ok(ok_response(json(&StatefulSetStatus {
        replicas: desired.end - desired.start,
        scaled_down,
    })))
}
