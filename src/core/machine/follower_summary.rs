//! Limits how often a follower changes its gossiped bootstrap summary.
//!
//! Every member verifies and forwards each change to any member's metadata. If all members announced each change in
//! the replicated state, one server's report would cost work that is quadratic in the cluster's size. A node that
//! merely follows the voters therefore announces no digest, and pulls the state from them by itself.

use std::time::{Duration, Instant};

use crate::{
    bootstrap::pull_spread,
    membership::{BootstrapSummary, Member, Membership},
    node::{NodeId, Role},
};

/// Time after which a follower announces a state that no live server has, so that other members can pull it. The time
/// for which its own pull may wait is added.
const DIVERGENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// The timers that hold back a follower's announcements.
#[derive(Debug, Default)]
pub(super) struct FollowerSummary {
    /// The time at which this node announces its state, unless a live server announces the same one first.
    announce_at: Option<Instant>,
    /// True if the last call to [`Self::select`] withheld the actual summary.
    is_holding_back: bool,
}

impl FollowerSummary {
    /// Returns true if the timer has expired, so that [`Self::select`] must be called again.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.is_holding_back && self.announce_at.is_some_and(|at| at <= now)
    }

    /// Returns the summary to announce, given the `actual` one and the one that is `announced` now.
    ///
    /// A server always announces its cluster. An observer does so unless a live server does, because it may be the only
    /// evidence that a cluster exists. Either announces its digest (`replicated_state`) if no other live server has had the
    /// same for `DIVERGENCE_TIMEOUT`.
    pub(super) fn select(
        &mut self,
        (me, role): (NodeId, Role),
        (actual, announced): (BootstrapSummary, BootstrapSummary),
        membership: &Membership,
        now: Instant,
    ) -> BootstrapSummary {
        let servers = || membership.active_servers().filter(|server| server.id != me);
        let has_same_cluster = |server: &Member| server.bootstrap.cluster_id == actual.cluster_id;
        let is_cluster_announced = actual.cluster_id.is_some()
            && (role == Role::Server || servers().any(has_same_cluster));
        let has_diverged = is_cluster_announced
            && !servers()
                .any(|server| server.bootstrap.replicated_state == actual.replicated_state);

        if has_diverged {
            let timeout = divergence_timeout(me, membership.members.len());
            self.announce_at.get_or_insert(now + timeout);
        } else {
            self.announce_at = None;
        }

        let has_timed_out = self.announce_at.is_some_and(|at| at <= now);
        let has_new_cluster = announced.cluster_id != actual.cluster_id;
        let must_announce = match role {
            Role::Observer => announced.cluster_id.is_some() && has_new_cluster,
            // Withdrawing a digest that is still right would only cost another version.
            Role::Server => announced.replicated_state == actual.replicated_state,
        };
        self.is_holding_back = is_cluster_announced && !must_announce && !has_timed_out;
        if !self.is_holding_back {
            return actual;
        }

        let cluster = if role == Role::Server && has_new_cluster {
            actual
        } else {
            announced
        };
        BootstrapSummary {
            cluster_id: cluster.cluster_id,
            config_index: cluster.config_index,
            established: cluster.established,
            replicated_state: None,
            ..actual
        }
    }
}

/// Returns a timeout that differs between nodes, so that the first server's announcement makes most others needless.
fn divergence_timeout(me: NodeId, members: usize) -> Duration {
    let spread = pull_spread(members);
    let [.., turn] = *me.as_bytes();
    DIVERGENCE_TIMEOUT + spread + spread * u32::from(turn) / u32::from(u8::MAX)
}
