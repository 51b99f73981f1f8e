//! The part of an observation that goes beyond the member list and the agents: data, zones, deadlines and holds.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use chronik_core::{bootstrap::ServerId, node::NodeId};

use super::{
    member_list::ClusterMemberEntry,
    placement::Placement,
    safeguards::{Hold, Safeguards},
};

/// What the rules know about the members and their hosts. The default value restricts nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Facts {
    /// The evidence that members are gone.
    pub repair: RepairInputs,
    /// The zones, and the requests for fewer voters.
    pub layout: LayoutInputs,
    /// The members whose health or data is in doubt.
    pub safeguards: Safeguards,
    /// Which members hold which data.
    pub placement: Placement<ServerId>,
    /// True if the operator's request accepts the loss of the data on the member that it removes.
    pub accepts_data_loss: bool,
    /// The voters that are up, but are not known to keep up with the leader.
    pub lagging: BTreeSet<ServerId>,
    /// The members that count as down because they do not replicate, although they answer.
    pub stalled: BTreeSet<ServerId>,
    /// The progress of the learners.
    pub learners: LearnerFacts,
    /// The agents whose servers make no progress because of a defragmentation.
    pub defragmenting: BTreeSet<NodeId>,
    /// The agents whose servers keep failing on their data, and can start again without it.
    pub rebuildable: BTreeSet<NodeId>,
    /// How often each agent's server has recently been added in vain.
    pub failed_joins: BTreeMap<NodeId, u32>,
    /// The agents whose servers must not be added now. An incompatible version or different data also prevents a promotion.
    pub unfit: BTreeMap<NodeId, Hold>,
    /// The times at which hosts will be terminated.
    pub deadlines: BTreeMap<NodeId, Instant>,
    /// The hosts, the zones and the datacenters of the members and their possible successors.
    pub failure_domains: [BTreeMap<NodeId, String>; 3],
    /// The agent whose host has the maintenance turn, or the offer of it.
    pub turn: Option<NodeId>,
    /// The move between zones whose first step has been made.
    pub handover: Option<Handover>,
}

/// What is known about the learners, and how the server treats them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LearnerFacts {
    /// The learners that have been running for a long time without getting closer to the leader.
    pub slow: BTreeSet<ServerId>,
    /// The learners' agents that have been absent for longer than a restart takes.
    pub absent: BTreeSet<NodeId>,
    /// True if a learner must be removed and added again to change its address.
    pub is_address_fixed: bool,
    /// True if the server promotes every learner by itself, so that each one is a future voter.
    pub promote_themselves: bool,
    /// True if nothing shows whether a learner has caught up, until the server accepts or refuses its promotion.
    pub is_progress_unknown: bool,
}

impl Facts {
    /// Returns true if the member has the maintenance turn or is defragmenting, and so is expected back.
    pub fn is_in_maintenance(&self, member: &ClusterMemberEntry) -> bool {
        member
            .node
            .is_some_and(|node| self.turn == Some(node) || self.defragmenting.contains(&node))
    }

    /// Returns the hold on an agent whose server must not vote, because of its version or its data.
    pub(super) fn promotion_hold(&self, node: Option<NodeId>) -> Option<&Hold> {
        self.unfit
            .get(&node?)
            .filter(|hold| matches!(hold, Hold::IncompatibleVersion(_) | Hold::DataDiffers))
    }
}

/// A move of one vote from a crowded zone to a learner in another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Handover {
    /// The voter that is to be removed.
    pub voter: ServerId,
    /// The learner that takes its vote.
    pub learner: ServerId,
}

/// The inputs of automatic repair.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RepairInputs {
    /// True if the operator has set `--replace-failed`, which then applies to every cause.
    pub is_timeout_explicit: bool,
    /// The agents that announce in gossip that their server has no data.
    pub empty_servers: BTreeSet<NodeId>,
    /// The agents whose cloud instances are confirmed to be terminated.
    pub terminated: BTreeSet<NodeId>,
    /// The agents whose instances their Auto Scaling group is replacing. Their data may be intact.
    pub unhealthy: BTreeSet<NodeId>,
    /// The agents in datacenters that are unreachable as a whole.
    pub in_unreachable_datacenter: BTreeSet<NodeId>,
    /// What the hosts report for `--auto-replace`.
    pub auto_replace: AutoReplaceFacts,
}

/// What the hosts report for `--auto-replace`. The default value replaces nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AutoReplaceFacts {
    /// The agents that run with `--auto-replace`.
    pub consenting: BTreeSet<NodeId>,
    /// The agents whose servers were started with the settings that the rule relies on.
    pub prepared: BTreeSet<NodeId>,
    /// The agents that reported their server as down, and then left.
    pub shut_down: BTreeSet<NodeId>,
    /// The agent whose server has just taken over, and has yet to start.
    pub starting: Option<NodeId>,
    /// True while maintenance mode is on.
    pub is_in_maintenance: bool,
}

/// The facts about the desired layout.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LayoutInputs {
    /// The zone of each agent that announces one.
    pub zones: BTreeMap<NodeId, String>,
    /// The agent of the cluster's leader.
    pub leader: Option<NodeId>,
    /// The `--voters` value of each agent that asks for the cluster to shrink.
    pub shrink_targets: BTreeMap<NodeId, usize>,
}
