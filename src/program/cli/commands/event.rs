//! Implements `event`, which sends a user event.

use chronik_node::api::notices::{SendEventRequest, SentEvent};
use clap::Args;

use crate::cli::{
    api_flags::ApiFlags,
    error::CliError,
    output::{Outcome, Output},
};

/// Send a user event to all agents
///
/// Each agent, including this one, runs its `--on user:NAME=CMD` handlers once. An agent that is away gets the event if
/// it returns within five minutes. In that time, one agent can send 32 events, of 4096 bytes in all.
#[derive(Debug, Args)]
pub(crate) struct EventArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Name of the event, such as deploy
    name: String,
    /// Text of up to 512 bytes, such as a version
    payload: Option<String>,
}

pub(crate) async fn run(args: EventArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let request = SendEventRequest {
        name: args.name,
        payload: args.payload.unwrap_or_default(),
    };

    let SentEvent { event, warning } = client.post("/v1/events", &request).await?;
    writeln!(output.out, "sent the event {}", event.name)?;
    if let Some(warning) = warning {
        writeln!(output.err, "warning: {warning}")?;
    }
    Ok(Outcome::Done)
}
