//! `wait`: blocks until a condition is met.

use std::time::Duration;

use clap::Args;

use super::{
    at::At,
    client::{Answer, Client, ClientError},
    condition::{Asker, Condition, Waited},
    error::CliError,
    output::{Format, Outcome, Output},
    sentence, table,
    waiting::Waiting,
};
use crate::{api, shown::shown};

/// The flags of `wait`.
#[derive(Debug, Args)]
pub struct WaitArgs {
    #[command(flatten)]
    at: At,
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
    #[arg(long = "for", value_name = "joined|members=N|quorum|bootstrap|established|vote")]
    what: Condition,
    /// How long to wait, including the time for the agent to start
    #[arg(long, default_value = "60s", value_name = "DURATION", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Output format [default: a summary on a terminal, otherwise json]
    #[arg(long, value_enum)]
    format: Option<Format>,
}

pub(super) async fn run(args: &WaitArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let mut waiting = Waiting::new(Some(args.timeout), output);
    let waited = args.what.wait(&client, &Asker::Server, Some(args.timeout), &mut waiting).await;
    let answer = match waited {
        Ok(Waited::Met(answer)) => answer,
        Ok(Waited::Conflict(why)) => {
            writeln!(output.err, "conflict: {why}")?;
            return Ok(Outcome::Failed);
        }
        Ok(Waited::TimedOut) => return Ok(waiting.time_out()?),
        Err(error) if error.will_pass() => return Ok(waiting.time_out()?),
        Err(error) => return Err(error.into()),
    };
    match args.format {
        None if waiting.output.terminal => {
            writeln!(output.out, "{}", shown(&summary(args.what, &client, &answer)?))?
        }
        None | Some(Format::Json) => output.out.write_all(&answer.body)?,
        Some(Format::Table) => table::outline(waiting.output, &client.read(args.what.path(), &answer)?)?,
    }
    Ok(Outcome::Done)
}

/// Summarises the response that met `condition` in one line.
fn summary(condition: Condition, client: &Client, answer: &Answer) -> Result<String, ClientError> {
    let path = condition.path();
    Ok(match condition {
        Condition::Joined => {
            let myself: api::Myself = client.read(path, answer)?;
            format!("{} has joined gossip cluster {}.", myself.name, myself.cluster)
        }
        Condition::Members(_) => sentence::members(&client.read::<api::Members>(path, answer)?.members),
        Condition::Quorum => sentence::quorum(&client.read(path, answer)?),
        Condition::Bootstrap => sentence::bootstrap(&client.read(path, answer)?),
        Condition::Established | Condition::Vote => {
            let bootstrap: api::founding::Bootstrap = client.read(path, answer)?;
            let cluster = bootstrap.cluster_id.map(|id| id.to_string()).unwrap_or_default();
            if condition == Condition::Vote {
                format!("The local server is a voter in cluster {cluster}.")
            } else {
                format!("Cluster {cluster} has formed.")
            }
        }
    })
}
