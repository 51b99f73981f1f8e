//! Implements `backup`, which takes, lists and verifies backups, and recovers the cluster.

mod source;
mod verify;

use std::time::Duration;

use bytes::Bytes;
use chronik_backup::{backup_state::RecoveryPlan, source::OpenedSource};
use chronik_core::{bootstrap::ClusterId, escape::shown, suggestion::Suggestion};
use chronik_node::api::{
    backup::{BackupEntry, BackupList, LastRecovery, RestoreRequest},
    status::ClusterStatus,
};
use chronik_servers::launch::data_dir::unix_ms;
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::json;

use self::{
    source::{AgentSettings, KeyFlag, SourceFlag, describe, size},
    verify::VerifyArgs,
};
use crate::cli::{
    api_flags::ApiFlags,
    client::{Client, with_query},
    confirm::ask_confirmation,
    error::CliError,
    output::{
        Format, Outcome, Output,
        relative_time::{age, is_in_future},
        table,
        wait_progress::WaitProgress,
    },
};

const BACKUPS: &str = "/v1/backups";
const RECOVERY: &str = "/v1/recovery";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Take, list and verify backups, and recover the cluster
///
/// The agent needs --backup. With --from, `list` and `verify` need no agent.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    act: BackupSubcommand,
}

#[derive(Debug, Subcommand)]
enum BackupSubcommand {
    /// Take a backup of the local server, which must be a voter
    Now(ApiFlags),
    /// List the backups in the store
    List {
        #[command(flatten)]
        at: ApiFlags,
        #[command(flatten)]
        from: SourceFlag,
        /// Output format
        #[arg(long, value_enum, default_value = "table")]
        format: Format,
    },
    /// Restore a backup into a temporary directory, to check it
    ///
    /// This reads the store with your own credentials, and touches no server. It needs the server's restore tool, and room
    /// for two copies in TMPDIR.
    Verify(VerifyArgs),
    /// Rebuild the cluster from its most advanced copy, or from one backup
    ///
    /// This restarts every server, and moves its data aside. Without --i-will-lose-data, it only shows the plan.
    Restore(RestoreArgs),
    /// Bring back a cluster that was replaced by mistake, from the data on its disks
    ///
    /// Run this on one of its hosts. Without --i-will-lose-data, it only shows the plan.
    Reinstate(RecoveryFlags),
    /// End a recovery that has not replaced the cluster yet, so that the servers restart on their data
    Cancel(ApiFlags),
}

#[derive(Debug, Args)]
struct RestoreArgs {
    /// Id of the backup [default: the most advanced copy among the live hosts and the backups, or in --from]
    #[arg(value_name = "ID")]
    backup: Option<String>,
    #[command(flatten)]
    from: SourceFlag,
    #[command(flatten)]
    keys: KeyFlag,
    #[command(flatten)]
    flags: RecoveryFlags,
    /// Do not back up the present data first; no backup then undoes the restore
    #[arg(long)]
    skip_backup: bool,
}

#[derive(Debug, Args)]
struct RecoveryFlags {
    #[command(flatten)]
    at: ApiFlags,
    /// Replace this cluster although these hosts were never in contact with it; its servers stop
    #[arg(long, value_name = "CLUSTER_ID")]
    replace: Option<ClusterId>,
    /// Proceed although unidentified programs answer at the voters' addresses or, with --replace, the cloud lists a majority as running
    #[arg(long)]
    force: bool,
    /// Accept the loss of the writes that the copy lacks
    #[arg(long)]
    i_will_lose_data: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    /// How long to wait until the cluster accepts writes; the recovery continues after a timeout
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    timeout: Duration,
}

