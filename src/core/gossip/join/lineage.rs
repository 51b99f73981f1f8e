//! Keeps formed clusters apart. Before two agents exchange members, each learns which clusters the other knows.
//!
//! An override or a recovery makes a cluster whose agents still know the former one, so two agents are related if they
//! know any cluster in common. An agent without a cluster stands for that of the first agent that it accepts. It could
//! otherwise carry members from one cluster to another.

use std::time::{Duration, Instant};

use crate::{cluster_id::ClusterId, gossip::encoding::tcp_messages::Lineage};

/// Time for which an agent that is still alone stands for the cluster that it has begun to join.
const JOIN_TIME: Duration = Duration::from_secs(10);

/// Shortest interval between the polls by which a voter checks whether an agent of another cluster is a seed.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// This agent's relation to its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Affiliation {
    pub(crate) lineage: Lineage,
    pub(crate) is_voter: bool,
    /// True if this agent and all its live members would leave their cluster for that of its seeds.
    pub(crate) may_follow: bool,
}

/// The agent at the other end of an exchange.
pub(crate) struct Counterpart {
    pub(crate) lineage: Lineage,
    /// True if it is a live member. One that is down may belong to a cluster that this agent has left.
    pub(crate) is_live: bool,
    pub(crate) is_seed: bool,
}

/// What the member table and the seeds show about this agent.
#[derive(Clone, Copy)]
pub(crate) struct Surroundings {
    pub(crate) is_alone: bool,
    pub(crate) now: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct LineageCheck {
    pub(crate) own: Affiliation,
    /// The lineage of the first agent that this one has accepted while it had none, and the time of that.
    adopted: Option<(Lineage, Instant)>,
    /// What [`Self::presented`] returned after the last check. The request that follows a check carries it.
    pub(crate) last_presented: Lineage,
    poll_requested_at: Option<Instant>,
    /// Set only in a mutant for simulations.
    pub(crate) is_disabled: bool,
}

impl LineageCheck {
    /// Returns the lineage that this agent presents. It is empty if the agent may join any cluster.
    pub(crate) fn presented(&self, surroundings: Surroundings) -> Lineage {
        if !self.own.lineage.is_empty() {
            return self.own.lineage.clone();
        }

        match &self.adopted {
            Some((lineage, at)) if !surroundings.is_alone || surroundings.now < *at + JOIN_TIME => {
                lineage.clone()
            }
            Some(_) | None => Lineage::new(),
        }
    }

    /// Makes this agent stand for `cluster` until it has learned its details.
    pub(crate) fn adopt(&mut self, cluster: ClusterId, now: Instant) {
        self.adopted = Some(([cluster].into(), now));
    }

    /// Returns true if a refusal should make this agent poll, because a current list may show a split brain.
    pub(crate) fn wants_poll(&mut self, now: Instant) -> bool {
        let is_due = self.own.is_voter
            && self
                .poll_requested_at
                .is_none_or(|at| now >= at + POLL_INTERVAL);
        if is_due {
            self.poll_requested_at = Some(now);
        }
        is_due
    }

    /// Returns true if members may be exchanged with `other`.
    pub(crate) fn accept(&mut self, other: Counterpart, surroundings: Surroundings) -> bool {
        let mut presented = self.presented(surroundings);
        if presented.is_empty() && !other.lineage.is_empty() {
            self.adopted = Some((other.lineage.clone(), surroundings.now));
            presented.clone_from(&other.lineage);
        }
        let is_related = other.lineage.is_empty() || !presented.is_disjoint(&other.lineage);
        if !is_related && self.own.may_follow && other.is_seed {
            self.last_presented = other.lineage;
            return true;
        }
        self.last_presented = presented;

        // If voters list each other, one deployment has two clusters. Both sides must learn that, and hold their servers.
        let is_same_deployment = self.own.is_voter && other.is_seed;
        is_related || other.is_live || is_same_deployment || self.is_disabled
    }
}
