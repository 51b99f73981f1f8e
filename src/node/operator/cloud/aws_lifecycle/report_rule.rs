//! Decides whether a broken server's instance may be reported to its group, which then terminates it. Performs no I/O.

#[cfg(test)]
mod model_check;

use std::time::Duration;

use chronik_providers::GroupState;

use super::data_copy::DataCopy;

/// A server that fails within this time of another's removal suggests a common cause, which a new instance would share.
const QUIET_TIME: Duration = Duration::from_secs(24 * 3600);

/// What is known about one broken server.
#[derive(Debug, Clone, Copy)]
pub(super) struct Case {
    pub(super) broken_for: Duration,
    /// How long it must be broken; `None` in maintenance mode and with `--replace-failed never`.
    pub(super) timeout: Option<Duration>,
    /// True if its agent responds. A silent instance may be stopped, or be accepting writes behind a partition.
    pub(super) responds: bool,
    /// True if this kind of server acknowledges only writes that a majority of the voters has.
    pub(super) is_fully_replicated: bool,
    pub(super) copy: DataCopy,
    /// The number of other voters that are current.
    pub(super) current_voters: usize,
    pub(super) desired_voters: usize,
    /// True if writes commit and no other server is in doubt.
    pub(super) is_only_fault: bool,
    /// The time since the last removal of another server that had failed.
    pub(super) since_other_failure: Option<Duration>,
}

/// The answers that take a request, and so are obtained last.
#[derive(Debug, Clone, Copy)]
pub(super) struct Consent {
    /// True if the planner's guard allows the server's removal, or it has been removed.
    pub(super) guard_allows: bool,
    pub(super) group: GroupState,
}

impl Case {
    pub(super) fn is_due(&self) -> bool {
        self.timeout
            .is_some_and(|timeout| self.broken_for >= timeout)
    }

    /// Returns the reason to keep the instance. Without `consent`, only the local conditions are checked.
    pub(super) fn objection(&self, consent: Option<Consent>) -> Option<&'static str> {
        if !self.is_due() {
            return Some("its timeout has not passed");
        }

        if !self.is_fully_replicated {
            return Some("this kind of server can hold data that no other has");
        }
        if !self.responds {
            return Some(
                "its agent does not respond, so the instance may be stopped or only cut off",
            );
        }
        if let Some(reason) = self.copy.objection() {
            return Some(reason);
        }

        // Counting this server, the cluster must have the desired number of voters, and at least three.
        let lacks_voters = self.current_voters + 1 < self.desired_voters.max(3);
        if !self.is_only_fault || lacks_voters {
            return Some("the rest of the cluster is not complete and healthy");
        }
        // Both durations end now, so this holds if the other removal came at most `QUIET_TIME` before this server
        // broke, or at any time since.
        let follows_other_failure = self
            .since_other_failure
            .is_some_and(|age| age < self.broken_for + QUIET_TIME);
        if follows_other_failure {
            return Some("another server failed within a day of it, which suggests a bad rollout");
        }

        // Without `consent`, the result is `None`: no local condition objects.
        let consent = consent?;
        match consent.group {
            GroupState::MayBeShifted => {
                Some("the group has zonal shift enabled, and one may be active")
            }
            GroupState::Suspended => Some("the group has suspended the replacement of instances"),
            GroupState::Changing => Some(
                "the group is changing its instances, retains one, or does not contain this one",
            ),
            GroupState::Settled if consent.guard_allows => None,
            GroupState::Settled => Some("the planner does not allow its removal"),
        }
    }
}
