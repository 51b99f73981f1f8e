//! Holds this host's maintenance turn, how its server was started, and the window of maintenance mode.

use std::{sync::Arc, time::Instant};

use chronik_core::{
    node::NodeId,
    turn::{HostTurn, Ledger},
};
use chronik_rules::{
    defrag::Defragmenter,
    planner::{AutoReplaceReport, ServerStart},
};
use chronik_servers::{Driver, ServerPollResult};
use tokio::sync::watch;

use super::{
    running_server::{RunningServer, ServerPoll},
    window::Maintenance,
};
use crate::operator::published::{Changes, Published};

#[derive(Debug)]
pub(crate) struct Turns {
    pub(super) turn: Published<HostTurn>,
    pub(super) window: Published<Maintenance>,
    /// It changes every second, so it wakes no other task.
    pub(super) server: watch::Sender<RunningServer>,
}

impl Turns {
    pub(crate) fn new(changes: &Changes) -> Self {
        Self {
            turn: Published::new(changes),
            window: Published::new(changes),
            server: watch::Sender::default(),
        }
    }

    pub(crate) fn turn(&self) -> Arc<HostTurn> {
        self.turn.get()
    }

    pub(crate) fn window(&self) -> Arc<Maintenance> {
        self.window.get()
    }

    pub(crate) fn server_start(&self, now: Instant) -> Option<ServerStart> {
        let is_maintenance = self.window().until(now).is_some();
        self.server.borrow().describe(is_maintenance, now)
    }

    /// Returns true if `exec` has recently reported that its server's process runs.
    pub(crate) fn is_supervised(&self, now: Instant) -> bool {
        self.server.borrow().launch(now).is_some()
    }

    /// Returns the counter that `exec` has last stored with the data of its running server.
    pub(crate) fn launch_counter(&self, now: Instant) -> Option<u64> {
        self.server.borrow().launch(now)?.counter
    }

    pub(crate) fn auto_replace_report(&self, now: Instant) -> AutoReplaceReport {
        let server = self.server.borrow();
        let launch = server.launch(now);
        AutoReplaceReport {
            has_safe_settings: launch
                .is_some_and(|launch| launch.has_replacement_settings && launch.stops_safely),
            is_copy_unconfirmed: launch.is_some_and(|launch| launch.is_copy_unconfirmed),
        }
    }

    /// Compares the members' addresses with those that the local server has.
    pub(crate) fn handle_poll(
        &self,
        driver: &dyn Driver,
        response: &ServerPollResult,
        has_auto_replace: bool,
        now: Instant,
    ) {
        if !driver.kind().properties().reads_peers_once {
            return;
        }

        let peers = response
            .members
            .iter()
            .filter(|member| member.member != response.identity.member)
            .filter_map(|member| Some((member.number?, member.addresses.first()?.clone())));
        let poll = ServerPoll {
            peers: peers.collect(),
            has_auto_replace,
            is_version_supported: driver.allows_automatic_restart(),
            needs_consent: driver.restart_cost().is_some(),
        };
        self.server
            .send_modify(|server| server.handle_poll(poll, now));
    }

    pub(crate) fn handle_server_stop(&self) {
        self.server.send_modify(RunningServer::handle_stop);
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chronik_os::clock::now;

    use crate::{api::server_launch::LaunchReport, http::fixture};

    #[test]
    fn launch_report_counts_for_ten_seconds() {
        let (api, ..) = fixture::api();
        let turns = &api.handle.operator.turns;
        let start = now();
        let facts_after = |milliseconds| {
            let at = start + Duration::from_millis(milliseconds);
            let report = turns.auto_replace_report(at);
            (
                turns.is_supervised(at),
                turns.launch_counter(at),
                report.has_safe_settings,
                report.is_copy_unconfirmed,
            )
        };
        assert_eq!(facts_after(0), (false, None, false, false));

        let report = LaunchReport {
            counter: Some(7),
            has_replacement_settings: true,
            stops_safely: true,
            is_copy_unconfirmed: true,
            ..LaunchReport::default()
        };
        turns
            .server
            .send_modify(|server| server.handle_report(report, start));

        assert_eq!(facts_after(9_999), (true, Some(7), true, true));
        assert_eq!(facts_after(10_000), (false, None, false, false));
    }
}
