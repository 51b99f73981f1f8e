//! Prints the details of the quorum on a terminal: the counts, the voters and their locations.

use std::io;

use chronik_core::{escape::shown, mode::VoterSource};
use chronik_node::api::{
    Quorum, QuorumVoter,
    hosts::{Host, HostHealth, Hosts, agent_word},
};

use crate::cli::output::{Output, locations, relative_time::age, table};

pub(super) fn print(
    quorum: &Quorum,
    hosts: Option<&Hosts>,
    output: &mut Output<'_>,
) -> io::Result<()> {
    let unmanaged = running_without_agent(quorum, hosts);
    if !unmanaged.is_empty() {
        writeln!(
            output.out,
            "This command counts only voters with an agent. The server still runs on {}, so the cluster \
             may accept writes: `chronik-agent status` checks the servers themselves.\n",
            shown(&unmanaged.join(", "))
        )?;
    }

    table::show_pairs(output, overview_rows(quorum))?;

    if !quorum.voter_list.is_empty() {
        let heading = ["VOTER", "COUNTS", "STATUS", "MISSING FOR"].map(str::to_owned);
        let mut rows = vec![heading.to_vec()];
        for voter in &quorum.voter_list {
            let host = hosts.and_then(|hosts| hosts.get(voter.id?));
            rows.push(voter_row(voter, host, quorum));
        }
        writeln!(output.out)?;
        table::show_sorted(output, rows, 0)?;
    }

    locations::print(&quorum.failure_domains, quorum.voters, output)
}

/// Returns the missing voters whose servers are known to have outlived their agents.
fn running_without_agent<'a>(quorum: &Quorum, hosts: Option<&'a Hosts>) -> Vec<&'a str> {
    let missing = quorum
        .missing
        .iter()
        .filter_map(|voter| hosts?.get(voter.id?));
    missing
        .filter(|host| host.health == HostHealth::Failed && host.server.is_running())
        .map(|host| host.name.as_str())
        .collect()
}

fn overview_rows(quorum: &Quorum) -> Vec<(&'static str, String)> {
    let alive = format!(
        "{} of {}; a quorum needs {}",
        quorum.voters_alive, quorum.voters, quorum.required
    );
    let mut rows = Vec::new();
    if quorum.voters > 0 {
        rows.push(("Alive", alive));
    }

    let source = match quorum.voter_source {
        VoterSource::Server => "listed by the server",
        VoterSource::Agents if quorum.voter_list_restarted => {
            "chosen by the agents, who restarted their list after the loss of a majority"
        }
        VoterSource::Agents => "chosen by the agents",
        VoterSource::Expected => "not chosen yet",
        VoterSource::None => "none, because no agent has --bootstrap-expect",
    };
    rows.push(("Voters", source.to_owned()));

    if let Some(expect) = quorum.expect {
        let outcome = if quorum.expect_met { "met" } else { "not met" };
        rows.push((
            "Expected",
            format!("{expect} (--bootstrap-expect), {outcome}"),
        ));
    }
    if quorum.stale {
        rows.push(("View", "may be out of date".to_owned()));
    }
    for reason in &quorum.reasons {
        rows.push(("Reason", reason.clone()));
    }

    rows
}

fn voter_row(voter: &QuorumVoter, host: Option<&Host>, quorum: &Quorum) -> Vec<String> {
    let missing = quorum.missing.iter().find(|missing| {
        missing.id == voter.id && (voter.id.is_some() || missing.name == voter.name)
    });

    let status = match (host, missing) {
        (Some(host), _) => host.summary(),
        (None, Some(missing)) => agent_word(missing.status),
        (None, None) => "alive".to_owned(),
    };
    let counts = if missing.is_some() { "no" } else { "yes" };
    let since = missing.and_then(|missing| missing.since);

    vec![
        voter.name.clone(),
        counts.to_owned(),
        status,
        since.map_or_else(|| "-".to_owned(), age),
    ]
}
