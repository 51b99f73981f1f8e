//! Implements `members`, which lists the members as a table, tab-separated lines, JSON or a custom template.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use chronik_core::{
    escape::shown,
    membership::{MemberStatus, Reach, ReservedTag, check_results::CheckState},
    node::{EndpointName, Role},
    string_enum::StringEnum,
};
use chronik_node::api::{
    self, Member,
    bootstrap::ServerState,
    hosts::{Host, HostHealth, Hosts},
};
use chronik_rules::status::{Remark, ServerSummary};
use clap::{
    Args, ValueEnum,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};

use crate::cli::{
    client::{Client, RawApiResponse, with_query},
    error::CliError,
    output::{Format, Outcome, Output, relative_time::age, summary, table, watch::WatchFlags},
};

/// The flags of `members`.
#[derive(Debug, Args)]
pub(crate) struct MembersArgs {
    #[command(flatten)]
    view: WatchFlags,
    /// Output format [default: a table on a terminal, otherwise one member per line with no header]
    #[arg(long, value_enum)]
    format: Option<MembersFormat>,
    /// Template for `--format template`, rendered once per member with the API's field names as variables
    #[arg(long, value_name = "TEXT", required_if_eq("format", "template"))]
    template: Option<String>,
    /// Show only members with this status; repeatable
    #[arg(long, value_parser = enum_parser::<MemberStatus>())]
    status: Vec<MemberStatus>,
    /// Show only members with this role; repeatable
    #[arg(long, value_parser = enum_parser::<Role>())]
    role: Vec<Role>,
    /// Show only members with this tag; repeatable, and all tags must match
    #[arg(long, value_name = "KEY=VALUE")]
    tag: Vec<String>,
    /// Show only members in this datacenter; repeatable
    #[arg(long, value_name = "NAME")]
    datacenter: Vec<String>,
}

/// The output format of `members` and `servers`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum MembersFormat {
    /// The API's JSON response.
    Json,
    /// A human-readable table.
    Table,
    /// A table that also shows endpoints, tags and ids.
    Wide,
    /// One line per member from `--template`, such as '{{ name }} {{ endpoints.raft }}'.
    Template,
}

/// Returns a clap parser for the values of an enum, which lists each value with its meaning in the help text.
pub(super) fn enum_parser<T: StringEnum + Send + Sync>() -> impl TypedValueParser<Value = T> {
    let words = T::ALL
        .iter()
        .map(|value| PossibleValue::new(value.word()).help(value.meaning()));
    PossibleValuesParser::new(words)
        .map(|word| T::named(&word).expect("clap accepts only the listed values"))
}

/// Prints the members that match the filters, which the agent applies. With `--watch`, it repeats after each change.
pub(crate) async fn run(args: MembersArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let statuses = args
        .status
        .iter()
        .map(|status| ("status", status.to_string()));
    let roles = args.role.iter().map(|role| ("role", role.to_string()));
    let tags = args.tag.into_iter().map(|tag| ("tag", tag));
    let datacenters = args.datacenter.into_iter().map(|name| ("datacenter", name));
    let path = with_query(
        "/v1/members",
        statuses.chain(roles).chain(tags).chain(datacenters),
    );

    // The view prints JSON itself. `Table` stands for every other format, which it leaves to `show`.
    let format = if args.format == Some(MembersFormat::Json) {
        Format::Json
    } else {
        Format::Table
    };
    let show = async |client: &Client, response: &RawApiResponse, output: &mut Output<'_>| {
        let response: api::Members = client.parse(&path, response)?;
        if !response.complete {
            writeln!(
                output.err,
                "this list may be incomplete, because the agent is joining or cut off"
            )?;
        }

        let hosts = client.hosts_for(output.terminal).await;
        let template = args.template.as_deref().unwrap_or_default();
        print_members(
            response.members,
            hosts.as_ref(),
            args.format,
            template,
            output,
        )
    };
    args.view.run(&path, format, output, show).await
}

