//! Finds the one root cause for each voter that does not work.

use chronik_core::{
    membership::{MemberStatus, datacenter},
    node::pod_ordinal,
    problem_code::Code,
    seats::Departure,
    shared_state::verdict::Finding,
};

use super::{
    advice::{Advice, Platform, Task, list},
    agent_voters,
    condition::Condition,
    problem::Problem,
    situation::{Phase, Situation},
    voters::{Progress, ServerStatus, VoterState},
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

/// Returns at most one problem for each voter, followed by one for each unreachable datacenter, which stands for its
/// unavailable voters. A voter is also left out if the cluster's phase or this agent's isolation explains its state.
pub(super) fn voter_problems(situation: &Situation<'_>) -> Vec<Problem> {
    let mut outages = Vec::new();
    let mut in_outage = Vec::new();
    for (name, lost) in datacenter::unreachable(situation.facts.membership) {
        let mut names: Vec<_> = lost.iter().map(|member| member.name.to_string()).collect();
        names.sort_unstable();

        let message = format!("datacenter {name} is unreachable: {} failed", list(&names));
        let mut problem = Problem::new(Code::DatacenterUnreachable, None, message);
        problem.next = names.iter().find_map(|name| situation.next_step_for(name));
        outages.push(problem.with_fix(format!("check the network connection to {name}")));
        in_outage.extend(names);
    }

    let mut problems = Vec::new();
    for voter in &situation.voters {
        if is_listed_separately(situation, voter, &in_outage) {
            problems.extend(voter_problem(situation, voter));
        }
    }
    problems.extend(outages);
    problems
}

/// Returns false if the cluster's phase, this agent's own isolation or a datacenter's outage explains the voter's state.
/// `in_outage` names the members of the unreachable datacenters.
fn is_listed_separately(
    situation: &Situation<'_>,
    voter: &VoterState,
    in_outage: &[String],
) -> bool {
    match situation.phase {
        Phase::DiscoveryOnly | Phase::Conflict | Phase::Quarantine | Phase::Recovering => false,
        // This agent may be the one that is cut off, so it does not blame the voters that it cannot hear.
        Phase::NoQuorum | Phase::Unconfirmed if situation.facts.quorum.stale => {
            voter.is_in_contact || voter.server == ServerStatus::DataLost
        }
        Phase::Forming
        | Phase::Unreached
        | Phase::Quorate
        | Phase::Unconfirmed
        | Phase::NotWritable
        | Phase::NoQuorum => voter.is_available || !in_outage.contains(&voter.name),
    }
}

/// Returns true if `finding`, which has this `code`, is part of a voter's problem or is explained by it, so that it
/// must not be listed a second time.
pub(super) fn is_about_voter(situation: &Situation<'_>, code: &Code, finding: &Finding) -> bool {
    let mut voters = situation.voters.iter();
    let Some(voter) = voters.find(|voter| Some(&voter.name) == finding.node.as_ref()) else {
        return false;
    };

    // `down_server` includes these findings in the problem of a voter that is down, and `agent_down` includes
    // `LeaderAgentDown`. A symptom is never listed apart from its voter.
    if DATA_HOLDS.contains(code) {
        return is_down(voter);
    }
    if *code == Code::DataReassigned {
        // The planner raises this finding for a voter that is down, if replacing it would reassign the data. A voter
        // that only waits for its start, such as one that has just taken over another's ordinal, needs no replacement.
        return voter.has_condition(&[Code::StartDelayed, Code::ServerStarting]);
    }
    if *code == Code::LeaderAgentDown {
        return voter.server == ServerStatus::Up && !voter.has_agent();
    }
    SYMPTOMS.contains(code)
}

/// Returns the verdict's first finding about `voter` that has one of these codes.
fn finding(situation: &Situation<'_>, voter: &VoterState, codes: &[Code]) -> Option<Problem> {
    situation
        .findings()
        .find(|(code, finding)| codes.contains(code) && finding.node.as_ref() == Some(&voter.name))
        .map(|(_, finding)| finding.into())
}

/// Returns the problem of a voter whose server was handed over to run without an agent.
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
    let fix = "check etcd on that host; then eject the other hosts too, or see \"Return to the \
               agents\" in eject.md";
    Some(Problem::new(code, Some(&voter.name), message).with_fix(fix))
}

