//! Finds the hosts that the list of servers offers because of their own checks, and not as a cluster's servers.

use std::collections::BTreeSet;

use chronik_core::{
    membership::Member,
    mode::expects_cluster,
    node::Role,
    view::{UsableMember, View},
};

use crate::{services::server_list::PlainHosts, snapshot::Snapshot};

/// Returns the members with the role `server`, for a deployment that uses only discovery.
pub(crate) fn as_servers(snapshot: &Snapshot, view: &View) -> PlainHosts {
    // A departed host that waited for a cluster stays in the view while its endpoints work.
    let all = snapshot.membership.members.values();
    let strays: BTreeSet<_> = all
        .filter(|member| expects_cluster(member, &snapshot.founding))
        .map(|member| member.id)
        .collect();

    let hosts = candidates(view).filter(|host| !strays.contains(&host.id));
    PlainHosts::new(hosts.cloned().collect(), None)
}

/// Returns the hosts without a seat. One that waits for a seat offers none of the seats' own endpoints.
pub(crate) fn beside_seats(snapshot: &Snapshot, view: &View) -> PlainHosts {
    let members = &snapshot.membership.members;
    let seeks_seat = |member: &Member| member.expect.is_some() || member.has_server();
    let has_seat = |member: &Member| match &snapshot.founding.cluster {
        Some(cluster) if !cluster.voters.is_empty() => {
            let mut voters = cluster.voters.iter();
            voters.any(|voter| voter.is(member.id, &member.endpoints))
        }
        Some(_) | None => seeks_seat(member),
    };

    let seated = members.values().filter(|member| has_seat(member));
    let seat_endpoints: BTreeSet<_> = seated
        .flat_map(|member| member.endpoints.keys().cloned())
        .collect();

    let hosts = candidates(view).filter_map(|host| {
        let member = members.get(&host.id).filter(|member| !has_seat(member))?;
        host.with_endpoints(|name| !seeks_seat(member) || !seat_endpoints.contains(name))
    });
    PlainHosts::new(hosts.collect(), Some(seat_endpoints))
}

fn candidates(view: &View) -> impl Iterator<Item = &UsableMember> {
    let working = view.working().iter();
    working.filter(|host| host.role == Role::Server && !host.is_draining)
}
