//! Implements `servers`, which lists the servers that clients should use.

use std::io;

use chronik_core::escape::shown;
use clap::Args;

use crate::{
    cli::{
        client::{Client, RawApiResponse},
        commands::members::{MembersFormat, join_or_dash, render_per_member},
        error::CliError,
        output::{Format, Outcome, Output, table, watch::WatchFlags},
    },
    server_list::{ServerList, UsableServer},
};

const PATH: &str = "/v1/servers";
/// The columns. Scripts depend on their order.
const HEADING: [&str; 6] = ["NAME", "IP", "ROLE", "ENDPOINTS", "TAGS", "ID"];
/// The number of columns without `--format wide`.
const NARROW_COLUMNS: usize = 4;

/// List the servers that clients should use, and the leader
///
/// Exits with code 2 if no server is usable, and with code 1 if the agent does not know yet. With --watch, an empty
/// line ends each list, except in JSON.
#[derive(Debug, Args)]
pub(crate) struct ServersArgs {
    #[command(flatten)]
    view: WatchFlags,
    /// Output format [default: a table on a terminal, otherwise one server per line with no header]
    #[arg(long, value_enum)]
    format: Option<MembersFormat>,
    /// Template for `--format template`, rendered once per server with the API's field names as variables
    #[arg(long, value_name = "TEXT", required_if_eq("format", "template"))]
    template: Option<String>,
}

/// Prints the usable servers, once or on every change. An empty list gives [`Outcome::NothingMatched`].
pub(crate) async fn run(args: &ServersArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let format = if args.format == Some(MembersFormat::Json) {
        Format::Json
    } else {
        Format::Table
    };

    // For JSON, `view.run` prints the response itself, and discards what this closure writes to standard output.
    let show = |client: &Client, response: &RawApiResponse, output: &mut Output<'_>| {
        let list: ServerList = client.parse(PATH, response)?;
        print(args, &list.servers, output)?;
        if list.stale {
            writeln!(
                output.err,
                "this list may be outdated, because the servers' agents do not respond"
            )?;
        }
        if args.view.watch {
            writeln!(output.out)?;
        }
        Ok(if list.servers.is_empty() {
            Outcome::NothingMatched
        } else {
            Outcome::Done
        })
    };

    match args.view.run(PATH, format, output, show).await {
        Err(CliError::Client(error)) => Err(error.explain_missing_route("upgrade it").into()),
        result => result,
    }
}

/// Prints the servers in the chosen format. The default is a table on a terminal, and tab-separated lines otherwise.
fn print(
    args: &ServersArgs,
    servers: &[UsableServer],
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    match args.format {
        Some(MembersFormat::Template) => {
            let template = args.template.as_deref().unwrap_or_default();
            for line in render_per_member(template, servers).map_err(CliError::Template)? {
                writeln!(output.out, "{line}")?;
            }
        }
        Some(MembersFormat::Wide) => print_table(servers, HEADING.len(), output)?,
        Some(MembersFormat::Table) => print_table(servers, NARROW_COLUMNS, output)?,
        None if output.terminal => print_table(servers, NARROW_COLUMNS, output)?,
        // For JSON, the caller has printed the response and discards this output.
        Some(MembersFormat::Json) | None => {
            for server in servers {
                writeln!(output.out, "{}", row(server).join("\t"))?;
            }
        }
    }
    Ok(())
}

/// Prints a table with the first `columns` columns.
fn print_table(
    servers: &[UsableServer],
    columns: usize,
    output: &mut Output<'_>,
) -> io::Result<()> {
    if servers.is_empty() {
        return writeln!(output.out, "No server is usable.");
    }

    let heading = HEADING.map(str::to_owned);
    let mut rows = vec![heading[..columns].to_vec()];
    for server in servers {
        rows.push(row(server)[..columns].to_vec());
    }
    table::show(output, &rows)
}

fn row(server: &UsableServer) -> [String; 6] {
    let role = if server.leader { "leader" } else { "voter" };
    let endpoints = server
        .endpoints
        .iter()
        .map(|(name, addr)| format!("{name}={addr}"));
    let tags = server
        .tags
        .iter()
        .map(|(key, value)| format!("{key}={value}"));

    let cells = [
        server.name.to_string(),
        server.ip.to_string(),
        role.to_owned(),
        join_or_dash(endpoints),
        join_or_dash(tags),
        server.id.to_string(),
    ];
    cells.map(|cell| shown(&cell).into_owned())
}
