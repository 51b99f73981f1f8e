//! Handles the routes for backups and recovery.

use std::str::FromStr;

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, Uri, header::CONTENT_TYPE},
    response::{IntoResponse as _, Response},
};
use chronik_core::{
    bootstrap::CancelRefused,
    disaster_recovery::{
        Instruction, Launcher, Request, Restoration, Task, Wanted, imported_cluster,
    },
    survivors::Support,
};
use tokio::sync::oneshot;

use super::state::{BackupCommand, BackupLink, RecoveryQuery, Responder};
use crate::{
    api::backup::{BackupEntry, BackupList, RestoreRequest},
    backup_state::{LauncherReport, RecoveryPlan},
    backup_store::BackupOrigin,
    handle::Stopped,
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
    operator::repair::{port_watch, survivor},
    servers::{launch::data_dir::unix_ms, snapshots::Login},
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
        (None, true, false) => Wanted::Replaced,
        (None, false, true) if !i_will_lose_data => Wanted::Import,
        _ => {
            return Err(Problem::conflict(
                &"give only one of `backup`, `reinstate` and `import`, and the last only for a plan",
            ));
        }
    };
    let request = Request {
        wanted,
        replace,
        force,
        skip_backup,
        is_confirmed: i_will_lose_data,
    };
    Ok(ok_response(json(&plan(&api, request).await?)))
}

pub(crate) async fn plan(api: &Api, request: Request) -> Result<RecoveryPlan, Problem> {
    link(api)?;
    if let Some(obstacle) = api
        .shared
        .configuration
        .now()
        .config
        .flags
        .recovery_obstacle()
    {
        return Err(Problem::conflict(&format_args!("a recovery {obstacle}")));
    }
    Box::pin(port_watch::refresh(&api.handle)).await;
    Ok(ask(api, |reply| BackupCommand::Restore(request, reply))
        .await?
        .into())
}

/// Stores a snapshot, if this agent may restore it. Nothing is written to another cluster's store.
pub(crate) async fn import(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["unix_ms", "replace"])?;
    link(&api)?;
    let (taken, replace) = (parameter(&query, "unix_ms")?, parameter(&query, "replace")?);
    let data = read_upload(&headers, body)?;
    plan(
        &api,
        Request {
            wanted: Wanted::Import,
            replace,
            force: replace.is_some(),
            ..Request::default()
        },
    )
    .await?;
    let config = api.shared.configuration.now().config.clone();
    let origin = BackupOrigin::new(
        imported_cluster(),
        &config.node_name,
        taken.unwrap_or(u64::MAX).min(unix_ms()),
    );
    let encoding = link(&api)?
        .import_encoding()
        .await
        .map_err(|why| Problem::conflict(&why))?;
    let backup = link(&api)?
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

/// Stores the stopped server's data, if the launcher has been told to send it.
pub(crate) async fn export(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let export = link(&api)?.state.borrow().export;
    let export = export.ok_or_else(|| Problem::conflict(&"this host's data needs no backup"))?;
    let config = api.shared.configuration.now().config.clone();
    let origin = BackupOrigin {
        index: export.index,
        branch: link(&api)?.state.borrow().branch,
        log_end: export.log_end,
        is_final: true,
        ..BackupOrigin::new(export.cluster_id, &config.node_name, unix_ms())
    };
    let encoding = link(&api)?
        .encoding()
        .map_err(|why| Problem::conflict(&why))?;
    let uploaded = link(&api)?
        .store
        .upload(origin, encoding, read_upload(&headers, body)?)
        .await;
    let backup = uploaded.map_err(|error| Problem::conflict(&error))?;
    tracing::info!(id = backup.id, bytes = backup.bytes, "took a backup");
    Ok(ok_response(json(&BackupEntry::from(&backup))))
}

pub(crate) async fn cancel(State(api): State<Api>) -> Result<Response, Problem> {
    match cancel_without_store(&api).await? {
        Ok(()) => {}
        Err(CancelRefused::HasBegun) => {
            return Err(Problem::conflict(
                &"the server has begun the new cluster, which may have accepted writes: see \"Cancel a recovery\" in recovery.md",
            ));
        }
        Err(CancelRefused::NotPending) if api.handle.operator.backup.link.is_some() => {
            ask(&api, BackupCommand::Cancel).await?;
        }
        Err(CancelRefused::NotPending) => {
            return Err(Problem::conflict(
                &"no recovery is pending on this host: it has ended or been cancelled, or `voters recover` keeps another host",
            ));
        }
    }
    Ok(ok_response(json(
        &api.handle.status(&api.handle.snapshot()),
    )))
}

async fn cancel_without_store(api: &Api) -> Result<Result<(), CancelRefused>, Stopped> {
    let Some(queries) = &api.handle.operator.backup.launcher else {
        return Ok(Err(CancelRefused::NotPending));
    };

    let (reply, result) = oneshot::channel();
    queries
        .send(RecoveryQuery::Cancel(reply))
        .await
        .map_err(|_| Stopped)?;
    result.await.map_err(|_| Stopped)
}

/// Takes the launcher's report, and returns its task.
pub(crate) async fn report(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let report: LauncherReport = read_json(&headers, body, "this route is for `exec`").await?;
    let (reply, task) = oneshot::channel();
    let launcher = Box::new(Launcher {
        is_running: report.is_running,
        server_id: report.server_id.clone().and_then(|id| id.try_into().ok()),
        staged: report.staged.clone(),
        ..Launcher::default()
    });
    let mut instruction = Instruction::default();
    if !survivor::is_restorable(&api.handle) || api.handle.operator.backup.link.is_some() {
        instruction = ask(&api, |reply| BackupCommand::Report(Box::new(report), reply)).await?;
    }
    if let (None, Some(queries)) = (&instruction.task, &api.handle.operator.backup.launcher)
        && survivor::support(&api.handle) == Support::Ranked
    {
        queries
            .send(RecoveryQuery::Launcher { launcher, reply })
            .await
            .map_err(|_| Stopped)?;
        instruction.task = task.await.map_err(|_| Stopped)?;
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
    is_ordered
        .then_some(wanted)
        .ok_or_else(|| Problem::conflict(&"this host is not restoring that copy"))
}

pub(crate) async fn login(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    ordered_restoration(&api, &headers, body).await?;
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
    let id = ordered_restoration(&api, &headers, body)
        .await?
        .backup
        .unwrap_or_default();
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
    let data = futures_util::TryStreamExt::inspect_err(
        data,
        |error| tracing::warn!(%error, "cannot read the backup"),
    );
    Ok((
        [(CONTENT_TYPE, "application/octet-stream")],
        Body::from_stream(data),
    )
        .into_response())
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
