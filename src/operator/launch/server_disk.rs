//! Handles `PUT /v1/server/disk`, with which `exec` describes the server's disk before it reads or writes there.

use std::{io, path::Path};

use axum::{body::Body, extract::State, http::HeaderMap, response::Response};
use chronik_core::{
    escape::shown,
    launch::{Disk, Obstacle, ObstacleKind, Report, resume_guard::Resume},
    server_version::MinorVersion,
};

use super::old_data;
use crate::{
    api::server_disk::{DiskReport, DiskVerdict},
    config::Config,
    handle::Stopped,
    http::{
        request::body::read_json,
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    operator::space,
    os::{clock::now, mounts},
    storage::{files::VOLUMES, volume_record},
};

const BODY_HINT: &str = r#"send {"stage":"waiting","free_bytes":1000000}"#;

pub(crate) async fn put(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let mut report: DiskReport = read_json(&headers, body, BODY_HINT).await?;
    if let Some(copies) = report.old_copies.take() {
        api.handle.operator.space.record_old_copies(copies);
    }
    if let Some(index) = report.committed_index {
        api.handle.operator.repair.record_committed(index);
    }
    let verdict = tokio::task::spawn_blocking(move || handle_report(&api, report));
    Ok(ok_response(json(&verdict.await.map_err(|_| Stopped)?)))
}

/// Compares the report with the volume record, which it updates if the server starts.
fn handle_report(api: &Api, report: DiskReport) -> DiskVerdict {
    let DiskReport {
        stage,
        dirs,
        free_bytes,
        can_move_data,
        start_refusal,
        obstacle,
        has_data,
        ..
    } = report;
    let (state_dir, snapshot) = (
        api.shared.configuration.now().config.state_dir.clone(),
        api.handle.snapshot(),
    );
    let file = VOLUMES.path(&state_dir);
    let kind = api
        .shared
        .driver
        .as_deref()
        .map(|driver| driver.kind().facts());
    let keeps_its_data = (has_data
        || snapshot
            .founding
            .server
            .as_ref()
            .is_some_and(|it| it.report.has_state))
        && !kind.is_some_and(|it| it.takes_place_itself);
    let (record, unreadable) = match volume_record::read(&state_dir, keeps_its_data) {
        Ok(record) => (record, None),
        Err(error) => (Default::default(), Some(unreadable_record(&file, &error))),
    };
    let server = kind
        .filter(|it| it.takes_place_itself)
        .and(snapshot.founding.server.as_ref());
    let server = server.map(|it| (it.report.server_id.to_string(), it.report.has_state));
    // A server that can be recovered alone must be able to start alone.
    let needs_contact = kind.is_some_and(|it| it.recovery.is_none());
    let (view, me) = (
        (
            &*snapshot.membership,
            &*snapshot.founding,
            &*snapshot.quorum,
        ),
        snapshot.about.id,
    );
    let resuming = server.as_ref().filter(|(_, has_state)| *has_state);
    let refusal = resuming.and_then(|(id, _)| {
        Resume::of(view, me, record.is_superseded(id), needs_contact)?.refusal(id, &file)
    });
    let allows_rebuild = old_data::local(api, &snapshot).allows_rebuild(&snapshot.founding, me);
    let can_recover = api
        .handle
        .operator
        .backup
        .link
        .as_ref()
        .is_some_and(|link| link.snapshots.is_some());
    let mut disk = Disk {
        volume: unreadable.or_else(|| record.find_missing(&dirs, &file)),
        refusal: refusal.or(start_refusal.map(|why| ObstacleKind::Refused.because(why))),
        is_replaceable: allows_rebuild || can_recover,
    };
    let report = Report {
        stage,
        free_bytes,
        can_move_data: can_move_data && allows_rebuild,
        obstacle,
        is_exiting: report.is_exiting,
        installed_version: report.installed_version,
        cluster_version: cluster_version(api).or(report.stored_version),
    };
    let (now, mut has_start_failed, mut news) = (now(), false, None);
    api.handle.operator.launch.host.update(|host| {
        let known = host.obstacle(now);
        disk = host.handle_report(report, disk.clone(), now);
        has_start_failed = host.has_start_failed(now);
        news = host
            .obstacle(now)
            .filter(|it| it.kind != ObstacleKind::Delayed && known.as_ref() != Some(it));
    });
    if let Some(obstacle) = news {
        tracing::warn!("the local server cannot start: {}", shown(&obstacle.detail));
    }
    if stage.is_starting() && disk.allows_start() {
        let started = record.after_start(
            &dirs,
            mounts::locate(&state_dir).map(|own| own.device).as_deref(),
            server,
        );
        // A full state directory must not keep a server with intact data from running.
        if started != record
            && let Err(error) = volume_record::write(&state_dir, &started)
        {
            tracing::warn!(%error, "cannot record the server's volumes, so a missing mount would look like a lost disk");
        }
    }
    DiskVerdict {
        missing_volume: disk.volume.map(|it| it.detail),
        start_refusal: disk.refusal.map(|it| it.detail),
        has_start_failed,
        allows_rebuild,
        clone: api
            .handle
            .quarantine
            .borrow()
            .as_ref()
            .and_then(|link| link.task.clone()),
        can_recover,
        can_recover_without_store: !can_recover
            && recovers_without_store(&api.shared.configuration.now().config),
        is_replaced: snapshot.founding.replaced_data().is_some(),
        can_defragment: space::state::auto_defrag(&api.shared.configuration.now().config).is_some(),
    }
}

fn recovers_without_store(config: &Config) -> bool {
    config
        .server
        .as_ref()
        .is_some_and(|it| it.kind().properties().recovers_without_store)
}

fn cluster_version(api: &Api) -> Option<MinorVersion> {
    api.handle
        .operator
        .repair
        .get()
        .verdict
        .current
        .as_ref()?
        .0
        .cluster_version
}

fn unreadable_record(file: &Path, error: &io::Error) -> Obstacle {
    let file = file.display();
    match mounts::disk_fault(error) {
        Some(kind) => kind.because(format!("cannot read {file}: {error}")),
        None => ObstacleKind::Refused.because(format!(
            "cannot read the record of the server's volumes ({error}): restore it, or delete the agent's {file} to use \
             the directory as it is"
        )),
    }
}
