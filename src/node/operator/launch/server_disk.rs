//! Handles `PUT /v1/server/disk`, with which `exec` describes the server's disk before it reads or writes there.

use std::{io, path::Path};

use axum::{body::Body, extract::State, http::HeaderMap, response::Response};
use chronik_core::{escape::shown, server_version::MinorVersion};
use chronik_os::clock::now;
use chronik_rules::launch::{Disk, Obstacle, ObstacleKind, Report, resume_guard::Resume};
use chronik_servers::mounts;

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

    let handling = tokio::task::spawn_blocking(move || handle_report(&api, report));
    let verdict = handling.await.map_err(|_| Stopped)?;
    Ok(ok_response(json(&verdict)))
}

/// A server that rejoins its cluster by starting. Only such a server is guarded against resuming on old data, so only
/// its id is kept in the volume record.
struct GuardedServer {
    id: String,
    has_data: bool,
}

/// Compares the report with the volume record, which it updates if the server starts.
///
/// Returns the verdict for `exec`: whether a volume is missing or the start is refused, and which rebuilds, recoveries
/// and other tasks apply to this host.
fn handle_report(api: &Api, report: DiskReport) -> DiskVerdict {
    let state_dir = api.shared.configuration.now().config.state_dir.clone();
    let snapshot = api.handle.snapshot();
    let file = VOLUMES.path(&state_dir);
    let kind = api
        .shared
        .driver
        .as_deref()
        .map(|driver| driver.kind().properties());
    let rejoins_on_start = kind.is_some_and(|kind| kind.takes_place_itself);
    let server = snapshot.founding.server.as_ref();

    let has_data = report.has_data || server.is_some_and(|server| server.report.has_state);
    // A damaged record is ignored for a server that has data and does not rejoin by starting. For any other, a record
    // that cannot be read holds the start back, as a missing volume does.
    let is_safe_without_record = has_data && !rejoins_on_start;
    let (record, record_obstacle) = match volume_record::read(&state_dir, is_safe_without_record) {
        Ok(record) => (record, None),
        Err(error) => (Default::default(), Some(unreadable_record(&file, &error))),
    };

    let mut guarded_server = None;
    if rejoins_on_start && let Some(server) = server {
        guarded_server = Some(GuardedServer {
            id: server.report.server_id.to_string(),
            has_data: server.report.has_state,
        });
    }

    let mut resume_refusal = None;
    // If such a server has been removed, starting makes it rejoin and erase its old data. The start is therefore
    // refused if an empty server has since been started in its place (`is_superseded`).
    if let Some(guarded) = &guarded_server
        && guarded.has_data
    {
        // With `needs_contact`, the start also waits for the agents of a majority of the voters, one of which would
        // know of a removal. A kind that supports `voters recover` is exempt, because it must be able to start alone.
        let needs_contact = kind.is_some_and(|kind| kind.recovery_method.is_none());
        let view = (
            &*snapshot.membership,
            &*snapshot.founding,
            &*snapshot.quorum,
        );
        let is_superseded = record.is_superseded(&guarded.id)
            || (needs_contact && record.has_other_server(&guarded.id));
        let mut resume = Resume::of(view, snapshot.about.id, is_superseded, needs_contact);
        let contact = api.handle.operator.repair.get().contact;
        if contact.may_predate_return(snapshot.taken) {
            resume = resume.map(Resume::before_catch_up);
        }
        resume_refusal = resume.and_then(|resume| resume.refusal(&guarded.id, &file));
    }
    let launcher_refusal = report
        .start_refusal
        .map(|why| ObstacleKind::Refused.because(why));

    // A rebuild moves the data aside, so that the server gets a new copy from the other members. A recovery needs a
    // backup store. Unreadable data is replaceable if either is possible.
    let allows_rebuild =
        old_data::local(api, &snapshot).allows_rebuild(&snapshot.founding, snapshot.about.id);
    let backup_link = api.handle.operator.backup.link.as_ref();
    let can_recover = backup_link.is_some_and(|link| link.snapshots.is_some());
    let disk = Disk {
        volume: record_obstacle.or_else(|| record.find_missing(&report.dirs, &file)),
        refusal: resume_refusal.or(launcher_refusal),
        is_replaceable: allows_rebuild || can_recover,
    };
    let host_report = Report {
        stage: report.stage,
        free_bytes: report.free_bytes,
        can_move_data: report.can_move_data && allows_rebuild,
        obstacle: report.obstacle,
        is_exiting: report.is_exiting,
        installed_version: report.installed_version,
        cluster_version: cluster_version(api),
        stored_version: report.stored_version,
    };
    // The history may keep a refusal that has only just ended in force.
    let (disk, has_start_failed) = update_host_history(api, host_report, disk);

    if report.stage.is_starting() && disk.allows_start() {
        let own_device = mounts::locate(&state_dir).map(|location| location.device);
        let started = record.after_start(
            &report.dirs,
            own_device.as_deref(),
            guarded_server.map(|guarded| (guarded.id, guarded.has_data)),
        );

        // A full state directory must not keep a server with intact data from running.
        if started != record
            && let Err(error) = volume_record::write(&state_dir, &started)
        {
            tracing::warn!(%error, "cannot record the server's volumes, so a missing mount would look like a lost disk");
        }
    }

    DiskVerdict {
        missing_volume: disk.volume.map(|obstacle| obstacle.detail),
        start_refusal: disk.refusal.map(|obstacle| obstacle.detail),
        has_start_failed,
        allows_rebuild,
        // This is the work that `POST /v1/clone` has left for `exec`, if any.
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

/// Adds `report` to the host's history, and logs a new obstacle, unless it is a delay that normally ends by itself.
/// Returns `disk`, in which a refusal that has only just ended stays in force, and whether a start has failed.
fn update_host_history(api: &Api, report: Report, mut disk: Disk) -> (Disk, bool) {
    let now = now();
    let mut has_start_failed = false;
    let mut old_obstacle = None;
    let mut new_obstacle = None;
    api.handle.operator.launch.host.update(|host| {
        old_obstacle = host.obstacle(now);
        disk = host.handle_report(report, disk.clone(), now);
        has_start_failed = host.has_start_failed(now);
        new_obstacle = host.obstacle(now);
    });

    if new_obstacle != old_obstacle
        && let Some(obstacle) = new_obstacle
        && obstacle.kind != ObstacleKind::Delayed
    {
        tracing::warn!("the local server cannot start: {}", shown(&obstacle.detail));
    }
    (disk, has_start_failed)
}

fn recovers_without_store(config: &Config) -> bool {
    config
        .server
        .as_ref()
        .is_some_and(|flag| flag.kind().properties().recovery.works_without_store)
}

fn cluster_version(api: &Api) -> Option<MinorVersion> {
    let repair = api.handle.operator.repair.get();
    let (verdict, _) = repair.verdict.current.as_ref()?;
    verdict.cluster_version
}

fn unreadable_record(file: &Path, error: &io::Error) -> Obstacle {
    let file = file.display();
    match mounts::disk_fault(error) {
        Some(kind) => kind.because(format!("cannot read {file}: {error}")),
        None => ObstacleKind::Refused.because(format!(
            "cannot read the record of the server's volumes ({error}): restore it, or delete the \
             agent's {file} to use the directory as it is"
        )),
    }
}
