//! Safeguards that hold back a membership change while a member's state is unknown or data is still being replicated.
//!
//! - A change is made only if the rules allow it both when the unknown members are up and when they are down.
//! - A voter that may be running is not removed until replication is complete.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use chronik_core::{bootstrap::ServerId, server_version::Mismatch, suggestion::Suggestion};

use super::membership_change::NamedMember;

/// Extra conditions that can delay a membership change: members whose health could not be checked, and replication that
/// has not finished. The default value delays nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Safeguards {
    /// Members that could not be checked, each with the error. The observation lists them as down.
    pub unknown: BTreeMap<ServerId, String>,
    /// Describes why the servers' data is not known to be fully replicated: a replica is missing, or the check failed.
    /// `None` if replication is complete.
    pub replication_pending: Option<String>,
    /// The members that must stay because the voters' data differs, and theirs may be the right copy.
    pub disputed: BTreeSet<ServerId>,
}

/// The reason why a safeguard holds back a change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant's sentence describes its fields")]
pub enum Hold {
    /// Whether the membership change is safe depends on a member whose health could not be checked.
    MemberUnknown {
        /// The member whose state is unknown.
        member: NamedMember,
        /// The error from the failed health check.
        error: String,
    },
    /// The change would remove a running voter before replication is complete.
    ReplicationPending(String),
    /// The joining server's disk cannot hold the data.
    NoDiskSpace {
        /// The space that the data needs, in MiB.
        needed_mib: u64,
    },
    /// The joining server has repeatedly been added and did not start.
    BackingOff,
    /// The change counts on the host of this name, which has the maintenance turn.
    MaintenanceTurn(String),
    /// The member to remove may hold the only current copy of some data.
    OnlyCopy {
        /// The member to remove.
        member: NamedMember,
        /// The names of the streams or queues.
        data: String,
        /// True if the member's server is running.
        is_running: bool,
    },
    /// The member has lost its data, and an empty replica in its place could help to elect one that is behind.
    ReplicasUnavailable {
        /// The member to remove.
        member: NamedMember,
        /// The names of the streams or queues.
        data: String,
    },
    /// The server would reassign its data without copying it.
    Reassignment {
        name: String,
        is_removal: bool,
        data: String,
    },
    /// The member is down, and a successor would start without its data.
    Takeover {
        member: NamedMember,
        data: String,
        successor: Option<String>,
        is_stopped: bool,
    },
    /// Membership changes are unknown or unsafe with the server's version, for this reason.
    UnsupportedVersion(String),
    /// The member's server may run, so another must not get its ordinal.
    MayRun(NamedMember),
    /// The cluster does not accept the version of the joining server.
    IncompatibleVersion(Mismatch),
    /// The members hold different data, and the change could favour the wrong copy.
    DataDiffers,
    /// Another cluster has the same name, and the joining server's agent has not selected this one.
    TwoClusters,
    /// The learner of this name has lost its data, so its host can join only after its removal.
    LearnerEmptied(String),
    /// The member is down, and a condition for its safe replacement does not hold.
    TakeoverNotReady { problem: String, remedy: String },
}

impl Hold {
    /// Returns [`Self::NoDiskSpace`], which is non-exhaustive, so that other crates cannot construct it directly.
    pub fn no_disk_space(needed_mib: u64) -> Self {
        Self::NoDiskSpace { needed_mib }
    }