/// Returns the one problem that best explains the voter's state, or `None` if it works.
fn voter_problem(situation: &Situation<'_>, voter: &VoterState) -> Option<Problem> {
    // A defragmentation explains any other symptom. It is only a note while the voter is up and keeps up.
    if let Some(mut problem) = condition_problem(situation, voter, &Code::Defragmenting) {
        problem.degrades = is_down(voter) || voter.progress != Some(Progress::Current);
        return Some(problem);
    }

    // `next` is what the planner will do about this voter by itself. A fault of the agent comes before any of the
    // server.
    let next = situation.next_step_for(&voter.name);
    let agent_problem = ejected(situation, voter)
        .or_else(|| other_key(voter))
        .or_else(|| agent_down(situation, voter));
    if let Some(problem) = agent_problem {
        return Some(Problem { next, ..problem });
    }
    if let Some(problem) = changed_address(situation, voter) {
        return Some(problem);
    }

    let problem = if is_down(voter) {
        down_server(situation, voter)
    } else {
        impaired_server(situation, voter)?
    };
    Some(Problem { next, ..problem })
}

/// Describes the condition that the voter's agent announces, if it has this code.
fn condition_problem(
    situation: &Situation<'_>,
    voter: &VoterState,
    code: &Code,
) -> Option<Problem> {
    let condition = voter.condition.as_ref()?;
    if condition.code != *code {
        return None;
    }
    let is_local = voter.id == Some(situation.facts.me);
    Some(condition.describe(&voter.name, is_local))
}

/// Returns the problem of a voter whose host sends gossip that this agent rejects.
fn other_key(voter: &VoterState) -> Option<Problem> {
    if !voter.has_other_key {
        return None;
    }

    let name = &voter.name;
    let code = if voter.is_available {
        Code::AgentDown
    } else {
        Code::VoterFailed
    };
    let message =
        format!("an agent on {name} has another gossip key or cluster name than this one");
    let mut problem = Problem::new(code, Some(name), message);
    problem.cause = Some(Code::GossipKey);
    Some(problem.with([Task::ShareKey.on(name)]))
}

/// Returns the problem of a voter whose server works, but whose agent is gone.
fn agent_down(situation: &Situation<'_>, voter: &VoterState) -> Option<Problem> {
    let does_server_work =
        voter.server == ServerStatus::Up && voter.progress != Some(Progress::Stalled);
    if !does_server_work || voter.has_agent() {
        return None;
    }

    let name = &voter.name;
    let state = agent_state(voter);
    let message = format!("the agent of {name} {state}, but its server is up");
    let mut problem = Problem::new(Code::AgentDown, Some(name), message);
    // If this voter leads, the verdict's finding says what the lack of its agent means for the cluster.
    if let Some(finding) = finding(situation, voter, &[Code::LeaderAgentDown]) {
        problem.cause = Some(finding.code);
        problem.message = finding.message;
    }
    Some(problem.with([situation.agent_task().on(name)]))
}

/// Returns the problem of a voter that is not down, but is slow or does not keep up.
fn impaired_server(situation: &Situation<'_>, voter: &VoterState) -> Option<Problem> {
    if let Some(problem) = condition_problem(situation, voter, &Code::ServerSlow) {
        return Some(problem);
    }

    let symptom = finding(situation, voter, SYMPTOMS)?;
    // Without a quorum nothing replicates, so it is no fault of this voter that its progress cannot be verified.
    if symptom.code == Code::VoterUnverified && situation.phase == Phase::NoQuorum {
        return None;
    }
    Some(symptom)
}

