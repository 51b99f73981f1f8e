//! Finds the one root cause for each voter that does not work.

use super::{
    advice::{Advice, Platform, Task, list},
    condition::Condition,
    problem::Problem,
    situation::{Phase, Situation},
    voters::{Progress, ServerStatus, VoterState},
};
use crate::{
    membership::{MemberStatus, datacenter},
    node::pod_ordinal,
    problem_code::Code,
    shared_state::verdict::Finding,
};

/// The findings that are a voter's root cause if nothing better is known.
const SYMPTOMS: &[Code] = &[
    Code::VoterStalled,
    Code::VoterBehind,
    Code::VoterUnverified,
    Code::VolumeMissing,
];
/// The findings that keep a member from being replaced.
const DATA_HOLDS: &[Code] = &[Code::OnlyCopy, Code::ReplicasUnavailable];

/// Returns at most one problem for each voter. An unreachable datacenter stands for all of its voters.
pub(super) fn voter_problems(situation: &Situation<'_>) -> Vec<Problem> {
    let (mut outages, mut explained) = (Vec::new(), Vec::new());
    for (name, lost) in datacenter::unreachable(situation.facts.membership) {
        let mut names: Vec<_> = lost.iter().map(|member| member.name.to_string()).collect();
        names.sort_unstable();
        let message = format!("datacenter {name} is unreachable: {} failed", list(&names));
        let next = names.iter().find_map(|name| situation.next_step_for(name));
        let problem = Problem {
            next,
            ..Problem::new(Code::DatacenterUnreachable, None, message)
        };
        outages.push(problem.with_fix(format!("check the network connection to {name}")));
        explained.extend(names);
    }
    let is_listed = |voter: &&VoterState| match situation.phase {
        Phase::DiscoveryOnly | Phase::Conflict | Phase::Quarantine | Phase::Recovering => false,
        Phase::NoQuorum | Phase::Unconfirmed if situation.facts.quorum.stale => {
            voter.is_in_contact || voter.server == ServerStatus::DataLost
        }
        Phase::Forming
        | Phase::Unreached
        | Phase::Quorate
        | Phase::Unconfirmed
        | Phase::NotWritable
        | Phase::NoQuorum => voter.is_available || !explained.contains(&voter.name),
    };
    situation
        .voters
        .iter()
        .filter(is_listed)
        .filter_map(|it| voter_problem(situation, it))
        .chain(outages)
        .collect()
}

/// Returns true if `finding` is part of a voter's problem, or is explained by it.
pub(super) fn is_about_voter(situation: &Situation<'_>, code: &Code, finding: &Finding) -> bool {
    situation.voters.iter().find(|voter| Some(&voter.name) == finding.node.as_ref()).is_some_and(|voter| {
        SYMPTOMS.contains(code)
            || DATA_HOLDS.contains(code) && is_down(voter)
            // A successor that waits for its start needs no replacement itself.
            || *code == Code::DataReassigned && voter.has_condition(&[Code::StartDelayed])
            || *code == Code::LeaderAgentDown && voter.server == ServerStatus::Up && !voter.has_agent()
    })
}

fn finding(situation: &Situation<'_>, voter: &VoterState, codes: &[Code]) -> Option<Problem> {
    let found = situation
        .findings()
        .find(|(code, it)| codes.contains(code) && it.node.as_ref() == Some(&voter.name));
    found.map(|(_, finding)| finding.into())
}

fn ejected(situation: &Situation<'_>, voter: &VoterState) -> Option<Problem> {
    if !situation.facts.is_ejected(voter.id?) {
        return None;
    }

    let (code, state) = if voter.is_available {
        (Code::AgentDown, "runs without an agent")
    } else {
        (
            Code::VoterFailed,
            "is down or does not accept this cluster's current certificates",
        )
    };
    let message = format!("{} is ejected, and its server {state}", voter.name);
    let fix = "check etcd on that host; then eject the other hosts too, or see \"Return to the agents\" in eject.md";
    Some(Problem::new(code, Some(&voter.name), message).with_fix(fix))
}

