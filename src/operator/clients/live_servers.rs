//! Lists the usable members with the role `server`, in a deployment that uses only discovery.

use chronik_core::{mode::VoterSource, node::Role, quorum::QuorumStatus, view::View};

use crate::{
    operator::status::report::Sources,
    services::server_list::{ServerList, ServersUnknown},
};

/// Returns true if the members stand for the servers, because no agent has a server or is about to start one.
pub(super) fn applies(sources: Sources<'_>, view: &View) -> bool {
    let snapshot = sources.snapshot;
    let is_undecided = sources.state.status.get().voter_list.source == VoterSource::Expected
        || snapshot.quorum.status == QuorumStatus::Conflict;

    let mut members = snapshot.membership.members.values();
    let has_hosts = members.any(|member| member.role == Role::Server) || !view.is_complete();
    has_hosts && !is_undecided && snapshot.has_only_agents()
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
