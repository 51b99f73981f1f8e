//! Keeps an empty server from taking over the vote of another server that had its endpoint.
//!
//! Many servers identify members by address. A reinstalled host has no start history, so only the voter list shows that
//! the other voters would count its empty log as that of the old member.

use crate::{
    bootstrap::{
        BootstrapRecord, Cluster, DecisionInputs, KnownAgent, Reason, ReportedEndpoints,
        Successors, Voter, WaitCause, reused_endpoint::known_agents,
    },
    node::{EndpointName, Endpoints},
};

/// Returns the reason to wait if an empty local server has the endpoint of a voter that may have run. `announced` holds
/// the cluster's voters with their current endpoints.
pub(super) fn wait_reason(
    cluster: &Cluster,
    announced: &[Voter],
    successors: Option<&Successors>,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> Option<Reason> {
    // If this node is a voter, the endpoint is its own, and the start history shows whether data was lost.
    if cluster.has_voter(inputs.own_entry().id) {
        return None;
    }

    let among = |voters| describe_reused_endpoint(voters, cluster, record, inputs);
    let among_known_voters = || among(&cluster.voters).or_else(|| among(announced));
    let details = match successors {
        Some(listed) if listed.config_index.is_some() => {
            if listed.apply_to(cluster).has_voter(inputs.own_entry().id) {
                return None;
            }
            among(&listed.voters)?
        }
        // The servers may still count a voter that the agents have replaced.
        Some(_) => {
            among_known_voters().or_else(|| describe_former_server(cluster, record, inputs))?
        }
        None => among_known_voters()?,
    };
    let remedy = "remove that voter with the server's own tool, then list the remaining ones with \
                  `chronik-agent bootstrap complete --voter VOTER` on one of their hosts";
    if successors.is_some_and(|successors| successors.config_index.is_none()) {
        let remedy = format!(
            "use a host with another address, because the servers may still count the old \
             member; or {remedy}, after which the agents no longer replace voters"
        );
        return Some(WaitCause::ENDPOINT_IN_USE.reason(&details, &remedy));
    }
    Some(WaitCause::ENDPOINT_IN_USE.reason(&details, remedy))
}

/// Describes the first local endpoint at which the server of another agent has held this cluster's data.
fn describe_former_server(
    cluster: &Cluster,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> Option<String> {
    let me = inputs.own_entry();

    for (name, address) in &me.endpoints {
        // An endpoint that the servers share, such as a load balancer's, identifies none of them.
        let has_endpoint = |endpoints: &Endpoints| endpoints.get(name) == Some(address);
        if cluster
            .voters
            .iter()
            .any(|founder| has_endpoint(&founder.endpoints))
        {
            continue;
        }

        for (&id, report) in record.replicated_state.server_reports() {
            // A server that has lost its data claims none, but is still counted.
            let claim = report.holds.as_ref();
            let is_of_this_cluster = claim.is_none_or(|claim| claim.cluster_id == cluster.id);
            let ran_here =
                ReportedEndpoints::of(report).is_some_and(|reported| has_endpoint(&reported.0));
            if id != me.id && is_of_this_cluster && ran_here {
                return Some(format!(
                    "{name}={address} belongs to voter {}",
                    inputs.name_of(id)
                ));
            }
        }
    }
    None
}

/// Describes the first local endpoint that belongs to one of `voters`, if that voter may have run.
fn describe_reused_endpoint(
    voters: &[Voter],
    cluster: &Cluster,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> Option<String> {
    for (name, address) in &inputs.own_entry().endpoints {
        // An endpoint that the servers share, such as a load balancer's, identifies none of them.
        let owners: Vec<&Voter> = voters
            .iter()
            .filter(|voter| voter.endpoints.get(name) == Some(address))
            .collect();
        let [voter] = owners[..] else {
            continue;
        };

        // A voter with a known agent is assumed to have run. With only one voter, however, the check above cannot
        // recognise a shared endpoint, so that voter is passed over while its agent is alive. A voter that is known
        // only by its endpoint may have run before there were agents, or beside an agent that has since departed.
        let may_have_run = if let Some(id) = voter.id {
            voters.len() > 1 || !inputs.is_alive(id)
        } else {
            let is_older_than_agents = cluster.initial_config.is_none();
            is_older_than_agents
                || has_unknown_data_holder(cluster, record, inputs, name, address)
                || known_agents(cluster, record, inputs)
                    .iter()
                    .any(|agent| may_have_run_at(agent, name, address))
        };
        if may_have_run {
            return Some(format!("{name}={address} belongs to voter {voter}"));
        }
    }
    None
}

/// Returns true if the server of a departed agent may have run as the voter that is known only by this endpoint.
fn may_have_run_at(agent: &KnownAgent<'_>, name: &EndpointName, address: &str) -> bool {
    // Gossip may not supply the endpoints of an agent that failed before this one started.
    let announced = agent.entry.endpoints.get(name);
    agent.ran_unlisted() && announced.is_none_or(|announced| announced == address)
}

/// Returns true if a server that neither gossip nor a voter list shows may have held this cluster's data at the endpoint.
/// A new agent can receive its report before gossip tells it of the departed agent, or after gossip has dropped that.
fn has_unknown_data_holder(
    cluster: &Cluster,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
    name: &EndpointName,
    address: &str,
) -> bool {
    let state = &record.replicated_state;
    let in_gossip = inputs.known_nodes();

    state.server_reports().any(|(&id, report)| {
        let holds_data = report
            .holds
            .as_ref()
            .is_some_and(|claim| claim.cluster_id == cluster.id);
        let is_known = state.lists(id) || in_gossip.iter().any(|node| node.id == id);
        let ran_elsewhere = ReportedEndpoints::of(report)
            .is_some_and(|reported| reported.0.get(name).is_some_and(|other| other != address));
        holds_data && !is_known && !ran_elsewhere && !state.is_gone(id)
    })
}
