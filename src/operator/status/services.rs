//! Reports the endpoints that fail their checks, and the hosts that are draining or hold up the list for clients.

use chronik_rules::status::{Code, Problem, list};

use crate::{
    services::{
        check_summary::{EndpointHosts, ServiceHealth},
        stray_hosts,
    },
    snapshot::Snapshot,
};

/// Returns one problem for each endpoint that fails anywhere, and one note for all draining hosts.
pub(super) fn problems(snapshot: &Snapshot) -> Vec<Problem> {
    let health = ServiceHealth::of(&snapshot.membership);

    let mut problems = Vec::new();
    for (endpoint, hosts) in &health.endpoints {
        if !hosts.failing.is_empty() {
            problems.push(failing_endpoint(endpoint.as_str(), hosts, snapshot));
        }
    }

    let draining = &health.draining;
    if !draining.is_empty() {
        let verb = if draining.len() == 1 { "is" } else { "are" };
        let message = format!(
            "{} {verb} draining, so clients are not sent there",
            list(draining)
        );
        problems.push(Problem::note(
            Code::HostDraining,
            only_host(draining),
            message,
        ));
    }
    problems.extend(stray_hosts_note(snapshot));
    problems
}

fn stray_hosts_note(snapshot: &Snapshot) -> Option<Problem> {
    let strays = stray_hosts::names(&snapshot.membership, &snapshot.founding);
    if strays.is_empty() {
        return None;
    }

    let hosts = list(&strays);
    let verb = if strays.len() == 1 { "waits" } else { "wait" };
    let message =
        format!("{hosts} {verb} for a cluster, so clients and handlers get no list of the hosts");
    let fix = format!(
        "if these hosts use only discovery, remove --bootstrap-expect, --founders and --server \
         on {hosts}, and restart the agent there"
    );
    Some(Problem::note(Code::HostExpectsCluster, only_host(&strays), message).with_fix(fix))
}

pub(super) fn cut_off(own_name: &str) -> Problem {
    let message =
        "this agent has lost contact with the others, and lists only the services that it reaches";
    let fix = "if their agents run, check this host's network, and that the gossip port is open for TCP \
               and UDP";
    Problem::new(Code::NoContact, Some(own_name), message).with_fix(fix)
}

/// This is only a note while another host has the service, as in every rollout. With servers, their own checks decide the health.
fn failing_endpoint(endpoint: &str, hosts: &EndpointHosts, snapshot: &Snapshot) -> Problem {
    let node = only_host(&hosts.failing);
    let failure = format!(
        "the endpoint {endpoint} fails its check on {}",
        list(&hosts.failing)
    );

    let kinds = Vec::from_iter(hosts.failures.iter().cloned());
    let how = if kinds.is_empty() {
        String::new()
    } else {
        format!(" ({})", list(&kinds))
    };

    let problem = if hosts.usable == 0 && snapshot.has_only_agents() {
        let message = format!("{failure}{how}, and no other live agent offers it");
        Problem::new(Code::EndpointFailing, node, message)
    } else {
        let message = format!("{failure}{how}, so clients are not sent there");
        Problem::note(Code::EndpointFailing, node, message)
    };
    problem.with_fix("start its service or read its log, or correct --endpoint or --endpoint-check")
}

fn only_host(names: &[String]) -> Option<&str> {
    match names {
        [name] => Some(name),
        _ => None,
    }
}
