//! Reasons why a server is not yet added, promoted or removed, or why an operator's request is refused.

use std::{collections::BTreeSet, fmt, time::Duration};

use chronik_core::{node::NodeId, suggestion::Suggestion};

use super::membership_change::NamedMember;

/// The placeholder in a command, if the waiting server is not known.
const ANY_JOINER: &str = "NODE";

/// Reason why a membership change must wait. [`MembershipWaitReason::code`] is machine-readable; the `Display` text
/// describes the problem and its fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipWaitReason {
    /// A voter is confirmed dead and has not been replaced yet.
    VoterToReplace {
        /// The dead voter.
        voter: NamedMember,
        /// Time until the voter is replaced, or `None` if automatic repair is off.
        left: Option<Duration>,
    },
    /// The leader cannot reach a voter, but that voter is not confirmed dead.
    VoterDown {
        /// The unreachable voter.
        voter: NamedMember,
    },
    /// The cluster already has the maximum number of voters.
    EnoughVoters {
        /// Current number of voters.
        voters: usize,
        /// Maximum number of voters.
        most: usize,
    },
    /// The server has data but is not a member, as happens after a removal.
    RemovedVoter,
    /// It has not been reported whether the server has data.
    ServerUnknown,
    /// No gossip encryption key is set, so the server is added only on an operator's request.
    NoGroupKey,
    /// The agent has not proved that it holds the gossip encryption key.
    NotProven,
    /// Fewer than a majority of the voters are up.
    QuorumLost {
        /// Number of voters that are up.
        up: usize,
        /// Total number of voters.
        voters: usize,
    },
    /// The cluster has reached its learner limit, so an existing learner must be promoted first.
    LearnerFirst {
        /// The existing learner.
        learner: NamedMember,
    },
    /// An existing member has the same address as this server.
    AddressListed {
        /// The member with that address.
        member: NamedMember,
    },
    /// The server is a learner and has not caught up yet.
    CatchingUp,
    /// A server has been added but is not up.
    NotUpYet {
        /// The member that is not up.
        member: NamedMember,
        /// Time until the member is removed automatically for not starting. `None` if it may have run before, in which
        /// case that timeout does not apply.
        left: Option<Duration>,
    },
    /// The cluster has one voter and does not support learners, so adding a second would suspend the quorum until that
    /// server starts.
    SingleVoter,
    /// The member is the last voter and cannot be removed.
    LastVoter,
    /// Another membership change comes first.
    InLine,
    /// Too few voters' agents have reported the highest ordinal (integer member id) assigned so far. Adding or removing
    /// a member now could lead to an ordinal being reused.
    NumberUnknown {
        /// Number of voters whose agents responded.
        answered: usize,
        /// Number of responses required.
        need: usize,
    },
    /// Too few of the remaining voters have persisted the highest ordinal (integer member id) for a removal to be safe.
    NumberNotKept {
        /// The highest assigned ordinal (integer member id).
        number: u16,
        /// Number of remaining voters that have persisted the highest ordinal (integer member id).
        have: usize,
        /// Number of remaining voters that must persist the highest ordinal (integer member id).
        need: usize,
        /// Agents of the remaining voters that have not persisted the highest ordinal (integer member id).
        without: BTreeSet<NodeId>,
    },
    /// All ordinals (integer member ids) have been used.
    NumbersSpent,
}

