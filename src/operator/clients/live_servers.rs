//! Lists the usable members with the role `server`, in a deployment that uses only discovery.

use chronik_core::{mode::VoterSource, node::Role, quorum::QuorumStatus, view::View};

use crate::{
    operator::status::report::Sources,
    services::{
        server_list::{ServerList, ServersUnknown},
        stray_hosts::expects_cluster,
    },
};

/// Returns true if the members stand for the servers, because no agent has a server or is about to start one.
pub(super) fn applies(sources: Sources<'_>, view: &View) -> bool {
    let snapshot = sources.snapshot;
    let is_undecided = sources.state.status.get().voter_list.source == VoterSource::Expected
        || snapshot.quorum.status == QuorumStatus::Conflict;
    if is_undecided || !snapshot.has_only_agents() {
        return false;
    }

    // A departed host that waited for a cluster stays in the view while its endpoints work, as in a restart of its agent.
    let members = &snapshot.membership.members;
    let has_waiting_host = view
        .members
        .iter()
        .filter_map(|usable| members.get(&usable.id))
        .any(|member| expects_cluster(member, &snapshot.founding));

    // Departed plain hosts count, so that a fleet that has shrunk to none has an empty list.
    let has_plain_host = members
        .values()
        .any(|member| member.role == Role::Server && !expects_cluster(member, &snapshot.founding));
    !has_waiting_host && (has_plain_host || !view.is_complete())
}

pub(super) fn list(view: &View) -> Result<ServerList, ServersUnknown> {
    let members = view.members().ok_or(ServersUnknown::Joining)?;
    let servers = members
        .iter()
        .filter(|member| member.role == Role::Server && !member.is_draining);

    Ok(ServerList {
        servers: servers.map(|member| member.server.clone()).collect(),
        leader: None,
        stale: false,
    })
}
