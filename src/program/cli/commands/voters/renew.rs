//! Implements `voters renew`, which starts a new list of voters after the loss of a majority.

use chronik_core::escape::shown;
use chronik_node::api::peers::RenewResponse;
use clap::Args;

use crate::cli::{
    api_flags::ApiFlags,
    confirm::ask_confirmation,
    error::CliError,
    output::{Outcome, Output},
};

/// The flags of `voters renew`.
#[derive(Debug, Args)]
pub(super) struct RenewArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(args: RenewArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    writeln!(
        output.err,
        "If most voters are out of reach, this gives their seats to the waiting hosts. The cluster \
         keeps its id, and no data is deleted. If those voters are only cut off, there will be two \
         quorums. One that returns gets its seat back only if no other host has filled it with data."
    )?;
    if !ask_confirmation(args.yes, output)? {
        return Ok(Outcome::Failed);
    }

    let no_arguments = serde_json::json!({});
    let response: RenewResponse = client.post("/v1/voters/renew", &no_arguments).await?;
    let summary = if response.renewed {
        "Started a new list"
    } else {
        "Nothing was changed, because most voters are alive"
    };
    let voters = response.voters.join(", ");
    writeln!(output.out, "{summary}. The voters are {}.", shown(&voters))?;
    Ok(Outcome::Done)
}
