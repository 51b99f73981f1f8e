//! Implements `quorum`, `discovery`, `self` and `info`, which each print the API endpoint of the same name.

use clap::Args;

use crate::{
    api,
    cli::{
        client::{Client, RawApiResponse},
        error::CliError,
        output::{Format, Outcome, Output, summary, table, watch::WatchFlags},
    },
};

/// The flags of the commands that show an endpoint.
#[derive(Debug, Args)]
pub struct ShowArgs {
    #[command(flatten)]
    view: WatchFlags,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
}

pub(crate) async fn run(
    args: &ShowArgs,
    path: &str,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let show = |client: &Client, response: &RawApiResponse, output: &mut Output<'_>| {
        table::show_fields(output, &client.parse(path, response)?)?;
        Ok(Outcome::Done)
    };
    args.view.run(path, args.format, output, show).await
}

/// Prints a quorum summary followed by the details. The exit code shows whether there is a quorum.
pub(crate) async fn quorum(args: &ShowArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let path = "/v1/quorum";
    let show = |client: &Client, response: &RawApiResponse, output: &mut Output<'_>| {
        let quorum: api::Quorum = client.parse(path, response)?;
        writeln!(output.out, "{}\n", summary::quorum(&quorum))?;
        table::show_fields(output, &client.parse(path, response)?)?;
        Ok(if quorum.has_quorum {
            Outcome::Done
        } else {
            Outcome::NothingMatched
        })
    };
    args.view.run(path, args.format, output, show).await
}
