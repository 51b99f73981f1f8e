//! Builds the summary line that commands print above their tables: the state of the cluster and any action needed.

use chronik_core::bootstrap::WaitCause;
use chronik_core::{
    membership::MemberStatus,
    quorum::{Basis, QuorumStatus},
};
use chronik_node::api::{
    Member, Quorum, UnavailableVoter,
    bootstrap::{BootstrapResponse, DecisionName},
};

use super::relative_time::{age, ago};

/// Summarises the quorum status. If quorum is lost through missing voters or a stale view, it adds the fix.
pub(crate) fn quorum(quorum: &Quorum) -> String {
    let count = describe_voter_count(quorum);
    let gone = describe_missing_voters(&quorum.missing);
    let reasons = quorum.reasons.join("; ");

    match quorum.status {
        QuorumStatus::Quorate => format!("There is a quorum: {count}.{gone}"),
        QuorumStatus::Lost => {
            // A stale agent was paused or hears from too few members, so the others may still have a quorum. If no
            // voter is missing, the voters are unknown or the servers' lists of them differ.
            if quorum.stale {
                format!(
                    "NO QUORUM VISIBLE FROM THIS HOST: {reasons}. \
                     Reconnect this host to the others.{gone}"
                )
            } else if quorum.missing.is_empty() {
                format!("NO QUORUM: {reasons}.")
            } else {
                let remedy = restart_advice(&quorum.missing);
                format!("NO QUORUM: {count}.{gone} {remedy}")
            }
        }
        QuorumStatus::Forming => {
            // `Basis::Expect` means that no cluster has been bootstrapped. After the bootstrap, this status implies
            // that `missing` is not empty: it includes the voters whose servers are still starting.
            if quorum.basis == Basis::Expect || quorum.missing.is_empty() {
                "There is no cluster yet, and no quorum: \
                 `chronik-agent bootstrap` shows what it is waiting for."
                    .to_owned()
            } else {
                format!("The cluster is bootstrapped, and its servers are starting: {reasons}.")
            }
        }
        QuorumStatus::Conflict => format!("NO QUORUM: {reasons}."),
    }
}

fn describe_voter_count(quorum: &Quorum) -> String {
    let alive = quorum.voters_alive;
    let voters = quorum.voters;
    let required = quorum.required;

    if alive == 1 && voters == 1 {
        "the only voter is alive".to_owned()
    } else if alive == voters {
        format!("all {voters} voters are alive, and {required} are needed")
    } else if alive == 1 {
        format!("1 of {voters} voters is alive, and {required} are needed")
    } else {
        format!("{alive} of {voters} voters are alive, and {required} are needed")
    }
}

/// Returns a sentence about the missing voters, with a leading space, or nothing if there are none.
fn describe_missing_voters(missing: &[UnavailableVoter]) -> String {
    if missing.is_empty() {
        return String::new();
    }

    let phrases: Vec<_> = missing
        .iter()
        .map(|voter| format!("{} {}", voter.name, describe_missing_voter(voter)))
        .collect();
    format!(" {}.", phrases.join(", "))
}

/// Says how to bring the missing voters back, which depends on whether their agents are running.
fn restart_advice(missing: &[UnavailableVoter]) -> String {
    let has_agent =
        |voter: &&UnavailableVoter| voter.status.is_some_and(|status| status.is_active());
    let (with_agent, without_agent): (Vec<_>, Vec<_>) = missing.iter().partition(has_agent);
    let names = |voters: &[&UnavailableVoter]| {
        Vec::from_iter(voters.iter().map(|voter| voter.name.as_str())).join(", ")
    };

    let mut steps = Vec::new();
    if !with_agent.is_empty() {
        let hosts = names(&with_agent);
        steps.push(format!(
            "Start the server on {hosts}, or restart it if it is already running."
        ));
    }
    if !without_agent.is_empty() {
        // Only the agent knows how it is run, and whether those hosts still exist.
        steps.push("Run `chronik-agent status` for the fix.".to_owned());
    }
    steps.join(" ")
}

