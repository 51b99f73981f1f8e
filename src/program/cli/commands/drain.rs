//! `drain`: takes this host out of the answers to clients, or puts it back.

use std::time::Duration;

use chronik_core::escape::shown;
use chronik_node::api::drain::{DrainRequest, DrainResponse};
use clap::Args;

use crate::cli::{
    api_flags::ApiFlags,
    error::CliError,
    output::{Outcome, Output, wait_progress::WaitProgress},
};

/// Stop sending clients to this host
///
/// Takes the host out of DNS and the lists of servers, and returns after the agent's --drain-time, when its service may
/// stop. The drain lasts until --cancel, also across restarts. Exits with code 3 if the other members cannot be told.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Put the host back into service
    #[arg(long)]
    cancel: bool,
    /// How long to retry while the agent is down or has no contact with the other members
    #[arg(
        long,
        default_value = "60s",
        value_name = "DURATION",
        value_parser = humantime::parse_duration
    )]
    timeout: Duration,
}

pub(crate) async fn run(args: &DrainArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let request = DrainRequest {
        draining: !args.cancel,
    };

    let mut waiting = WaitProgress::new(Some(args.timeout), output);
    if request.draining {
        waiting.set_reason("clients are leaving this host");
    }
    let result = waiting
        .retry(async || client.post_slow("/v1/drain", &request).await)
        .await;
    let response: DrainResponse = match result {
        Ok(response) => response,
        Err(error) if error.is_transient() => return Ok(waiting.report_timeout()?),
        Err(error) => return Err(error.into()),
    };

    for warning in &response.warnings {
        writeln!(output.err, "warning: {}", shown(warning))?;
    }
    if response.draining {
        writeln!(
            output.out,
            "this host is drained: its service can be stopped"
        )?;
    } else {
        writeln!(output.out, "this host is no longer drained")?;
    }
    Ok(Outcome::Done)
}