/// Returns the problem of a voter that is down: its root cause, with advice that suits the cluster's state.
fn down_server(situation: &Situation<'_>, voter: &VoterState) -> Problem {
    let mut problem = root_cause(situation, voter);

    if let Some(cluster) = situation.facts.cluster_of_agents()
        && !voter.is_in_contact
        && voter.held.is_none()
    {
        // Such a group replaces its hosts instead of starting them again.
        if agent_voters::replaces_quickly(situation) && situation.has_only_agents {
            problem.advice.clear();
        }
        if problem.advice.is_empty() && situation.phase == Phase::NoQuorum {
            return problem.with_fix("restore the quorum, so that another host can take its seat");
        }
        return problem.with(agent_voters::missing_voter_advice(
            situation, cluster, voter,
        ));
    }

    // A voter may be down during its turn for maintenance. That needs no advice, unless a specific fault is known, or
    // the verdict says how to replace it.
    let hold = finding(situation, voter, DATA_HOLDS);
    let has_no_specific_fault = matches!(
        problem.cause,
        None | Some(Code::ServerSlow | Code::ServerStarting)
    ) && matches!(problem.code, Code::VoterFailed | Code::ServerDown);
    let has_turn = finding(situation, voter, &[Code::MaintenanceTurn]).is_some();
    if has_no_specific_fault && has_turn && situation.phase == Phase::Quorate {
        problem.cause = Some(Code::MaintenanceTurn);
        problem.message = format!("the server of {} is down during its turn", voter.name);
        problem.advice.clear();
        if hold.is_none() {
            return problem;
        }
    }

    // The cluster needs this voter's data, so the usual fix, a replacement, would be refused. The finding's advice
    // takes the place of all other.
    if let Some(hold) = hold {
        problem.cause = Some(hold.code);
        problem.message = format!("{}; {}", problem.message, hold.message);
        problem.advice = hold.advice;
        return problem;
    }

    problem.with(replacement_advice(situation, voter))
}

/// Returns the problem of a voter whose only fault is a new address that no quorum can register.
fn changed_address(situation: &Situation<'_>, voter: &VoterState) -> Option<Problem> {
    let (old, new) = voter.moved.as_ref()?;

    // A crash loop is not a separate fault: a server exits if it is still configured to listen on its former address.
    let is_blocked = voter
        .condition
        .as_ref()
        .is_some_and(|condition| condition.needs_operator() && condition.code != Code::CrashLoop);
    let has_other_fault =
        is_blocked || voter.held.is_some() || voter.server == ServerStatus::DataLost;
    if has_other_fault || !voter.is_in_contact || !situation.is_stranded() {
        return None;
    }

    let name = &voter.name;
    let message = format!(
        "the address of {name} has changed from {old} to {new}, and no quorum can register that"
    );
    let problem = Problem::new(Code::AddressChanged, Some(name), message)
        .with([Task::RestoreAddress.on(name)]);

    // In the other possible phase, `NoQuorum`, the problem of the lost quorum carries the advice on readdressing.
    if situation.phase == Phase::NotWritable {
        return Some(problem.with(situation.readdressing()));
    }
    Some(problem)
}

/// Returns why a voter is down, with the harmless step that brings it back.
fn root_cause(situation: &Situation<'_>, voter: &VoterState) -> Problem {
    let name = &voter.name;
    let code = if !voter.is_in_contact {
        Code::VoterFailed
    } else if voter.server == ServerStatus::Starting {
        Code::ServerNotStarted
    } else {
        Code::ServerDown
    };

    // A missing volume is reported before any fault in the data, and other obstacles after.
    let obstacle = match start_obstacle(situation, voter) {
        Some(obstacle) if obstacle.code == Code::VolumeMissing => return obstacle,
        other => other,
    };

    // `held` is a fault in the data, other than its loss, for which the voter's agent keeps the server from starting.
    if let Some(held) = voter.held {
        let message = format!("the server of {name} is held back: it {}", held.predicate);
        let mut problem = Problem::new(code, Some(name), message);
        problem.cause = Some(Code::named(held.code));
        return problem.with([Task::RestoreData.on(name)]);
    }
    if voter.server == ServerStatus::DataLost {
        let message = format!("the server of {name} has lost its data");
        return Problem::new(Code::DataLost, Some(name), message).with([Task::FindData.on(name)]);
    }

    // A refusal to start is a problem under its own code. Any other obstacle becomes the cause of the voter's problem.
    match obstacle {
        Some(obstacle) if obstacle.code == Code::StartRefused => obstacle,
        Some(obstacle) => Problem {
            code,
            cause: Some(obstacle.code),
            ..obstacle
        },
        None => unresponsive_voter(situation, voter, code),
    }
}

