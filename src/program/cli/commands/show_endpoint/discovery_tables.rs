//! Prints each seed provider's state and addresses on a terminal.

use std::io;

use chronik_node::api::{Discovery, Provider};

use crate::cli::output::{
    Output,
    relative_time::{ago, until},
    table,
};

pub(super) fn print(discovery: &Discovery, output: &mut Output<'_>) -> io::Result<()> {
    if discovery.providers.is_empty() {
        return writeln!(
            output.out,
            "No provider is configured (--retry-join), so this agent waits for others to contact it."
        );
    }

    for (position, provider) in discovery.providers.iter().enumerate() {
        if position > 0 {
            writeln!(output.out)?;
        }
        table::show_pairs(output, overview_rows(provider))?;

        if !provider.instances.is_empty() {
            writeln!(output.out)?;
            table::show_sorted(output, instance_rows(provider), 0)?;
        }
    }
    Ok(())
}

fn overview_rows(provider: &Provider) -> Vec<(&'static str, String)> {
    let mut rows = vec![
        ("Provider", provider.spec.clone()),
        ("State", state(provider)),
    ];

    rows.extend(provider.error.clone().map(|error| ("Error", error)));
    for warning in &provider.warnings {
        rows.push(("Warning", warning.clone()));
    }
    rows.extend(provider.answered.map(|time| ("Last success", ago(time))));
    rows.extend(provider.next.map(|time| ("Next poll", until(time))));

    if provider.instances.is_empty() && !provider.addrs.is_empty() {
        let mut addrs = provider.addrs.clone();
        addrs.sort_unstable();
        let addrs = Vec::from_iter(addrs.iter().map(ToString::to_string));
        rows.push(("Seeds", addrs.join(", ")));
    }

    rows
}

fn state(provider: &Provider) -> String {
    match (provider.failures, provider.addrs.len()) {
        (1, _) => "the last poll has failed".to_owned(),
        (failures @ 2.., _) => format!("the last {failures} polls have failed"),
        _ if provider.answered.is_none() => "not polled yet".to_owned(),
        (_, 0) => "finds no host; `chronik-agent status` has the fix".to_owned(),
        (_, 1) => "finds 1 address".to_owned(),
        (_, count) => format!("finds {count} addresses"),
    }
}

fn instance_rows(provider: &Provider) -> Vec<Vec<String>> {
    let heading = ["ADDR", "INSTANCE", "STATE", "ZONE"].map(str::to_owned);
    let mut rows = vec![heading.to_vec()];

    for addr in &provider.addrs {
        let mut row = vec![addr.to_string()];
        if let Some(instance) = provider.instances.get(addr) {
            row.push(instance.id.clone());
            row.push(instance.state.clone());
            row.extend(instance.zone.clone());
        }
        row.resize(heading.len(), "-".to_owned());
        rows.push(row);
    }
    rows
}
