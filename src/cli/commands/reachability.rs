//! Implements `reachability`, which shows the connectivity between agents.

use std::time::Duration;

use chronik_core::wire::MAX_DATAGRAM;
use clap::Args;

use crate::{
    api::reachability::{Origin, Reachability, Target, Transport},
    cli::{
        api_flags::ApiFlags,
        error::CliError,
        output::{Format, Outcome, Output, table},
    },
};

/// The maximum number of agents in the connectivity matrix. With more agents, only the problems are printed.
const MAX_MATRIX_AGENTS: usize = 8;

/// The flags of `reachability`.
#[derive(Debug, Args)]
pub struct ReachabilityArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
}

pub(crate) async fn run(
    args: &ReachabilityArgs,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let (client, path) = (args.at.client()?, "/v1/reachability");
    let response = client.get(path, Duration::ZERO).await?;
    let Reachability { from, left_out } = client.parse(path, &response)?;
    let problems = describe_problems(&from);
    let outcome = if problems.is_empty() {
        Outcome::Done
    } else {
        Outcome::Failed
    };
    if args.format == Format::Json {
        output.out.write_all(&response.body)?;
        return Ok(outcome);
    }
    if problems.is_empty() {
        writeln!(
            output.out,
            "All {} agents can reach each other over UDP and TCP.",
            from.len()
        )?;
    }
    for problem in problems {
        writeln!(output.out, "{problem}")?;
    }
    if left_out > 0 {
        writeln!(output.out, "{left_out} more agents were not queried.")?;
    }
    if from.len() <= MAX_MATRIX_AGENTS {
        let heading = ["FROM \\ TO".to_owned()]
            .into_iter()
            .chain(from.iter().map(|from| from.name.to_string()));
        let row = |row: &Origin| {
            let cells = from.iter().map(|column| cell(row, column));
            [row.name.to_string()].into_iter().chain(cells).collect()
        };
        let rows: Vec<Vec<String>> = [heading.collect()]
            .into_iter()
            .chain(from.iter().map(row))
            .collect();
        writeln!(output.out)?;
        table::show(output, &rows)?;
    }
    Ok(outcome)
}

fn cell(from: &Origin, to: &Origin) -> String {
    if from.id == to.id {
        return ".".to_owned();
    }
    match from.to.iter().find(|target| target.id == to.id) {
        _ if !from.answers => "?".to_owned(),
        Some(Target {
            by: Some(Transport::Udp),
            rtt_s,
            ..
        }) => rtt_s.map_or_else(|| "udp".to_owned(), |rtt| format!("{:.1} ms", rtt * 1e3)),
        Some(Target {
            by: Some(Transport::Tcp),
            ..
        }) => "tcp only".to_owned(),
        Some(Target {
            by: Some(Transport::Others),
            ..
        }) => "indirect".to_owned(),
        Some(Target { by: None, .. }) => "not probed".to_owned(),
        None => "unreachable".to_owned(),
    }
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
            let target = from.to.iter().find(|target| target.id == to.id);
            let (name, other) = (&from.name, &to.name);
            problems.extend(match target.map(|target| target.by) {
                Some(Some(Transport::Tcp)) => Some(format!(
                    "{name} reaches {other} only over TCP: open the port for UDP in both directions."
                )),
                Some(Some(Transport::Others)) => Some(format!(
                    "{name} reaches {other} only through other agents: open the port for UDP and TCP in both \
                     directions."
                )),
                None => Some(format!("{name} cannot reach {other}.")),
                Some(Some(Transport::Udp) | None) => None,
            });
            let bytes = target.and_then(|target| target.datagram_bytes);
            if let Some(bytes) = bytes
                .filter(|bytes| usize::try_from(*bytes).is_ok_and(|bytes| bytes < MAX_DATAGRAM))
            {
                problems.push(format!(
                    "{name} can only send datagrams of {bytes} bytes to {other}, but gossip needs up \
                     to {MAX_DATAGRAM}: raise the MTU on that path."
                ));
            }
        }
    }
    problems
}