/// Describes what keeps the voter's server from starting, according to its agent or to the verdict.
fn start_obstacle(situation: &Situation<'_>, voter: &VoterState) -> Option<Problem> {
    let is_local = voter.id == Some(situation.facts.me);
    if let Some(condition) = &voter.condition
        && condition.is_obstacle()
    {
        return Some(condition.describe(&voter.name, is_local));
    }

    // The planner may know of a missing volume before the voter's tag has arrived.
    let unmounted = finding(situation, voter, &[Code::VolumeMissing])?;
    let condition = Condition {
        code: unmounted.code,
        detail: String::new(),
    };
    Some(condition.describe(&voter.name, is_local))
}

/// Returns the problem, with this `code`, of a voter that is down for no reported reason. The message and the advice
/// depend on whether its agent is in contact, and on what that agent sees of its server.
fn unresponsive_voter(situation: &Situation<'_>, voter: &VoterState, code: Code) -> Problem {
    let name = &voter.name;

    if !voter.is_in_contact {
        let state = agent_state(voter);
        let message = format!("voter {name} is unavailable: its agent {state}");
        match situation.facts.departure_of(voter.id) {
            Some(Departure::Terminated | Departure::Vanished) => {
                let message = format!("{message}, and its instance is terminated");
                return Problem::new(code, Some(name), message);
            }
            Some(Departure::ShuttingDown) => {
                let message = format!("{message}, and its instance is shutting down");
                return Problem::new(code, Some(name), message);
            }
            Some(Departure::NewAgent | Departure::Namesake) if situation.has_only_agents => {
                let message = format!("voter {name} is unavailable: its host runs a new agent");
                return Problem::new(code, Some(name), message);
            }
            Some(Departure::Retired) => {
                let message = format!("voter {name} is unavailable: it has left permanently");
                return Problem::new(code, Some(name), message);
            }
            Some(Departure::NewAgent | Departure::Namesake | Departure::Unlisted) | None => {}
        }

        if situation.has_new_agent(voter) {
            let message = format!(
                "voter {name} is unavailable: its host is back with a new agent, which has not found its data"
            );
            return Problem::new(code, Some(name), message).with([Task::FindData.on(name)]);
        }

        let departure = situation.facts.departure_of(voter.id);
        let is_reinstalled = matches!(departure, Some(Departure::NewAgent | Departure::Namesake));
        if is_reinstalled && situation.facts.cluster_of_agents().is_some() {
            let message = format!(
                "voter {name} is unavailable: its host runs a new agent, which has not heard from the server"
            );
            let fix = format!("restart the server on {name}");
            return Problem::new(code, Some(name), message).with_fix(fix);
        }

        let task = if situation.has_only_agents {
            Task::StartAgent
        } else if situation.may_miss_running_agents() {
            Task::ReachHost
        } else {
            Task::StartHost
        };
        let advice = scale_up(situation, Some(name)).unwrap_or_else(|| task.on(name));
        return Problem::new(code, Some(name), message).with([advice]);
    }

    if voter.responds_locally {
        let ports = list(&Vec::from_iter(voter.endpoints.values().cloned()));
        let message = format!(
            "the server of {name} responds to its agent, but not to the other hosts ({ports})"
        );
        let mut problem = Problem::new(code, Some(name), message);
        problem.cause = Some(Code::ServerUnreachable);
        return problem.with([Task::CheckPorts.on(name)]);
    }

    if voter.has_condition(&[Code::ServerSlow]) {
        let message = format!("the server of {name} keeps timing out, but its agent is alive");
        // If writes have only just committed, the server is probably overloaded, so no restart is suggested.
        let task = if situation.phase == Phase::Unconfirmed {
            Task::CheckLoad
        } else {
            Task::CheckHang
        };
        let mut problem = Problem::new(code, Some(name), message);
        problem.cause = Some(Code::ServerSlow);
        return problem.with([task.on(name)]);
    }

    if let Some(problem) = agent_voters::held_back_voter(situation, voter) {
        return problem;
    }

    if voter.has_condition(&[Code::ServerStarting]) {
        let message = format!("the server of {name} is starting");
        let mut problem = Problem::new(code, Some(name), message);
        problem.cause = Some(Code::ServerStarting);
        return problem.with_fix(format!("wait for the server of {name}"));
    }

    if voter.server == ServerStatus::Starting {
        let message = format!("the server of {name} does not respond yet");
        return Problem::new(code, Some(name), message).with([Task::StartFirstServer.on(name)]);
    }

    let message = format!("the server of {name} does not respond, but its agent is alive");
    Problem::new(code, Some(name), message).with([Task::StartServer.on(name)])
}

