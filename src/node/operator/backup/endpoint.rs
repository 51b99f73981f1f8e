//! Handles the routes for backups and recovery.

use std::str::FromStr;

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, Uri, header::CONTENT_TYPE},
    response::{IntoResponse as _, Response},
};
use chronik_backup::{
    BackupOrigin,
    backup_state::{LauncherReport, RecoveryPlan},
};
use chronik_core::bootstrap::CancelRefused;
use chronik_rules::{
    disaster_recovery::{
        Instruction, Launcher, Request, Restoration, Task, Wanted, imported_cluster,
    },
    survivors::Support,
};
use chronik_servers::{launch::data_dir::unix_ms, snapshots::Login};
use futures_util::TryStreamExt as _;
use tokio::sync::oneshot;

use super::state::{BackupCommand, BackupLink, Responder};
use crate::{
    api::backup::{BackupEntry, BackupList, RestoreRequest},
    handle::{Stopped, recovery_command::RecoveryCommand},
    http::{
        request::{
            body::{read_json, read_upload},
            query::Query,
        },
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    operator::repair::{survivor, unmanaged_ports},
};

pub(crate) async fn list(State(api): State<Api>, uri: Uri) -> Result<Response, Problem> {
    Query::parse(&uri, &[])?;
    let stored = link(&api)?
        .store
        .list()
        .await
        .map_err(|error| Problem::conflict(&error))?;

    let mut backups: Vec<_> = stored.iter().map(BackupEntry::from).collect();
    backups.sort_by_key(|backup| backup.taken);
    Ok(ok_response(json(&BackupList { backups })))
}

pub(crate) async fn take(State(api): State<Api>) -> Result<Response, Problem> {
    let backup = ask(&api, BackupCommand::BackUp).await?;
    Ok(ok_response(json(&BackupEntry::from(&backup))))
}

/// Returns the plan of a recovery, and also begins it if the request has `i_will_lose_data`. The request may name at
/// most one source, and the default is the most advanced copy.
pub(crate) async fn restore(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let RestoreRequest {
        backup,
        i_will_lose_data,
        replace,
        force,
        ignore_unidentified,
        skip_backup,
        reinstate,
        import,
    } = read_json(
        &headers,
        body,
        r#"send {} for the plan, or {"i_will_lose_data":true}"#,
    )
    .await?;

    let wanted = match (backup, reinstate, import) {
        (None, false, false) => Wanted::MostAdvanced,
        (Some(id), false, false) => Wanted::Backup(id),
        // To reinstate is to bring back a cluster that an earlier recovery replaced, from the data left on its disks.
        (None, true, false) => Wanted::Replaced,
        // The snapshot has not been uploaded yet, so there can only be a plan. The confirmed request names its id.
        (None, false, true) if !i_will_lose_data => Wanted::Import,
        _ => {
            return Err(Problem::conflict(
                &"give only one of `backup`, `reinstate` and `import`, and the last only \
                  for a plan",
            ));
        }
    };

    let request = Request {
        wanted,
        replace,
        force,
        ignore_unidentified,
        skip_backup,
        is_confirmed: i_will_lose_data,
    };
    Ok(ok_response(json(&plan(&api, request).await?)))
}

/// Has the controller plan a recovery, and begin it if the request is confirmed.
pub(crate) async fn plan(api: &Api, request: Request) -> Result<RecoveryPlan, Problem> {
    // If this agent takes no backups, that error comes before any other.
    link(api)?;
    if let Some(obstacle) = api.shared.configuration.now().config.recovery_obstacle() {
        return Err(Problem::conflict(&format_args!("a recovery {obstacle}")));
    }

    // A majority of voters that still run without an agent forbids a recovery, so their ports are checked afresh.
    let configuration = api.shared.configuration.now();
    Box::pin(unmanaged_ports::refresh(&api.handle, &configuration.config)).await;
    let plan = ask(api, |reply| BackupCommand::Restore(request, reply)).await?;
    Ok(plan.into())
}

/// Stores a snapshot, if this agent may restore it. Nothing is written to another cluster's store.
pub(crate) async fn import(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["unix_ms", "replace"])?;
    let link = link(&api)?;
    let taken_at = parameter(&query, "unix_ms")?;
    let replace = parameter(&query, "replace")?;
    let data = read_upload(&headers, body)?;

    // An unconfirmed request only checks that this agent may restore the snapshot. It skips the checks for a
    // majority that may be running: the upload stops no server, and the restore has its own checks.
    let request = Request {
        wanted: Wanted::Import,
        replace,
        force: replace.is_some(),
        ignore_unidentified: true,
        ..Request::default()
    };
    plan(&api, request).await?;

    // A time that is missing or in the future becomes the present.
    let config = api.shared.configuration.now().config.clone();
    let taken_at = taken_at.unwrap_or(u64::MAX).min(unix_ms());
    let origin = BackupOrigin::new(imported_cluster(), &config.node_name, taken_at);

    let encoding = link
        .import_encoding()
        .await
        .map_err(|why| Problem::conflict(&why))?;
    let backup = link
        .store
        .upload(origin, encoding, data)
        .await
        .map_err(|error| Problem::conflict(&error))?;
    Ok(ok_response(json(&BackupEntry::from(&backup))))
}

