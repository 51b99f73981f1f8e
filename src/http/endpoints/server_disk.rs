//! Handles `PUT /v1/server/disk`, with which `exec` describes the server's disk before it reads or writes there.

use std::{path::Path, time::Instant};

use axum::{body::Body, extract::State, http::HeaderMap, response::Response};

use super::old_data;
use crate::{
    api::server_disk::{DiskReport, DiskVerdict, LaunchStage},
    handle::{Stopped, host_facts::LauncherState},
    http::{
        request::body::read_json,
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    storage::volume_record,
};

const BODY_HINT: &str = r#"send {"stage":"waiting","free_bytes":1000000}"#;

pub(crate) async fn put(State(api): State<Api>, headers: HeaderMap, body: Body) -> Result<Response, Problem> {
    let report: DiskReport = read_json(&headers, body, BODY_HINT).await?;
    let DiskReport { stage, free_bytes, can_move_data, .. } = report;
    let state_dir = api.shared.configuration.now().config.state_dir.clone();
    let checking = tokio::task::spawn_blocking(move || check_volumes(&state_dir, &report));
    let missing_volume = checking.await.map_err(|_| Stopped)?;
    let allows_rebuild = old_data::allows_rebuild(&api, &api.handle.snapshot());
    let can_move_data = can_move_data && allows_rebuild;
    let state = match stage {
        _ if missing_volume.is_some() => LauncherState::VolumeMissing,
        LaunchStage::Waiting => LauncherState::Waiting,
        LaunchStage::Unreadable => LauncherState::Unreadable { can_move_data },
        LaunchStage::StartingEmpty => LauncherState::StartingEmpty,
        LaunchStage::StartingOnData => LauncherState::StartingOnData { can_move_data },
    };
    #[expect(clippy::disallowed_methods, reason = "the HTTP layer is outside the sans-IO core")]
    let now = Instant::now();
    if let Some(why) = &missing_volume
        && !api.handle.host_facts(now).is_volume_missing
    {
        tracing::warn!("the local server cannot start: {}", crate::escape::shown(why));
    }
    let free_bytes = free_bytes.filter(|_| missing_volume.is_none());
    api.handle.host.send_modify(|host| host.handle_report(state, free_bytes, now));
    let has_start_failed = api.handle.host.borrow().has_start_failed(now);
    Ok(ok_response(json(&DiskVerdict { missing_volume, has_start_failed, allows_rebuild })))
}

/// Returns the reason to wait if a volume is missing. Otherwise, records the volumes of a server that is starting.
fn check_volumes(state_dir: &Path, report: &DiskReport) -> Option<String> {
    let is_starting = matches!(report.stage, LaunchStage::StartingEmpty | LaunchStage::StartingOnData);
    let missing = volume_record::find_missing(state_dir, &report.dirs);
    if is_starting && missing.is_none() {
        // A full state directory must not keep a server with intact data from running.
        if let Err(error) = volume_record::write(state_dir, &report.dirs) {
            tracing::warn!(%error, "cannot record the server's volumes, so a missing mount would look like a lost disk");
        }
    }
    missing
}
