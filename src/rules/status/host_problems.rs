//! Gives each faulty host a problem with a fix, unless it has one as a voter, or through its services.
//!
//! A fault of a host degrades the cluster only if the loss of that host would. Otherwise the health would improve when
//! the host dies.

use std::collections::BTreeSet;

use chronik_core::{
    key_rollout,
    membership::{MemberStatus, ReservedTag, datacenter},
    problem_code::Code,
};

use super::{
    advice::{Advice, MAX_NAMES, Task, list, only_host, plural, sorted},
    command::Command,
    hosts::{HostHealth, HostState, Remark},
    problem::Problem,
    situation::{Phase, Situation},
    trust_problems,
    voters::ServerSummary,
};

/// Returns the problems of this agent's own contact with the others, and of the members that it cannot reach.
pub(super) fn contact_problems(situation: &Situation<'_>, listed: &[Problem]) -> Vec<Problem> {
    let mut problems = Vec::new();

    let is_explained = listed.iter().any(|problem| problem.code == Code::NoContact);
    if situation.is_cut_off() && situation.has_only_agents && !is_explained {
        problems.push(cut_off(situation));
    }
    if situation.facts.contact.is_unreached {
        problems.extend(unreached(situation));
    }

    for host in &situation.hosts {
        if host.remarks.contains(&Remark::Unreachable) {
            problems.extend(unreachable(situation, host));
        }
    }
    problems.extend(trust_problems::problems(situation));
    problems
}

/// Returns one note for each kind of fault that no `listed` problem covers.
///
/// They are only notes, because the quorum does not depend on them, and a rollout that waits for a healthy cluster would
/// stop at each host that it has replaced.
pub(super) fn notes(situation: &Situation<'_>, listed: &[Problem]) -> Vec<Problem> {
    // An agent with a stale view may be the one that is cut off.
    if situation.facts.quorum.stale {
        return Vec::new();
    }

    let mut notes = Vec::new();
    if situation.phase != Phase::DiscoveryOnly
        && let Some(mut failed) = failed_members(situation, listed)
    {
        failed.degrades = false;
        notes.push(failed);
    }

    notes.extend(unresponsive_members(situation, listed));
    notes.extend(closed_ports(situation));
    notes.extend(pending_key(situation));
    // During an outage or a recovery, such a server may have to stay stopped.
    if situation.phase == Phase::Quorate {
        notes.extend(stopped_non_voters(situation, listed));
    }
    notes
}

/// Returns one problem for all failed agents, apart from the voters and the hosts that `listed` names.
pub(super) fn failed_members(situation: &Situation<'_>, listed: &[Problem]) -> Option<Problem> {
    let is_explained = explained_by(situation, listed);
    let mut failed: Vec<&HostState> = situation
        .hosts
        .iter()
        .filter(|host| host.health == HostHealth::Failed && !host.has_vote())
        .filter(|host| !is_explained(host))
        .collect();
    // The status is computed for every snapshot, and usually nothing has failed.
    if failed.is_empty() {
        return None;
    }

    // An unreachable datacenter has one problem for all of its members.
    let outages = datacenter::unreachable(situation.facts.membership);
    failed.retain(|host| {
        let site = situation
            .member(host)
            .and_then(|member| datacenter::of(&member.tags));
        site.is_none_or(|name| !outages.contains_key(name))
    });
    failed.sort_by(|one, other| alphanumeric_sort::compare_str(&one.name, &other.name));

    if failed.is_empty() {
        return None;
    }

    let forget = failed.iter().take(MAX_NAMES).filter_map(|host| {
        let condition = format!("if {} is permanently gone", label(situation, host));
        Some(Command::forget(situation.facts, host.id?)?.only_if(condition))
    });

    // The agent of a host that has a live namesake has probably been started already.
    let stopped = failed
        .iter()
        .filter(|host| !situation.has_live_namesake(host));
    let stopped = Vec::from_iter(stopped.map(|host| host.name.clone()));
    let start = (!stopped.is_empty()).then_some(Advice::On(Task::StartAgent, stopped));

    let labels = Vec::from_iter(failed.iter().map(|host| label(situation, host)));
    let message = format!(
        "{} failed: {}",
        plural(labels.len(), "agent"),
        list(&labels)
    );
    let problem = Problem::new(Code::MemberFailed, None, message);
    Some(problem.with(start).with(forget))
}

