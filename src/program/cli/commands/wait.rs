//! `wait`: blocks until a condition is met.

use std::time::Duration;

use chronik_core::escape::shown;
use chronik_node::api;
use clap::Args;

use crate::cli::{
    api_flags::ApiFlags,
    client::{Client, ClientError, RawApiResponse},
    error::CliError,
    output::{Format, Outcome, Output, summary, table, wait_progress::WaitProgress},
    wait_condition::{Condition, ConditionWaitResult, DecisionRequester},
};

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
    #[arg(
        long = "for",
        value_name = "joined|members=N|quorum|bootstrap|established|vote"
    )]
    what: Condition,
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

/// Runs `wait`, and prints the response that met the condition. Except for `vote`, it asks on the server's behalf, so
/// the agent may record that the server has been given its bootstrap decision.
pub(crate) async fn run(args: &WaitArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    // No server starts on a vote. A record would make the agent guard data that does not exist.
    let requester = if args.what == Condition::Vote {
        DecisionRequester::Launcher(None)
    } else {
        DecisionRequester::Server
    };

    let mut waiting = WaitProgress::new(Some(args.timeout), output);
    let waited = args
        .what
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
            shown(&summary(args.what, &client, &response)?)
        )?,
        None | Some(Format::Json) => output.out.write_all(&response.body)?,
        Some(Format::Table) => {
            table::show_fields(waiting.output, &client.parse(args.what.path(), &response)?)?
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
