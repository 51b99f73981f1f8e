//! Determines whether a server's data belongs to the agent's cluster or to another one.

use super::driver::{Driver, Identity};
use crate::{
    bootstrap::{Cluster, ClusterId},
    node::ClusterName,
    string_enum::StringEnum as _,
};

/// The cluster that a server belongs to, as far as the server's own identity proves it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterMatch {
    /// The server belongs to the cluster that this agent knows.
    Same(ClusterId),
    /// The server belongs to another cluster, which agents would adopt under this id.
    Other(ClusterId),
    /// Undetermined: the agent knows no cluster, or cannot derive the expected server identity from the one that it
    /// knows.
    Open,
}

impl ClusterMatch {
    /// Determines the cluster of a server with this identity. `cluster` is the cluster that the agent knows, if any.
    pub fn of(
        driver: &dyn Driver,
        name: &ClusterName,
        identity: &Identity,
        cluster: Option<&Cluster>,
    ) -> Self {
        let Some(cluster) = cluster else { return Self::Open };
        let adopted = adopted(driver, name, identity);
        let Some(initial_config) = &cluster.founding else {
            return if adopted == cluster.id { Self::Same(cluster.id) } else { Self::Open };
        };
        match driver.founded_as(initial_config) {
            names if names.is_empty() => Self::Open,
            names if names.contains(&identity.group) => Self::Same(cluster.id),
            // Before drivers existed, a server may have been initialised with any token or group name.
            _ if initial_config.is_legacy() => Self::Open,
            _ => Self::Other(adopted),
        }
    }

    /// Returns the cluster id, if the server's identity proves it.
    pub fn proven(self) -> Option<ClusterId> {
        match self {
            Self::Same(id) | Self::Other(id) => Some(id),
            Self::Open => None,
        }
    }
}

/// Returns the id that agents give to a cluster that existed before them. It is derived from the servers' own name for
/// that cluster.
pub fn adopted(driver: &dyn Driver, name: &ClusterName, identity: &Identity) -> ClusterId {
    ClusterId::adopted_group(name, driver.kind().word(), &identity.group)
}
