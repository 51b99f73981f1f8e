//! Limits the exchanges by which this node settles disputes about who has failed.
//!
//! When a partition heals, nearly every message is a reason for one, and the first is usually enough. The others are
//! dropped. A dispute that remains causes further messages, and failed members are also dialled periodically.

use std::time::{Duration, Instant};

use crate::gossip::read_only_context::GossipContext;

/// The part of the pause that grows with the member list, so that a cause costs at most about 70 KB a second.
const PAUSE_PER_MEMBER: Duration = Duration::from_micros(500);

/// The reason for an exchange. Each has its own limit, so that dials of dead hosts delay no rejoin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HealingCause {
    /// A peer has rejected a message of this node.
    Rejection,
    /// According to a third node, a member that has failed here is reachable.
    Report,
}

#[derive(Debug, Default)]
pub(crate) struct HealingPacer {
    next_after_rejection: Option<Instant>,
    next_after_report: Option<Instant>,
}

impl HealingPacer {
    /// Returns true if an exchange may start now, and counts it.
    pub(crate) fn try_start(&mut self, cause: HealingCause, context: &GossipContext<'_>) -> bool {
        let next = match cause {
            HealingCause::Rejection => &mut self.next_after_rejection,
            HealingCause::Report => &mut self.next_after_report,
        };
        if next.is_some_and(|at| context.now < at) {
            return false;
        }

        let members = u32::try_from(context.members.len()).unwrap_or(u32::MAX);
        let pause = context.timing.gossip_period * 2 + PAUSE_PER_MEMBER * members;
        *next = Some(context.now + pause * context.cpu.interval_factor());
        true
    }
}
