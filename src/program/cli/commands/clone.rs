//! Implements `clone`, which decides what becomes of state that has woken up in another place.

use std::time::Duration;

use chronik_core::bootstrap::WaitCause;
use chronik_node::storage::location::request::{CloneAction, CloneRequest};
use clap::{Args, Subcommand};
use serde_json::Value;

use crate::cli::{
    api_flags::ApiFlags,
    client::{BOOTSTRAP_PEEK_PATH, Client},
    confirm::ask_confirmation,
    error::CliError,
    output::{Outcome, Output, wait_progress::WaitProgress},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Decide what becomes of a copied or moved disk
///
/// An agent whose state may be a copy of another node's starts no server, and stays away from that node's cluster.
#[derive(Debug, Args)]
pub(crate) struct CloneArgs {
    #[command(subcommand)]
    act: CloneSubcommand,
}

#[derive(Debug, Subcommand)]
enum CloneSubcommand {
    /// Make the copies an independent cluster with this copy's data (etcd only)
    Detach(ActionFlags),
    /// Move this copy's data aside, and join the cluster at the seeds as a new node
    Rejoin(ActionFlags),
    /// Declare that the state or the data was moved, and continue as the same member
    Resume {
        #[command(flatten)]
        flags: ActionFlags,
        /// Continue although the original has run since the copy was made
        #[arg(long)]
        i_will_lose_data: bool,
    },
    /// Wait for as long as the state may be a copy; for processes that `exec` does not start
    Wait(ApiFlags),
}

#[derive(Debug, Args)]
struct ActionFlags {
    #[command(flatten)]
    at: ApiFlags,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    /// How long to wait for the result; the change continues after a timeout
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "2m",
        value_parser = humantime::parse_duration
    )]
    timeout: Duration,
}

/// Runs `clone`, which decides what becomes of an agent that is quarantined because its state may be a copy. Every
/// subcommand but `wait` asks for confirmation and sends the choice. All then wait for the quarantine to end.
pub(crate) async fn run(args: &CloneArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let (action, flags, effect) = match &args.act {
        CloneSubcommand::Wait(at) => {
            return wait(&at.client()?, None, &mut WaitProgress::new(None, output)).await;
        }
        CloneSubcommand::Detach(flags) => (
            CloneAction::Detach,
            flags,
            "This makes a new cluster from this copy's data. \
             The other copies move their data aside and join it.",
        ),
        CloneSubcommand::Rejoin(flags) => (
            CloneAction::Rejoin,
            flags,
            "This moves the data aside. \
             The host then joins the cluster at its seeds, even if that is the original.",
        ),
        CloneSubcommand::Resume { flags, .. } => (
            CloneAction::Resume,
            flags,
            "This starts the server as a member of the original cluster. \
             Its old host must not have run it since the data was copied, \
             and must never run it again.",
        ),
    };

    writeln!(output.err, "{effect}")?;
    if !ask_confirmation(flags.yes, output)? {
        return Ok(Outcome::Failed);
    }

    let client = flags.at.client()?;
    let i_will_lose_data = matches!(
        args.act,
        CloneSubcommand::Resume {
            i_will_lose_data: true,
            ..
        }
    );
    let request = CloneRequest {
        action,
        i_will_lose_data,
    };
    let _: Value = client.post("/v1/clone", &request).await?;

    let progress =
        "the change is in progress; the output of `chronik-agent exec` shows any obstacle";
    let mut waiting = WaitProgress::new(Some(flags.timeout), output);
    let outcome = wait(&client, Some(progress), &mut waiting).await?;

    if matches!(outcome, Outcome::Done) {
        let node = if action == CloneAction::Resume {
            "the same"
        } else {
            "a new"
        };
        writeln!(output.out, "the agent continues as {node} node")?;
    }
    Ok(outcome)
}

/// Waits until the agent is out of quarantine, in which it starts no server because its state may be a copy. Prints
/// `progress` meanwhile, or else the agent's reason. An unreachable agent is retried. When the timeout of `waiting`
/// expires, the result is `TimedOut`, or the request's error if the agent is still unreachable.
pub(crate) async fn wait(
    client: &Client,
    progress: Option<&str>,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<Outcome, CliError> {
    loop {
        let decision: Value = waiting
            .retry(async || client.get_json(BOOTSTRAP_PEEK_PATH).await)
            .await?;
        let reason = &decision["reasons"][0];
        let is_quarantined = reason["cause"]
            .as_str()
            .is_some_and(WaitCause::is_quarantine);
        if !is_quarantined {
            return Ok(Outcome::Done);
        }

        waiting.set_reason(progress.or(reason["message"].as_str()).unwrap_or_default());
        if waiting.is_expired() {
            return Ok(waiting.report_timeout()?);
        }
        waiting
            .report_during(tokio::time::sleep(POLL_INTERVAL))
            .await;
    }
}
