//! Implements `status`, which shows the cluster's health and what to do on one screen.

use std::{cell::Cell, io, path::Path, time::Duration};

use chronik_core::escape::shown;
use chronik_core::mode::VoterSource;
use chronik_node::{
    api::{
        backup::BackupStatus,
        hosts::{Hosts, agent_word},
        status::{
            ClusterStatus, Health, ProviderStatus, ServerSummary, StatusProblem, VoterStatus,
        },
    },
    config::SYSTEM_FILE,
};
use chronik_os::{
    clock::now,
    systemd_unit::{EJECTED, UnitProperties},
};
use chronik_rules::status::{Code, list};
use clap::Args;

use crate::cli::{
    api_flags::is_default,
    client::{Client, ClientError, RawApiResponse},
    error::CliError,
    output::{
        Completion, Format, Outcome, Output, locations,
        relative_time::{age, ago, until},
        table,
        watch::WatchFlags,
    },
};

const PATH: &str = "/v1/status";
/// The longest wait for the first evidence about a server that has just started. It covers three polls.
const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(7);
const EVIDENCE_INTERVAL: Duration = Duration::from_millis(250);
/// The longest wait for an agent that systemd is starting, as it is directly after `setup`.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Show the cluster's health and what to do about any problem
///
/// The result is this agent's view. Exits with code 0 if the cluster is healthy, 5 if it is degraded, 2 if it is
/// unavailable or has not formed yet, and 1 if the agent cannot be reached.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    view: WatchFlags,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
}

/// The state of the agent's systemd unit.
#[derive(Debug, PartialEq, Eq)]
enum AgentUnit {
    Running,
    Starting,
    Failed,
    Stopped,
}

impl AgentUnit {
    fn of(unit: &UnitProperties) -> Self {
        let state = unit.get("ActiveState");
        let is_restarting = matches!(unit.get("SubState"), "auto-restart" | "auto-restart-queued");
        let has_job = !unit.get("Job").is_empty();

        if matches!(state, "active" | "reloading") {
            Self::Running
        } else if is_restarting {
            // systemd also reports `activating` while it waits to restart an agent that has failed.
            Self::Failed
        } else if state == "activating" || has_job {
            Self::Starting
        } else if state == "failed" {
            Self::Failed
        } else {
            Self::Stopped
        }
    }
}

/// Prints the status. If the host's own agent cannot be reached, waits while its systemd unit is starting, and
/// otherwise explains the unit's state.
pub(crate) async fn run(
    args: &StatusArgs,
    output: &mut Output<'_>,
) -> Result<Completion, CliError> {
    let deadline = now() + START_TIMEOUT;
    loop {
        let result = Box::pin(query(args, output)).await;
        let Err(CliError::Client(ClientError::Unreachable { at, .. })) = &result else {
            return result;
        };
        if !is_default(at) {
            return result;
        }
        let Some(unit) = UnitProperties::read("chronik-agent") else {
            return result;
        };

        let state = AgentUnit::of(&unit);
        if state == AgentUnit::Running {
            // It may have become ready since the request.
            return Box::pin(query(args, output)).await;
        }

        // `eject` has disabled the agent on such a host, so there is no start to wait for.
        let is_ejected = Path::new(EJECTED).exists();
        if !is_ejected && state == AgentUnit::Starting && now() < deadline {
            tokio::time::sleep(EVIDENCE_INTERVAL).await;
            continue;
        }

        let why = if is_ejected {
            "this host was ejected: use etcdctl, as in how-to/eject.md".to_owned()
        } else {
            explain_inactive_unit(&state, &unit)
        };
        writeln!(
            output.err,
            "chronik-agent: cannot reach the agent at {at}: {why}"
        )
        .ok();
        return Ok(Outcome::Failed.into());
    }
}

/// Describes a unit that is not running, with the fix.
fn explain_inactive_unit(state: &AgentUnit, unit: &UnitProperties) -> String {
    let journal = "see `journalctl -u chronik-agent`";
    let check = format!("{journal}, and run `chronik-agent --check --config {SYSTEM_FILE}`");

    if *state == AgentUnit::Starting {
        format!("its unit is still starting: {journal} and `systemctl list-jobs`")
    } else if *state == AgentUnit::Failed {
        format!(
            "it has exited with status {}: {check}",
            unit.get("ExecMainStatus")
        )
    } else {
        format!("its unit is stopped: run `systemctl start chronik-agent`; if that fails, {check}")
    }
}

