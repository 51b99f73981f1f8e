//! Request and response types for `voters add|remove|replace`. A response is a plan of what will be done, or a refusal
//! with a reason.

use std::fmt;

use chronik_core::{bootstrap::ServerId, node::NodeId, suggestion::Suggestion};

use super::{
    membership_change::{NamedMember, Step},
    wait_reason::MembershipWaitReason,
};

/// An operator's membership change request. It is not stored: the command repeats it against each new observation until
/// it is complete or refused, so stopping the command cancels it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperatorRequest {
    /// `voters add NODE`: make this agent's server a voter.
    Add(NodeId),
    /// `voters remove NODE`: remove this member from the cluster.
    Remove(ServerId),
    /// `voters replace NODE`: replace this voter with another server, or with the same server on an empty data
    /// directory.
    Replace(ServerId),
}

/// Result of evaluating a membership change request against one observation of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestEvaluation {
    /// A change can be applied now. The plan also lists the later steps.
    Does(Plan),
    /// Nothing can be done until an earlier change takes effect.
    Waits(MembershipWaitReason),
    /// The cluster is already in the requested state.
    Done,
}

/// Plan for a membership change request: one step to apply now, and the steps that follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The step to apply now.
    pub step: Step,
    /// The remaining steps, in order. Each is evaluated again against a fresh observation.
    pub then: Vec<PlannedStep>,
    /// Consequences to show the operator before the plan is applied.
    pub notes: Vec<Note>,
}

/// A later step of a membership change plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlannedStep {
    /// Start the named joining server.
    Starts(String),
    /// Promote the named server once it has caught up.
    Votes(String),
    /// Add the named server as a voter.
    Admitted(String),
    /// Remove a voter and promote a learner in its place.
    Swapped {
        /// The voter to remove.
        voter: NamedMember,
        /// Name of the learner to promote.
        learner: String,
    },
}

/// A consequence of a membership change plan, shown to the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// The step changes the number of failures that the cluster tolerates.
    Spare {
        /// Failures tolerated now.
        before: usize,
        /// Failures tolerated after the step.
        after: usize,
    },
    /// The step leaves an even number of voters.
    Even {
        /// Number of voters after the step.
        voters: usize,
    },
    /// The planned change raises the number of voters above the `--voters` limit.
    Beyond {
        /// The maximum number of voters.
        most: usize,
    },
    /// After the named server is added as a voter, the cluster has no quorum until that server is running.
    NoQuorumUntilUp(String),
    /// The new server joins as a learner, but cannot be promoted to voter yet, for the given reason.
    VoteAfter(MembershipWaitReason),
    /// No gossip encryption key is set, so the operator must run `voters add` for the named server afterwards.
    AddAfterwards(String),
}

/// Reason why an operator's membership change request is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OperatorRequestRefused {
    /// No such agent is known.
    #[error("no agent {0} is known here: see `chronik-agent members`")]
    UnknownAgent(NodeId),
    /// The agent is not alive.
    #[error("agent {0} is not alive: start it first")]
    NotAlive(String),
    /// The agent is leaving the cluster permanently.
    #[error("agent {0} is leaving permanently: restart it first")]
    Leaves(String),
    /// The named agent has `--role observer`, so it has no local server.
    #[error("agent {0} is an observer, which has no local server: start it with --role server")]
    Observer(String),
    /// The server cluster has no such member.
    #[error("member {0} is not in the cluster's member list: see `chronik-agent voters`")]
    NotListed(ServerId),
    /// The member to replace is not a voter.
    #[error(
        "{0} is not a voter, so it cannot be replaced: remove it with {command}",
        command = Suggestion::RemoveVoter(&.0.name)
    )]
    NoVoter(NamedMember),
    /// No empty server is waiting to replace the voter.
    #[error(
        "no new server without data is waiting to replace {0}: start one with its agent, then retry"
    )]
    NoNewcomer(NamedMember),
    /// Without a gossip key, the agents do not choose among several new servers.
    #[error(
        "several new servers are waiting to replace {0}, and there is no gossip key: stop the \
         agents of all but one, then retry"
    )]
    SeveralNewcomers(NamedMember),
    /// The change would cost the quorum, or is blocked, for the given reason.
    #[error("{0}")]
    For(MembershipWaitReason),
}

impl fmt::Display for PlannedStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starts(name) => write!(f, "start the server of {name}"),
            Self::Votes(name) => write!(f, "promote {name} to voter once it has caught up"),
            Self::Admitted(name) => write!(f, "admit {name} as a voter"),
            Self::Swapped { voter, learner } => {
                write!(
                    f,
                    "remove {voter} and promote {learner} once it has caught up"
                )
            }
        }
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Spare { before, after } => {
                write!(
                    f,
                    "this step changes the number of failures tolerated from {before} to {after}"
                )
            }
            Self::Even { voters } => {
                write!(
                    f,
                    "{voters} voters tolerate no more failures than {}",
                    voters.saturating_sub(1)
                )
            }
            Self::Beyond { most: max } => write!(f, "this exceeds the --voters target of {max}"),
            Self::NoQuorumUntilUp(name) => {
                write!(
                    f,
                    "after this step, the cluster has no quorum until the server of {name} is \
                     running"
                )
            }
            Self::VoteAfter(wait) => {
                write!(
                    f,
                    "the new member cannot be promoted to voter until this is resolved: {}",
                    wait.sentence()
                )
            }
            Self::AddAfterwards(name) => {
                let command = Suggestion::AddVoter(name);
                write!(
                    f,
                    "without a gossip key no server is admitted automatically, so run {command} \
                     after this step"
                )
            }
        }
    }
}

impl fmt::Display for Plan {
    /// Formats the plan as one sentence: the first step, the later steps and the consequences.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "first {}", self.step.change)?;
        for then in &self.then {
            write!(f, ", then {then}")?;
        }
        for note in &self.notes {
            write!(f, "; {note}")?;
        }
        Ok(())
    }
}
