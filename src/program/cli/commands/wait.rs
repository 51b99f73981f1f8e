//! `wait`: blocks until a condition is met.

use std::{str::FromStr, time::Duration};

use chronik_core::escape::shown;
use chronik_node::api::{self, health::HealthCheck, status::ClusterStatus};
use clap::Args;

use super::health::evaluate;
use crate::cli::{
    api_flags::ApiFlags,
    client::{Client, ClientError, RawApiResponse},
    error::CliError,
    output::{Format, Outcome, Output, summary, table, wait_progress::WaitProgress},
    wait_condition::{Condition, ConditionWaitResult, DecisionRequester},
};

/// The pause between two health checks.
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);

/// The value of `--for`.
#[derive(Debug, Clone, Copy)]
enum Goal {
    State(Condition),
    Health(HealthCheck),
}

impl FromStr for Goal {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "replicated" => Ok(Self::Health(HealthCheck::Replicated)),
            "caught-up" => Ok(Self::Health(HealthCheck::CaughtUp)),
            _ => text.parse().map(Self::State),
        }
    }
}

/// The flags of `wait`.
#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Condition to wait for
    ///
    /// `joined`: the agent has been in contact with another agent.
    ///
    /// `members=N`: at least N members are alive.
    ///
    /// `quorum`: a majority of the voters is alive.
    ///
    /// `bootstrap`: the decision allows the local server to start.
    ///
    /// `established`: a server has reported that the cluster has formed.
    ///
    /// `vote`: the local server is a voter.
    ///
    /// For the last three, a `conflict` decision ends the wait with exit code 1.
    ///
    /// `replicated` or `caught-up`: that check of `health` passes, so the next host may go.
    #[arg(
        long = "for",
        value_name = "joined|members=N|quorum|bootstrap|established|vote|replicated|caught-up"
    )]
    what: Goal,
    /// How long to wait, including the time for the agent to start
    #[arg(
        long,
        default_value = "60s",
        value_name = "DURATION",
        value_parser = humantime::parse_duration
    )]
    timeout: Duration,
    /// Output format [default: a summary on a terminal, otherwise json]
    #[arg(long, value_enum)]
    format: Option<Format>,
}

/// Runs `wait`, and prints the response that met the condition.
pub(crate) async fn run(args: &WaitArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    match args.what {
        Goal::State(condition) => wait_for_state(args, condition, output).await,
        Goal::Health(check) => wait_for_health(args, check, output).await,
    }
}

async fn wait_for_health(
    args: &WaitArgs,
    check: HealthCheck,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let mut waiting = WaitProgress::new(Some(args.timeout), output);

    let polling = poll_health(&client, check, &mut waiting);
    let (passed, status) = match tokio::time::timeout(args.timeout, polling).await {
        Ok(Ok(result)) => result,
        Ok(Err(error)) if !error.is_transient() => return Err(error.into()),
        Ok(Err(_)) | Err(_) => return Ok(waiting.report_timeout()?),
    };

    let status = serde_json::json!(status);
    match args.format {
        None if output.terminal => writeln!(output.out, "{passed}")?,
        None | Some(Format::Json) => writeln!(output.out, "{status}")?,
        Some(Format::Table) => table::show_fields(output, &status)?,
    }
    Ok(Outcome::Done)
}

/// Repeats `check` until it passes. Returns its sentence, and the status on which it passed.
async fn poll_health(
    client: &Client,
    check: HealthCheck,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<(&'static str, ClusterStatus), ClientError> {
    loop {
        let evaluation = waiting
            .retry(async || evaluate(client, check).await)
            .await?;
        match evaluation.result {
            Ok(passed) => return Ok((passed, evaluation.status)),
            Err(problems) => waiting.set_reason(problems.join("; ")),
        }
        waiting
            .report_during(tokio::time::sleep(HEALTH_INTERVAL))
            .await;
    }
}

/// Except for `vote`, this asks on the server's behalf, so the agent may record that the server has been given its
/// bootstrap decision.
async fn wait_for_state(
    args: &WaitArgs,
    condition: Condition,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    // No server starts on a vote. A record would make the agent guard data that does not exist.
    let requester = if condition == Condition::Vote {
        DecisionRequester::Launcher(None)
    } else {
        DecisionRequester::Server
    };

    let mut waiting = WaitProgress::new(Some(args.timeout), output);
    let waited = condition
        .wait(&client, &requester, Some(args.timeout), &mut waiting)
        .await;

    let response = match waited {
        Ok(ConditionWaitResult::Met(response)) => response,
        Ok(ConditionWaitResult::Conflict(why)) => {
            writeln!(output.err, "conflict: {why}")?;
            return Ok(Outcome::Failed);
        }
        Ok(ConditionWaitResult::TimedOut) => return Ok(waiting.report_timeout()?),
        // A temporary error is retried, so it gets here only once the time has run out.
        Err(error) if error.is_transient() => return Ok(waiting.report_timeout()?),
        Err(error) => return Err(error.into()),
    };

    match args.format {
        None if waiting.output.terminal => writeln!(
            output.out,
            "{}",
            shown(&summary(condition, &client, &response)?)
        )?,
        None | Some(Format::Json) => output.out.write_all(&response.body)?,
        Some(Format::Table) => {
            table::show_fields(waiting.output, &client.parse(condition.path(), &response)?)?
        }
    }
    Ok(Outcome::Done)
}

/// Summarises the response that met `condition` in one line.
fn summary(
    condition: Condition,
    client: &Client,
    response: &RawApiResponse,
) -> Result<String, ClientError> {
    let path = condition.path();

    Ok(match condition {
        Condition::Joined => {
            let myself: api::LocalAgentInfo = client.parse(path, response)?;
            format!(
                "{} has joined gossip cluster {}.",
                myself.name, myself.cluster
            )
        }
        Condition::Members(_) => {
            summary::members(&client.parse::<api::Members>(path, response)?.members)
        }
        Condition::Quorum => summary::quorum(&client.parse(path, response)?),
        Condition::Bootstrap => summary::bootstrap(&client.parse(path, response)?),
        Condition::Established | Condition::Vote => {
            let bootstrap: api::bootstrap::BootstrapResponse = client.parse(path, response)?;
            let cluster = bootstrap
                .cluster_id
                .map(|id| id.to_string())
                .unwrap_or_default();
            if condition == Condition::Vote && !bootstrap.established {
                format!("This host is a voter in cluster {cluster}.")
            } else if condition == Condition::Vote {
                format!("The local server is a voter in cluster {cluster}.")
            } else {
                format!("Cluster {cluster} has formed.")
            }
        }
    })
}