/// Fetches and prints the status, and converts the cluster's health into the command's result. Without `--watch`, it
/// first waits briefly for any missing evidence.
async fn query(args: &StatusArgs, output: &mut Output<'_>) -> Result<Completion, CliError> {
    if let Some(client) = args.view.single_shot_client() {
        // After a timeout, the status says what is unconfirmed.
        tokio::time::timeout(EVIDENCE_TIMEOUT, wait_for_evidence(&client))
            .await
            .ok();
    }

    let degraded = Cell::new(false);
    let show = async |client: &Client, response: &RawApiResponse, output: &mut Output<'_>| {
        let status: ClusterStatus = client.parse(PATH, response)?;
        let hosts = client.hosts_for(output.terminal).await;
        print(&status, hosts.as_ref(), output)?;
        degraded.set(status.health == Health::Degraded);
        Ok(match status.health {
            Health::Healthy | Health::Degraded => Outcome::Done,
            // This outcome gives exit code 2, and `degraded` turns that of `Done` into 5.
            Health::Forming | Health::Unavailable => Outcome::NothingMatched,
        })
    };

    let outcome = args.view.run(PATH, args.format, output, show).await?;
    Ok(Completion {
        outcome,
        degraded: degraded.get(),
        exit_code: None,
    })
}

/// Waits while the cluster is unhealthy only for lack of evidence, as it is just after a server has become ready.
async fn wait_for_evidence(client: &Client) {
    while let Ok(status) = client.get_json::<ClusterStatus>(PATH).await
        && lacks_evidence(&status)
    {
        tokio::time::sleep(EVIDENCE_INTERVAL).await;
    }
}

/// Returns true if the bad health may be due to missing evidence: an unavailable cluster has a problem that says so, or
/// all problems of a degraded one do.
fn lacks_evidence(status: &ClusterStatus) -> bool {
    let mut codes = status
        .problems
        .iter()
        .filter(|problem| problem.degrades)
        .map(|problem| Code::named(&problem.code));

    match status.health {
        Health::Unavailable => codes.any(|code| code == Code::HealthUnconfirmed),
        Health::Degraded => {
            codes.all(|code| matches!(code, Code::HealthUnconfirmed | Code::VoterUnverified))
        }
        Health::Healthy | Health::Forming => false,
    }
}

/// Prints the summary, the overview, the tables of voters and locations, and the problems.
fn print(status: &ClusterStatus, hosts: Option<&Hosts>, output: &mut Output<'_>) -> io::Result<()> {
    let health = match status.health {
        Health::Healthy => "HEALTHY",
        Health::Degraded => "DEGRADED",
        Health::Forming => "FORMING",
        Health::Unavailable => "UNAVAILABLE",
    };
    writeln!(output.out, "{health}: {}", shown(&status.summary))?;
    let faulty = hosts.into_iter().flat_map(Hosts::faulty);
    let faulty: Vec<String> = faulty.map(|host| host.name.clone()).collect();
    if !faulty.is_empty() {
        writeln!(output.out, "Faulty hosts: {}.", shown(&list(&faulty)))?;
    }
    if let Some(reason) = &status.view.partial_reason {
        writeln!(output.out, "This view is partial: {}.", shown(reason))?;
    }

    writeln!(output.out)?;
    table::show_pairs(output, overview_rows(status))?;

    print_voters(status, output)?;

    locations::print(&status.failure_domains, status.voters.len(), output)?;

    for (problem, other_hosts) in group_notes(&status.problems) {
        print_problem(problem, &other_hosts, output)?;
    }
    Ok(())
}

fn print_voters(status: &ClusterStatus, output: &mut Output<'_>) -> io::Result<()> {
    if status.voters.is_empty() {
        return Ok(());
    }

    let heading = ["VOTER", "SERVER", "AGENT", "DOWN FOR"].map(str::to_owned);
    let mut rows = vec![heading.to_vec()];
    rows.extend(status.voters.iter().map(voter));
    if status.view.agents_only {
        table::remove_column(&mut rows, "SERVER");
    }

    writeln!(output.out)?;
    table::show_sorted(output, rows, 0)
}

fn overview_rows(status: &ClusterStatus) -> Vec<(&'static str, String)> {
    let cluster = format!("{}, as seen by {}", status.cluster, status.node);
    let agents = format!(
        "{} of {} alive",
        status.counts.agents_alive, status.counts.agents
    );
    let providers: Vec<_> = status.discovery.iter().map(provider).collect();
    let discovery = if providers.is_empty() {
        "no providers".to_owned()
    } else {
        providers.join(", ")
    };

    let mut rows = vec![
        ("Cluster", cluster),
        ("Agents", agents),
        ("Discovery", discovery),
    ];
    let voters = match status.view.voter_source {
        Some(VoterSource::Agents) if status.view.agents_only => {
            Some("chosen by the agents; nothing but the agents is checked")
        }
        Some(VoterSource::Agents) => {
            Some("chosen by the agents; the server's own members and quorum are not checked")
        }
        Some(VoterSource::Server) => Some("listed by the server"),
        Some(VoterSource::None | VoterSource::Expected) | None => None,
    };
    if let Some(voters) = voters {
        rows.push(("Voters", voters.to_owned()));
    }
    if let Some(copies) = status.copies.as_ref().filter(|copies| copies.has_data) {
        let count = format!("{} of {}", copies.complete, copies.wanted);
        let text = if copies.has_unchecked() {
            format!("{count} present, {} checked as complete", copies.checked)
        } else {
            format!("{count} complete")
        };
        rows.push(("Copies", text));
    }
    if let Some(backups) = &status.backup {
        rows.push(("Backup", backup(backups)));
    }
    rows
}

