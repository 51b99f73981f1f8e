//! Tracks which peer addresses the local server has, and decides whether `--auto-replace` may restart it.
//!
//! `exec` reports the addresses. A server without such a report is assumed to have those that were current when this
//! agent first saw it run.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_core::shared_state::server_start::CopyDoubt;
use chronik_rules::planner::ServerStart;

use crate::api::server_launch::LaunchReport;

/// Time without a report after which `exec` counts as gone. It covers one that times out.
const REPORT_LIFETIME: Duration = Duration::from_secs(10);
/// Time within which an `exec` that reports every second has reached a new agent.
const FIRST_REPORT_TIME: Duration = Duration::from_secs(3);
/// Chronik counts its voters every 30 seconds.
const SETTLE_TIME: Duration = Duration::from_secs(35);

/// Pass it every report of `exec`, every successful poll, and every sign that the server has stopped.
#[derive(Debug, Default)]
pub(super) struct RunningServer {
    launch: Option<(Instant, LaunchReport)>,
    /// The addresses that the server has, by member number.
    peers: BTreeMap<u16, String>,
    are_peers_reported: bool,
    poll: ServerPoll,
    /// The first poll that this process of the server has answered as a member.
    up_since: Option<Instant>,
}

/// What a successful poll shows, with the agent's setting at that time.
#[derive(Debug, Clone, Default)]
pub(super) struct ServerPoll {
    /// The present address of each other member.
    pub(super) peers: BTreeMap<u16, String>,
    pub(super) has_auto_replace: bool,
    pub(super) is_version_supported: bool,
    pub(super) needs_consent: bool,
}

/// Why `--auto-replace` does not restart the server.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Hold {
    #[error("it does not apply to every server's version")]
    Version,
    #[error("the server does not run directly under a current `exec`")]
    Unsupervised,
    #[error("maintenance mode is on")]
    Maintenance,
    #[error("a partition with fewer than three replicas would take no writes meanwhile")]
    FewReplicas,
    #[error("that would empty its schema registry")]
    Schemas,
    #[error("the last restart did not correct the address")]
    AlreadyTried,
}

impl RunningServer {
    pub(super) fn handle_report(&mut self, report: LaunchReport, now: Instant) {
        let last_id = self.launch.as_ref().map(|(_, last)| last.id);
        if last_id != Some(report.id) {
            self.up_since = None;
        }

        self.peers.clone_from(&report.peers);
        self.are_peers_reported = true;
        self.launch = Some((now, report));
    }

    pub(super) fn handle_poll(&mut self, poll: ServerPoll, now: Instant) {
        self.up_since.get_or_insert(now);

        if !self.are_peers_reported {
            for (number, address) in &poll.peers {
                self.peers.entry(*number).or_insert_with(|| address.clone());
            }
            self.peers
                .retain(|number, _| poll.peers.contains_key(number));
        }
        self.poll = poll;
    }

    pub(super) fn handle_stop(&mut self) {
        self.peers.clear();
        self.are_peers_reported = false;
        self.up_since = None;
    }

    /// Returns the report of the `exec` that supervises the server.
    pub(super) fn launch(&self, now: Instant) -> Option<&LaunchReport> {
        let (at, report) = self.launch.as_ref()?;
        (now < *at + REPORT_LIFETIME).then_some(report)
    }

    /// Like [`Self::launch`], if that `exec` can stop the server without a loss of data.
    pub(super) fn stoppable_launch(&self, now: Instant) -> Option<&LaunchReport> {
        self.launch(now).filter(|launch| launch.stops_safely)
    }

    /// Returns true if the server hangs, and is restarted for that. It needs no turn, because it is down already.
    pub(super) fn restarts_for_hang(&self, is_maintenance: bool, now: Instant) -> bool {
        let launch = self.stoppable_launch(now);
        !is_maintenance && launch.is_some_and(|launch| launch.is_hung && !launch.has_schemas)
    }

