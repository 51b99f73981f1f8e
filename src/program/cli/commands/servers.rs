//! Implements `servers`, which lists the servers that clients should use.

use std::{collections::BTreeMap, io, sync::Arc};

use chronik_core::{escape::shown, node::NodeId, view::UsableServer};
use chronik_node::services::server_list::ServerList;
use chronik_rules::status::HostRole;
use clap::Args;
use serde::Deserialize;

use crate::cli::{
    client::{Client, RawApiResponse, with_query},
    commands::members::{MembersFormat, render_per_member},
    error::CliError,
    output::{Format, Outcome, Output, table, watch::WatchFlags},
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
    /// Show only servers with this tag; repeatable, and all tags must match
    #[arg(long, value_name = "KEY=VALUE")]
    tag: Vec<String>,
    /// Show only servers at which this endpoint is usable
    #[arg(long, value_name = "NAME")]
    endpoint: Option<String>,
}

type Roles = BTreeMap<NodeId, HostRole>;

/// The fields of `/v1/hosts` that this command shows. Parsing the others would take most of its time.
#[derive(Debug, Deserialize)]
struct HostList {
    hosts: Vec<ListedHost>,
}

#[derive(Debug, Deserialize)]
struct ListedHost {
    id: Option<NodeId>,
    role: HostRole,
}

/// Prints the usable servers, once or on every change. An empty list gives [`Outcome::NothingMatched`].
pub(crate) async fn run(args: &ServersArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let tags = args.tag.iter().map(|tag| ("tag", tag.clone()));
    let endpoint = args.endpoint.clone().map(|name| ("endpoint", name));
    let path = with_query(PATH, tags.chain(endpoint));

    let format = if args.format == Some(MembersFormat::Json) {
        Format::Json
    } else {
        Format::Table
    };

    let shows_roles = !matches!(
        args.format,
        Some(MembersFormat::Json | MembersFormat::Template)
    );

    // For JSON, `view.run` prints the response itself, and discards what this closure writes to standard output.
    let show = async |client: &Client, response: &RawApiResponse, output: &mut Output<'_>| {
        let list: ServerList = client.parse(PATH, response)?;
        let roles = if shows_roles {
            Box::pin(fetch_roles(client)).await.unwrap_or_default()
        } else {
            Roles::new()
        };
        print(args, &list.servers, &roles, output)?;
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

    args.view.run(&path, format, output, show).await
}

async fn fetch_roles(client: &Client) -> Option<Roles> {
    let list: HostList = client.get_json("/v1/hosts").await.ok()?;
    let hosts = list.hosts.into_iter();
    Some(
        hosts
            .filter_map(|host| Some((host.id?, host.role)))
            .collect(),
    )
}

/// Prints the servers in the chosen format. The default is a table on a terminal, and tab-separated lines otherwise.
fn print(
    args: &ServersArgs,
    servers: &[Arc<UsableServer>],
    roles: &Roles,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    match args.format {
        Some(MembersFormat::Template) => {
            let template = args.template.as_deref().unwrap_or_default();
            print_template(template, servers, args.view.watch, output)?;
        }
        Some(MembersFormat::Wide) => print_table(servers, roles, HEADING.len(), output)?,
        Some(MembersFormat::Table) => print_table(servers, roles, NARROW_COLUMNS, output)?,
        None if output.terminal => print_table(servers, roles, NARROW_COLUMNS, output)?,
        // For JSON, the caller has printed the response and discards this output.
        Some(MembersFormat::Json) | None => {
            for server in servers {
                writeln!(output.out, "{}", row(server, roles, false).join("\t"))?;
            }
        }
    }
    Ok(())
}

/// Renders the template for each server. One that lacks an endpoint of the template, as when its check fails, is left
/// out with a warning. If all lack it, that is an error, except in a watch.
fn print_template(
    template: &str,
    servers: &[Arc<UsableServer>],
    is_watch: bool,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let mut lines = Vec::new();
    let mut skipped = Vec::new();
    for server in servers {
        match render_per_member(template, &[server]) {
            Ok(rendered) => lines.extend(rendered),
            Err(_) if lacks_only_endpoints(template, server) => skipped.push(server.name.as_str()),
            Err(error) => return Err(CliError::Template(error)),
        }
    }

    if !skipped.is_empty() {
        let problem = format!(
            "--template {template:?} names an endpoint that is failing or missing on {}",
            skipped.join(", ")
        );
        if lines.is_empty() && !is_watch {
            return Err(CliError::Template(problem));
        }
        writeln!(output.err, "{problem}; select the others with --endpoint")?;
    }

    for line in lines {
        writeln!(output.out, "{line}")?;
    }
    Ok(())
}

/// Returns true if the template renders once each of its words is an endpoint of the server.
fn lacks_only_endpoints(template: &str, server: &UsableServer) -> bool {
    let identifiers = template.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    let quoted = template.split(['"', '\'']);

    let mut server = server.clone();
    for name in identifiers
        .chain(quoted)
        .filter_map(|word| word.parse().ok())
    {
        let mut endpoints = (*server.endpoints).clone();
        endpoints.insert(name, "host:1".to_owned());
        server.endpoints = endpoints.into();
    }
    render_per_member(template, &[server]).is_ok()
}

/// Prints a table with the first `columns` columns.
fn print_table(
    servers: &[Arc<UsableServer>],
    roles: &Roles,
    columns: usize,
    output: &mut Output<'_>,
) -> io::Result<()> {
    if servers.is_empty() {
        return writeln!(output.out, "No server is usable.");
    }

    let heading = HEADING.map(str::to_owned);
    let mut rows = vec![heading[..columns].to_vec()];
    for server in servers {
        rows.push(row(server, roles, output.terminal)[..columns].to_vec());
    }
    if columns == NARROW_COLUMNS {
        table::omit_to_fit(output, &mut rows, &["IP", "ROLE"]);
    }
    table::show_sorted(output, rows, 0)
}

fn row(server: &UsableServer, roles: &Roles, is_terminal: bool) -> [String; 6] {
    // Without a description, as from the port of `--metrics`, `voter` stands for every server that does not lead.
    let role = match roles.get(&server.id) {
        _ if server.leader => "leader",
        Some(role) => role.word(),
        None => "voter",
    };

    let cells = [
        server.name.to_string(),
        server.ip.to_string(),
        role.to_owned(),
        table::join_pairs(server.endpoints.iter(), is_terminal),
        table::join_pairs(server.tags.iter(), is_terminal),
        server.id.to_string(),
    ];
    cells.map(|cell| shown(&cell).into_owned())
}
