//! Names the membership change rules, so that tests can disable each one and show what breaks.
//!
//! Re-checking that a voter is still dead before each change is not a separate rule.
//! [`super::absence_timers::AbsenceTimers`] resets the timer of a voter that has recovered, and the caller must not
//! pass a stale observation.

/// One membership change rule. Disabling any of them makes the model check or the property tests fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    /// A change needs a quorum in both the old and the new configuration.
    Majority,
    /// If the server supports learners, a joining server is never added directly as a voter.
    LearnerFirst,
    /// A learner is promoted only once it is running and has caught up.
    CaughtUp,
    /// While a voter is unreachable, no voter is added if that would make the voter count even.
    NoGrowthWhileVoterDown,
    /// A voter that the leader cannot reach counts as down, even if it is not confirmed dead.
    UnreachableIsDown,
    /// Without learners, no server is added while a previously added one has not started.
    OneAtATime,
    /// Without learners, a majority of the new configuration must be up, not counting the joining server.
    NewMajority,
    /// The voter count never exceeds `--voters`.
    VoterLimit,
    /// If the cluster already has the maximum number of voters, a joining server is still added, and stays a learner.
    SurplusRunsAsLearner,
    /// A server that has data is not added, because a removed voter still holds its old Raft votes.
    EmptyDataOnly,
    /// Without a gossip encryption key, no server is added automatically.
    GossipKeyRequired,
    /// A server is added only if its agent has proved that it holds the gossip encryption key.
    KeyProofRequired,
    /// A voter counts as dead only if all live voters' agents see its agent as absent.
    DeadConfirmedByAll,
    /// A dead voter is replaced only after the `--replace-failed` timeout.
    ReplaceTimeout,
    /// If the number of voters is even, a dead voter is removed without waiting for a replacement server.
    ShrinkEvenCount,
    /// With learners and an odd voter count, a dead voter is removed only once a learner has caught up.
    LearnerBeforeRemoval,
    /// Without learners and with an odd voter count, a dead voter is removed only if a joining server is waiting.
    JoinerBeforeRemoval,
    /// If an added server does not start, the current leader's agent removes it.
    RemoveNeverStarted,
    /// An added server is given two minutes to start before it is removed.
    StartupGrace,
    /// With an odd voter count, no voter leaves permanently while another voter is down.
    NoLeaveWhileVoterDown,
    /// Each change is conditional on the observed configuration version.
    Version,
}

/// A safety rule of automatic repair that the model check disables, to show that it is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RepairRule {
    /// A voter that may still have its data is removed only if another server can replace it.
    Replacement,
    /// Without a running spare, such a voter is removed only from a cluster that is otherwise complete.
    FullStrength,
}

/// A safety rule of layout changes that the model check disables, to show that it is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LayoutRule {
    /// Every voter is up.
    AllUp,
    /// The cluster shrinks only if every voter's agent asks for it. During a rollout, the leader's value may be old.
    Unanimous,
    /// A voter moves only to a zone with at least two voters fewer.
    ZoneGap,
    /// The learner is promoted before the voter that it replaces is removed.
    PromoteFirst,
}

/// The set of enabled rules. Only tests disable one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rules {
    disabled: Option<Rule>,
    pub(super) disabled_repair: Option<RepairRule>,
    pub(super) disabled_layout: Option<LayoutRule>,
}

#[cfg(test)]
impl Rule {
    /// Every rule.
    pub(super) const ALL: &'static [Self] = &[
        Self::Majority,
        Self::LearnerFirst,
        Self::CaughtUp,
        Self::NoGrowthWhileVoterDown,
        Self::UnreachableIsDown,
        Self::OneAtATime,
        Self::NewMajority,
        Self::VoterLimit,
        Self::SurplusRunsAsLearner,
        Self::EmptyDataOnly,
        Self::GossipKeyRequired,
        Self::KeyProofRequired,
        Self::DeadConfirmedByAll,
        Self::ReplaceTimeout,
        Self::ShrinkEvenCount,
        Self::LearnerBeforeRemoval,
        Self::JoinerBeforeRemoval,
        Self::RemoveNeverStarted,
        Self::StartupGrace,
        Self::NoLeaveWhileVoterDown,
        Self::Version,
    ];
}

impl Rules {
    /// The production rule set, with every rule enabled.
    pub(super) const ALL: Self = Self {
        disabled: None,
        disabled_repair: None,
        disabled_layout: None,
    };

    /// Returns true if `rule` is enabled.
    pub(super) fn has(self, rule: Rule) -> bool {
        self.disabled != Some(rule)
    }

    /// Returns the rule set with `rule` disabled.
    #[cfg(test)]
    pub(super) const fn without(rule: Rule) -> Self {
        Self {
            disabled: Some(rule),
            ..Self::ALL
        }
    }
}