    /// Returns the present address of each member for which the server has another.
    fn moved_peers(&self) -> BTreeMap<u16, String> {
        let mut moved = self.poll.peers.clone();
        moved.retain(|number, new| self.peers.get(number).is_some_and(|old| old != new));
        moved
    }

    /// Returns the purpose for which `--auto-replace` wants a restart, if it does.
    pub(super) fn automatic_restart(&self, is_maintenance: bool, now: Instant) -> Option<String> {
        if !self.poll.has_auto_replace || self.hold(is_maintenance, now).is_some() {
            return None;
        }
        self.purpose()
    }

    /// Returns what the other agents are told, or `None` if no server is known to run.
    pub(super) fn describe(&self, is_maintenance: bool, now: Instant) -> Option<ServerStart> {
        if self.up_since.is_none() && !self.are_peers_reported {
            return None;
        }

        let are_peers_known = self.are_peers_reported || self.has_run_for(FIRST_REPORT_TIME, now);
        // Only a report since the last stop describes this process. It counts however old it is, because `exec` may
        // only be late.
        let (may_be_joining, copy_doubt) = match &self.launch {
            Some((_, report)) if self.are_peers_reported => {
                (report.is_joining, report.copy_doubt.clone())
            }
            Some(_) | None => (true, (!are_peers_known).then_some(CopyDoubt::Uncompared)),
        };
        Some(ServerStart {
            peers: are_peers_known.then(|| self.peers.clone()),
            is_settling: may_be_joining && !self.has_run_for(SETTLE_TIME, now),
            is_supervised: self.stoppable_launch(now).is_some(),
            needs_consent: self.poll.needs_consent,
            is_automatic: self.poll.has_auto_replace,
            hold: self.hold(is_maintenance, now).map(|hold| hold.to_string()),
            copy_doubt,
        })
    }

    fn hold(&self, is_maintenance: bool, now: Instant) -> Option<Hold> {
        let Some(launch) = self.stoppable_launch(now) else {
            return Some(Hold::Unsupervised);
        };

        if !self.poll.is_version_supported {
            Some(Hold::Version)
        } else if is_maintenance {
            Some(Hold::Maintenance)
        } else if self.poll.needs_consent {
            Some(Hold::FewReplicas)
        } else if launch.has_schemas {
            Some(Hold::Schemas)
        } else if launch.restarted_for.is_some() && launch.restarted_for == self.purpose() {
            Some(Hold::AlreadyTried)
        } else {
            None
        }
    }

    /// Names the addresses that the server lacks. Each such set gets one automatic restart.
    fn purpose(&self) -> Option<String> {
        let moved = self.moved_peers();
        let names = Vec::from_iter(
            moved
                .iter()
                .map(|(number, address)| format!("node {number} at {address}")),
        );
        (!names.is_empty()).then(|| names.join(", "))
    }

    fn has_run_for(&self, time: Duration, now: Instant) -> bool {
        self.up_since.is_some_and(|since| now >= since + time)
    }
}

#[cfg(test)]
mod tests {
    use chronik_os::clock::now;

    use super::*;

    #[test]
    fn each_new_address_gets_one_restart() {
        let now = now();
        let mut server = RunningServer::default();
        server.handle_poll(poll("b:1"), now);
        server.handle_report(launch(1), now);

        let restarted_for = server.automatic_restart(false, now);
        assert_eq!(restarted_for.as_deref(), Some("node 3 at b:1"));

        server.handle_report(
            LaunchReport {
                restarted_for,
                ..launch(2)
            },
            now,
        );
        assert_eq!(server.automatic_restart(false, now), None);

        server.handle_poll(poll("c:1"), now);
        assert!(server.automatic_restart(false, now).is_some());
    }