/// Prints the members in `format`. The default is a table on a terminal, and tab-separated lines otherwise.
fn print_members(
    mut members: Vec<Member>,
    hosts: Option<&Hosts>,
    format: Option<MembersFormat>,
    template: &str,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    // Internal tags are those that the agents set for each other, and that mean nothing to an operator.
    let is_wide_on_terminal = format == Some(MembersFormat::Wide) && output.terminal;
    let hides_internal_tags =
        matches!(format, None | Some(MembersFormat::Table)) || is_wide_on_terminal;
    if hides_internal_tags {
        for member in &mut members {
            member.tags.retain(|key, _| !ReservedTag::is_internal(key));
        }
    }

    match format {
        Some(MembersFormat::Template) => {
            let lines = render_per_member(template, &members).map_err(CliError::Template)?;
            writeln!(output.out, "{}", lines.join("\n"))?;
        }
        Some(MembersFormat::Wide) => {
            let rows = wide_rows(&members, hosts, output.terminal);
            table::show_sorted(output, rows, NAME_COLUMN)?;
        }
        Some(MembersFormat::Table) => print_fitted_table(&members, hosts, output)?,
        None if output.terminal => print_fitted_table(&members, hosts, output)?,
        // For JSON, the caller has printed the response and discards this output.
        Some(MembersFormat::Json) | None => {
            for member in &members {
                let cells = row(member, false).map(|cell| shown(&cell).into_owned());
                writeln!(output.out, "{}", cells.join("\t"))?;
            }
        }
    }

    Ok(if members.is_empty() {
        Outcome::NothingMatched
    } else {
        Outcome::Done
    })
}

/// Prints a summary and the member table, with the columns that fit the terminal.
fn print_fitted_table(
    members: &[Member],
    hosts: Option<&Hosts>,
    output: &mut Output<'_>,
) -> io::Result<()> {
    if members.is_empty() {
        return writeln!(output.out, "No member matches.");
    }

    // A failed member whose address a new agent has taken counts as having left.
    let described = hosts.iter().flat_map(|hosts| &hosts.hosts);
    let departed: BTreeSet<_> = described
        .filter(|host| host.health == HostHealth::Left)
        .map(|host| host.id)
        .collect();
    let mut plain = members.to_vec();
    for member in &mut plain {
        if departed.contains(&Some(member.id)) {
            member.status = MemberStatus::Left;
        }
    }
    writeln!(output.out, "{}\n", summary::members(&plain))?;

    let mut rows = wide_rows(members, hosts, output.terminal);
    let width = usize::from(table::width());
    if output.terminal && table::natural_width(&rows) <= width {
        return table::show_sorted(output, rows, NAME_COLUMN);
    }

    for title in WIDE_ONLY_COLUMNS {
        table::remove_column(&mut rows, title);
    }
    table::omit_to_fit(output, &mut rows, &OPTIONAL_COLUMNS);
    // Each member still gets one row if even the address does not fit beside a long name.
    if output.terminal && table::least_width(&rows) > width {
        table::remove_column(&mut rows, "ADDR");
    }
    table::show_sorted(output, rows, NAME_COLUMN)?;
    writeln!(
        output.out,
        "\n* this agent. Ids, endpoints and tags: --format wide"
    )
}

/// Renders the template once per member. An undefined field is an error, because an empty value could make a script
/// misbehave.
pub(crate) fn render_per_member(
    template: &str,
    members: &[impl serde::Serialize],
) -> Result<Vec<String>, String> {
    let mut environment = minijinja::Environment::new();
    environment.set_undefined_behavior(minijinja::UndefinedBehavior::Strict);

    let explain = |error: minijinja::Error| format!("--template {template:?}: {error}");
    let parsed = environment.template_from_str(template).map_err(explain)?;
    members
        .iter()
        .map(|member| {
            parsed
                .render(minijinja::value::Serde(member))
                .map_err(explain)
        })
        .collect()
}

const NAME_COLUMN: usize = 1;
/// The columns that are shown only if all of them fit.
const WIDE_ONLY_COLUMNS: [&str; 3] = ["ENDPOINTS", "TAGS", "ID"];
/// The columns that a narrow terminal then omits, in this order.
const OPTIONAL_COLUMNS: [&str; 4] = ["RTT", "FOR", "VERSION", "ROLE"];

