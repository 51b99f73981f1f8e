//! Finds the endpoints that are out of service on some or all of their hosts, and the hosts that are draining.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::{
    node::{EndpointName, NodeId},
    problem_code::Code,
};

use super::{
    advice::{Advice, MAX_NAMES, list, only_host, sorted},
    command::Command,
    hosts::{HostState, Remark},
    problem::Problem,
    services::ServiceState,
    situation::{Phase, Situation},
};

/// The hosts that are expected to serve one endpoint.
#[derive(Debug, Default)]
struct EndpointHosts {
    offered: usize,
    failing: Vec<String>,
    /// The ways in which those checks fail, as far as their agents say.
    failures: BTreeSet<String>,
    /// The hosts whose agents have failed, have left or are out of reach, and whose services show no sign of life.
    absent: Vec<String>,
    /// Those among them that have left. The service may have been retired with them.
    departed: Vec<NodeId>,
    drained: Vec<String>,
}

/// Returns at most one problem for each endpoint, and one note for all draining hosts.
pub(super) fn problems(situation: &Situation<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (endpoint, hosts) in hosts_by_endpoint(situation) {
        problems.extend(endpoint_problem(situation, endpoint, hosts));
    }

    problems.extend(draining_note(&situation.hosts));
    problems
}

fn hosts_by_endpoint<'a>(
    situation: &'a Situation<'_>,
) -> BTreeMap<&'a EndpointName, EndpointHosts> {
    let mut endpoints = BTreeMap::<_, EndpointHosts>::new();
    for host in &situation.hosts {
        for service in &host.services {
            let hosts = endpoints.entry(&service.name).or_default();
            match service.state {
                ServiceState::Passing | ServiceState::Unchecked => hosts.offered += 1,
                ServiceState::Failing => {
                    hosts.failing.push(host.name.clone());
                    hosts
                        .failures
                        .extend(service.failure.map(|failure| failure.to_string()));
                }
                ServiceState::Unknown if !host.remarks.contains(&Remark::Replaced) => {
                    hosts.absent.push(host.name.clone());
                    hosts
                        .departed
                        .extend(host.id.filter(|_id| host.has_departed()));
                }
                ServiceState::Draining => hosts.drained.push(host.name.clone()),
                ServiceState::Unknown | ServiceState::Down => {}
            }
        }
    }
    endpoints
}

/// An endpoint degrades the cluster only if no host offers it, because some host is out of service in every rollout.
/// Servers that have no quorum have a problem that explains it.
fn endpoint_problem(
    situation: &Situation<'_>,
    endpoint: &EndpointName,
    hosts: EndpointHosts,
) -> Option<Problem> {
    let is_outage =
        hosts.offered == 0 && (situation.has_only_agents || situation.phase == Phase::Quorate);
    if !hosts.failing.is_empty() {
        return Some(failing_checks(endpoint, hosts, is_outage));
    }
    // An agent that is cut off has a problem of its own, and may be wrong about the others.
    if !is_outage || situation.is_cut_off() {
        return None;
    }
    if !hosts.drained.is_empty() {
        return Some(all_drained(endpoint, hosts.drained));
    }
    if hosts.absent.is_empty() {
        return None;
    }

    let absent = sorted(hosts.absent);
    let message = format!(
        "no host offers the endpoint {endpoint}, because it does not respond on {}",
        list(&absent)
    );
    let problem = Problem::new(Code::EndpointUnavailable, None, message);
    let forget = hosts.departed.iter().take(MAX_NAMES).filter_map(|id| {
        Some(Command::forget(situation.facts, *id)?.only_if("if the service is retired"))
    });
    Some(problem.with([Advice::BringBack(1, absent)]).with(forget))
}

fn all_drained(endpoint: &EndpointName, drained: Vec<String>) -> Problem {
    let hosts = list(&sorted(drained));
    let message =
        format!("no host offers the endpoint {endpoint}, because it is drained on {hosts}");
    let fix =
        format!("unless a restart is under way, run `chronik-agent drain --cancel` on {hosts}");
    Problem::new(Code::EndpointUnavailable, None, message).with_fix(fix)
}

fn failing_checks(endpoint: &EndpointName, hosts: EndpointHosts, is_outage: bool) -> Problem {
    let failing = sorted(hosts.failing);
    let node = only_host(&failing);

    let mut failure = format!(
        "the endpoint {endpoint} fails its check on {}",
        list(&failing)
    );
    if !hosts.failures.is_empty() {
        failure += &format!(" ({})", list(&Vec::from_iter(hosts.failures)));
    }

    let problem = if is_outage {
        let message = format!("{failure}, and no other host offers it");
        Problem::new(Code::EndpointFailing, node, message)
    } else {
        let message = format!("{failure}, so clients are not sent there");
        Problem::note(Code::EndpointFailing, node, message)
    };
    problem.with_fix(format!(
        "make the service on {} answer its --endpoint-check at its --endpoint",
        list(&failing)
    ))
}

fn draining_note(hosts: &[HostState]) -> Option<Problem> {
    let draining = hosts
        .iter()
        .filter(|host| host.remarks.contains(&Remark::Draining));
    let names = sorted(draining.map(|host| host.name.clone()).collect());
    if names.is_empty() {
        return None;
    }

    let verb = if names.len() == 1 { "is" } else { "are" };
    let message = format!(
        "{} {verb} draining, so clients are not sent there",
        list(&names)
    );
    let fix = "a drain for a restart ends by itself; otherwise, to put a drained host back in service, run `chronik-agent drain --cancel` on it";
    Some(Problem::note(Code::HostDraining, only_host(&names), message).with_fix(fix))
}
