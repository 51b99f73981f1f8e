//! Keeps an empty server from taking over the vote of another server that had its endpoint.
//!
//! Many servers identify members by address. A reinstalled host has no start history, so only the voter list shows that
//! the other voters would count its empty log as that of the old member.

use super::{
    inputs::DecisionInputs,
    reason::{Reason, wait_cause::WaitCause},
};
use crate::{
    bootstrap::{
        cluster::{Cluster, Voter, initial_config::InitialConfig},
        config::ServerJoinMethod,
        server_report::KnownAgent,
        storage::record::BootstrapRecord,
    },
    node::NodeId,
};

/// Returns the reason to wait if an empty local server has the endpoint of a voter that may have run. `announced` holds
/// the cluster's voters with their current endpoints.
pub(super) fn wait_reason(
    cluster: &Cluster,
    announced: &[Voter],
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> Option<Reason> {
    let me = inputs.own_entry();
    if cluster.has_voter(me.id) {
        return None;
    }
    let occupant = |voters: &[Voter]| {
        me.endpoints.iter().find_map(|(name, address)| {
            // An endpoint that the servers share, such as a load balancer's, identifies none of them.
            let mut owners = voters
                .iter()
                .filter(|voter| voter.endpoints.get(name) == Some(address));
            let voter = owners.next().filter(|_| owners.next().is_none())?;
            // Gossip may not supply the endpoints of an agent that failed before this one started.
            let ran_here = |agent: &KnownAgent<'_>| {
                agent.ran_unlisted()
                    && agent
                        .entry
                        .endpoints
                        .get(name)
                        .is_none_or(|it| it == address)
            };
            let may_have_run = match voter.id {
                Some(id) => voters.len() > 1 || !inputs.is_alive(id),
                None => {
                    cluster.founding.is_none()
                        || known_agents(cluster, record, inputs).iter().any(ran_here)
                }
            };
            may_have_run.then(|| format!("{name}={address} belongs to voter {voter}"))
        })
    };
    let details = occupant(&cluster.voters).or_else(|| occupant(announced))?;
    let remedy = "remove that voter with the server's own tool, then list the remaining ones with `chronik-agent bootstrap \
         complete --voter VOTER` on one of their hosts";
    Some(WaitCause::ENDPOINT_IN_USE.reason(&details, remedy))
}

/// Returns true if only the voter list can show that the local server is new, so that the list must be up to date.
pub(super) fn needs_current_voters(
    cluster: &Cluster,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> bool {
    inputs.config().entry == ServerJoinMethod::Free
        && inputs.server().is_some_and(|server| !server.has_state)
        && !inputs.own_entry().endpoints.is_empty()
        && !cluster.has_say(record.node_id())
        && record
            .start_history(cluster.id)
            .is_none_or(|history| !history.named && !history.begun)
}

/// Returns the agents to which a voter list can refer: those that gossip knows, and the remaining founders.
pub(crate) fn known_agents<'a>(
    cluster: &'a Cluster,
    record: &BootstrapRecord,
    inputs: &'a DecisionInputs,
) -> Vec<KnownAgent<'a>> {
    let reports = &record.knowledge.reports;
    let lists = reports
        .values()
        .filter_map(|it| it.group.as_ref())
        .filter(|it| it.cluster_id == cluster.id);
    let listed: Vec<NodeId> = lists
        .flat_map(|list| &list.voters)
        .filter_map(|voter| voter.id)
        .collect();
    // Gossip comes first: it knows the address of a founder that has moved since.
    let known = inputs.known_nodes();
    let founders = cluster.founding.iter().flat_map(InitialConfig::founders);
    let gone = founders.filter(|founder| known.iter().all(|node| node.id != founder.id));
    let agents = known.iter().copied().chain(gone).map(|entry| KnownAgent {
        entry,
        is_alive: inputs.is_alive(entry.id),
        holds_data: reports
            .get(&entry.id)
            .and_then(|report| report.holds.as_ref())
            .is_some_and(|claim| claim.cluster_id == cluster.id),
        was_listed: cluster.has_say(entry.id) || listed.contains(&entry.id),
    });
    agents.collect()
}
