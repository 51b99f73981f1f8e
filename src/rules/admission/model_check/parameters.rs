//! Parameters of a bounded model: the number of servers, the possible faults, and the rule to disable.

use crate::admission::mutants::Rule;

/// A way in which a voter can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VoterFault {
    /// The host is lost permanently.
    Lost,
    /// The host fails or leaves, and may recover.
    Down,
    /// The server crashes while its agent keeps running.
    ServerDown,
}

/// A guarantee that the caller must provide (see "How to drive it" in `admission`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallerGuarantee {
    /// Liveness data is collected afresh for each change.
    FreshObservation,
    /// A leaving voter stops only after it has been removed.
    StopsAfterRemoval,
    /// Every member's agent observes the cluster, not only the leader's agent.
    AllAgentsObserve,
}

/// The rule or caller guarantee that a mutation test disables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DisabledSafetyRule {
    Nothing,
    Rule(Rule),
    CallerGuarantee(CallerGuarantee),
}

/// Selects which membership changes the model check explores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExploredChanges {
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
    pub(super) voter_limit: Option<u16>,
    /// True if a removed voter that has recovered counts as up in the baseline, which allows another voter to crash.
    pub(super) counts_recovered_voter: bool,
    pub(super) never_replaced: bool,
    pub(super) faults: &'static [VoterFault],
    pub(super) steps: ExploredChanges,
    /// True for a fine-grained model, in which adding a learner, its start and its catching up are separate events, and
    /// there is at most one learner.
    pub(super) is_fine_grained: bool,
    /// True if the server rejects new learners while a voter is down, as etcd does.
    pub(super) is_strict: bool,
    /// True if the rules of automatic repair apply too.
    pub(super) repairs: bool,
    /// True if faults may last until the extended timeout of repair.
    pub(super) outlasts_rollout: bool,
    pub(super) disabled: DisabledSafetyRule,
}

/// Every kind of voter failure.
pub(super) const ALL_FAULTS: &[VoterFault] =
    &[VoterFault::Lost, VoterFault::Down, VoterFault::ServerDown];
/// Host failures only: a server never crashes while its agent keeps running.
pub(super) const HOST_FAILURES: &[VoterFault] = &[VoterFault::Lost, VoterFault::Down];
/// Permanent host losses only.
pub(super) const PERMANENT_LOSSES: &[VoterFault] = &[VoterFault::Lost];

impl Instance {
    /// Returns an instance in which up to three voters crash and one joining server fails.
    pub(super) fn new(voters: usize, joiners: usize, has_learners: bool, max: Option<u16>) -> Self {
        Self {
            voters,
            joiners,
            crashes: 3,
            joiner_crashes: 1,
            leaves: 0,
            has_learners,
            voter_limit: max,
            counts_recovered_voter: false,
            never_replaced: false,
            faults: if voters == 3 {
                ALL_FAULTS
            } else {
                HOST_FAILURES
            },
            steps: ExploredChanges::All { one: false },
            is_fine_grained: false,
            is_strict: false,
            repairs: false,
            outlasts_rollout: true,
            disabled: DisabledSafetyRule::Nothing,
        }
    }

    pub(super) fn disabled_rule(&self) -> Option<Rule> {
        match self.disabled {
            DisabledSafetyRule::Rule(rule) => Some(rule),
            DisabledSafetyRule::Nothing | DisabledSafetyRule::CallerGuarantee(_) => None,
        }
    }

    pub(super) fn upholds(&self, guarantee: CallerGuarantee) -> bool {
        self.disabled != DisabledSafetyRule::CallerGuarantee(guarantee)
    }

    /// Returns the maximum number of voters, used to decide whether a final state is acceptable.
    pub(super) fn max_voters(&self) -> usize {
        match self.voter_limit {
            Some(max) => usize::from(max),
            None if self.has_learners => usize::MAX,
            None => self.voters,
        }
    }
}
