//! Lists the live agents with the role `server`, in a deployment that uses only discovery.

use std::sync::Arc;

use chronik_core::{
    bootstrap::Attestation,
    membership::{BootstrapSummary, Member, ReservedTag, datacenter},
    node::{NodeId, Role},
    quorum::QuorumStatus,
};

use crate::{
    endpoint_check,
    server_list::{ServerClaim, ServerList, UsableServer},
    snapshot::Snapshot,
};

/// Returns true if no agent has a server, and none is about to start one. Nothing then says more about a host than that
/// its agent is alive.
pub(super) fn is_discovery_only(snapshot: &Snapshot) -> bool {
    let cluster = snapshot.founding.cluster.as_ref();
    let has_server =
        snapshot.server.is_some() || cluster.is_some_and(|cluster| cluster.established);
    // An agent that has not met its seeds yet cannot tell whether they have servers.
    if has_server || snapshot.is_searching() || snapshot.quorum.status == QuorumStatus::Conflict {
        return false;
    }

    let hosts = || {
        snapshot
            .membership
            .members
            .values()
            .filter(|member| member.role == Role::Server)
    };
    // `expect` is a host's `--bootstrap-expect`, so that host means to form a cluster.
    let awaits_bootstrap = cluster.is_none() && hosts().any(|member| member.expect.is_some());
    hosts().next().is_some() && !awaits_bootstrap && !hosts().any(shows_server)
}

pub(super) fn list(snapshot: &Snapshot) -> Arc<ServerList> {
    let mut servers: Vec<_> = snapshot
        .membership
        .active_servers()
        .map(|agent| describe(agent, None))
        .collect();
    servers.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));

    Arc::new(ServerList {
        servers,
        leader: None,
        stale: snapshot.quorum.stale,
    })
}

pub(super) fn describe(agent: &Member, leader: Option<NodeId>) -> UsableServer {
    let mut tags = agent.tags.clone();
    tags.retain(|key, _| !ReservedTag::has_prefix(key));

    UsableServer {
        name: agent.name.clone(),
        id: agent.id,
        ip: agent.addr.ip(),
        leader: leader == Some(agent.id),
        endpoints: endpoint_check::usable_endpoints(agent),
        has_failing_check: endpoint_check::has_failing_check(agent),
        datacenter: datacenter::of(&agent.tags).map(str::to_owned),
        tags,
    }
}

/// Returns true if the member's metadata shows any sign of a local server.
fn shows_server(member: &Member) -> bool {
    let BootstrapSummary {
        attestation,
        server_up,
        established,
        ..
    } = member.founding;
    attestation != Attestation::Silent
        || server_up.is_some()
        || established
        || ServerClaim::of(member).is_some()
}
