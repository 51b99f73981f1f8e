//! Holds this host's maintenance turn, and the window of maintenance mode.

use std::{sync::Arc, time::Instant};

use chronik_core::{
    defrag::Defragmenter,
    node::NodeId,
    turn::{HostTurn, Ledger},
};

use super::window::Maintenance;
use crate::operator::published::{Changes, Published};

#[derive(Debug)]
pub(crate) struct Turns {
    pub(super) turn: Published<HostTurn>,
    pub(super) window: Published<Maintenance>,
}

impl Turns {
    pub(crate) fn new(changes: &Changes) -> Self {
        Self {
            turn: Published::new(changes),
            window: Published::new(changes),
        }
    }

    pub(crate) fn turn(&self) -> Arc<HostTurn> {
        self.turn.get()
    }

    pub(crate) fn window(&self) -> Arc<Maintenance> {
        self.window.get()
    }

    /// Advances the turn after a poll of the local server.
    pub(crate) fn observe(
        &self,
        me: NodeId,
        ledger: &Ledger,
        is_server_up: bool,
        is_broken: bool,
        now: Instant,
    ) {
        self.turn.update(|turn| {
            turn.observe(me, ledger, is_server_up, now);
            turn.observe_outcome(me, is_server_up, is_broken);
        });
    }

    /// Requests, renews or releases the turn for a defragmentation. The caller holds the defragmenter's lock, so no
    /// update of the turn may take that.
    pub(crate) fn follow_defragmenter(
        &self,
        defragmenter: &Defragmenter,
        is_server_needed: bool,
        now: Instant,
    ) {
        self.turn
            .update(|turn| defragmenter.update_turn(turn, is_server_needed, now));
    }
}
