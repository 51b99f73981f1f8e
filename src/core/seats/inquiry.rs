//! Chooses whom to ask about voters that were gone before this agent arrived. Only voters announce the list, so once
//! they are gone, it may survive on a single waiting host or observer.

use std::time::{Duration, Instant};

use crate::{membership::Membership, node::NodeId};

const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Inquiry {
    due_at: Option<Instant>,
    asked: usize,
}

impl Inquiry {
    /// Returns the member to ask now, if any. They take turns, beginning with the one that has run longest.
    pub(super) fn poll_member(
        &mut self,
        me: NodeId,
        membership: &Membership,
        now: Instant,
    ) -> Option<NodeId> {
        if self.due_at.is_some_and(|at| now < at) {
            return None;
        }
        self.due_at = Some(now + INTERVAL);

        let mut others: Vec<_> = membership
            .active()
            .filter(|member| member.id != me)
            .collect();
        others.sort_by_key(|member| member.epoch);

        let turn = self.asked.checked_rem(others.len())?;
        self.asked = turn + 1;
        Some(others[turn].id)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due_at
    }
}
