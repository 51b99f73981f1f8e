//! Tracks the progress of a graceful leave.

use std::time::{Duration, Instant};

use crate::config::LEAVE_WITHIN;

/// Time allowed for announcing the leave. The rest of the shutdown time is for the API's last responses.
pub(super) const LEAVE_ANNOUNCE_TIMEOUT: Duration =
    LEAVE_WITHIN.saturating_sub(Duration::from_millis(1_500));

/// The progress of a graceful leave.
#[derive(Debug, Default)]
pub(super) struct LeaveProgress {
    /// Deadline for handing this node's vote over; set while the leave waits for that.
    pub(super) handover_deadline: Option<Instant>,
    /// Deadline for announcing the leave; set once the agent starts leaving.
    pub(super) deadline: Option<Instant>,
    /// True once the leave has been announced or its deadline has passed.
    pub(super) is_done: bool,
    /// True if the node will restart at another address.
    pub(super) is_moving: bool,
}

impl LeaveProgress {
    /// Makes the leave that is about to begin end in a restart. A leave that has already begun keeps its outcome.
    pub(super) fn request_restart(&mut self) {
        if self.deadline.is_none() && self.handover_deadline.is_none() {
            self.is_moving = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_os::clock::now;

    use super::*;

    /// An agent whose address changes leaves the cluster. It then restarts if `is_moving` is set, and exits otherwise.
    #[test]
    fn second_restart_request_during_the_leave_does_not_cancel_the_first() {
        // The first change requests a restart, and the deadline marks its leave as begun.
        let mut leaving = LeaveProgress::default();
        leaving.request_restart();
        leaving.deadline = Some(now());
        assert!(leaving.is_moving);

        // The address changes again during that leave.
        leaving.request_restart();

        assert!(leaving.is_moving, "the leave still ends in a restart");
    }

    /// `deadline` is set once the agent begins to leave the cluster. It then restarts if `is_moving` is set, or exits.
    #[test]
    fn restart_request_is_ignored_once_the_agent_is_stopping() {
        let mut running = LeaveProgress::default();
        let mut stopping = LeaveProgress {
            deadline: Some(now()),
            ..LeaveProgress::default()
        };

        running.request_restart();
        stopping.request_restart();

        assert!(running.is_moving, "the running agent will restart");
        assert!(!stopping.is_moving, "the stopping agent will still exit");
    }
}
