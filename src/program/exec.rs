//! Implements `exec`, which waits for the bootstrap decision, renders the server's command from it, and replaces the
//! process with that command. A server that the agent must be able to stop runs as a child instead.

mod bounded_write;
mod copied_data;
mod decision;
mod disk_report;
mod launch_report;
mod launcher;
mod local_server;
mod old_data;
mod preconditions;
mod process_tree;
mod recorder;
mod recovery;
mod resume_record;
mod running_settings;
mod seat;
mod seat_watch;
pub(crate) mod server_config;
mod space;
mod successor_watch;
mod supervisor;
mod symptoms;
mod tls;
mod unsupervised_run;
mod voter_check;
mod without_agent;

use std::{ffi::OsString, os::unix::process::CommandExt, path::PathBuf, time::Duration};

use chronik_node::api;
use clap::Args;
use decision::Decision;
use launcher::{End, Launcher, outcome_if_unmet};
use seat::SeatVariables;
use server_config::ServerConfigArgs;
use without_agent::{AgentTimeout, Countdown};

use crate::cli::{
    api_flags::ApiFlags,
    client::{BOOTSTRAP_PEEK_PATH, Client},
    commands::clone,
    error::CliError,
    output::{Outcome, Output, wait_progress::WaitProgress},
    wait_condition::{Condition, ConditionWaitResult, DecisionRequester},
};

pub(crate) use chronik_servers::launch::error::ExecError;

/// The error for starting a supported server without a known data directory, which would skip the check of its data.
const NO_DATA_DIR: ExecError = ExecError::Usage(
    "exec does not start this server without knowing its data directory: name it with --attest DIR",
);

/// The error for a command that could be told to bootstrap again after its server has lost its data.
const DECISION_NEEDS_DATA_DIR: ExecError = ExecError::Usage(
    "`decision` needs the server's data directory, so that a lost disk is not initialised again: \
     name it with --attest DIR",
);

/// The flags of `exec`.
#[derive(Debug, Args)]
pub(crate) struct ExecArgs {
    #[command(flatten)]
    at: ApiFlags,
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
    /// How long a voter with intact data waits for a missing or broken agent before it restarts without it
    ///
    /// `auto` is 20s for etcd and `never` for other servers. A server never bootstraps or joins without its agent.
    #[arg(
        long,
        value_name = "DURATION|never|auto",
        default_value = "auto",
        env = "CHRONIK_EXEC_AGENT_TIMEOUT"
    )]
    agent_timeout: AgentTimeout,
    #[command(flatten)]
    configuration: ServerConfigArgs,
    /// The server's data directory [default: the command's --data-dir or data_dir; for etcd also ETCD_DATA_DIR or its
    /// --config-file]
    ///
    /// Before starting the server, exec reports to the agent the server's id and whether this directory has data. The
    /// id is read from the server's own data if the agent's --server driver supports that; otherwise it is stored in
    /// `.chronik-server-id` in this directory.
    #[arg(long, value_name = "DIR")]
    attest: Option<PathBuf>,
    /// Process id of the `exec` that has rendered the command and supervises it
    #[arg(long, hide = true)]
    parent: Option<i32>,
    /// Command to run; `{{ }}` templates in its arguments and environment are rendered from the decision
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

/// Runs `exec`. With the hidden `--parent`, this process is the child of a supervising `exec`, and only becomes the
/// server. Otherwise, a failure to launch the server is also reported to the agent, if `--for` waits for a decision.
pub(crate) async fn run(mut args: ExecArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    if let Some(parent) = args.parent {
        let Err(error) = supervisor::exec_child(parent, &args.command);
        return Err(ExecError::Start {
            command: args.command.swap_remove(0),
            error,
        }
        .into());
    }

    let result = Box::pin(launch(&args, output)).await;
    if let Err(CliError::Exec(error)) = &result
        && args.what.decides()
        && let Ok(client) = args.at.client()
    {
        disk_report::send_exit(&client, symptoms::of_error(error)).await;
    }
    result
}

/// Waits until the server may start, and then runs it, either as a supervised child or in place of this process.
/// Returns only if the wait ends without a start, or on an error.
async fn launch(args: &ExecArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let (mut command, supervised) = match Box::pin(wait_for_launch(args, output)).await? {
        End::Start(command, supervised) => (command, supervised),
        End::Exit(outcome) => return Ok(outcome),
    };
    output.out.flush()?;

    // Either way of running the server returns only on an error.
    let Err(error) = match supervised {
        Some(supervised) => Box::pin(supervisor::run(&command, supervised, &args.at, output)).await,
        None => Err(command.exec()),
    };
    Err(ExecError::Start {
        command: command.get_program().to_owned(),
        error,
    }
    .into())
}

