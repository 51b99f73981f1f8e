//! Begins and cancels the recovery of a cluster from one server, and says what it means for the local one.

use std::{collections::BTreeSet, time::Instant};

use super::Machine;
use crate::{
    bootstrap::{self, Author, ClusterId, ReportRefused},
    node::NodeId,
    start::StartGate as _,
};

impl Machine {
    /// Makes the local server the cluster's only voter, on an operator's command to recover from lost quorum.
    ///
    /// # Errors
    /// Fails if this node is not trusted to report the cluster's voters, or if it belongs to a different cluster.
    pub fn recover(&mut self, cluster_id: ClusterId, now: Instant) -> Result<(), ReportRefused> {
        let decision = self.decide(now);
        self.bootstrap().recover(cluster_id, &decision, now)
    }

    /// Abandons the clusters that a disaster recovery has `replaced`. `restored` is the id of the new cluster, if the
    /// local server has restored the data into one.
    pub fn replace_clusters(
        &mut self,
        replaced: &BTreeSet<ClusterId>,
        restored: Option<ClusterId>,
        by: &Author,
        now: Instant,
    ) {
        self.refresh_tracker.mark_outdated();
        self.bootstrap
            .replace_clusters(replaced, restored, by, &self.start.decision, now);
    }

    /// Returns the branch of the cluster's history that the local data is on, if it is or was a voter's.
    pub fn branch(&self) -> Option<u64> {
        self.bootstrap.branch(&self.start.decision)
    }

    /// Returns the recovery request to store before the next record; see [`bootstrap::Bootstrap::pending_recovery`].
    pub fn pending_recovery(&self) -> Option<bootstrap::RecoveryRequest> {
        self.bootstrap.pending_recovery()
    }

    /// Cancels the pending recovery, so that the earlier voters count again.
    ///
    /// # Errors
    /// Fails if there is none, or if the local server has begun the new cluster.
    pub fn cancel_recovery(
        &mut self,
        cause: &str,
        now: Instant,
    ) -> Result<(), bootstrap::CancelRefused> {
        self.bootstrap().cancel_recovery(cause, now)?;
        self.finish_input(now);
        Ok(())
    }

    /// Returns the voters whose servers a recovery could leave running: those from before it, if one is pending.
    pub fn voters_before_recovery(&self) -> Vec<bootstrap::Voter> {
        if self.pending_recovery().is_some() {
            return self.bootstrap.voters_before_recovery();
        }
        self.bootstrap
            .cluster()
            .map(|cluster| cluster.voters.clone())
            .unwrap_or_default()
    }

    /// Returns true if a requested recovery is on hold, because a majority may be running again.
    pub fn is_recovery_held(&self) -> bool {
        self.bootstrap.is_recovery_held()
    }

    /// If a recovery has taken the local server's vote, returns the agent that it kept, and whether the local server's
    /// last voter list included that one.
    pub fn dropped_by_recovery(&self) -> Option<(NodeId, bool)> {
        self.bootstrap.dropped_by_recovery(&self.start.decision)
    }
}
