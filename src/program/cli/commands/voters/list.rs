//! `voters` without a subcommand: prints the server's members and any problems.

use std::time::Duration;

use chronik_core::escape::shown;
use chronik_node::api::voters::{Member, Voters};

use crate::cli::{
    client::Client,
    error::CliError,
    output::{Format, Outcome, Output, table},
};

/// The number of retries, totalling ten seconds, while a newly started server reports no members.
const MAX_RETRIES: u32 = 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Prints the members as a table, and any problems on standard error. With JSON, prints the agent's response as it is.
pub(super) async fn run(
    client: &Client,
    format: Format,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    if matches!(format, Format::Json) {
        // This is no long poll, so the request needs no extra time.
        let response = client.get("/v1/voters", Duration::ZERO).await?;
        output.out.write_all(&response.body)?;
        return Ok(Outcome::Done);
    }

    let mut response: Voters = client.get_json("/v1/voters").await?;
    // A server that has just started lists no members yet. If a loss of data is reported, that is shown at once.
    for _ in 0..MAX_RETRIES {
        if !response.members.is_empty() || !response.data_lost.is_empty() {
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        response = client.get_json("/v1/voters").await?;
    }

    for problem in &response.troubles {
        writeln!(output.err, "{problem}")?;
    }
    for (name, fix) in &response.data_lost {
        writeln!(
            output.err,
            "the server of {} has lost its data: {}",
            shown(name),
            shown(fix)
        )?;
    }

    let members = &response.members;
    if members.is_empty() {
        writeln!(
            output.err,
            "the local server has not reported any members yet: `chronik-agent self` shows why"
        )?;
        return Ok(Outcome::NothingMatched);
    }

    let process = if response.server.is_empty() {
        "AGENT"
    } else {
        "SERVER"
    };
    let mut rows = vec![
        ["NAME", "VOTES", process, "ADDRESS", "MEMBER", "ID"]
            .map(str::to_owned)
            .to_vec(),
    ];
    rows.extend(
        members
            .iter()
            .map(|member| row(member, &response, output.terminal)),
    );
    let has_omitted = table::omit_to_fit(output, &mut rows, &["ID", "MEMBER", "ADDRESS"]);
    table::show_sorted(output, rows, 0)?;
    if has_omitted {
        writeln!(
            output.out,
            "\nA wider terminal, a pipe or --format json also shows the ids."
        )?;
    }

    for wait in &response.waits {
        writeln!(output.out, "{} is waiting: {}", wait.name, wait.message)?;
    }
    for member in members {
        if let Some(error) = response.unknown.get(&member.member) {
            writeln!(
                output.err,
                "the state of {} is unknown: {error}",
                member.name
            )?;
        }
    }
    let has_mixed_versions = response.versions.values().min() != response.versions.values().max();
    if has_mixed_versions {
        for (name, version) in &response.versions {
            writeln!(
                output.err,
                "{} runs version {}",
                shown(name),
                shown(version)
            )?;
        }
    }
    if let Some(detail) = &response.replication_pending {
        writeln!(output.err, "replication is not complete: {detail}")?;
    }
    Ok(Outcome::Done)
}

/// Returns a member's row in the `voters` table. On a terminal, the state column may say `leader` or `data lost`. Piped
/// output says `leads` and `down` instead, because scripts may match those words.
fn row(member: &Member, response: &Voters, terminal: bool) -> Vec<String> {
    let leader = response.leader.as_ref();
    let is_leader = leader.is_some_and(|leader| leader.member == member.member);
    let state = if response.data_lost.contains_key(&member.name) {
        if terminal { "data lost" } else { "down" }
    } else if !response.answers || response.unknown.contains_key(&member.member) {
        // The list is out of date while the local server cannot be queried.
        "unknown"
    } else if is_leader {
        if terminal { "leader" } else { "leads" }
    } else if member.up {
        "up"
    } else {
        "down"
    };

    vec![
        member.name.clone(),
        if member.votes { "yes" } else { "no" }.to_owned(),
        state.to_owned(),
        member.address.clone().unwrap_or_else(|| "-".to_owned()),
        member.member.clone(),
        member
            .id
            .map_or_else(|| "-".to_owned(), |id| id.to_string()),
    ]
}