/// Returns what to do if the voter cannot be brought back. Returns `None` if the agents replace it themselves, if the
/// cluster is not quorate, if the voter is expected to return, or if it is held back for a fault in its data, whose
/// advice covers the replacement.
fn replacement_advice(situation: &Situation<'_>, voter: &VoterState) -> Option<Advice> {
    let facts = situation.facts;
    let name = &voter.name;
    if situation.phase != Phase::Quorate || voter.held.is_some() {
        return None;
    }

    // No agent is known to manage the membership, so only the server's own tool can replace a member. That is advised
    // only if the member's host or data is lost.
    let is_unmanaged = facts.server.is_none() && facts.verdict.is_none();
    if is_unmanaged {
        if facts.departure_of(voter.id).is_some() {
            let advice =
                "replace the member with the server's own tool, and report the voters again";
            return Some(Advice::Text(advice.to_owned()));
        }
        if voter.server != ServerStatus::DataLost {
            return None;
        }
        let advice = "otherwise replace the member with the server's own tool";
        return Some(Advice::Text(advice.to_owned()));
    }

    situation
        .replacement(name)
        .or_else(|| successor_advice(situation, voter))
}

/// Returns the advice on finding a host for the place of a voter that cannot be replaced yet.
fn successor_advice(situation: &Situation<'_>, voter: &VoterState) -> Option<Advice> {
    let name = &voter.name;
    // A pod is its own successor, once it has been deleted. That is advised only if its agent is out of contact.
    if situation.facts.settings.platform == Platform::Pod {
        if voter.is_in_contact {
            return None;
        }
        return Some(Advice::AddHost(name.clone()));
    }

    // No successor is needed if the planner already has a step for this voter, or if its host is in contact and its
    // data seems sound.
    let is_planned = situation.next_step_for(name).is_some();
    let may_not_return = !voter.is_in_contact || voter.may_be_damaged();
    if is_planned || !may_not_return {
        return None;
    }

    // `successor` names a host that waits to become a voter, unless fewer are waiting than voters are unavailable.
    let advice = match situation.successor() {
        Some(successor) if successor == situation.own_name => {
            let text = "otherwise this host is waiting to take its place, and `chronik-agent \
                        bootstrap` says why it cannot yet";
            Advice::Text(text.to_owned())
        }
        Some(successor) => Advice::AwaitSuccessor(successor),
        None if voter.is_in_contact => Advice::AddSuccessor,
        None => Advice::AddHost(name.clone()),
    };
    Some(advice)
}

/// Returns the advice to scale the StatefulSet up again, if the phase is not `Quorate` and a voter's pod was scaled
/// away without leaving the cluster. `pod` is the voter to check, or `None` for any voter. The advised size brings back
/// every voter's pod.
pub(super) fn scale_up(situation: &Situation<'_>, pod: Option<&str>) -> Option<Advice> {
    let (statefulset, desired) = situation.facts.settings.statefulset.as_ref()?;
    let last = situation
        .voters
        .iter()
        .filter_map(|voter| pod_ordinal(&voter.name, statefulset))
        .max()?;
    let ordinal = match pod {
        Some(pod) => pod_ordinal(pod, statefulset)?,
        None => last,
    };

    let is_scaled_away = ordinal >= desired.end;
    if !is_scaled_away || situation.phase == Phase::Quorate {
        return None;
    }

    Some(Advice::Text(format!(
        "run `kubectl scale statefulset {statefulset} --replicas {}`, because the cluster can \
         shrink only while it has a quorum",
        last.saturating_add(1).saturating_sub(desired.start)
    )))
}

fn is_down(voter: &VoterState) -> bool {
    let is_unresponsive = !voter.is_available && voter.server != ServerStatus::Up;
    voter.held.is_some() || is_unresponsive
}

fn agent_state(voter: &VoterState) -> &'static str {
    match voter.agent {
        Some(MemberStatus::Failed) => "has failed",
        Some(MemberStatus::Left) => "has left",
        Some(MemberStatus::Alive | MemberStatus::Suspect) => "is out of contact",
        None => "has not been seen",
    }
}
