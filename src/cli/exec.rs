//! Implements `exec`, which waits for the bootstrap decision, renders the server's command from it, and replaces the
//! process with that command.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use clap::Args;
use serde::Deserialize as _;
use serde_json::Value;

use super::{
    at::At,
    client::{Client, LOOK},
    condition::{Asker, Condition, Waited},
    configuration::Configuration,
    error::CliError,
    output::{Outcome, Output},
    waiting::Waiting,
};
use crate::{
    api::{self, founding::ServerRequest},
    node::Endpoints,
    servers::{
        DataPlace, ServerFlag, TlsFiles,
        launch::{
            data_dir::{self, DataDir, Found},
            file::Rendered,
            template::Filler,
        },
    },
};

pub use crate::servers::launch::error::ExecError;

/// The interval at which a waiting server's state is reported to the agent. Each report that the server has no data
/// stays fresh for three seconds.
const ATTEST_EVERY: Duration = Duration::from_secs(1);

/// The time allowed for a newly started agent to learn what the others decided in its absence. This takes two seconds
/// on a busy host.
const HEARS_WITHIN: Duration = Duration::from_secs(5);
const HEARS_EVERY: Duration = Duration::from_millis(500);

/// The error for starting a supported server without a known data directory, which would skip the check of its data.
const NO_DATA_DIR: ExecError = ExecError::Usage(
    "exec does not start this server without knowing its data directory: name it with --attest DIR",
);

/// The flags of `exec`.
#[derive(Debug, Args)]
pub struct ExecArgs {
    #[command(flatten)]
    at: At,
    /// Condition to wait for; see `wait --help`
    #[arg(
        long = "for",
        default_value = "bootstrap",
        value_name = "joined|members=N|quorum|bootstrap|established"
    )]
    what: Condition,
    /// How long to wait [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    configuration: Configuration,
    /// The server's data directory [default: the command's --data-dir or data_dir; for etcd also ETCD_DATA_DIR or its
    /// --config-file]
    ///
    /// Before starting the server, exec reports to the agent the server's id and whether this directory has data. The
    /// id is read from the server's own data if the agent's --server driver supports that; otherwise it is stored in
    /// `.chronik-server-id` in this directory.
    #[arg(long, value_name = "DIR")]
    attest: Option<PathBuf>,
    /// Command to run; `{{ }}` templates in its arguments and environment are rendered from the decision
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

pub(super) async fn run(mut args: ExecArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    args.configuration.check()?;
    let decides = matches!(args.what, Condition::Bootstrap | Condition::Established);
    let named = match &args.attest {
        Some(dir) => Some(dir.clone()),
        None => args.configuration.data_dir(&args.command)?,
    };
    let dir = if decides { args.configuration.choose_data_dir(named, output)? } else { named };
    if decides && dir.is_none() && args.configuration.has_built_in_template() {
        return Err(NO_DATA_DIR.into());
    }
    let client = args.at.client()?;
    let mut waiting = Waiting::new(args.timeout, output);
    let started = match &dir {
        Some(dir) => start_beside(&client, dir, &mut args, &mut waiting).await,
        None if decides => start_unattested(&client, &args, &mut waiting).await,
        None => start_at_once(&client, &args, &mut waiting).await,
    };
    let mut command = match started {
        Ok(Ok(command)) => command,
        Ok(Err(unmet)) => return Ok(unmet),
        Err(CliError::Client(error)) if error.will_pass() => return Ok(waiting.time_out()?),
        Err(error) => return Err(error),
    };
    output.out.flush()?;
    let error = command.exec();
    Err(ExecError::Start { command: command.get_program().to_owned(), error }.into())
}

/// The server command to execute, or the outcome with which `exec` exits instead.
type Started = Result<Command, Outcome>;

/// Waits for a condition that does not depend on the local server's data, then prepares the command.
async fn start_at_once(
    client: &Client,
    args: &ExecArgs,
    waiting: &mut Waiting<'_, '_>,
) -> Result<Started, CliError> {
    let limit = waiting.left();
    let waited = args.what.wait(client, &Asker::Starter(None), limit, waiting).await?;
    if let Some(unmet) = unmet(&waited, waiting)? {
        return Ok(Err(unmet));
    }
    let decision = waiting.insist(async || client.read_now(LOOK).await).await?;
    Ok(Ok(prepare(client, &decision, None, args, waiting).await?))
}

