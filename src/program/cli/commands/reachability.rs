//! Implements `reachability`, which shows the connectivity between agents.

use std::time::Duration;

use chronik_core::{escape::shown, wire::MAX_DATAGRAM};
use chronik_node::api::reachability::{Origin, Reachability, ReachabilityResponse, Transport};
use chronik_rules::status::list;
use clap::Args;

use crate::cli::{
    api_flags::ApiFlags,
    error::CliError,
    output::{Format, Outcome, Output, table},
};

/// The maximum number of agents in the connectivity matrix. With more agents, only the problems are printed.
const MAX_MATRIX_AGENTS: usize = 8;

/// The flags of `reachability`.
#[derive(Debug, Args)]
pub(crate) struct ReachabilityArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
}

/// Prints how the agents reach each other. The outcome is `Failed` if there is any problem, in either format.
pub(crate) async fn run(
    args: &ReachabilityArgs,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let path = "/v1/reachability";
    let response = client.get(path, Duration::ZERO).await?;
    let report: ReachabilityResponse = client.parse(path, &response)?;
    let Reachability { from, left_out } = &report.live;

    let mut problems = describe_problems(from);
    problems.extend(describe_isolation(&report));
    let outcome = if problems.is_empty() {
        Outcome::Done
    } else {
        Outcome::Failed
    };
    if args.format == Format::Json {
        output.out.write_all(&response.body)?;
        return Ok(outcome);
    }

    if problems.is_empty() && from.len() == 1 {
        writeln!(output.out, "This agent knows no other.")?;
    } else if problems.is_empty() {
        writeln!(
            output.out,
            "All {} agents can reach each other over UDP and TCP.",
            from.len()
        )?;
    }
    for problem in problems {
        writeln!(output.out, "{problem}")?;
    }
    // The agent queries a limited number of live agents, servers first. The rest do not affect the outcome.
    if *left_out > 0 {
        writeln!(output.out, "{left_out} more agents were not queried.")?;
    }

    if from.len() > 1 && !report.failed.is_empty() {
        let names = list(&report.failed);
        writeln!(
            output.out,
            "Not queried, because failed: {}.",
            shown(&names)
        )?;
    }

    if from.len() <= MAX_MATRIX_AGENTS {
        writeln!(output.out)?;
        table::show(output, &matrix(from))?;
    }
    Ok(outcome)
}

/// Returns a table with one row for each sending agent, and one column for each receiving agent.
fn matrix(agents: &[Origin]) -> Vec<Vec<String>> {
    let mut heading = vec!["FROM \\ TO".to_owned()];
    heading.extend(agents.iter().map(|to| to.name.to_string()));

    let mut rows = vec![heading];
    for from in agents {
        let mut row = vec![from.name.to_string()];
        row.extend(agents.iter().map(|to| cell(from, to)));
        rows.push(row);
    }
    rows
}

/// Describes how `from` reaches `to`. It is `?` if `from` did not answer the query, and `unreachable` if `from` does
/// not list `to` as a live member.
fn cell(from: &Origin, to: &Origin) -> String {
    if from.id == to.id {
        return ".".to_owned();
    }
    if !from.answers {
        return "?".to_owned();
    }
    let Some(target) = from.to.iter().find(|target| target.id == to.id) else {
        return "unreachable".to_owned();
    };

    match target.by {
        Some(Transport::Udp) => match target.rtt_s {
            Some(rtt) => format!("{:.1} ms", rtt * 1e3),
            None => "udp".to_owned(),
        },
        Some(Transport::Tcp) => "tcp only".to_owned(),
        Some(Transport::Others) => "indirect".to_owned(),
        None => "not probed".to_owned(),
    }
}

/// Returns the problem of an agent that reaches no other, although it knows of some.
fn describe_isolation(report: &ReachabilityResponse) -> Option<String> {
    let [me] = report.live.from.as_slice() else {
        return None;
    };

    let mut silent = report.failed.clone();
    silent.extend(report.silent_seeds.iter().map(ToString::to_string));
    if silent.is_empty() {
        return None;
    }

    Some(format!(
        "{} reaches no other agent, because none responds at {}: start the agents there; if they run, \
         open the port for UDP and TCP in both directions, or restart them.",
        me.name,
        shown(&list(&silent))
    ))
}

/// Returns one sentence for each connectivity problem.
fn describe_problems(agents: &[Origin]) -> Vec<String> {
    let mut problems = Vec::new();
    for from in agents {
        if !from.answers {
            problems.push(format!("{} does not respond over TCP.", from.name));
            continue;
        }
        for to in agents.iter().filter(|to| to.id != from.id) {
            problems.extend(describe_path_problems(from, to));
        }
    }
    problems
}

/// Returns one sentence for each problem on the path from one agent to another. `from.to` lists only the members that
/// `from` takes to be alive. A path that has not been probed yet (`by` is `None`) is no problem.
fn describe_path_problems(from: &Origin, to: &Origin) -> Vec<String> {
    let name = &from.name;
    let other = &to.name;
    let Some(target) = from.to.iter().find(|target| target.id == to.id) else {
        return vec![format!("{name} cannot reach {other}.")];
    };

    let mut problems = Vec::new();
    match target.by {
        Some(Transport::Tcp) => problems.push(format!(
            "{name} reaches {other} only over TCP: open the port for UDP in both directions."
        )),
        Some(Transport::Others) => problems.push(format!(
            "{name} reaches {other} only through other agents: \
             open the port for UDP and TCP in both directions."
        )),
        Some(Transport::Udp) | None => {}
    }

    // The size comes from the kernel's path MTU, and is known only for paths from the agent that this command asks.
    if let Some(bytes) = target.datagram_bytes
        && usize::try_from(bytes).is_ok_and(|bytes| bytes < MAX_DATAGRAM)
    {
        problems.push(format!(
            "{name} can only send datagrams of {bytes} bytes to {other}, \
             but gossip needs up to {MAX_DATAGRAM}: raise the MTU on that path."
        ));
    }
    problems
}
