//! Implements `servers`, which lists the servers that clients should use.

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

pub(crate) async fn run(args: &ServersArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let format = if args.format == Some(MembersFormat::Json) {
        Format::Json
    } else {
        Format::Table
    };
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

fn print(
    args: &ServersArgs,
    servers: &[UsableServer],
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let lines = match args
        .format
        .or(output.terminal.then_some(MembersFormat::Table))
    {
        Some(MembersFormat::Template) => {
            render_per_member(args.template.as_deref().unwrap_or_default(), servers)
                .map_err(CliError::Template)?
        }
        Some(MembersFormat::Json) | None => servers
            .iter()
            .map(|server| row(server).join("\t"))
            .collect(),
        Some(_) if servers.is_empty() => vec!["No server is usable.".to_owned()],
        Some(format) => {
            let columns = if format == MembersFormat::Wide {
                HEADING.len()
            } else {
                NARROW_COLUMNS
            };
            let rows = std::iter::once(HEADING.map(str::to_owned)).chain(servers.iter().map(row));
            return Ok(table::show(
                output,
                &rows.map(|row| row[..columns].to_vec()).collect::<Vec<_>>(),
            )?);
        }
    };
    Ok(lines
        .iter()
        .try_for_each(|line| writeln!(output.out, "{line}"))?)
}

fn row(server: &UsableServer) -> [String; 6] {
    let cells = [
        server.name.to_string(),
        server.ip.to_string(),
        if server.leader { "leader" } else { "voter" }.to_owned(),
        join_or_dash(
            server
                .endpoints
                .iter()
                .map(|(name, addr)| format!("{name}={addr}")),
        ),
        join_or_dash(
            server
                .tags
                .iter()
                .map(|(key, value)| format!("{key}={value}")),
        ),
        server.id.to_string(),
    ];
    cells.map(|cell| shown(&cell).into_owned())
}