/// Waits for the decision on behalf of a command without a known data directory, exactly as `wait` does.
async fn start_unattested(
    client: &Client,
    args: &ExecArgs,
    waiting: &mut Waiting<'_, '_>,
) -> Result<Started, CliError> {
    let info: api::Info = waiting.insist(async || client.read_now("/v1/info").await).await?;
    if info.config.server.is_some() {
        return Err(NO_DATA_DIR.into());
    }
    writeln!(
        waiting.output.err,
        "warning: no data directory is known, so a server that has lost its data may be initialised again; name it with --attest DIR"
    )?;
    let mut decision = Value::Null;
    // An established cluster may still tell this server to wait.
    let established = Some(args.what).filter(|what| *what == Condition::Established);
    for condition in established.into_iter().chain([Condition::Bootstrap]) {
        match condition.wait(client, &Asker::Server, waiting.left(), waiting).await? {
            Waited::Met(answer) => decision = client.read(condition.path(), &answer)?,
            Waited::TimedOut => return Ok(Err(waiting.time_out()?)),
            Waited::Conflict(why) => return Ok(Err(conflict(&why, waiting)?)),
        }
    }
    Ok(Ok(prepare(client, &decision, None, args, waiting).await?))
}

/// Waits for the decision while repeatedly reporting the state of the data directory `dir`. Reports the server's start
/// to the agent immediately before it happens, and keeps waiting if the decision no longer allows a start.
async fn start_beside(
    client: &Client,
    dir: &Path,
    args: &mut ExecArgs,
    waiting: &mut Waiting<'_, '_>,
) -> Result<Started, CliError> {
    let beside = follow_server(client, dir, args, waiting).await?;
    let mut found = beside.look()?;
    report(client, &found, false, waiting).await?;
    loop {
        // Wake up regularly to repeat the report, so that other agents can see that the server has no data and is
        // waiting.
        let limit = waiting.left().unwrap_or(ATTEST_EVERY).min(ATTEST_EVERY);
        let waited =
            args.what.wait(client, &Asker::Starter(Some(found.server_id)), Some(limit), waiting).await?;
        if let Some(unmet) = unmet(&waited, waiting)? {
            return Ok(Err(unmet));
        }
        found = beside.look()?;
        let decision = report(client, &found, false, waiting).await?;
        if decision["decision"] == "resume" && is_to_hear(client, &beside, &decision, args, waiting).await? {
            waiting
                .lacks("the agent has just started and must first learn from the other members whether this server is \
                    still a member");
            waiting.during(tokio::time::sleep(HEARS_EVERY)).await;
            continue;
        }
        if matches!(waited, Waited::Met(_)) && is_told(&decision) {
            let lack = if found.has_state { None } else { beside.lacks(&earlier(&decision)).await };
            if let Some(lack) = lack {
                waiting.lacks(&lack);
                waiting.during(tokio::time::sleep(HEARS_EVERY)).await;
                continue;
            }
            let data = |found: &Found| found.has_state.then_some(&beside);
            let command = prepare(client, &decision, data(&found), args, waiting).await?;
            let begins = beside.begin()?;
            let last = report(client, &begins, true, waiting).await?;
            if is_same(&decision, &last) {
                return Ok(Ok(command));
            }
            // The decision changed, but the agent has already recorded the start, so start with the latest decision.
            if is_told(&last) {
                return Ok(Ok(prepare(client, &last, data(&begins), args, waiting).await?));
            }
        }
    }
}

/// Returns true if the start should be delayed because the agent has only just started. It may not know yet that this
/// server was removed or that peer addresses have changed. The delay is bounded even if the wall clock jumps.
async fn is_to_hear(
    client: &Client,
    beside: &DataDir,
    decision: &Value,
    args: &ExecArgs,
    waiting: &mut Waiting<'_, '_>,
) -> Result<bool, CliError> {
    let node: Value = waiting.insist(async || client.read_now("/v1/self").await).await?;
    let age = data_dir::unix_ms().saturating_sub(node["epoch"].as_u64().unwrap_or_default());
    if Duration::from_millis(age) >= HEARS_WITHIN || waiting.lasts() >= HEARS_WITHIN {
        return Ok(false);
    }
    let has_moved = || beside.readdressed(args.configuration.outputs(), &endpoints(decision, &node));
    Ok(beside.takes_place_itself() || !has_moved()?.is_empty())
}

/// Returns the endpoints of all voters and of the local server, keyed by ordinal.
fn endpoints(decision: &Value, node: &Value) -> BTreeMap<u16, Endpoints> {
    let voters = decision["voters"].as_array().into_iter().flatten();
    let voters = voters.map(|voter| (&voter["ordinal"], &voter["endpoints"]));
    let all = voters.chain([(&decision["me"]["ordinal"], &node["endpoints"])]);
    let read =
        |(number, endpoints)| Some((u16::deserialize(number).ok()?, Endpoints::deserialize(endpoints).ok()?));
    all.filter_map(read).collect()
}

/// Returns true if the decision allows the server to start.
fn is_told(decision: &Value) -> bool {
    matches!(decision["decision"].as_str(), Some("bootstrap" | "resume" | "join"))
}

