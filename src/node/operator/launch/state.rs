//! Holds the reports of `exec`, and what else decides whether this host can keep running its server.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_rules::launch::HostHistory;

use crate::operator::published::{Changes, Published};

/// Time after its last response for which a host counts as trying to leave. It outlasts a request that times out.
const LEAVE_RETRY_WINDOW: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(crate) struct Launch {
    pub(super) host: Published<HostHistory>,
}

impl Launch {
    pub(crate) fn new(changes: &Changes) -> Self {
        Self {
            host: Published::new(changes),
        }
    }

    pub(crate) fn host(&self) -> Arc<HostHistory> {
        self.host.get()
    }

    pub(crate) fn handle_poll(&self, is_server_up: bool, now: Instant) {
        self.host.update(|host| host.handle_poll(is_server_up, now));
    }

    /// Stores the deadline of the first termination notice.
    #[cfg(feature = "aws")]
    pub(crate) fn record_termination_notice(&self, deadline: Instant) {
        self.host
            .update(|host| host.deadline = host.deadline.or(Some(deadline)));
    }

    pub(crate) fn record_leave_attempt(&self, obstacle: Option<String>, now: Instant) {
        self.host
            .update(|host| host.leave_obstacle = obstacle.map(|why| (now, why)));
    }

    /// Returns the reason why the local server is still a member, if this host is trying to leave permanently.
    pub(crate) fn leave_obstacle(&self, now: Instant) -> Option<String> {
        let (at, why) = self.host().leave_obstacle.clone()?;
        (now < at + LEAVE_RETRY_WINDOW).then_some(why)
    }
}