/// Runs one subcommand. Only `verify` handles `interrupt`, because it has a temporary directory to delete.
pub(crate) async fn run(
    args: &BackupArgs,
    output: &mut Output<'_>,
    interrupt: impl Future<Output = ()>,
) -> Result<Outcome, CliError> {
    match &args.act {
        BackupSubcommand::Now(at) => {
            let backup: BackupEntry = at.client()?.post_slow(BACKUPS, &json!({})).await?;
            writeln!(
                output.out,
                "took the backup {} ({})",
                shown(&backup.id),
                size(backup.bytes)
            )?;
        }
        BackupSubcommand::List { at, from, format } => {
            return list(&at.client()?, from, *format, output).await;
        }
        BackupSubcommand::Restore(args) => return restore(args, output).await,
        BackupSubcommand::Verify(args) => return verify::run(args, output, interrupt).await,
        BackupSubcommand::Reinstate(flags) => {
            let request = RestoreRequest {
                reinstate: true,
                ..RestoreRequest::default()
            };
            return recover(flags, request, None, output).await;
        }
        BackupSubcommand::Cancel(at) => {
            at.client()?
                .request_slow(Method::DELETE, RECOVERY, Bytes::new())
                .await?;
            writeln!(output.out, "the recovery is cancelled")?;
        }
    }
    Ok(Outcome::Done)
}

/// Prints the backups as a table or as JSON. The outcome is `NothingMatched` if there are none.
async fn list(
    client: &Client,
    from: &SourceFlag,
    format: Format,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let (json, BackupList { backups }) = fetch_list(client, from).await?;

    if matches!(format, Format::Json) {
        output.out.write_all(&json)?;
    } else if backups.is_empty() {
        writeln!(output.err, "the store has no backup of this cluster")?;
    } else {
        let heading = [
            "ID", "CLUSTER", "AGE", "SIZE", "INDEX", "TAKEN BY", "KIND", "STORED", "KEY", "STATE",
        ];
        let mut rows = vec![heading.map(str::to_owned).to_vec()];
        rows.extend(backups.iter().map(row));
        table::show(output, &rows)?;
    }

    if backups.is_empty() {
        return Ok(Outcome::NothingMatched);
    }
    Ok(Outcome::Done)
}

/// Lists the backups in `--from`, or else in the agent's store. Returns the list both as JSON and parsed.
async fn fetch_list(client: &Client, from: &SourceFlag) -> Result<(Bytes, BackupList), CliError> {
    let Some(source) = from.parse()? else {
        let response = client
            .request_slow(Method::GET, BACKUPS, Bytes::new())
            .await?;
        let list = client.parse(BACKUPS, &response)?;
        return Ok((response.body.clone(), list));
    };

    // Without an agent, the cluster has the default name.
    let agent = AgentSettings::read(client).await.unwrap_or_default();
    let stored = source.list(&agent.cluster).await?;
    let mut backups: Vec<_> = stored.iter().map(BackupEntry::from).collect();
    backups.sort_by_key(|backup| backup.taken);

    let list = BackupList { backups };
    let json = format!("{}\n", json!(list));
    Ok((json.into(), list))
}

/// Returns the cells of one backup, in the order of the heading in [`list`].
fn row(backup: &BackupEntry) -> Vec<String> {
    let index = backup
        .index
        .map_or("-".to_owned(), |index| index.to_string());
    let cluster = backup.cluster_id.to_string().chars().take(8).collect();
    // Snapshots from elsewhere are stored under a reserved cluster id. A final backup is one of a server that was
    // stopping or had stopped.
    let kind = if backup.cluster_id == chronik_rules::disaster_recovery::imported_cluster() {
        "imported"
    } else if backup.is_final {
        "final"
    } else if backup.requested {
        "requested"
    } else {
        "scheduled"
    };

    let state = if backup.corrupt {
        "corrupt"
    } else {
        "complete"
    };
    let (age, state) = if is_in_future(backup.taken) {
        (
            "-".to_owned(),
            format!("{state}, dated {} in the future", age(backup.taken)),
        )
    } else {
        (age(backup.taken), state.to_owned())
    };

    vec![
        backup.id.clone(),
        cluster,
        age,
        size(backup.bytes),
        index,
        backup.node.clone(),
        kind.to_owned(),
        size(backup.compressed_bytes.unwrap_or(backup.bytes)),
        backup.key.as_deref().unwrap_or("-").to_owned(),
        state,
    ]
}

