//! Parameters of a bounded model: the number of servers, the possible faults, and the rule to disable.

use crate::admission::rule::{Rule, Rules};

/// A way in which a voter can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The host is lost permanently.
    Lost,
    /// The host fails or leaves, and may recover.
    Down,
    /// The server crashes while its agent keeps running.
    ServerDown,
}

/// A guarantee that the caller must provide (see "How to drive it" in `admission`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Promise {
    /// Liveness data is collected afresh for each change.
    FreshLook,
    /// A leaving voter stops only after it has been removed.
    StopsRemoved,
    /// Every member's agent observes the cluster, not only the leader's agent.
    AllLook,
}

/// The rule or caller guarantee that a mutation test disables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeftOut {
    Nothing,
    Rule(Rule),
    Promise(Promise),
}

/// Selects which membership changes the model check explores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Steps {
    /// Every change that the rules allow. With learners, a removal and a promotion may be one atomic change or two
    /// separate ones. If `one` is set, they are always atomic.
    All { one: bool },
    /// Only the change that the rules choose. `can_swap` says whether the server can remove and promote atomically.
    First { can_swap: bool },
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Instance {
    pub(super) voters: usize,
    pub(super) joiners: usize,
    pub(super) crashes: u8,
    pub(super) joiner_crashes: u8,
    pub(super) leaves: u8,
    pub(super) has_learners: bool,
    pub(super) most: Option<u16>,
    /// True if a removed voter that has recovered counts as up in the baseline, which allows another voter to crash.
    pub(super) heals: bool,
    pub(super) never_replaced: bool,
    pub(super) faults: &'static [Fault],
    pub(super) steps: Steps,
    /// True for a fine-grained model, in which adding a learner, its start and its catching up are separate events, and
    /// there is at most one learner.
    pub(super) is_fine: bool,
    /// True if the server rejects new learners while a voter is down, as etcd does.
    pub(super) is_strict: bool,
    pub(super) left_out: LeftOut,
}

/// Every kind of voter failure.
pub(super) const ALL: &[Fault] = &[Fault::Lost, Fault::Down, Fault::ServerDown];
/// Host failures only: a server never crashes while its agent keeps running.
pub(super) const GONE: &[Fault] = &[Fault::Lost, Fault::Down];
/// Permanent host losses only.
pub(super) const LOST: &[Fault] = &[Fault::Lost];

impl Instance {
    /// Returns an instance in which up to three voters crash and one joining server fails.
    pub(super) fn new(voters: usize, joiners: usize, has_learners: bool, most: Option<u16>) -> Self {
        Self {
            voters,
            joiners,
            crashes: 3,
            joiner_crashes: 1,
            leaves: 0,
            has_learners,
            most,
            heals: false,
            never_replaced: false,
            faults: if voters == 3 { ALL } else { GONE },
            steps: Steps::All { one: false },
            is_fine: false,
            is_strict: false,
            left_out: LeftOut::Nothing,
        }
    }

    pub(super) fn rules(&self) -> Rules {
        match self.left_out {
            LeftOut::Rule(rule) => Rules::without(rule),
            LeftOut::Nothing | LeftOut::Promise(_) => Rules::ALL,
        }
    }

    pub(super) fn keeps(&self, promise: Promise) -> bool {
        self.left_out != LeftOut::Promise(promise)
    }

    /// Returns the maximum number of voters, used to decide whether a final state is acceptable.
    pub(super) fn most_voters(&self) -> usize {
        match self.most {
            Some(most) => usize::from(most),
            None if self.has_learners => usize::MAX,
            None => self.voters,
        }
    }
}
