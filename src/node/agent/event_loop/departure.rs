//! Begins the leave, after handing this node's vote over if that is possible.

use std::time::Instant;

use chronik_core::seats::HANDOVER_TIMEOUT;

use super::{EventLoop, leave::LEAVE_ANNOUNCE_TIMEOUT};

impl EventLoop {
    /// Leaves the cluster, but first hands this node's vote over if a host is waiting for one.
    pub(super) fn stop(&mut self, now: Instant) {
        if self.leaving.deadline.is_some() || self.leaving.handover_deadline.is_some() {
            return;
        }
        if !self.machine.can_hand_over() {
            return self.leave(now);
        }

        tracing::info!("handing this agent's vote over before it leaves");
        self.leaving.handover_deadline = Some(now + HANDOVER_TIMEOUT);
        self.machine.begin_handover();
    }

    /// Begins the leave once the handover has succeeded, has become impossible or has timed out.
    pub(super) fn leave_after_handover(&mut self, now: Instant) {
        let Some(deadline) = self.leaving.handover_deadline else {
            return;
        };
        if self.machine.can_hand_over() {
            if now < deadline {
                return;
            }
            tracing::warn!("no waiting host has taken this agent's vote in time");
        }

        self.leave(now);
        self.machine.finish_input(now);
    }

    pub(super) fn leave(&mut self, now: Instant) {
        self.leaving.handover_deadline = None;
        if self.leaving.deadline.is_none() {
            tracing::info!("leaving the cluster");
            self.leaving.deadline = Some(now + LEAVE_ANNOUNCE_TIMEOUT);
            self.publisher.refresh(now);
            self.machine.leave(now);
        }
    }
}