/// Runs `backup restore`, from the source in `--from` or else from the cluster's own copies and backups.
async fn restore(args: &RestoreArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let mut request = RestoreRequest {
        skip_backup: args.skip_backup,
        ..RestoreRequest::default()
    };
    let Some(source) = args.from.parse()? else {
        request.backup.clone_from(&args.backup);
        return recover(&args.flags, request, None, output).await;
    };

    // With --from, the id names a backup in that source.
    let agent = AgentSettings::read(&args.flags.at.client()?).await?;
    let keys = args.keys.or_agents(&agent);
    let source = source
        .open(&agent.cluster, args.backup.as_deref(), &keys)
        .await?;
    recover(&args.flags, request, Some(source), output).await
}

/// Shows the plan and, once it is confirmed, uploads any `source`, begins the recovery and waits for it.
async fn recover(
    flags: &RecoveryFlags,
    request: RestoreRequest,
    source: Option<OpenedSource>,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let client = flags.at.client()?;
    let mut request = RestoreRequest {
        replace: flags.replace,
        force: flags.force && flags.replace.is_some(),
        ignore_unidentified: flags.force && flags.replace.is_none(),
        import: source.is_some(),
        ..request
    };

    let mut plan: RecoveryPlan = client.post_slow(RECOVERY, &request).await?;
    if let Some(source) = &source {
        plan.summary = format!("{}, which replaces all of its data", describe(source));
    }
    if !confirm(&plan, flags, output)? {
        return Ok(Outcome::Failed);
    }

    if let Some(source) = source {
        request.backup = Some(import(&client, source, flags.replace, output).await?);
    }
    // The agent answers the next request only after it has staged the backup, that is, restored it beside the existing
    // data.
    if request.backup.is_some() {
        let backup = if request.skip_backup {
            ""
        } else {
            " and backing up any running cluster"
        };
        writeln!(
            output.err,
            "staging the copy{backup} before any server stops; this can take minutes"
        )?;
    }

    // This request begins the recovery. `import` is only for a plan: an uploaded snapshot is now named by its id.
    let request = RestoreRequest {
        i_will_lose_data: true,
        import: false,
        ..request
    };
    let begun: RecoveryPlan = client.post_slow(RECOVERY, &request).await?;
    if let Some(id) = begun.undo_backup.as_deref().map(shown) {
        writeln!(output.err, "took the backup {id} of the running cluster")?;
    }

    let mut waiting = WaitProgress::new(Some(flags.timeout), output);
    wait(&client, &begun, request.backup.as_ref(), &mut waiting).await
}

/// Copies a snapshot into the cluster's own store, and returns its id there.
async fn import(
    client: &Client,
    source: OpenedSource,
    replace: Option<ClusterId>,
    output: &mut Output<'_>,
) -> Result<String, CliError> {
    writeln!(
        output.err,
        "uploading {} to this cluster's store",
        size(source.bytes)
    )?;

    // The backup keeps the snapshot's time, unless that is in the future. The agent needs `replace` because it stores
    // only a snapshot that it would be allowed to restore.
    let mut query = vec![("unix_ms", source.unix_ms.min(unix_ms()).to_string())];
    if let Some(id) = replace {
        query.push(("replace", id.to_string()));
    }
    let backup: BackupEntry = client
        .upload(&with_query("/v1/backups/import", query), source.data)
        .await?;

    writeln!(
        output.err,
        "uploaded it as the backup {}",
        shown(&backup.id)
    )?;
    Ok(backup.id)
}