fn voter_problem(situation: &Situation<'_>, voter: &VoterState) -> Option<Problem> {
    let (name, next) = (&voter.name, situation.next_step_for(&voter.name));
    let is_local = voter.id == Some(situation.facts.me);
    if let Some(condition) = voter
        .condition
        .as_ref()
        .filter(|it| it.code == Code::Defragmenting)
    {
        let degrades = is_down(voter) || voter.progress != Some(Progress::Current);
        return Some(Problem {
            degrades,
            ..condition.describe(name, is_local)
        });
    }
    if let Some(problem) = ejected(situation, voter) {
        return Some(Problem { next, ..problem });
    }
    if voter.has_other_key {
        let code = if voter.is_available {
            Code::AgentDown
        } else {
            Code::VoterFailed
        };
        let problem = Problem::new(
            code,
            Some(name),
            format!("an agent on {name} has another gossip key or cluster name than this one"),
        );
        return Some(
            Problem {
                cause: Some(Code::GossipKey),
                next,
                ..problem
            }
            .with([Task::ShareKey.on(name)]),
        );
    }
    if voter.server == ServerStatus::Up
        && !voter.has_agent()
        && voter.progress != Some(Progress::Stalled)
    {
        let (cause, message) = match finding(situation, voter, &[Code::LeaderAgentDown]) {
            Some(finding) => (Some(finding.code), finding.message),
            None => (
                None,
                format!(
                    "the agent of {name} {}, but its server is up",
                    agent_state(voter)
                ),
            ),
        };
        return Some(
            Problem {
                cause,
                next,
                ..Problem::new(Code::AgentDown, Some(name), message)
            }
            .with([Task::StartAgent.on(name)]),
        );
    }
    if let Some(problem) = changed_address(situation, voter) {
        return Some(problem);
    }
    if !is_down(voter) {
        if let Some(slow) = voter
            .condition
            .as_ref()
            .filter(|it| it.code == Code::ServerSlow)
        {
            return Some(Problem {
                next,
                ..slow.describe(name, is_local)
            });
        }
        // Without a quorum, nothing replicates.
        let is_telling =
            |it: &Problem| it.code != Code::VoterUnverified || situation.phase != Phase::NoQuorum;
        return finding(situation, voter, SYMPTOMS)
            .filter(is_telling)
            .map(|symptom| Problem { next, ..symptom });
    }
    let cause = Problem {
        next,
        ..root_cause(situation, voter)
    };
    let is_plain = matches!(cause.cause, None | Some(Code::ServerSlow))
        && matches!(cause.code, Code::VoterFailed | Code::ServerDown);
    if is_plain
        && situation.phase == Phase::Quorate
        && finding(situation, voter, &[Code::MaintenanceTurn]).is_some()
    {
        let message = format!("the server of {name} is down during its turn");
        return Some(Problem {
            cause: Some(Code::MaintenanceTurn),
            message,
            advice: Vec::new(),
            ..cause
        });
    }
    Some(match finding(situation, voter, DATA_HOLDS) {
        // The usual fix, a replacement, would be refused.
        Some(Problem {
            code,
            message,
            advice,
            ..
        }) => Problem {
            cause: Some(code),
            message: format!("{}; {message}", cause.message),
            advice,
            ..cause
        },
        None => cause.with(otherwise(situation, voter)),
    })
}

fn changed_address(situation: &Situation<'_>, voter: &VoterState) -> Option<Problem> {
    // A crash loop is not a separate fault: a server exits if it is still configured to listen on its former address.
    let has_other_fault = voter.held.is_some()
        || voter.server == ServerStatus::DataLost
        || voter
            .condition
            .as_ref()
            .is_some_and(|it| it.needs_operator() && it.code != Code::CrashLoop);
    let (old, new) = voter
        .moved
        .as_ref()
        .filter(|_| situation.is_stranded() && voter.is_in_contact && !has_other_fault)?;
    let message = format!(
        "the address of {} has changed from {old} to {new}, and no quorum can register that",
        voter.name
    );
    let problem = Problem::new(Code::AddressChanged, Some(&voter.name), message)
        .with([Task::RestoreAddress.on(&voter.name)]);
    // A lost quorum has this advice itself.
    Some(
        problem.with(
            situation
                .readdressing()
                .filter(|_| situation.phase == Phase::NotWritable),
        ),
    )
}

