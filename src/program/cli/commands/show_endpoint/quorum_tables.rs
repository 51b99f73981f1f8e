//! Prints the details of the quorum on a terminal: the counts, the voters and their locations.

use std::io;

use chronik_core::{escape::shown, mode::VoterSource, node::NodeId};
use chronik_node::api::{
    Quorum,
    failure_domains::FailureDomain,
    hosts::{Host, HostHealth, Hosts, agent_word},
};
use serde::Deserialize;

use crate::cli::output::{Output, locations, relative_time::age, table};

/// The fields of the response that earlier releases lack.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Details {
    voter_source: VoterSource,
    voter_list_restarted: bool,
    voter_list: Vec<Voter>,
    failure_domains: Vec<FailureDomain>,
}

#[derive(Deserialize)]
struct Voter {
    id: Option<NodeId>,
    name: String,
}

pub(super) fn print(
    quorum: &Quorum,
    details: &Details,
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

    table::show_pairs(output, overview_rows(quorum, details))?;

    if !details.voter_list.is_empty() {
        let heading = ["VOTER", "COUNTS", "STATUS", "MISSING FOR"].map(str::to_owned);
        let mut rows = vec![heading.to_vec()];
        for voter in &details.voter_list {
            let host = hosts.and_then(|hosts| hosts.get(voter.id?));
            rows.push(voter_row(voter, host, quorum));
        }
        writeln!(output.out)?;
        table::show_sorted(output, rows, 0)?;
    }

    locations::print(&details.failure_domains, quorum.voters, output)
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

fn overview_rows(quorum: &Quorum, details: &Details) -> Vec<(&'static str, String)> {
    let alive = format!(
        "{} of {}; a quorum needs {}",
        quorum.voters_alive, quorum.voters, quorum.required
    );
    let mut rows = Vec::new();
    if quorum.voters > 0 {
        rows.push(("Alive", alive));
    }

    let source = match details.voter_source {
        VoterSource::Server => Some("listed by the server"),
        VoterSource::Agents if details.voter_list_restarted => {
            Some("chosen by the agents, who restarted their list after the loss of a majority")
        }
        VoterSource::Agents => Some("chosen by the agents"),
        VoterSource::Expected => Some("not chosen yet"),
        // Earlier releases do not name the source.
        VoterSource::None if quorum.voters > 0 => None,
        VoterSource::None => Some("none, because no agent has --bootstrap-expect"),
    };
    rows.extend(source.map(|source| ("Voters", source.to_owned())));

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

fn voter_row(voter: &Voter, host: Option<&Host>, quorum: &Quorum) -> Vec<String> {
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