impl MembershipWaitReason {
    /// Returns the reason code used in API responses, events and metrics.
    pub fn code(&self) -> &'static str {
        match self {
            Self::VoterToReplace { .. } => "voter_to_replace",
            Self::VoterDown { .. } => "voter_down",
            Self::EnoughVoters { .. } => "enough_voters",
            Self::RemovedVoter => "removed_voter",
            Self::ServerUnknown => "server_unknown",
            Self::NoGroupKey => "no_group_key",
            Self::NotProven => "not_proven",
            Self::QuorumLost { .. } => "quorum_lost",
            Self::LearnerFirst { .. } => "learner_first",
            Self::AddressListed { .. } => "address_listed",
            Self::CatchingUp => "catching_up",
            Self::NotUpYet { .. } => "admitted_not_up",
            Self::SingleVoter => "single_voter",
            Self::LastVoter => "last_voter",
            Self::InLine => "in_line",
            Self::NumberUnknown { .. } => "number_unknown",
            Self::NumberNotKept { .. } => "number_not_kept",
            Self::NumbersSpent => "numbers_spent",
        }
    }

    /// Describes why the membership change must wait.
    pub fn sentence(&self) -> String {
        match self {
            Self::VoterToReplace { voter, .. } => {
                format!("voter {voter} is gone and not replaced yet")
            }
            Self::VoterDown { voter } => format!(
                "voter {voter} is down, and no voter can be safely added or removed while it is \
                 down and the number of voters is odd"
            ),
            Self::EnoughVoters { voters, most: max } => {
                format!("the cluster already has {voters} voters, and the target is {max}")
            }
            Self::RemovedVoter => {
                "the server holds data but is not in the cluster's member list".to_owned()
            }
            Self::ServerUnknown => {
                "the server has not told its agent whether it holds data".to_owned()
            }
            Self::NoGroupKey => {
                "without --encrypt-key-file no server is admitted automatically".to_owned()
            }
            Self::NotProven => {
                "the joining server's agent has not proven that it has the gossip key".to_owned()
            }
            Self::QuorumLost { up, voters } => {
                format!("{up} of {voters} voters are up, too few to change the membership")
            }
            Self::LearnerFirst { learner } => format!(
                "{learner} is catching up as a learner, and no other learner can be added meanwhile"
            ),
            Self::AddressListed { member } => {
                format!("existing member {member} has the same address")
            }
            Self::CatchingUp => "the joining server is a learner and has not caught up".to_owned(),
            Self::NotUpYet { member, .. } => {
                format!("{member} was added to the cluster but is not running")
            }
            Self::SingleVoter => {
                "the cluster has one voter, so admitting a second would leave it without quorum \
                 until that server runs"
                    .to_owned()
            }
            Self::LastVoter => "it is the last voter".to_owned(),
            Self::InLine => "another membership change must finish first".to_owned(),
            Self::NumberUnknown { answered, need } => format!(
                "only {answered} of {need} voters' agents have reported which numeric server ids \
                 are in use or were used before"
            ),
            Self::NumberNotKept {
                number, have, need, ..
            } => format!(
                "only {have} of {need} remaining voters have recorded that numeric server id \
                 {number} must never be reused"
            ),
            Self::NumbersSpent => {
                "no numeric server id is left for a new member: all have been used".to_owned()
            }
        }
    }

    /// Returns this reason with its countdown cleared, so that it does not appear to change every second.
    pub fn without_times(mut self) -> Self {
        if let Self::NotUpYet { left, .. } = &mut self {
            *left = None;
        }
        if let Self::VoterToReplace {
            left: Some(left), ..
        } = &mut self
        {
            *left = Duration::ZERO;
        }
        self
    }

    /// Describes what an operator can do to unblock the membership change.
    pub fn remedy(&self) -> String {
        self.remedy_for(ANY_JOINER)
    }

    /// Returns the sentence and the remedy for the waiting server of the agent `joiner`.
    pub fn message_for(&self, joiner: &str) -> String {
        format!("{}: {}", self.sentence(), self.remedy_for(joiner))
    }

    /// Returns the remedy for the waiting server of the agent `joiner`.
    pub fn remedy_for(&self, joiner: &str) -> String {
        match self {
            // Zero means that the timeout has expired, or that `without_times` has cleared the countdown.
            Self::VoterToReplace {
                voter,
                left: Some(left),
            } if left.is_zero() => format!(
                "the voter is replaced once its timeout has passed, a majority of the others is up \
                 and a new server is ready; if the old {voter} still has its data, start it"
            ),
            Self::VoterToReplace {
                voter,
                left: Some(left),
            } => {
                format!(
                    "if the old {voter} still has its data, start it; otherwise it is replaced \
                     within {} s",
                    left.as_secs()
                )
            }
            Self::VoterToReplace { voter, left: None } | Self::VoterDown { voter } => {
                let command = Suggestion::ReplaceVoter(&voter.name);
                format!("start {voter}, or replace it with {command}")
            }
            Self::EnoughVoters { .. } => {
                "nothing to do; --voters sets the target number of voters".to_owned()
            }
            Self::RemovedVoter => {
                // Only the server's own agent knows whether the data is that of a listed member.
                "run `chronik-agent status` on its host, which says whether the data must stay"
                    .to_owned()
            }
            Self::ServerUnknown => {
                "start it through `chronik-agent exec`, or send its data status with PUT \
                 /v1/server before requesting a bootstrap decision"
                    .to_owned()
            }
            Self::NoGroupKey => {
                let command = Suggestion::AddVoter(joiner);
                format!("set a gossip key on every agent, or admit this server with {command}")
            }
            Self::NotProven => {
                "give it the cluster's gossip key with --encrypt-key-file".to_owned()
            }
            Self::QuorumLost { .. } => {
                "first restore the quorum as `chronik-agent status` advises".to_owned()
            }
            Self::LearnerFirst { .. } | Self::CatchingUp => {
                "nothing to do; see the server's log if this persists".to_owned()
            }
            Self::AddressListed { member } => {
                let command = Suggestion::ReplaceVoter(&member.name);
                format!("replace that member with {command}, or advertise another address")
            }
            Self::NotUpYet {
                member,
                left: Some(left),
            } => {
                format!(
                    "start {member}; otherwise it will be removed in {} s",
                    left.as_secs()
                )
            }
            Self::NotUpYet { member, left: None } => {
                let command = Suggestion::RemoveVoter(&member.name);
                format!("start {member}, or remove it with {command}")
            }
            Self::SingleVoter => {
                let command = Suggestion::AddVoter(joiner);
                format!("run {command}, and start the server immediately")
            }
            Self::LastVoter => "add another voter first, or stop it without --for-good".to_owned(),
            Self::InLine => "nothing to do".to_owned(),
            Self::NumberUnknown { .. } => "start the agents of the other voters".to_owned(),
            Self::NumberNotKept { .. } => {
                "nothing to do while the voters' agents record the id; start those that are not \
                 alive"
                    .to_owned()
            }
            Self::NumbersSpent => {
                "bootstrap a new cluster: no server can be added to this one".to_owned()
            }
        }
    }
}

impl fmt::Display for MembershipWaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message_for(ANY_JOINER))
    }
}