/// Returns why a voter is down, with the harmless step that brings it back.
fn root_cause(situation: &Situation<'_>, voter: &VoterState) -> Problem {
    let name = &voter.name;
    let problem = |code, message: String, task: Task| {
        Problem::new(code, Some(name), message).with([task.on(name)])
    };
    let down = match voter.server {
        _ if !voter.is_in_contact => Code::VoterFailed,
        ServerStatus::Starting => Code::ServerNotStarted,
        ServerStatus::Up | ServerStatus::Down | ServerStatus::DataLost | ServerStatus::Unknown => {
            Code::ServerDown
        }
    };
    // An agent of an earlier release reports its missing volume only to the planner.
    let unmounted = finding(situation, voter, &[Code::VolumeMissing]).map(|it| Condition {
        code: it.code,
        detail: String::new(),
    });
    let obstacle = voter
        .condition
        .clone()
        .filter(Condition::is_obstacle)
        .or(unmounted);
    match (
        voter.held,
        obstacle.map(|it| it.describe(name, voter.id == Some(situation.facts.me))),
    ) {
        (_, Some(obstacle)) if obstacle.code == Code::VolumeMissing => obstacle,
        (Some(held), _) => Problem {
            cause: Some(Code::named(held.code)),
            ..problem(
                down,
                format!("the server of {name} is held back: it {}", held.predicate),
                Task::RestoreData,
            )
        },
        _ if voter.server == ServerStatus::DataLost => problem(
            Code::DataLost,
            format!("the server of {name} has lost its data"),
            Task::FindData,
        ),
        (_, Some(obstacle)) if obstacle.code == Code::StartRefused => obstacle,
        (_, Some(obstacle)) => Problem {
            code: down,
            cause: Some(obstacle.code),
            ..obstacle
        },
        _ if !voter.is_in_contact => {
            let advice =
                scale_up(situation, Some(name)).unwrap_or_else(|| Task::StartHost.on(name));
            let message = format!(
                "voter {name} is unavailable: its agent {}",
                agent_state(voter)
            );
            Problem::new(down, Some(name), message).with([advice])
        }
        _ if voter.responds_locally => {
            let ports = list(&Vec::from_iter(voter.endpoints.values().cloned()));
            let message = format!(
                "the server of {name} responds to its agent, but not to the other hosts ({ports})"
            );
            Problem {
                cause: Some(Code::ServerUnreachable),
                ..problem(down, message, Task::CheckPorts)
            }
        }
        _ if voter.has_condition(&[Code::ServerSlow]) => {
            let message = format!("the server of {name} keeps timing out, but its agent is alive");
            let task = if situation.phase == Phase::Unconfirmed {
                Task::CheckLoad
            } else {
                Task::CheckHang
            };
            Problem {
                cause: Some(Code::ServerSlow),
                ..problem(down, message, task)
            }
        }
        _ if voter.server == ServerStatus::Starting => problem(
            down,
            format!("the server of {name} does not respond yet"),
            Task::StartFirstServer,
        ),
        _ => problem(
            down,
            format!("the server of {name} does not respond, but its agent is alive"),
            Task::StartServer,
        ),
    }
}

/// Returns what to do if the voter cannot be brought back, unless the agents do that themselves.
fn otherwise(situation: &Situation<'_>, voter: &VoterState) -> Option<Advice> {
    let name = &voter.name;
    if situation.phase != Phase::Quorate || voter.held.is_some() {
        return None;
    }
    if situation.facts.serverless_cluster().is_some() && !voter.is_in_contact {
        return Some(Advice::Text(format!(
            "if it is permanently gone and this cluster has no server, start a new host and run `chronik-agent voters \
             replace {name}`, or give every server's agent --replace-voters, which does that automatically"
        )));
    }
    if situation.facts.server.is_none() && situation.facts.verdict.is_none() {
        let advice =
            || Advice::Text("otherwise replace the member with the server's own tool".to_owned());
        return (voter.server == ServerStatus::DataLost).then(advice);
    }
    let (is_pod, is_planned) = (
        situation.facts.settings.platform == Platform::Pod,
        situation.next_step_for(name).is_some(),
    );
    let needs_successor =
        !is_pod && !is_planned && (!voter.is_in_contact || voter.may_be_damaged());
    situation.replacement(name).or_else(|| match (voter.is_in_contact, situation.successor()) {
        (_, Some(successor)) if needs_successor && successor == situation.own_name => Some(Advice::Text(
            "otherwise this host is waiting to take its place, and `chronik-agent bootstrap` says why it cannot yet"
                .to_owned(),
        )),
        (_, Some(successor)) if needs_successor => Some(Advice::AwaitSuccessor(successor)),
        (false, _) if is_pod || needs_successor => Some(Advice::AddHost(name.clone())),
        (true, _) if needs_successor => Some(Advice::AddSuccessor),
        _ => None,
    })
}

/// Returns the advice for a quorum that is lost because `pod`, or any, was scaled away without leaving the cluster.
pub(super) fn scale_up(situation: &Situation<'_>, pod: Option<&str>) -> Option<Advice> {
    let (statefulset, replicas) = situation.facts.settings.statefulset.as_ref()?;
    let last = situation
        .voters
        .iter()
        .filter_map(|voter| pod_ordinal(&voter.name, statefulset))
        .max()?;
    let ordinal = pod.map_or(Some(last), |pod| pod_ordinal(pod, statefulset))?;
    (ordinal >= *replicas && situation.phase != Phase::Quorate).then(|| {
        Advice::Text(format!(
            "run `kubectl scale statefulset {statefulset} --replicas {}`, because the cluster can shrink only \
             while it has a quorum",
            last.saturating_add(1)
        ))
    })
}

fn is_down(voter: &VoterState) -> bool {
    voter.held.is_some() || !voter.is_available && voter.server != ServerStatus::Up
}

fn agent_state(voter: &VoterState) -> &'static str {
    match voter.agent {
        Some(MemberStatus::Failed) => "has failed",
        Some(MemberStatus::Left) => "has left",
        Some(MemberStatus::Alive | MemberStatus::Suspect) => "is out of contact",
        None => "has not been seen",
    }
}