fn parameter<T: FromStr>(query: &Query, name: &str) -> Result<Option<T>, Problem> {
    let parse = |text: &str| {
        text.parse().map_err(|_| {
            Problem::bad_request(format!("{name}={text:?} is invalid: see /openapi.json"))
        })
    };
    query.one(name)?.map(parse).transpose()
}

/// Stores the stopped server's data as a final backup, if the launcher (`exec`) has been told to send it.
pub(crate) async fn export(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let link = link(&api)?;
    // The controller sets this while it wants a last backup from this host, and it describes that data.
    let export = link.state.borrow().export;
    let export = export.ok_or_else(|| Problem::conflict(&"this host's data needs no backup"))?;

    let config = api.shared.configuration.now().config.clone();
    let origin = BackupOrigin {
        index: export.index,
        // The branch tells apart histories that share a cluster id and reuse log indexes, as after `voters recover`.
        branch: link.state.borrow().branch,
        log_end: export.log_end,
        is_final: true,
        ..BackupOrigin::new(export.cluster_id, &config.node_name, unix_ms())
    };

    let encoding = link.encoding().map_err(|why| Problem::conflict(&why))?;
    let data = read_upload(&headers, body)?;
    let uploaded = link.store.upload(origin, encoding, data).await;
    let backup = uploaded.map_err(|error| Problem::conflict(&error))?;

    tracing::info!(id = backup.id, bytes = backup.bytes, "took a backup");
    Ok(ok_response(json(&BackupEntry::from(&backup))))
}

/// Cancels a pending recovery, and returns the cluster's status. A recovery without the store is tried first. If none
/// is pending, the request goes to the store's controller, if this agent has one.
pub(crate) async fn cancel(State(api): State<Api>) -> Result<Response, Problem> {
    let without_store = api.handle.send_recovery_step(RecoveryCommand::Cancel);
    match without_store.await? {
        Ok(()) => {}
        Err(CancelRefused::HasBegun) => {
            return Err(Problem::conflict(
                &"the server has begun the new cluster, which may have accepted writes: \
                  see \"Cancel a recovery\" in recovery.md",
            ));
        }
        Err(CancelRefused::NotPending) if api.handle.operator.backup.link.is_some() => {
            ask(&api, BackupCommand::Cancel).await?;
        }
        Err(CancelRefused::NotPending) => {
            return Err(Problem::conflict(
                &"no recovery is pending on this host: it has ended or been cancelled, \
                  or `voters recover` keeps another host",
            ));
        }
    }

    let status = api.handle.status();
    Ok(ok_response(json(&status)))
}

