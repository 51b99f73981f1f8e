//! An automatic membership change that a rule proposes, with its cause and the time that it must wait.

use std::time::{Duration, Instant};

use super::membership_change::{Change, NamedMember, Step};

/// Default wait before a voter on a terminated instance is replaced. It only lets the other voters elect a leader.
pub(super) const TERMINATED_TIMEOUT: Duration = Duration::from_secs(5);
/// Default wait before a voter without data is replaced. It gives a volume that is mounted late time to appear.
pub(super) const DATA_LOST_TIMEOUT: Duration = Duration::from_secs(30);

/// A proposed change. It is made only if it passes the guard.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct Candidate {
    pub change: Change,
    /// The member that this change removes or begins to replace, and why.
    pub removes: Option<(NamedMember, RepairCause)>,
    /// The name of the server that is expected to take that member's place.
    pub replacement: Option<String>,
    pub wait: Timeout,
}

/// How long the cause of a change must have lasted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub enum Timeout {
    /// The change is due, and exempt from the rate limit.
    None,
    /// The fault is clear-cut, or the change is one of layout. An explicit `--replace-failed` replaces the wait for a
    /// fault, unless that wait is zero.
    Short(Duration),
    /// The whole of `--replace-failed`, for the given reason.
    Long(&'static str),
    /// Several times `--replace-failed`, because several servers fail on live hosts, as in a bad rollout.
    Extended,
}

impl From<Change> for Candidate {
    fn from(change: Change) -> Self {
        Self {
            change,
            removes: None,
            replacement: None,
            wait: Timeout::None,
        }
    }
}

impl Candidate {
    pub fn cause(&self) -> Option<RepairCause> {
        self.removes.as_ref().map(|(_, cause)| *cause)
    }
}

/// The reason why a member is removed automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RepairCause {
    /// The server is down, and the other voters' agents agree that its agent has failed.
    HostFailed,
    /// The server is down, and its agent has shut down gracefully or been forgotten. This may be a planned restart.
    HostStopped,
    /// The server is down or keeps crashing, while its agent is alive.
    ServerDown,
    /// The host is alive, but its server has lost its data.
    DataLost,
    /// The server is down, and the cluster has more voters than `--voters`.
    AboveTarget,
    /// The voter is running, but `--voters` was lowered.
    ScaleDown,
    /// The member is running, but a spare in another zone would spread the voters more evenly.
    ZoneImbalance,
    /// The server and its agent are down, and the cloud confirms that their instance is terminated.
    InstanceTerminated,
    /// The server answers, but does not replicate, as with a hung disk.
    Stalled,
    /// A learner or a newly added voter does not start, or does not catch up.
    NotReady,
}

impl RepairCause {
    /// Every cause.
    pub const ALL: &'static [Self] = &[
        Self::HostFailed,
        Self::HostStopped,
        Self::ServerDown,
        Self::DataLost,
        Self::AboveTarget,
        Self::ScaleDown,
        Self::ZoneImbalance,
        Self::InstanceTerminated,
        Self::Stalled,
        Self::NotReady,
    ];

    /// Returns the name used in logs and metrics.
    pub fn code(self) -> &'static str {
        match self {
            Self::HostFailed => "host_failed",
            Self::HostStopped => "host_stopped",
            Self::ServerDown => "server_down",
            Self::DataLost => "data_lost",
            Self::AboveTarget => "above_target",
            Self::ScaleDown => "scale_down",
            Self::ZoneImbalance => "zone_imbalance",
            Self::InstanceTerminated => "instance_terminated",
            Self::Stalled => "stalled",
            Self::NotReady => "not_ready",
        }
    }

    /// Returns true if the member is healthy, and is removed only to reach the desired layout.
    pub fn is_layout_change(self) -> bool {
        matches!(self, Self::ScaleDown | Self::ZoneImbalance)
    }
}

/// A planned repair. It is carried out at `due` unless the voter recovers first.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repair {
    /// The voter to remove.
    pub voter: NamedMember,
    /// The reason for the removal.
    pub cause: RepairCause,
    /// The name of the node that is expected to take the voter's place, if one is needed.
    pub replacement: Option<String>,
    /// The time since which the cause has held.
    pub since: Instant,
    /// The earliest time at which `step` may be applied.
    pub due: Instant,
    /// The membership change that starts the repair.
    pub step: Step,
}
