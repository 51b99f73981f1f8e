//! Lists the usable members with the role `server`, in a deployment that uses only discovery.

use std::collections::BTreeSet;

use chronik_core::{mode::expects_cluster, node::Role, view::View};

use crate::{
    services::server_list::{ServerList, ServersUnknown},
    snapshot::Snapshot,
};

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