/// Prints a problem or a note, with the agents' next action, the fix and the `other_hosts` that have the same note. The
/// lines are not wrapped, so that their commands can be copied.
fn print_problem(
    problem: &StatusProblem,
    other_hosts: &[&str],
    output: &mut Output<'_>,
) -> io::Result<()> {
    let label = if problem.degrades {
        "Problem:"
    } else {
        "Note:"
    };
    writeln!(output.out, "\n{label:<8} {}", shown(&problem.message))?;

    if let Some(next) = &problem.next_action {
        let mut plan = format!("{} {}", next.action, until(next.due));
        if let Some(cause) = &next.cause {
            plan += &format!(" ({})", cause.replace('_', " "));
        }
        writeln!(output.out, "Next:    the agents will {}", shown(&plan))?;
        if let Some(delay) = &next.delay {
            writeln!(output.out, "Delay:   {}", shown(delay))?;
        }
    }

    if let Some(fix) = &problem.fix {
        writeln!(output.out, "Fix:     {}", shown(fix))?;
    }
    if !other_hosts.is_empty() {
        writeln!(output.out, "Also on: {}", shown(&other_hosts.join(", ")))?;
    }
    Ok(())
}

/// Returns the problems to print, each with the other hosts whose note differs from it only in the host's name.
fn group_notes(problems: &[StatusProblem]) -> Vec<(&StatusProblem, Vec<&str>)> {
    let mut groups: Vec<(&StatusProblem, Vec<&str>)> = Vec::new();
    for problem in problems {
        let words = anonymous_note(problem);
        let same_note = groups
            .iter_mut()
            .find(|(first, _)| words.is_some() && anonymous_note(first) == words);
        match same_note {
            Some((_, others)) => others.extend(problem.node.as_deref()),
            None => groups.push((problem, Vec::new())),
        }
    }
    groups
}

/// Returns the words of a note about one host, without that host's name. Returns `None` for any other problem.
fn anonymous_note(problem: &StatusProblem) -> Option<Vec<&str>> {
    let name = problem.node.as_deref()?;
    if problem.degrades || problem.next_action.is_some() {
        return None;
    }

    let mut texts = vec![&problem.code, &problem.message];
    if let Some(fix) = &problem.fix {
        texts.push(fix);
    }
    let words = texts
        .into_iter()
        .flat_map(|text| text.split([' ', ',', ':', ';', '`', '\'']));
    Some(words.filter(|word| *word != name).collect())
}

fn backup(status: &BackupStatus) -> String {
    match &status.latest {
        Some(latest) => format!("{} ({})", ago(latest.taken), latest.id),
        None if status.supported => "none known".to_owned(),
        None => "not supported for this server; the store only records the cluster".to_owned(),
    }
}

fn voter(voter: &VoterStatus) -> Vec<String> {
    let summary = voter.server_summary();
    let server = if summary == ServerSummary::Up && voter.leader {
        "up (leader)"
    } else {
        summary.words()
    };

    vec![
        voter.name.clone(),
        server.to_owned(),
        agent_word(voter.agent),
        voter.down_since.map_or_else(|| "-".to_owned(), age),
    ]
}

fn provider(status: &ProviderStatus) -> String {
    let state = match (status.failures, status.seeds) {
        (1.., _) => "failing".to_owned(),
        (0, None) => "not polled yet".to_owned(),
        (0, Some(1)) => "1 seed".to_owned(),
        (0, Some(seeds)) => format!("{seeds} seeds"),
    };
    format!("{} ({state})", status.provider)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_notes_are_printed_once() {
        let problems = [
            ("a", 90, false),
            ("b", 95, false),
            ("c", 90, false),
            ("d", 90, true),
            ("e", 90, false),
        ]
        .map(|(name, percent, degrades)| StatusProblem {
            code: "disk_nearly_full".to_owned(),
            cause: None,
            degrades,
            node: Some(name.to_owned()),
            message: format!("{name} reports: the data volume is {percent}% full"),
            fix: Some(format!("free space on {name}")),
            next_action: None,
        });
        let groups = group_notes(&problems)
            .into_iter()
            .map(|(first, others)| (first.node.as_deref().unwrap(), others));
        assert_eq!(
            Vec::from_iter(groups),
            [("a", vec!["c", "e"]), ("b", vec![]), ("d", vec![])]
        );
    }
}
