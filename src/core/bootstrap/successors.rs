//! Describes the voters that have taken the place of the initial members.

use crate::{
    bootstrap::cluster::{Cluster, Voter},
    cluster_id::ClusterId,
};

/// The agents' own list of voters, or the list from one of those voters' servers.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Successors {
    pub(crate) cluster_id: ClusterId,
    pub(crate) voters: Vec<Voter>,
    /// The version of a server's list; `None` for the agents' own.
    pub(crate) config_index: Option<u64>,
    /// True if the voters have chosen a host to create the server's cluster, which then needs no initial member.
    pub(crate) has_creator: bool,
    /// True if the list was restarted after the loss of a majority, and lacks an initial member's server.
    pub(crate) is_restarted: bool,
}

impl Successors {
    /// Returns the `successors`, unless they are those of another cluster than `id`.
    pub(crate) fn of(successors: Option<&Self>, id: ClusterId) -> Option<&Self> {
        successors.filter(|successors| successors.cluster_id == id)
    }

    pub(crate) fn apply_to(&self, cluster: &Cluster) -> Cluster {
        Cluster {
            id: cluster.id,
            initial_config: cluster.initial_config.clone(),
            voters: self.voters.clone(),
            config_index: self.config_index.unwrap_or(cluster.config_index),
            established: cluster.established || self.config_index.is_some(),
        }
    }
}
