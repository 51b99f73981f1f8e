//! Prints whether the quorum survives the loss of each datacenter and zone.

use std::io;

use chronik_node::api::failure_domains::FailureDomain;

use super::{Output, table};

/// Prints an empty line and the table, unless it has no rows. A terminal does not show a location that has all
/// `voters`, because a cluster in one region obviously needs it.
pub(crate) fn print(
    domains: &[FailureDomain],
    voters: usize,
    output: &mut Output<'_>,
) -> io::Result<()> {
    let mut rows: Vec<_> = domains
        .iter()
        .filter(|domain| domain.voters < voters || !output.terminal)
        .map(row)
        .collect();
    if rows.is_empty() {
        return Ok(());
    }

    let heading = ["LOCATION", "VOTERS ALIVE", "IF IT IS LOST"].map(str::to_owned);
    rows.insert(0, heading.to_vec());
    writeln!(output.out)?;
    table::show(output, &rows)
}

fn row(domain: &FailureDomain) -> Vec<String> {
    let outcome = if domain.survives_loss {
        "quorum holds"
    } else {
        "no quorum"
    };
    vec![
        domain.label(),
        format!("{} of {}", domain.voters_alive, domain.voters),
        outcome.to_owned(),
    ]
}