    /// Returns the reason code used in API responses.
    pub fn code(&self) -> &'static str {
        match self {
            Self::MemberUnknown { .. } => "member_unknown",
            Self::ReplicationPending(_) => "replication_pending",
            Self::NoDiskSpace { .. } => "no_disk_space",
            Self::IncompatibleVersion(_) => "incompatible_version",
            Self::UnsupportedVersion(_) => "unsupported_version",
            Self::DataDiffers => "data_differs",
            Self::TwoClusters => "two_clusters",
            Self::LearnerEmptied(_) => "learner_emptied",
            Self::BackingOff => "backing_off",
            Self::MaintenanceTurn(_) => "maintenance_turn",
            Self::Reassignment { .. } | Self::TakeoverNotReady { .. } | Self::Takeover { .. } => {
                "data_reassigned"
            }
            Self::OnlyCopy { .. } | Self::MayRun(_) => "only_copy",
            Self::ReplicasUnavailable { .. } => "replicas_unavailable",
        }
    }

    /// Describes why the membership change is held back.
    pub fn problem(&self) -> String {
        match self {
            Self::MemberUnknown { member, error } => {
                format!("the state of {member} is unknown ({error})")
            }
            Self::ReplicationPending(detail) => format!("replication is not complete ({detail})"),
            Self::OnlyCopy { member, data, .. } => {
                format!("{member} may hold the only current copy of {data}")
            }
            Self::Takeover { member, data, .. } => format!(
                "replacing {member} can make the servers reassign their data without regard to \
                 its copies, which can lose {data}"
            ),
            Self::TakeoverNotReady { problem, .. } => problem.clone(),
            Self::UnsupportedVersion(reason) => reason.clone(),
            Self::MayRun(member) => {
                format!(
                    "the replacement of {member} gets its id but not its data, and {member} may \
                     still use that id"
                )
            }
            Self::Reassignment { data, .. } => format!(
                "a change in the number of voters reassigns the data of all servers without \
                 copying it, which can lose {data}"
            ),
            Self::ReplicasUnavailable { data, .. } => {
                format!("too few other replicas of {data} are current")
            }
            Self::NoDiskSpace { needed_mib } => {
                format!("the joining server has less than {needed_mib} MiB of free disk space")
            }
            Self::MaintenanceTurn(name) => format!("{name} has the maintenance turn"),
            Self::IncompatibleVersion(mismatch) => format!("the joining server's {mismatch}"),
            Self::DataDiffers => "the members hold different data".to_owned(),
            Self::TwoClusters => "two clusters have the same name".to_owned(),
            Self::LearnerEmptied(name) => format!("the learner {name} is back without its data"),
            Self::BackingOff => {
                "the joining server was added repeatedly, but did not start or catch up".to_owned()
            }
        }
    }

    /// Describes what an operator can do to unblock the membership change.
    pub fn remedy(&self) -> String {
        match self {
            Self::OnlyCopy {
                member,
                is_running: true,
                ..
            } => or_accept_loss("copy that data elsewhere and delete it", member),
            Self::OnlyCopy { member, .. } => {
                or_accept_loss(&format!("start {member} with its data"), member)
            }
            Self::Takeover {
                member,
                successor,
                is_stopped,
                ..
            } => {
                let step = next_takeover_step(member, successor.as_deref(), *is_stopped);
                format!("start {member} with its data; if that data is permanently gone, {step}")
            }
            Self::TakeoverNotReady { remedy, .. } => remedy.clone(),
            Self::MayRun(member) => format!(
                "move its disk to the new host, which keeps the data; or stop the server and the \
                 agent on {member}, and retry"
            ),
            Self::Reassignment {
                name,
                is_removal: true,
                ..
            } => format!(
                "follow \"Replace a host\" in chronik.md, which keeps the number of voters, or \
                 accept the loss with {}",
                Suggestion::RemoveVoter(name).accepting_loss()
            ),
            Self::Reassignment { name, .. } => format!(
                "copy the data to a larger cluster, or accept the loss with {} on a running voter",
                Suggestion::AddVoter(name).accepting_loss()
            ),
            Self::ReplicasUnavailable { member, .. } => {
                or_accept_loss("start their servers", member)
            }
            Self::MemberUnknown { member, .. } => format!(
                "make sure that the agent on {member} is running, and fix what \
                 `chronik-agent voters` reports there; if its host is gone and another has its \
                 address, use `chronik-agent voters remove`"
            ),
            Self::ReplicationPending(_) => {
                "a running voter can be removed once replication has caught up; check the server's \
                 log if this persists"
                    .to_owned()
            }
            Self::NoDiskSpace { .. } => {
                "free some space on its data volume, or enlarge the volume".to_owned()
            }
            Self::MaintenanceTurn(_) => "the change is made when that turn has ended".to_owned(),
            Self::IncompatibleVersion(_) => "install an accepted version on its host".to_owned(),
            Self::UnsupportedVersion(_) => "see \"Versions\" in chronik.md".to_owned(),
            Self::DataDiffers => "see \"Voters with different data\" in runbook.md".to_owned(),
            Self::TwoClusters => "see \"Split brain\" in runbook.md".to_owned(),
            Self::LearnerEmptied(_) => {
                "no action is needed: the agents remove it, and its host then joins again"
                    .to_owned()
            }
            Self::BackingOff => {
                "fix the error in the server's log; it is added again within ten minutes".to_owned()
            }
        }
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.problem(), self.remedy())
    }
}

/// Adds to a remedy that keeps the data the alternative of removing the member and losing it.
fn or_accept_loss(safe: &str, member: &NamedMember) -> String {
    let command = Suggestion::RemoveVoter(&member.name).accepting_loss();
    format!("{safe}, or accept the loss with {command}")
}

/// Returns what an operator must do next so that an empty server can take over from `member`.
fn next_takeover_step(member: &NamedMember, successor: Option<&str>, is_stopped: bool) -> String {
    match (successor, is_stopped) {
        (Some(successor), true) => format!(
            "accept the loss with {} on a running voter, which starts {successor} empty in its place",
            Suggestion::ReplaceVoter(&member.name).accepting_loss()
        ),
        (Some(successor), false) => {
            format!("shut its host down, so that {successor} can take its place")
        }
        (None, true) => "start a new host, at the same address if you can".to_owned(),
        (None, false) => {
            "shut its host down and start a new one, at the same address if you can".to_owned()
        }
    }
}