/// Describes a missing voter's status and how long it has been missing.
fn describe_missing_voter(missing: &UnavailableVoter) -> String {
    match (missing.status, missing.since) {
        (None, _) => "was not seen since this agent started".to_owned(),
        (Some(status), None) => status.to_string(),
        (Some(MemberStatus::Alive | MemberStatus::Suspect), Some(since)) => {
            format!("has been unresponsive for {}", age(since))
        }
        (Some(gone), Some(since)) => format!("{gone} {}", ago(since)),
    }
}

/// Summarises how many members are alive and which are suspect or failed.
pub(crate) fn members(members: &[Member]) -> String {
    const MAX_NAMED: usize = 3;
    let with_status =
        |status: MemberStatus| members.iter().filter(move |member| member.status == status);

    let alive = with_status(MemberStatus::Alive).count();
    let all = members.len();
    let mut message = if alive == 1 && all == 1 {
        "The only member is alive".to_owned()
    } else if alive == all {
        format!("All {all} members are alive")
    } else {
        format!("{alive} of {all} members are alive")
    };

    for (status, word) in [
        (MemberStatus::Suspect, "suspected"),
        (MemberStatus::Failed, "failed"),
    ] {
        let mut gone: Vec<_> = with_status(status)
            .map(|member| format!("{} for {}", member.name, age(member.since)))
            .collect();
        if gone.is_empty() {
            continue;
        }

        alphanumeric_sort::sort_str_slice(&mut gone);
        let more = gone.len().saturating_sub(MAX_NAMED);
        gone.truncate(MAX_NAMED);
        message += &format!("; {word}: {}", gone.join(", "));
        if more > 0 {
            message += &format!(" and {more} more");
        }
    }
    message + "."
}

/// Summarises the bootstrap decision and what to do next.
pub(crate) fn bootstrap(response: &BootstrapResponse) -> String {
    let cluster = response
        .cluster_id
        .map_or_else(String::new, |id| format!(" {id}"));
    let voters = response.voters.as_ref().map_or(0, Vec::len);

    let message = match response.decision {
        DecisionName::Wait => format!("This host must wait: {}.", response.why()),
        DecisionName::Conflict => {
            format!(
                "This host must not proceed because of a conflict: {}.",
                response.why()
            )
        }
        DecisionName::Bootstrap if response.has_cause(WaitCause::SEAT) => {
            format!("This host creates cluster{cluster}: start its server, and the others join it.")
        }
        DecisionName::Bootstrap | DecisionName::Join if response.has_only_agents() => {
            let is_voter = response.me.is_some_and(|me| me.voter);
            let verb = if is_voter { "is" } else { "is not" };
            format!(
                "The agents have agreed on cluster{cluster}, and this host {verb} one of its {voters} voters."
            )
        }
        DecisionName::Bootstrap => {
            let founders = response.founders.as_ref().map_or(0, Vec::len);
            let ordinal = response.me.and_then(|me| me.ordinal).unwrap_or_default();
            format!(
                "Bootstrap cluster{cluster}: initialise this server as member number {ordinal}, \
                 with exactly these {founders} initial members, then tell the agent \
                 that the cluster has formed, with `chronik-agent bootstrap complete`."
            )
        }
        DecisionName::Resume => {
            format!(
                "This server is one of {voters} voters of cluster{cluster}: \
                 start it with its data, never initialise it."
            )
        }
        DecisionName::Join => {
            format!("Cluster{cluster} exists: ask one of its {voters} voters to add this server.")
        }
    };

    let includes_reasons = matches!(
        response.decision,
        DecisionName::Wait | DecisionName::Conflict
    );
    let warnings: Vec<_> = response
        .reasons
        .iter()
        .filter(|reason| !reason.is_server_unknown())
        .map(|reason| reason.message.as_str())
        .collect();
    if includes_reasons || warnings.is_empty() {
        return message;
    }
    // If the decision lets the server start, any reasons are problems that need attention.
    format!("{message} Needs attention: {}.", warnings.join("; "))
}