/// Waits for the condition of `--for`, and returns the command to run or the outcome with which to exit. With a data
/// directory, the [`Launcher`] also checks the data.
async fn wait_for_launch(args: &ExecArgs, output: &mut Output<'_>) -> Result<End, CliError> {
    args.configuration.check()?;
    let dir = find_data_dir(args, output)?;
    let client = args.at.client()?;
    let mut waiting = WaitProgress::new(args.timeout, output);

    let variables = args.configuration.template_variables(&args.command);
    let seat_variables = SeatVariables::among(&variables);
    let may_bootstrap = args.what == Condition::Bootstrap && variables.contains("decision");

    let end = match &dir {
        Some(dir) => {
            // Only a command that waits for the bootstrap decision starts the server, and so may restart it without the
            // agent.
            let agent_timeout = if args.what.decides() {
                args.agent_timeout
            } else {
                AgentTimeout::Never
            };
            let launcher = Launcher {
                client: &client,
                dir,
                command: &args.command,
                configuration: &args.configuration,
                condition: args.what,
                uses_seat: !seat_variables.is_empty(),
                agent_timeout,
                countdown: Countdown::new(agent_timeout),
                is_volume_missing: false,
                installation: None,
                waiting: &mut waiting,
            };
            Box::pin(launcher.run()).await
        }
        None if may_bootstrap => return Err(DECISION_NEEDS_DATA_DIR.into()),
        None if seat_variables.is_empty() => {
            start_without_data_dir(&client, args, &mut waiting).await
        }
        None => {
            seat_variables.check_without_data_dir()?;
            start_on_seat(&client, args, &mut waiting).await
        }
    };

    // The launcher reports its start itself. Any report ends the error of an earlier `exec`.
    if dir.is_none() && args.what.decides() && matches!(end, Ok(End::Start(..))) {
        disk_report::send_pending_start(&client).await;
    }

    match end {
        // Transient errors are retried until `--timeout` expires.
        Err(CliError::Client(error)) if error.is_transient() => {
            Ok(End::Exit(waiting.report_timeout()?))
        }
        end => end,
    }
}

/// Returns the server's data directory, as `--attest`, the server's command or a template names it.
fn find_data_dir(args: &ExecArgs, output: &mut Output<'_>) -> Result<Option<PathBuf>, CliError> {
    let configuration = &args.configuration;
    let named = match &args.attest {
        Some(dir) => Some(dir.clone()),
        None => configuration.data_dir(&args.command)?,
    };
    // Only a command that waits for `bootstrap` or `established` starts the server. Any other gets no directory from a
    // template, and may do without one.
    if !args.what.decides() {
        return Ok(named);
    }

    let dir = configuration.choose_data_dir(named, output)?;
    // A built-in template means a supported server, whose data must be checked before it starts.
    if dir.is_none() && configuration.has_built_in_template() {
        return Err(NO_DATA_DIR.into());
    }
    Ok(dir)
}

/// Waits as the `wait` command does, and renders the command, without any check of the server's data. Fails if the
/// command starts the server of an agent with `--server`, because that needs a data directory.
async fn start_without_data_dir(
    client: &Client,
    args: &ExecArgs,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<End, CliError> {
    let (conditions, requester) = if args.what.decides() {
        let info: api::Info = waiting
            .retry(async || client.get_json("/v1/info").await)
            .await?;
        if info.config.server.is_some() {
            return Err(NO_DATA_DIR.into());
        }
        waiting.note(
            "warning: no data directory is known, so a server that has lost its data may be \
             initialised again; name it with --attest DIR",
        );
        let conditions = args.what.then_bootstrap().collect();
        // No later request announces the start, so this asks as the server itself. The agent then records a `bootstrap`
        // decision as it gives it.
        (conditions, DecisionRequester::Server)
    } else {
        // This command is not the server. It first waits out any quarantine, in which an agent holds back because its
        // state may be a copy from another host. It then asks as a launcher, so that the agent records no start.
        if let Outcome::TimedOut = clone::wait(client, None, waiting).await? {
            return Ok(End::Exit(Outcome::TimedOut));
        }
        (vec![args.what], DecisionRequester::Launcher(None))
    };

    let mut last_response = None;
    for condition in conditions {
        let waited = condition
            .wait(client, &requester, waiting.remaining(), waiting)
            .await?;
        match waited {
            ConditionWaitResult::Met(response) => last_response = Some(response),
            ConditionWaitResult::TimedOut | ConditionWaitResult::Conflict(_) => {
                let outcome = outcome_if_unmet(&waited, waiting)?;
                return Ok(End::Exit(outcome.unwrap_or(Outcome::TimedOut)));
            }
        }
    }

    // If the last wait was for the decision, its response is used. Otherwise, the decision is read without side
    // effects, only to fill the templates.
    let decision: Decision = match last_response {
        Some(response) if args.what.decides() => client.parse(args.what.path(), &response)?,
        _ => {
            waiting
                .retry(async || client.get_json(BOOTSTRAP_PEEK_PATH).await)
                .await?
        }
    };
    let prepared = decision
        .prepare(
            client,
            &args.configuration,
            &args.command,
            &[],
            None,
            waiting,
        )
        .await?;
    Ok(End::Start(prepared.command, None))
}

/// Waits for a seat, and renders a command that uses one, without any check of the server's data. Such a server follows
/// the seats rather than the decision, so that is only read for the templates.
async fn start_on_seat(
    client: &Client,
    args: &ExecArgs,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<End, CliError> {
    let requester = DecisionRequester::Launcher(None);
    let waited = args
        .what
        .wait(client, &requester, waiting.remaining(), waiting)
        .await?;
    if !matches!(waited, ConditionWaitResult::Met(_)) {
        let outcome = outcome_if_unmet(&waited, waiting)?;
        return Ok(End::Exit(outcome.unwrap_or(Outcome::TimedOut)));
    }

    let answer = seat::wait(client, waiting).await?;
    let mut decision: Decision = waiting
        .retry(async || client.get_json(BOOTSTRAP_PEEK_PATH).await)
        .await?;
    seat::add_variables(&answer, &mut decision.values);

    let configuration = &args.configuration;
    let prepared = decision
        .prepare(client, configuration, &args.command, &[], None, waiting)
        .await?;
    Ok(End::Start(prepared.command, None))
}
