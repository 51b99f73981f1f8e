//! Reports that a node is kept out because its start timestamp lies too far in the future, on both sides.

use std::time::{Duration, Instant};

use super::{future_epoch_check::is_far_ahead, peer::Peer};
use crate::{gossip::encoding::tcp_messages::SharedState, node::Epoch};

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The refusals of start timestamps by this node, and of its own.
#[derive(Debug, Default)]
pub(crate) struct ClockRefusals {
    /// This node's start timestamp, once a peer has refused it.
    own: Option<Epoch>,
    last_warning: Option<Instant>,
}

impl ClockRefusals {
    pub(crate) fn own(&self) -> Option<Epoch> {
        self.own
    }

    /// Reports that this node has refused the state of `peer`.
    pub(crate) fn record_refusal(&mut self, peer: &Peer, now: Instant) {
        if self.try_warn(now) {
            tracing::warn!(
                addr = %peer.addr(),
                "ignoring an agent whose start time is over a year ahead of this host's clock: check \
                 the clocks of both hosts, and restart this agent if its own was wrong"
            );
        }
    }

    /// Examines the reply to this node's full state. A peer that has accepted that state lists this run.
    pub(crate) fn check_reply(&mut self, me: &Peer, reply: &SharedState, now: Instant) {
        if reply.sender.id == me.id || !is_far_ahead(me.epoch(), reply.sender.epoch()) {
            return;
        }
        let mut listed = reply.members.iter().map(|member| member.peer);
        if listed.any(|peer| peer.id == me.id && peer.epoch() >= me.epoch()) {
            return;
        }

        self.own = Some(me.epoch());
        if self.try_warn(now) {
            tracing::warn!(
                addr = %reply.sender.addr(),
                "a peer ignores this agent, whose start time is over a year ahead of the peer's: \
                 check the clocks of both hosts"
            );
        }
    }

    fn try_warn(&mut self, now: Instant) -> bool {
        let is_due = self
            .last_warning
            .is_none_or(|at| now >= at + WARNING_INTERVAL);
        if is_due {
            self.last_warning = Some(now);
        }
        is_due
    }
}
