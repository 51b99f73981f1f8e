//! Implements `quorum`, `discovery`, `self` and `info`, which each print the API endpoint of the same name.
//!
//! A pipe gets one line for each field of the response, which scripts rely on. A terminal gets tables.

mod discovery_tables;
mod quorum_tables;
mod self_table;

use chronik_node::api;
use clap::Args;

use crate::cli::{
    client::{Client, RawApiResponse},
    error::CliError,
    output::{Format, Outcome, Output, summary, table, watch::WatchFlags},
};

/// The flags of the commands that show an endpoint.
#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    #[command(flatten)]
    view: WatchFlags,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
}

/// An endpoint that [`run`] prints.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Endpoint {
    Discovery,
    Myself,
    Info,
}

impl Endpoint {
    fn path(self) -> &'static str {
        match self {
            Self::Discovery => "/v1/discovery",
            Self::Myself => "/v1/self",
            Self::Info => "/v1/info",
        }
    }
}

pub(crate) async fn run(
    args: &ShowArgs,
    endpoint: Endpoint,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let path = endpoint.path();
    let show = async |client: &Client, response: &RawApiResponse, output: &mut Output<'_>| {
        match endpoint {
            Endpoint::Discovery if output.terminal => {
                discovery_tables::print(&client.parse(path, response)?, output)?;
            }
            Endpoint::Myself if output.terminal => {
                let hosts = client.hosts_for(output.terminal).await;
                self_table::print(&client.parse(path, response)?, hosts.as_ref(), output)?;
            }
            Endpoint::Discovery | Endpoint::Myself | Endpoint::Info => {
                table::show_fields(output, &client.parse(path, response)?)?;
            }
        }
        Ok(Outcome::Done)
    };
    args.view.run(path, args.format, output, show).await
}

/// Prints a quorum summary followed by the details. The exit code shows whether there is a quorum.
pub(crate) async fn quorum(args: &ShowArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let path = "/v1/quorum";
    let show = async |client: &Client, response: &RawApiResponse, output: &mut Output<'_>| {
        let quorum: api::Quorum = client.parse(path, response)?;
        writeln!(output.out, "{}\n", summary::quorum(&quorum))?;
        if output.terminal {
            let hosts = client.hosts_for(output.terminal).await;
            quorum_tables::print(&quorum, hosts.as_ref(), output)?;
        } else {
            table::show_fields(output, &client.parse(path, response)?)?;
        }

        Ok(if quorum.has_quorum {
            Outcome::Done
        } else {
            Outcome::NothingMatched
        })
    };
    args.view.run(path, args.format, output, show).await
}