/// Prints the plan, and returns true if the operator has accepted it.
fn confirm(
    plan: &RecoveryPlan,
    flags: &RecoveryFlags,
    output: &mut Output<'_>,
) -> std::io::Result<bool> {
    writeln!(
        output.err,
        "The cluster will be rebuilt from {}.",
        shown(&plan.summary)
    )?;
    if !plan.copies.is_empty() {
        writeln!(
            output.err,
            "These servers restart, and their data is moved aside: {}.",
            shown(&plan.copies.join(", "))
        )?;
    }
    for warning in &plan.warnings {
        writeln!(output.err, "Warning: {}.", shown(warning))?;
    }

    if !flags.i_will_lose_data {
        writeln!(
            output.err,
            "nothing was changed: confirm with --i-will-lose-data"
        )?;
        return Ok(false);
    }
    ask_confirmation(flags.yes, output)
}

/// Waits until the new cluster accepts writes. The outcome is `Failed` if the recovery was cancelled or did not use the
/// backup `named`, and `TimedOut` if the time runs out, which does not stop the recovery.
async fn wait(
    client: &Client,
    begun: &RecoveryPlan,
    named: Option<&String>,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<Outcome, CliError> {
    while !waiting.is_expired() {
        let status: ClusterStatus = waiting
            .retry(async || client.get_json("/v1/status").await)
            .await?;
        let progress = status
            .problems
            .iter()
            .find(|problem| problem.cause.as_deref() == Some("recovering"));
        waiting
            .set_reason(progress.map_or("the servers are restarting", |problem| &problem.message));

        if let Some(store) = status.backup
            && !store.recovering
        {
            // No recovery is in progress any more. The plan's id is that of the cluster to be replaced, so if the store
            // still records that cluster, the recovery was cancelled.
            let is_cancelled = store.recorded_cluster_id == Some(begun.cluster_id);
            if is_cancelled {
                let why = match store.cancelled {
                    Some(why) => format!("because {}", shown(&why)),
                    None => "by an operator or because the cluster has a leader".to_owned(),
                };
                writeln!(waiting.output.err, "the recovery was cancelled, {why}")?;
                return Ok(Outcome::Failed);
            }

            let is_complete =
                store.recorded_cluster_id == status.cluster_id && status.writable == Some(true);
            if is_complete {
                return Ok(report_recovery(
                    store.last_recovery,
                    begun,
                    named,
                    waiting.output,
                )?);
            }
        }

        waiting
            .report_during(tokio::time::sleep(POLL_INTERVAL))
            .await;
    }
    Ok(waiting.report_timeout()?)
}

/// Prints the result of a completed recovery, and how to undo it. Fails if it was not made from the backup `named`.
fn report_recovery(
    recovery: Option<LastRecovery>,
    begun: &RecoveryPlan,
    named: Option<&String>,
    output: &mut Output<'_>,
) -> std::io::Result<Outcome> {
    let recovery = recovery.as_ref();
    let message = recovery.map_or("", |recovery| &recovery.message);
    writeln!(output.out, "{}", shown(message))?;

    // The recovery's own backup, of the stopped cluster, is the best way to undo it. The plan's backup is the fallback,
    // and was taken while the old cluster still accepted writes.
    let (undo_backup, caveat) = match recovery.and_then(|recovery| recovery.undo_backup.as_ref()) {
        Some(id) => (Some(id), ""),
        None => (
            begun.undo_backup.as_ref(),
            "; it lacks any writes made after that backup",
        ),
    };
    if let Some(id) = undo_backup {
        let id = shown(id);
        let command = Suggestion::Restore(&id).accepting_loss();
        writeln!(output.err, "to undo this restore, run {command}{caveat}")?;
    }

    let used_other_copy =
        named.is_some() && recovery.is_some_and(|recovery| recovery.backup.as_ref() != named);
    if used_other_copy {
        writeln!(
            output.err,
            "another recovery has replaced this one, and did not use your backup"
        )?;
        return Ok(Outcome::Failed);
    }
    Ok(Outcome::Done)
}