#[cfg(test)]
mod tests {
    use chronik_node::api::Time;

    use super::*;

    fn voter_that_left(name: &str) -> UnavailableVoter {
        UnavailableVoter {
            id: None,
            name: name.to_owned(),
            status: Some(MemberStatus::Left),
            since: None,
        }
    }

    fn lost_quorum_with_one_of_three_alive() -> Quorum {
        Quorum {
            index: 1,
            status: QuorumStatus::Lost,
            has_quorum: false,
            voters: 3,
            voters_alive: 1,
            required: 2,
            expect: None,
            expect_met: false,
            basis: Basis::Voters,
            voter_source: chronik_core::mode::VoterSource::Agents,
            voter_list_restarted: false,
            voter_list: Vec::new(),
            failure_domains: Vec::new(),
            missing: vec![],
            stale: false,
            reasons: vec![],
        }
    }

    #[test]
    fn quorum_summary_refers_to_the_status_for_agents_that_left() {
        let summary = quorum(&Quorum {
            missing: vec![voter_that_left("n2"), voter_that_left("n3")],
            ..lost_quorum_with_one_of_three_alive()
        });

        assert_eq!(
            summary,
            "NO QUORUM: 1 of 3 voters is alive, and 2 are needed. n2 left, n3 left. Run \
             `chronik-agent status` for the fix."
        );
    }

    #[test]
    fn quorum_summary_suggests_starting_the_server_if_its_agent_is_alive() {
        let voter_with_live_agent = UnavailableVoter {
            id: None,
            name: "n2".to_owned(),
            status: Some(MemberStatus::Alive),
            since: Some(Time("2026-01-01T00:00:00Z".parse().unwrap())),
        };

        let summary = quorum(&Quorum {
            missing: vec![voter_with_live_agent],
            ..lost_quorum_with_one_of_three_alive()
        });

        assert!(
            summary.contains(" n2 has been unresponsive for "),
            "{summary}"
        );
        assert!(
            summary.ends_with(" Start the server on n2, or restart it if it is already running."),
            "{summary}"
        );
    }

    #[test]
    fn quorum_summary_suggests_starting_no_agent_that_is_alive() {
        let voter_with_live_agent = UnavailableVoter {
            status: Some(MemberStatus::Alive),
            ..voter_that_left("n3")
        };

        let summary = quorum(&Quorum {
            missing: vec![voter_that_left("n2"), voter_with_live_agent],
            ..lost_quorum_with_one_of_three_alive()
        });

        assert!(summary.contains("Start the server on n3, or"), "{summary}");
        assert!(summary.ends_with("status` for the fix."), "{summary}");
    }

    #[test]
    fn quorum_summary_of_a_conflict_gives_only_the_reason() {
        let summary = quorum(&Quorum {
            status: QuorumStatus::Conflict,
            reasons: vec!["the agent at 10.0.0.2:7946 has this node's id".to_owned()],
            ..lost_quorum_with_one_of_three_alive()
        });

        assert_eq!(
            summary,
            "NO QUORUM: the agent at 10.0.0.2:7946 has this node's id."
        );
    }

    #[test]
    fn quorum_summary_before_bootstrap_says_that_there_is_no_cluster() {
        let summary = quorum(&Quorum {
            status: QuorumStatus::Forming,
            basis: Basis::Expect,
            missing: vec![voter_that_left("n2")],
            ..lost_quorum_with_one_of_three_alive()
        });

        assert!(summary.starts_with("There is no cluster yet"), "{summary}");
    }

    #[test]
    fn summary_of_a_restored_quorum_counts_the_voters() {
        let summary = quorum(&Quorum {
            status: QuorumStatus::Quorate,
            voters_alive: 3,
            ..lost_quorum_with_one_of_three_alive()
        });

        assert_eq!(
            summary,
            "There is a quorum: all 3 voters are alive, and 2 are needed."
        );
    }
}