/// Returns the name of `host`, with its address if a live host has the same name.
fn label(situation: &Situation<'_>, host: &HostState) -> String {
    match situation.member(host) {
        Some(member) if situation.has_live_namesake(host) => {
            format!("{} at {}", host.name, member.addr)
        }
        _ => host.name.clone(),
    }
}

fn cut_off(situation: &Situation<'_>) -> Problem {
    let message =
        "this agent has lost contact with the others, and lists only the services that it reaches";
    let fix = "if their agents run, check this host's network, and that the gossip port is open for TCP \
               and UDP";
    Problem::new(Code::NoContact, Some(&situation.own_name), message).with_fix(fix)
}

/// Describes an agent that the other hosts do not reach, as on a container bridge without hairpin NAT.
fn unreached(situation: &Situation<'_>) -> Option<Problem> {
    let facts = situation.facts;
    let me = &situation.own_name;
    let addr = facts.membership.members.get(&facts.me)?.addr;
    let port = addr.port();

    let message =
        format!("no other host reaches {me} at its address {addr}, which is not among the seeds");
    let fix = format!(
        "on a container bridge, publish port {port} for UDP and TCP and start the agent with \
         --advertise HOST_IP:PUBLISHED_PORT, or use the host's network; otherwise open that port"
    );
    Some(Problem::new(Code::MemberUnreachable, Some(me), message).with_fix(fix))
}

/// Describes a member whose messages arrive, but which cannot be reached at its advertised address.
fn unreachable(situation: &Situation<'_>, host: &HostState) -> Option<Problem> {
    let name = &host.name;
    let addr = situation.member(host)?.addr;

    let message =
        format!("{name} sends messages, but this host cannot reach it at its address {addr}");
    let fix = format!(
        "start the agent of {name} with an --advertise address that the others can reach, or open \
         that port for UDP and TCP"
    );
    let mut problem = Problem::new(Code::MemberUnreachable, Some(name), message);
    problem.degrades = host.has_vote() || situation.phase != Phase::Quorate;
    Some(problem.with_fix(fix))
}

/// Names the members that keep a new gossip key from being used.
fn pending_key(situation: &Situation<'_>) -> Option<Problem> {
    let facts = situation.facts;
    let mut members = facts.membership.active();
    let key = members.find_map(|member| ReservedTag::PendingKey.of(&member.tags))?;

    let lacking = key_rollout::members_without(key, facts.membership);
    let lacking = Vec::from_iter(lacking);
    let names = sorted(lacking.iter().map(|it| it.name.to_string()).collect());
    let problem = if names.is_empty() {
        let message =
            format!("gossip is not encrypted yet, but every known member has the key {key}");
        let fix = "wait a few seconds; if a former member stays out of reach, start it, or restart \
                   this agent with --require-encryption";
        Problem::note(Code::KeyPending, None, message).with_fix(fix)
    } else {
        let hosts = list(&names);
        let message =
            format!("gossip is not encrypted yet, because the key {key} is missing on {hosts}");
        let fix = format!("restart the agent on {hosts} with that key in --encrypt-key-file");
        let down = lacking.iter().filter(|member| !member.status.is_active());
        let forget = down.take(MAX_NAMES).filter_map(|member| {
            let condition = format!("if {} is permanently gone", member.name);
            Some(Command::forget(facts, member.id)?.only_if(condition))
        });
        Problem::note(Code::KeyPending, only_host(&names), message)
            .with_fix(fix)
            .with(forget)
    };
    Some(problem)
}

