//! Decides whether to accept an agent of release 0.4.0 or earlier that still expects a previous node at this address.
//!
//! Such an agent dials without checking who answers. It may belong to another deployment whose address this host has
//! taken over. It may also be a client of this deployment whose seeds were reinstalled: no provider lists it, so it can
//! only come back by its own connections. The addresses in its member list tell the two apart.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, Instant},
};

use crate::gossip::{
    encoding::tcp_messages::{QuorumConfidence, SharedState},
    read_only_context::GossipContext,
};

/// Time for which this node must have been the only seed. Hosts that start together are listed within that time.
const SOLE_SEED_DELAY: Duration = Duration::from_secs(20);
/// Minimum interval between two warnings about a declined agent.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct OlderCallers {
    /// Since when the providers have listed this node and no other.
    sole_seed_since: Option<Instant>,
    warned_at: Option<Instant>,
}

impl OlderCallers {
    pub(super) fn set_sole_seed(&mut self, is_sole_seed: bool, now: Instant) {
        if !is_sole_seed {
            self.sole_seed_since = None;
        } else if self.sole_seed_since.is_none() {
            self.sole_seed_since = Some(now);
        }
    }

    /// Returns true if the sender of `state` belongs to the deployment with these `seeds`. Otherwise it logs a warning,
    /// at most once per `WARNING_INTERVAL`.
    pub(super) fn accept(
        &mut self,
        state: &SharedState,
        seeds: &BTreeSet<SocketAddr>,
        context: &GossipContext<'_>,
    ) -> bool {
        // The sender is accepted if this node is the deployment's only seed and has probably replaced the one that the
        // sender has lost, or if their seed addresses overlap enough. A sender that still has a quorum has not lost its
        // only seed.
        let has_sender_quorum = state.strength.majority != QuorumConfidence::No;
        let is_sole_seed = self
            .sole_seed_since
            .is_some_and(|since| context.now >= since + SOLE_SEED_DELAY);
        let has_lost_sole_seed = is_sole_seed && !has_sender_quorum;
        if has_lost_sole_seed || shares_seeds(state, seeds, context) {
            return true;
        }

        let is_warning_due = self
            .warned_at
            .is_none_or(|at| context.now >= at + WARNING_INTERVAL);
        if is_warning_due {
            self.warned_at = Some(context.now);
            tracing::warn!(
                addr = %state.sender.addr(),
                "declined an agent of release 0.4.0 or earlier that expects another node at this address; if it \
                 belongs to this deployment and does not join within a minute, run `chronik-agent join ADDR` here"
            );
        }
        false
    }
}

/// Returns true if the sender had members at this node's seed address, at one more, and at every seed that is alive.
/// Another deployment would have had to give up all of those addresses.
fn shares_seeds(
    state: &SharedState,
    seeds: &BTreeSet<SocketAddr>,
    context: &GossipContext<'_>,
) -> bool {
    let known_to_sender: BTreeSet<_> = state
        .members
        .iter()
        .map(|member| member.peer.addr())
        .collect();
    let mut live_seeds = context
        .members
        .active()
        .map(|peer| peer.addr())
        .filter(|addr| seeds.contains(addr));

    seeds.contains(&context.me().addr())
        && seeds.intersection(&known_to_sender).count() >= 2
        && live_seeds.all(|addr| known_to_sender.contains(&addr))
}
