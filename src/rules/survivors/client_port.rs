//! Identifies an etcd at its client port, where a password may hide the id of its cluster.

use std::collections::BTreeSet;

use chronik_core::{
    bootstrap::{ServerId, Status},
    membership::Membership,
};

use crate::launch::{EtcdClusterId, Reply};

/// Returns the ids of the servers that this agent and the others have reported.
pub fn known_servers(status: &Status) -> Vec<ServerId> {
    let local = status.server.iter().map(|server| &server.report.server_id);
    status.holders.keys().chain(local).cloned().collect()
}

/// Infers the cluster of an etcd from the member ids that it shows without a login: its own, and those of its `peers`.
/// Peers count because members connect only within one cluster.
///
/// Each of the `known` ids contains a cluster id and a member id. Returns `None` unless exactly one cluster matches.
pub fn cluster_by_member_ids(member: &str, peers: &[String], known: &[ServerId]) -> Option<String> {
    let mut clusters = BTreeSet::new();
    for id in known {
        let id = id.to_string();
        let ids = id.strip_prefix("etcd:").and_then(|ids| ids.split_once('/'));
        let Some((cluster, known_member)) = ids else {
            continue;
        };
        if member == known_member || peers.iter().any(|peer| peer == known_member) {
            clusters.insert(cluster.to_owned());
        }
    }

    if clusters.len() != 1 {
        return None;
    }
    clusters.pop_first()
}

/// Returns what it means that the server `id` responds at a voter's client port. One that has a live agent says nothing
/// about that voter, because a proxy at a lost voter's address may lead to a survivor.
pub fn client_port_reply(id: &ServerId, membership: &Membership, status: &Status) -> Reply {
    let agent = status.holders.get(id);
    let has_live_agent = membership.active().any(|member| Some(&member.id) == agent);

    match EtcdClusterId::of_server(id) {
        Some(cluster) if !has_live_agent => Reply::Members {
            cluster,
            has_local_server: false,
            has_voter_name: false,
        },
        Some(_) | None => Reply::Open,
    }
}