/// Names the agents that are suspected, or that keep being suspected.
fn unresponsive_members(situation: &Situation<'_>, listed: &[Problem]) -> Option<Problem> {
    let is_explained = explained_by(situation, listed);
    let names = names_of(situation, |host| {
        let is_suspect = host.agent == Some(MemberStatus::Suspect);
        let is_unresponsive = is_suspect || host.remarks.contains(&Remark::Flapping);
        is_unresponsive && host.is_faulty() && !is_explained(host)
    });
    if names.is_empty() {
        return None;
    }

    let hosts = list(&names);
    let message = format!("probes have recently gone unanswered by {hosts}");
    let fix = format!("if this persists, check the network and the CPU load of {hosts}");
    Some(Problem::note(Code::MemberUnresponsive, only_host(&names), message).with_fix(fix))
}

/// Names the agents that have not answered this one directly over UDP. The firewall may be on either side.
fn closed_ports(situation: &Situation<'_>) -> Vec<Problem> {
    let notes = [
        closed_port(situation, &Remark::TcpOnly, "only over TCP", "UDP"),
        closed_port(
            situation,
            &Remark::Indirect,
            "only through other agents",
            "UDP and TCP",
        ),
    ];
    notes.into_iter().flatten().collect()
}

fn closed_port(
    situation: &Situation<'_>,
    remark: &Remark,
    path: &str,
    protocols: &str,
) -> Option<Problem> {
    let is_affected = |host: &HostState| host.remarks.contains(remark);
    let first = situation.hosts.iter().find(|host| is_affected(host))?;
    let port = situation.member(first)?.addr.port();

    let names = names_of(situation, is_affected);
    let hosts = list(&names);
    let message = format!("the last probe reached {hosts} {path}");
    let note = Problem::note(Code::GossipBlocked, only_host(&names), message);
    let open_port = format!(
        "open port {port} for {protocols} in both directions between this host and {hosts}"
    );

    let membership = situation.facts.membership;
    let others = membership.active().count().saturating_sub(1);
    if names.len() < others {
        return Some(note.with_fix(format!("if this persists, {open_port}")));
    }

    // It concerns all the others, so the cause is probably here.
    let addr = membership.members.get(&situation.facts.me)?.addr;
    let note = note.with_fix(format!(
        "if this persists, make sure that this agent's --advertise address, {addr}, leads to it, \
         and {open_port}"
    ));
    let is_cause = situation.lacks_quorum() && situation.has_only_agents;
    Some(if is_cause { note.leading() } else { note })
}

/// Names the hosts without a vote whose servers have data, but do not respond. Only their own agents know whether they
/// may start.
fn stopped_non_voters(situation: &Situation<'_>, listed: &[Problem]) -> Option<Problem> {
    let is_explained = explained_by(situation, listed);
    let names = names_of(situation, |host| {
        host.server == ServerSummary::Down && !host.has_vote() && !is_explained(host)
    });
    if names.is_empty() {
        return None;
    }

    let is_local = names.contains(&situation.own_name);
    let may_start = situation.facts.bootstrap.decision.reasons().is_empty();
    let advice = if is_local && may_start {
        Task::StartServer.on(&situation.own_name)
    } else {
        Advice::On(Task::SeeStatus, names.clone())
    };

    let message = format!(
        "the server does not respond on {}, which has no vote",
        list(&names)
    );
    Some(Problem::note(Code::NonVoterDown, only_host(&names), message).with([advice]))
}

fn names_of(situation: &Situation<'_>, is_wanted: impl Fn(&HostState) -> bool) -> Vec<String> {
    let hosts = situation.hosts.iter().filter(|host| is_wanted(host));
    sorted(hosts.map(|host| host.name.clone()).collect())
}

/// Returns a test of whether a `listed` problem explains why a host does not respond. A problem has only a name, so it
/// may be about a live host of the same name.
fn explained_by(situation: &Situation<'_>, listed: &[Problem]) -> impl Fn(&HostState) -> bool {
    let names: BTreeSet<&String> = listed
        .iter()
        .filter(|problem| !problem.code.concerns_only_clients())
        .filter_map(|problem| problem.node.as_ref())
        .collect();

    move |host| {
        names.contains(&host.name) && (host.has_vote() || !situation.has_live_namesake(host))
    }
}