/// Returns the heading and one row per member, with all columns. `*` marks this agent, and `FOR` is the time for which
/// the member has had its status. On a terminal, it is that of its health, after `>` if this agent missed its start.
fn wide_rows(members: &[Member], hosts: Option<&Hosts>, is_terminal: bool) -> Vec<Vec<String>> {
    let described = hosts.iter().flat_map(|hosts| &hosts.hosts);
    let described: BTreeMap<_, _> = described.map(|host| (host.id, host)).collect();

    let heading = [
        "",
        "NAME",
        "ADDR",
        "STATUS",
        "FOR",
        "RTT",
        "ROLE",
        "ENDPOINTS",
        "TAGS",
        "ID",
        "VERSION",
    ]
    .map(str::to_owned);

    let mut rows = vec![heading.to_vec()];
    for member in members {
        let [name, addr, _, _, _, endpoints, tags, id, version, _] = row(member, is_terminal);
        // The description comes from a second request, and the member may have changed in between.
        let host = described
            .get(&Some(member.id))
            .filter(|host| host.status == Some(member.status));
        let (summary, lasted, role) = match host {
            Some(host) => (
                host.summary(),
                age_of_health(host),
                host.role.word().to_owned(),
            ),
            None => (
                announced_summary(member),
                age(member.since),
                member.role.to_string(),
            ),
        };
        let mark = if member.myself { "*" } else { "" }.to_owned();
        let rtt = member
            .rtt_s
            .map_or_else(|| "-".to_owned(), |rtt| format!("{:.1} ms", rtt * 1e3));
        rows.push(vec![
            mark, name, addr, summary, lasted, rtt, role, endpoints, tags, id, version,
        ]);
    }
    rows
}

fn age_of_health(host: &Host) -> String {
    match (host.since, host.observed_since) {
        (Some(since), _) => age(since),
        (None, Some(observed)) => format!(">{}", age(observed)),
        (None, None) => "-".to_owned(),
    }
}

/// Returns the status of a member with its fields in `/v1/members`, for a pipe and if `/v1/hosts` fails.
fn announced_summary(member: &Member) -> String {
    let member = &member;
    let mut words = vec![member.status.to_string()];
    if member.degraded {
        words.push(Remark::Flapping.to_string());
    }
    if !member.status.is_active() {
        return words.join(", ");
    }

    if member.draining {
        words.push(Remark::Draining.to_string());
    } else {
        for endpoint in failing_endpoints(member) {
            words.push(match member.check_failures.get(endpoint) {
                Some(failure) => format!("{endpoint} failing ({failure})"),
                None => format!("{endpoint} failing"),
            });
        }
    }

    if member.server == Some(ServerState::Silent) {
        words.push(Remark::Server(ServerSummary::Down).to_string());
    }
    match member.reach {
        Some(Reach::Stream) => words.push(Remark::TcpOnly.to_string()),
        Some(Reach::Others) => words.push(Remark::Indirect.to_string()),
        Some(Reach::Datagram) | None => {}
    }
    words.join(", ")
}

/// Says why clients are not sent to a live member. The service of a draining one is expected to stop.
fn service_remarks(member: &Member) -> Vec<String> {
    if !member.status.is_active() {
        return Vec::new();
    }
    if member.draining {
        return vec![Remark::Draining.to_string()];
    }

    failing_endpoints(member)
        .map(|endpoint| Remark::CheckFails(endpoint.clone(), None).to_string())
        .collect()
}

fn failing_endpoints(member: &Member) -> impl Iterator<Item = &EndpointName> {
    member
        .checks
        .iter()
        .filter(|(_, state)| **state == CheckState::Failing)
        .map(|(endpoint, _)| endpoint)
}

/// Returns the columns of the tab-separated output. Scripts depend on the order, so add new columns last.
fn row(member: &Member, is_terminal: bool) -> [String; 10] {
    [
        member.name.to_string(),
        member.addr.to_string(),
        member.status.to_string(),
        member.role.to_string(),
        format!("{:.0}", member.since.0),
        table::join_pairs(&member.endpoints, is_terminal),
        table::join_pairs(&member.tags, is_terminal),
        member.id.to_string(),
        member.version.clone().unwrap_or_else(|| "-".to_owned()),
        table::join(service_remarks(member).into_iter(), is_terminal),
    ]
}
