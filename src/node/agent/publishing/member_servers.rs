//! Lists the usable members with the role `server`, in a deployment that uses only discovery.

use std::collections::BTreeSet;

use chronik_core::{
    membership::Member, mode::VoterSource, node::Role, quorum::QuorumStatus, view::View,
};

use crate::{
    services::{
        server_list::{ServerList, ServersUnknown},
        stray_hosts::expects_cluster,
    },
    snapshot::Snapshot,
};

/// Returns true if the members stand for the servers, because no agent has a server or is about to start one.
pub(crate) fn applies(snapshot: &Snapshot, voters: VoterSource, view: &View) -> bool {
    let is_undecided =
        voters == VoterSource::Expected || snapshot.quorum.status == QuorumStatus::Conflict;
    if is_undecided || !snapshot.has_only_agents() {
        return false;
    }

    // Departed hosts count, so that a fleet that has shrunk to none has an empty list.
    let is_plain_host = |member: &Member| {
        member.role == Role::Server && !expects_cluster(member, &snapshot.founding)
    };
    snapshot.membership.members.values().any(is_plain_host) || !view.is_complete()
}

pub(crate) fn list(snapshot: &Snapshot, view: &View) -> Result<ServerList, ServersUnknown> {
    // A departed host that waited for a cluster stays in the view while its endpoints work.
    let all = snapshot.membership.members.values();
    let strays: BTreeSet<_> = all
        .filter(|member| expects_cluster(member, &snapshot.founding))
        .map(|member| member.id)
        .collect();

    let members = view.members().ok_or(ServersUnknown::Joining)?;
    let servers = members.iter().filter(|member| {
        member.role == Role::Server && !member.is_draining && !strays.contains(&member.id)
    });

    Ok(ServerList {
        servers: servers.map(|member| member.server.clone()).collect(),
        leader: None,
        stale: false,
    })
}
