//! Determines whether a server's data belongs to the agent's cluster or to another one.

use chronik_core::{
    bootstrap::{Cluster, ClusterId},
    node::ClusterName,
    string_enum::StringEnum as _,
};

use super::driver::{Driver, Identity};

/// The result of comparing the cluster identifier in a server's own data with the cluster that this agent knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterMatch {
    /// The server belongs to the cluster that this agent knows.
    Same(ClusterId),
    /// The server belongs to a different cluster. Holds the cluster id that the agents would give to that cluster if
    /// they adopted it.
    Other(ClusterId),
    /// It is unknown which cluster the server belongs to. Either the agent knows no cluster yet, or it cannot compute
    /// the identifier that a server of its cluster would report.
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
        let Some(cluster) = cluster else {
            return Self::Open;
        };
        // `adopted` is the id that the server's cluster would get in an adoption. Only an adopted cluster has no
        // initial configuration. Its id need not derive from its servers' identifier, so a mismatch is left open.
        let adopted = adopted(driver, name, identity);

        let Some(initial_config) = &cluster.initial_config else {
            // A cluster that was adopted while its servers were stopped has an id that is not derived from their
            // identifier. They are checked like the servers of a bootstrapped cluster: they either have no identifier,
            // or were configured with the cluster id.
            let is_same = adopted == cluster.id
                || identity.group.is_empty()
                || identity.group == cluster.id.to_string();
            return if is_same {
                Self::Same(cluster.id)
            } else {
                Self::Open
            };
        };

        // These are the identifiers that a server bootstrapped from that configuration could report. There are none if
        // the driver cannot compute them.
        let expected_groups = driver.founded_as(initial_config);
        if expected_groups.is_empty() {
            return Self::Open;
        }
        if expected_groups.contains(&identity.group) {
            return Self::Same(cluster.id);
        }

        // The server's identifier is not an expected one. That proves nothing in a cluster from before drivers existed,
        // whose servers may have been initialised with any token or group name.
        if initial_config.is_legacy() {
            return Self::Open;
        }
        Self::Other(adopted)
    }

    /// Returns the cluster id, if the server's identity proves it.
    pub fn proven(self) -> Option<ClusterId> {
        match self {
            Self::Same(id) | Self::Other(id) => Some(id),
            Self::Open => None,
        }
    }
}

/// Returns the cluster id under which the agents adopt an existing cluster that they did not bootstrap. It is derived
/// from the servers' own identifier for that cluster, so every agent computes the same id.
pub fn adopted(driver: &dyn Driver, name: &ClusterName, identity: &Identity) -> ClusterId {
    ClusterId::adopted_group(name, driver.kind().word(), &identity.group)
}
