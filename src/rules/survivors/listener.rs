//! Tells a server of the agent's cluster from anything else that listens at a voter's address or on a seed.

use std::{collections::BTreeSet, fmt};

use chronik_core::{
    bootstrap::{ClusterId, Status},
    node::ClusterName,
};

use crate::launch::{EtcdClusterId, Reply};

/// What accepts connections at a server's port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listener {
    /// A server of this cluster, or of one that has replaced it.
    Identified,
    /// An etcd whose cluster is not known to be related.
    OtherCluster(EtcdClusterId),
    /// Another program, or a server that hangs, rejects the agent or cannot be asked.
    Unknown,
}

impl Listener {
    /// Returns `None` if nothing listens. An agent that knows no cluster goes by `recorded`, the ids of the backup
    /// store's current one.
    pub fn of(
        reply: Reply,
        name: &ClusterName,
        status: &Status,
        recorded: Option<&BTreeSet<ClusterId>>,
    ) -> Option<Self> {
        let Reply::Members { cluster, .. } = reply else {
            return reply.is_listening().then_some(Self::Unknown);
        };

        let derived_id = cluster.derived_id(name);
        let has_known_id = match &status.cluster {
            Some(known) => known.id == derived_id,
            None => recorded.is_some_and(|ids| ids.contains(&derived_id)),
        };

        let local_server = status.server.iter().map(|server| &server.report.server_id);
        let mut known_servers = status.holders.keys().chain(local_server);
        let is_related =
            known_servers.any(|id| reply.classify(EtcdClusterId::of_server(id)).is_identified());

        if has_known_id || is_related {
            Some(Self::Identified)
        } else {
            Some(Self::OtherCluster(cluster))
        }
    }
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Identified => f.write_str("a server"),
            Self::OtherCluster(id) => write!(f, "another etcd cluster ({id})"),
            Self::Unknown => f.write_str("an unidentified program"),
        }
    }
}