    #[test]
    fn restart_needs_the_flag_a_known_version_three_replicas_and_no_maintenance() {
        let now = now();
        for (poll, is_maintenance) in [
            (
                ServerPoll {
                    has_auto_replace: false,
                    ..poll("b:1")
                },
                false,
            ),
            (
                ServerPoll {
                    is_version_supported: false,
                    ..poll("b:1")
                },
                false,
            ),
            (
                ServerPoll {
                    needs_consent: true,
                    ..poll("b:1")
                },
                false,
            ),
            (poll("b:1"), true),
        ] {
            let mut server = RunningServer::default();

            server.handle_report(launch(1), now);
            server.handle_poll(poll, now);

            assert_eq!(
                server.automatic_restart(is_maintenance, now),
                None,
                "{server:?}"
            );
        }
    }

    #[test]
    fn server_without_exec_keeps_its_first_addresses_until_it_stops() {
        let now = now();
        let mut server = RunningServer::default();

        for (address, moved) in [("a:1", 0), ("b:1", 1), ("a:1", 0), ("c:1", 1)] {
            server.handle_poll(poll(address), now);
            assert_eq!(server.moved_peers().len(), moved, "{address}");
        }
        assert_eq!(server.hold(false, now), Some(Hold::Unsupervised));

        server.handle_stop();
        server.handle_poll(poll("c:1"), now);
        assert!(server.moved_peers().is_empty());
    }

    #[test]
    fn no_unattended_restart_loses_schemas_or_messages() {
        let now = now();
        for (has_schemas, stops_safely, is_maintenance, restarts) in [
            (false, true, false, true),
            (true, true, false, false),
            (false, false, false, false),
            (false, true, true, false),
        ] {
            let mut server = RunningServer::default();
            let report = LaunchReport {
                has_schemas,
                stops_safely,
                is_hung: true,
                ..launch(1)
            };

            server.handle_report(report, now);
            server.handle_poll(poll("b:1"), now);

            let for_address = server.automatic_restart(is_maintenance, now).is_some();
            let for_hang = server.restarts_for_hang(is_maintenance, now);
            assert_eq!([for_address, for_hang], [restarts; 2], "{server:?}");
        }
    }

    #[test]
    fn only_a_process_that_started_without_the_voters_must_settle() {
        let start = now();
        let mut server = RunningServer::default();
        let mut is_settling_after = |id, is_joining, time| {
            let report = LaunchReport {
                is_joining,
                ..launch(id)
            };
            server.handle_report(report, start + time);
            server.handle_poll(poll("a:1"), start + time);
            server.describe(false, start + time).unwrap().is_settling
        };

        assert!(is_settling_after(1, true, Duration::ZERO));
        assert!(is_settling_after(2, true, SETTLE_TIME / 2));
        assert!(is_settling_after(2, true, SETTLE_TIME));
        assert!(!is_settling_after(2, true, 2 * SETTLE_TIME));
        assert!(!is_settling_after(3, false, 2 * SETTLE_TIME));
    }

    #[test]
    fn comparison_of_an_earlier_process_does_not_count() {
        let now = now();
        let mut server = RunningServer::default();
        server.handle_report(launch(1), now);
        server.handle_poll(poll("a:1"), now);
        assert_eq!(server.describe(false, now).unwrap().copy_doubt, None);

        server.handle_stop();
        server.handle_poll(poll("a:1"), now);

        let doubt_at = |time| server.describe(false, time).unwrap().copy_doubt;
        assert_eq!(doubt_at(now), Some(CopyDoubt::Uncompared));
        assert_eq!(doubt_at(now + FIRST_REPORT_TIME), None, "it has no `exec`");
    }

    fn launch(id: u32) -> LaunchReport {
        LaunchReport {
            id,
            peers: [(3, "a:1".to_owned())].into(),
            stops_safely: true,
            ..LaunchReport::default()
        }
    }

    fn poll(address: &str) -> ServerPoll {
        ServerPoll {
            peers: [(3, address.to_owned())].into(),
            has_auto_replace: true,
            is_version_supported: true,
            needs_consent: false,
        }
    }
}
