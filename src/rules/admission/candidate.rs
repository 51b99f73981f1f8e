//! An automatic membership change that a rule proposes, with its cause and the time that it must wait.

use std::time::Duration;

use chronik_core::shared_state::RepairCause;

use super::membership_change::{Change, NamedMember};

/// Default wait before a voter on a terminated instance is replaced. It only lets the other voters elect a leader.
pub(super) const TERMINATED_TIMEOUT: Duration = Duration::from_secs(5);
/// Default wait before a voter without data is replaced. It gives a volume that is mounted late time to appear.
pub(super) const DATA_LOST_TIMEOUT: Duration = Duration::from_secs(30);

/// A proposed change. It is made only if it passes the guard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The change to the member list.
    pub change: Change,
    /// The member that this change removes or begins to replace, and why.
    pub removes: Option<(NamedMember, RepairCause)>,
    /// The name of the server that is expected to take that member's place.
    pub replacement: Option<String>,
    /// How long its cause must have lasted.
    pub wait: Timeout,
}

/// How long the cause of a change must have lasted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    /// Returns why the change removes a member, if it does.
    pub fn cause(&self) -> Option<RepairCause> {
        self.removes.as_ref().map(|(_, cause)| *cause)
    }
}
