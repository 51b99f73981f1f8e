//! Implements `maintenance`, which takes hosts out of service in turns, or pauses automatic repair.

mod turn;

use std::time::Duration;

use chronik_core::escape::shown;
use chronik_node::{
    api::maintenance::parse_duration,
    api::maintenance::{MaintenanceRequest, MaintenanceStatus},
};
use clap::{Args, Subcommand};

use crate::cli::{
    api_flags::ApiFlags,
    error::CliError,
    output::{Completion, Format, Outcome, Output},
};

const PATH: &str = "/v1/maintenance";

/// Restart hosts one at a time, or pause automatic repair
///
/// `run` waits until the cluster can do without this host, and is safe to start on all hosts at once.
///
/// While maintenance mode is on, no voter is replaced automatically. It applies to the whole cluster, and can be
/// changed through any agent. The `voters` commands still work. Without a subcommand, this shows the mode.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct MaintenanceArgs {
    #[command(subcommand)]
    act: Option<MaintenanceSubcommand>,
    #[command(flatten)]
    at: ApiFlags,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
}

#[derive(Debug, Subcommand)]
enum MaintenanceSubcommand {
    /// Wait for this host's turn, run a command, and wait until the server is current again
    Run(turn::RunArgs),
    /// Wait for this host's turn, have `exec` restart Chronik, and wait until it is current again
    Restart(turn::AcquireArgs),
    /// Wait for this host's turn, and keep it until `release`, even across reboots
    Acquire(turn::AcquireArgs),
    /// Release this host's turn, and wait until the server is current again
    Release(turn::ReleaseArgs),
    /// Print the password for a FleetLock URL, which allows only this host's turns
    Token {
        #[command(flatten)]
        at: ApiFlags,
    },
    /// Start maintenance mode, or change when it ends
    On {
        #[command(flatten)]
        at: ApiFlags,
        /// Time from now after which maintenance mode ends, at most 24h
        #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
        duration: Duration,
    },
    /// End maintenance mode now
    Off {
        #[command(flatten)]
        at: ApiFlags,
    },
}

/// Runs a `maintenance` subcommand. Those for turns print their own results. The others show or change maintenance
/// mode, and then print its status.
pub(crate) async fn run(
    args: &MaintenanceArgs,
    output: &mut Output<'_>,
    interrupt: impl Future<Output = ()>,
) -> Result<Completion, CliError> {
    let response = match &args.act {
        Some(MaintenanceSubcommand::Run(args)) => return turn::run(args, output, interrupt).await,
        Some(MaintenanceSubcommand::Restart(args)) => {
            return Ok(turn::restart(args, output).await?.into());
        }
        Some(MaintenanceSubcommand::Acquire(args)) => {
            return Ok(turn::acquire(args, output).await?.into());
        }
        Some(MaintenanceSubcommand::Release(args)) => {
            return Ok(turn::release(args, output).await?.into());
        }
        Some(MaintenanceSubcommand::Token { at }) => {
            // This password is derived from the API token, and allows only FleetLock requests.
            writeln!(output.out, "{}", at.token()?.turn_password())?;
            return Ok(Outcome::Done.into());
        }
        None => args.at.client()?.get_json(PATH).await,
        Some(MaintenanceSubcommand::On { at, duration }) => {
            let request = MaintenanceRequest {
                duration: humantime::format_duration(*duration).to_string(),
            };
            at.client()?.put(PATH, &request).await
        }
        Some(MaintenanceSubcommand::Off { at }) => at.client()?.delete(PATH).await,
    };

    let status: MaintenanceStatus = response?;
    match args.format {
        Format::Json => writeln!(output.out, "{}", serde_json::json!(status))?,
        Format::Table => print(&status, output)?,
    }
    Ok(Outcome::Done.into())
}

fn print(status: &MaintenanceStatus, output: &mut Output<'_>) -> std::io::Result<()> {
    match status.until.zip(status.remaining_s) {
        Some((until, seconds)) => {
            let remaining = humantime::format_duration(Duration::from_secs(seconds));
            writeln!(
                output.out,
                "maintenance mode is on for another {remaining}, until {:.0}",
                until.0
            )?;
        }
        None => writeln!(output.out, "maintenance mode is off")?,
    }

    if !status.unconfirmed.is_empty() {
        writeln!(
            output.err,
            "warning: not confirmed by {}; an agent that is unreachable or too old does not \
             apply the maintenance mode change",
            shown(&status.unconfirmed.join(", "))
        )?;
    }
    Ok(())
}