/// Returns the endpoints of the servers that precede this one: founders with a lower ordinal during bootstrap, and
/// otherwise the existing members.
fn earlier(decision: &Value) -> Vec<Endpoints> {
    let is_founded = decision["decision"] != "bootstrap";
    let group = ["members", "voters"].iter().find_map(|field| decision[*field].as_array());
    let group = if is_founded { group } else { decision["founders"].as_array() };
    let me = &decision["me"]["ordinal"];
    let is_earlier = |server: &&Value| is_founded || server["ordinal"].as_u64() < me.as_u64();
    let endpoints = group.into_iter().flatten().filter(is_earlier).map(|server| &server["endpoints"]);
    endpoints.filter_map(|endpoints| Endpoints::deserialize(endpoints).ok()).collect()
}

/// Returns true if two responses have the same decision, cluster and membership.
fn is_same(one: &Value, other: &Value) -> bool {
    ["decision", "cluster_id", "me", "founders", "voters", "members"]
        .iter()
        .all(|field| one.get(field) == other.get(field))
}

/// Reports the local server's state to the agent and returns its decision.
async fn report(
    client: &Client,
    found: &Found,
    begun: bool,
    waiting: &mut Waiting<'_, '_>,
) -> Result<Value, CliError> {
    let request = ServerRequest {
        server_id: found.server_id.clone(),
        has_state: found.has_state,
        cluster_id: None,
        group: found.group.clone(),
        once: true,
        begun,
        starts: found.starts,
        unwritten: found.unwritten,
    };
    Ok(waiting.insist(async || client.put("/v1/server?launcher=true", &request).await).await?)
}

/// Renders the server's command and configuration files from the decision. `data` is set if the server has data, in
/// which case the files that it maintains are kept and only their peer addresses are updated.
async fn prepare(
    client: &Client,
    decision: &Value,
    data: Option<&DataDir>,
    args: &ExecArgs,
    waiting: &mut Waiting<'_, '_>,
) -> Result<Command, CliError> {
    let node: Value = waiting.insist(async || client.read_now("/v1/self").await).await?;
    let voters = endpoints(decision, &node);
    let filler = Filler::new(decision.clone(), node, args.configuration.set());
    let command = args.configuration.apply(&filler, &args.command, data.is_some(), waiting.output)?;
    if let Some(data) = data {
        for (path, text) in data.readdressed(args.configuration.outputs(), &voters)? {
            Rendered { path, text, is_private: false }.write()?;
        }
    }
    waiting.end(decision["decision"].as_str().unwrap_or_default());
    Ok(command)
}

/// Selects the driver and default templates from the agent's `--server` setting, and returns the data directory to
/// inspect. Templates given on the command line take precedence.
async fn follow_server(
    client: &Client,
    dir: &Path,
    args: &mut ExecArgs,
    waiting: &mut Waiting<'_, '_>,
) -> Result<DataDir, CliError> {
    let info: api::Info = waiting.insist(async || client.read_now("/v1/info").await).await?;
    // Treat a server kind that only a newer agent knows as having no driver.
    let server = info.config.server.and_then(|server| server.parse::<ServerFlag>().ok());
    let tls = TlsFiles {
        ca: info.config.server_ca_file.map(PathBuf::from),
        cert: info.config.server_cert_file.map(PathBuf::from),
        key: info.config.server_key_file.map(PathBuf::from),
        secret: info.config.server_secret_file.map(PathBuf::from),
    };
    let driver = server.map(|server| server.driver(&Endpoints::new(), &tls, None));
    if matches!(args.what, Condition::Bootstrap | Condition::Established) {
        let kind = driver.as_ref().map(|driver| driver.kind());
        let values =
            driver.as_ref().map_or(Ok(Vec::new()), |driver| driver.values()).map_err(ExecError::from)?;
        args.configuration.complete(kind, dir, values);
    }
    let words = driver.as_ref().and_then(|driver| driver.kind().facts().data);
    args.configuration.attest(&args.command, dir, words.is_some())?;
    match (driver, words) {
        (Some(driver), Some(words)) => {
            let log_dir = args.configuration.log_dir(&args.command, words)?;
            Ok(DataDir::driven(driver, DataPlace { dir: dir.to_owned(), log_dir }, info.id))
        }
        // No driver can read this server's identity from its data, so `exec` stores it in its own file.
        (driver, _) => {
            let name = info.config.node_name.to_string();
            Ok(DataDir::plain(driver, dir, &args.configuration.written(dir), &name)?)
        }
    }
}

/// Prints the reason and returns the exit outcome if the wait ended in a conflict or the overall timeout expired.
fn unmet(waited: &Waited, waiting: &mut Waiting<'_, '_>) -> Result<Option<Outcome>, CliError> {
    match waited {
        Waited::Conflict(why) => Ok(Some(conflict(why, waiting)?)),
        Waited::TimedOut if waiting.is_over() => Ok(Some(waiting.time_out()?)),
        Waited::Met(_) | Waited::TimedOut => Ok(None),
    }
}

fn conflict(why: &str, waiting: &mut Waiting<'_, '_>) -> Result<Outcome, CliError> {
    writeln!(waiting.output.err, "conflict: {why}")?;
    Ok(Outcome::Failed)
}