/// Takes the report of the launcher (`exec`), and returns its instruction, such as a task to stage a copy of the data.
pub(crate) async fn report(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let report: LauncherReport = read_json(&headers, body, "this route is for `exec`").await?;
    let launcher = Box::new(Launcher {
        is_running: report.is_running,
        server_id: report.server_id.clone().and_then(|id| id.try_into().ok()),
        staged: report.staged.clone(),
        ..Launcher::default()
    });

    // The store's controller is asked first, unless this agent has no store and can recover without one. If it can
    // recover in neither way, `ask` refuses the request.
    let backups = &api.handle.operator.backup;
    let recovers_only_without_store =
        survivor::is_restorable(&api.handle) && backups.link.is_none();
    let mut instruction = Instruction::default();
    if !recovers_only_without_store {
        instruction = ask(&api, |reply| BackupCommand::Report(Box::new(report), reply)).await?;
    }

    // If the controller has no task for the launcher, a recovery without the store may have one. `Ranked` means that
    // this kind of server can be recovered so, and that no recovery through the store has begun.
    if instruction.task.is_none() && survivor::support(&api.handle) == Support::Ranked {
        instruction.task = api
            .handle
            .send_recovery_step(|reply| RecoveryCommand::Launcher { launcher, reply })
            .await?;
    }
    Ok(ok_response(json(&instruction)))
}

/// Reads the restoration in a request, which must be the one that the launcher has been told to stage.
async fn ordered_restoration(
    api: &Api,
    headers: &HeaderMap,
    body: Body,
) -> Result<Restoration, Problem> {
    let wanted: Restoration = read_json(headers, body, "this route is for `exec`").await?;
    let is_ordered =
        link(api)?.state.borrow().instruction.task == Some(Task::Stage(wanted.clone()));
    if !is_ordered {
        return Err(Problem::conflict(&"this host is not restoring that copy"));
    }
    Ok(wanted)
}

/// Tells the launcher how to log in to the server. Only a launcher that has been told to stage the restoration in the
/// request gets an answer.
pub(crate) async fn login(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    ordered_restoration(&api, &headers, body).await?;
    // `link` fails without snapshots, so the login always comes from the driver.
    let login = match &link(&api)?.snapshots {
        Some(snapshots) => snapshots
            .login()
            .await
            .map_err(|why| Problem::conflict(&why))?,
        None => Login::None,
    };
    Ok(ok_response(json(&login)))
}

/// Streams the backup that the launcher has been told to stage, and no other, because a snapshot holds the server's secrets.
/// The response is cut off unless the backup is intact.
pub(crate) async fn download(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let restoration = ordered_restoration(&api, &headers, body).await?;
    // A restoration of the host's own data names no backup. The empty id matches none, so the request is refused.
    let id = restoration.backup.unwrap_or_default();

    let link = link(&api)?;
    let backup = link
        .find(&id)
        .await
        .map_err(|error| Problem::conflict(&error))?;
    let backup =
        backup.ok_or_else(|| Problem::conflict(&"that backup does not exist or is corrupt"))?;

    let data = link
        .store
        .download(&backup)
        .await
        .map_err(|error| Problem::conflict(&error))?;
    let data = data.inspect_err(|error| tracing::warn!(%error, "cannot read the backup"));

    let headers = [(CONTENT_TYPE, "application/octet-stream")];
    Ok((headers, Body::from_stream(data)).into_response())
}

fn link(api: &Api) -> Result<&BackupLink, Problem> {
    match &api.handle.operator.backup.link {
        Some(link) if link.snapshots.is_some() => Ok(link),
        Some(_) => Err(Problem::conflict(
            &"backups need --server etcd, or the hooks `snapshot` and `restore`",
        )),
        None => Err(Problem::conflict(
            &"this agent takes no backups: use a server's agent that has --backup URL",
        )),
    }
}

/// Sends a command to the backup task, and waits for its result.
async fn ask<T>(
    api: &Api,
    command: impl FnOnce(Responder<T>) -> BackupCommand,
) -> Result<T, Problem> {
    let (reply, answer) = oneshot::channel();
    link(api)?
        .commands
        .send(command(reply))
        .await
        .map_err(|_| Stopped)?;
    answer
        .await
        .map_err(|_| Stopped)?
        .map_err(|why| Problem::conflict(&why))
}
