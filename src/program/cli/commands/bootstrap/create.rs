//! Implements `bootstrap create`, which makes this host the one that creates the server's cluster.

use chronik_node::api::peers::{CreatorRequest, Peers};
use clap::Args;

use crate::cli::{
    api_flags::ApiFlags,
    confirm::ask_confirmation,
    error::CliError,
    output::{Outcome, Output},
};

/// The flags of `bootstrap create`.
#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Go on even if a server has reported data, or another live host is the creator
    #[arg(long)]
    i_will_lose_data: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(args: CreateArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    writeln!(
        output.err,
        "The server on this host will be told to create a new, empty cluster. If any server has \
         data already, even on a host that is down, there will be two clusters."
    )?;
    if !ask_confirmation(args.yes, output)? {
        return Ok(Outcome::Failed);
    }

    let request = CreatorRequest {
        i_will_lose_data: args.i_will_lose_data,
    };
    let peers: Peers = client.post_slow("/v1/peers/creator", &request).await?;
    writeln!(
        output.out,
        "This host, in seat {}, creates the cluster. If its server is running already, restart it.",
        peers.seat
    )?;
    Ok(Outcome::Done)
}
