//! Implements `reachability`, which shows the connectivity between agents.

use std::time::Duration;

use clap::Args;

use super::{
    at::At,
    error::CliError,
    output::{Format, Outcome, Output},
    table,
};
use crate::{
    api::reachability::{Origin, Reachability, Target, Transport},
    wire::MAX_DATAGRAM,
};

/// The maximum number of agents in the connectivity matrix. With more agents, only the problems are printed.
const MOST: usize = 8;

/// The flags of `reachability`.
#[derive(Debug, Args)]
pub struct ReachabilityArgs {
    #[command(flatten)]
    at: At,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
}

pub(super) async fn run(args: &ReachabilityArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let (client, path) = (args.at.client()?, "/v1/reachability");
    let answer = client.get(path, Duration::ZERO).await?;
    let Reachability { from, left_out } = client.read(path, &answer)?;
    let troubles = troubles(&from);
    let outcome = if troubles.is_empty() { Outcome::Done } else { Outcome::Failed };
    if args.format == Format::Json {
        output.out.write_all(&answer.body)?;
        return Ok(outcome);
    }
    if troubles.is_empty() {
        writeln!(output.out, "All {} agents can reach each other over UDP and TCP.", from.len())?;
    }
    for trouble in troubles {
        writeln!(output.out, "{trouble}")?;
    }
    if left_out > 0 {
        writeln!(output.out, "{left_out} more agents were not queried.")?;
    }
    if from.len() <= MOST {
        let heading =
            ["FROM \\ TO".to_owned()].into_iter().chain(from.iter().map(|from| from.name.to_string()));
        let row = |row: &Origin| {
            let cells = from.iter().map(|column| cell(row, column));
            [row.name.to_string()].into_iter().chain(cells).collect()
        };
        let rows: Vec<Vec<String>> = [heading.collect()].into_iter().chain(from.iter().map(row)).collect();
        writeln!(output.out)?;
        table::show(output, &rows)?;
    }
    Ok(outcome)
}

fn cell(from: &Origin, to: &Origin) -> String {
    if from.id == to.id {
        return ".".to_owned();
    }
    match from.to.iter().find(|way| way.id == to.id) {
        _ if !from.answers => "?".to_owned(),
        Some(Target { by: Some(Transport::Udp), rtt_s, .. }) => {
            rtt_s.map_or_else(|| "udp".to_owned(), |rtt| format!("{:.1} ms", rtt * 1e3))
        }
        Some(Target { by: Some(Transport::Tcp), .. }) => "tcp only".to_owned(),
        Some(Target { by: Some(Transport::Others), .. }) => "indirect".to_owned(),
        Some(Target { by: None, .. }) => "not probed".to_owned(),
        None => "unreachable".to_owned(),
    }
}

/// Returns one sentence for each connectivity problem.
fn troubles(agents: &[Origin]) -> Vec<String> {
    let mut troubles = Vec::new();
    for from in agents {
        if !from.answers {
            troubles.push(format!("{} does not respond over TCP.", from.name));
            continue;
        }
        for to in agents.iter().filter(|to| to.id != from.id) {
            let way = from.to.iter().find(|way| way.id == to.id);
            let (name, other) = (&from.name, &to.name);
            troubles.extend(match way.map(|way| way.by) {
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
            let bytes = way.and_then(|way| way.datagram_bytes);
            if let Some(bytes) =
                bytes.filter(|bytes| usize::try_from(*bytes).is_ok_and(|bytes| bytes < MAX_DATAGRAM))
            {
                troubles.push(format!(
                    "{name} can send {other} datagrams of {bytes} bytes, but gossip needs up \
                     to {MAX_DATAGRAM}: raise the MTU on that path."
                ));
            }
        }
    }
    troubles
}
