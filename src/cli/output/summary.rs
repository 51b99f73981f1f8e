//! Builds the summary line that commands print above their tables: the state of the cluster and any action needed.

use chronik_core::{membership::MemberStatus, quorum::QuorumStatus};

use super::relative_time::{age, ago};
use crate::{
    api::{
        Member, Quorum, UnavailableVoter,
        bootstrap::{Bootstrap, DecisionName},
    },
    os::kubernetes,
};

/// Summarises the quorum status, with the fix if quorum is lost.
pub(crate) fn quorum(quorum: &Quorum) -> String {
    let Quorum {
        voters,
        voters_alive: alive,
        required,
        missing,
        ..
    } = quorum;
    let count = match (alive, voters) {
        (1, 1) => "the only voter is alive".to_owned(),
        (alive, voters) if alive == voters => {
            format!("all {voters} voters are alive, and {required} are needed")
        }
        (1, voters) => format!("1 of {voters} voters is alive, and {required} are needed"),
        (alive, voters) => {
            format!("{alive} of {voters} voters are alive, and {required} are needed")
        }
    };
    let gone = missing
        .iter()
        .map(|missing| format!("{} {}", missing.name, describe_missing_voter(missing)));
    let gone = gone.collect::<Vec<_>>().join(", ");
    let gone = if gone.is_empty() {
        gone
    } else {
        format!(" {gone}.")
    };
    match quorum.status {
        QuorumStatus::Quorate => format!("There is a quorum: {count}.{gone}"),
        QuorumStatus::Lost if quorum.stale => {
            format!(
                "NO QUORUM VISIBLE FROM THIS HOST: {}. Reconnect this host to the others.{gone}",
                quorum.reasons.join("; ")
            )
        }
        QuorumStatus::Lost if missing.is_empty() => format!("NO QUORUM: {}.", quorum.reasons.join("; ")),
        QuorumStatus::Lost => {
            let hosts: Vec<&str> = missing.iter().map(|missing| missing.name.as_str()).collect();
            let hosts = hosts.join(", ");
            let has_agent =
                |missing: &UnavailableVoter| missing.status.is_some_and(|status| status.is_active());
            let remedy = if missing.iter().all(has_agent) {
                format!("Start the server on {hosts}, or restart it if it is already running.")
            } else if kubernetes::is_in_pod() {
                "Run `chronik-agent status` for the fix.".to_owned()
            } else {
                format!("Run `systemctl start chronik-agent` on {hosts}, and start the server there.")
            };
            format!("NO QUORUM: {count}.{gone} {remedy}")
        }
        QuorumStatus::Forming if !missing.is_empty() => {
            format!(
                "The cluster is bootstrapped, and its servers are starting: {}.",
                quorum.reasons.join("; ")
            )
        }
        QuorumStatus::Forming => {
            "There is no cluster yet, and no quorum: `chronik-agent bootstrap` shows what it is waiting for."
                .to_owned()
        }
        QuorumStatus::Conflict => format!("NO QUORUM: {}.", quorum.reasons.join("; ")),
    }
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
    let with = |status: MemberStatus| members.iter().filter(move |member| member.status == status);
    let alive = with(MemberStatus::Alive).count();
    let mut message = match (alive, members.len()) {
        (1, 1) => "The only member is alive".to_owned(),
        (alive, all) if alive == all => format!("All {all} members are alive"),
        (alive, all) => format!("{alive} of {all} members are alive"),
    };
    for (status, word) in [
        (MemberStatus::Suspect, "suspected"),
        (MemberStatus::Failed, "failed"),
    ] {
        let mut gone: Vec<_> = with(status)
            .map(|member| format!("{} for {}", member.name, age(member.since)))
            .collect();
        let more = gone.len().saturating_sub(3);
        gone.truncate(3);
        if !gone.is_empty() {
            let more = if more > 0 {
                format!(" and {more} more")
            } else {
                String::new()
            };
            message += &format!("; {word}: {}{more}", gone.join(", "));
        }
    }
    message + "."
}

/// Summarises the bootstrap decision and what to do next.
pub(crate) fn bootstrap(response: &Bootstrap) -> String {
    let cluster = response
        .cluster_id
        .map_or_else(String::new, |id| format!(" {id}"));
    let voters = response.voters.as_ref().map_or(0, Vec::len);
    let message = match response.decision {
        DecisionName::Wait => format!("The server must wait: {}.", response.why()),
        DecisionName::Conflict => {
            format!(
                "The server must not start because of a conflict: {}.",
                response.why()
            )
        }
        DecisionName::Bootstrap => {
            let founders = response.founders.as_ref().map_or(0, Vec::len);
            let ordinal = response.me.and_then(|me| me.ordinal).unwrap_or_default();
            format!(
                "Bootstrap cluster{cluster}: initialise this server as member number {ordinal}, with exactly these \
                 {founders} initial members, then tell the agent that the cluster has formed, with `chronik-agent \
                 bootstrap complete`."
            )
        }
        DecisionName::Resume => {
            format!(
                "This server is one of {voters} voters of cluster{cluster}: start it with its data, never \
                 initialise it."
            )
        }
        DecisionName::Join => {
            format!("Cluster{cluster} exists: ask one of its {voters} voters to add this server.")
        }
    };
    if response.reasons.is_empty()
        || matches!(
            response.decision,
            DecisionName::Wait | DecisionName::Conflict
        )
    {
        return message;
    }
    // If the decision lets the server start, any reasons are problems that need attention.
    format!("{message} Needs attention: {}.", response.why())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Time;
    use chronik_core::quorum::Basis;

    #[test]
    fn quorum_summary_ends_with_suggested_fix() {
        let missing = |name: &str| UnavailableVoter {
            id: None,
            name: name.to_owned(),
            status: Some(MemberStatus::Left),
            since: None,
        };
        let lost = Quorum {
            index: 1,
            status: QuorumStatus::Lost,
            has_quorum: false,
            voters: 3,
            voters_alive: 1,
            required: 2,
            expect: None,
            expect_met: false,
            basis: Basis::Voters,
            missing: vec![missing("n2"), missing("n3")],
            stale: false,
            reasons: vec![],
        };
        assert_eq!(
            quorum(&lost),
            "NO QUORUM: 1 of 3 voters is alive, and 2 are needed. n2 left, n3 left. Run \
             `systemctl start chronik-agent` on n2, n3, and start the server there."
        );
        let since = Some(Time("2026-01-01T00:00:00Z".parse().unwrap()));
        let silent = UnavailableVoter {
            status: Some(MemberStatus::Alive),
            since,
            ..missing("n2")
        };
        let lost = Quorum {
            missing: vec![silent],
            ..lost
        };
        let message = quorum(&lost);
        assert!(
            message.contains(" n2 has been unresponsive for "),
            "{message}"
        );
        assert!(
            message.ends_with(" Start the server on n2, or restart it if it is already running."),
            "{message}"
        );
        let reasons = vec!["the agent at 10.0.0.2:7946 has this node's id".to_owned()];
        let conflict = Quorum {
            status: QuorumStatus::Conflict,
            reasons,
            missing: vec![],
            ..lost
        };
        assert_eq!(
            quorum(&conflict),
            "NO QUORUM: the agent at 10.0.0.2:7946 has this node's id."
        );
        let back = Quorum {
            status: QuorumStatus::Quorate,
            voters_alive: 3,
            missing: vec![],
            ..lost
        };
        assert_eq!(
            quorum(&back),
            "There is a quorum: all 3 voters are alive, and 2 are needed."
        );
    }
}
