//! Simulates fleets in which some or all agents probe once a second, and the rest with `--probe-interval 300ms`, as 0.9.0 does.

use std::time::Duration;

use chronik_core::{
    gossip::Timing,
    membership::{MemberStatus::Failed, ReservedTag},
};

use crate::{
    scenarios::observers,
    support::seed_count,
    world::{HostIndex, Simulation},
};

const SECOND: Duration = Duration::from_secs(1);
const FIRST_VOTER: HostIndex = 0;

/// Three voters and their observers. The first `slow_members` probe once a second, as by default, and the rest more often.
#[derive(Debug, Clone, Copy)]
struct Fleet {
    members: usize,
    slow_members: usize,
    seed: u64,
}

impl Fleet {
    fn all_mixes_of_probe_intervals() -> Vec<Self> {
        let mut fleets = Vec::new();
        for (members, slow_members) in [
            (3, 1),
            (3, 3),
            (20, 0),
            (20, 1),
            (20, 10),
            (20, 19),
            (20, 20),
        ] {
            for seed in 0..seed_count::scaled(10) {
                fleets.push(Self {
                    members,
                    slow_members,
                    seed,
                });
            }
        }
        fleets
    }

    fn start(self) -> (Simulation, Vec<HostIndex>) {
        self.start_with_skew(|_host| 0)
    }

    /// `skew_ms` gives the error of each host's clock.
    fn start_with_skew(self, skew_ms: fn(i64) -> i64) -> (Simulation, Vec<HostIndex>) {
        let (mut world, hosts) = observers::cluster(self.members, self.seed);
        for (number, host) in (0..).zip(&hosts) {
            world.set_skew(*host, skew_ms(number));
        }
        let (slow_hosts, fast_hosts) = hosts.split_at(self.slow_members);

        world.start_all(slow_hosts);
        world.timing.probe_period = Timing::LAN.probe_deadline;
        world.start_all(fast_hosts);

        // Each seed stops at another phase of the probes.
        world.run_for(40 * SECOND + Duration::from_millis(self.seed * 137));
        assert!(world.all_agree(&hosts), "{self:?}");
        (world, hosts)
    }
}

/// Holds whether none, some or all of the agents probe only once a second.
#[test]
fn crash_is_known_to_all_within_400_milliseconds() {
    for fleet in Fleet::all_mixes_of_probe_intervals() {
        let (mut world, hosts) = fleet.start();
        let (crashed, survivors) = hosts.split_last().unwrap();

        world.crash(*crashed);
        world.run_for(Duration::from_millis(400));

        assert!(
            world.all_report_status(survivors, *crashed, Failed),
            "{fleet:?}"
        );
    }
}

/// Holds whether none, some or all of the agents probe only once a second.
#[test]
fn silent_host_is_known_to_all_within_3_seconds() {
    for fleet in Fleet::all_mixes_of_probe_intervals() {
        let (mut world, hosts) = fleet.start();
        let (silent, survivors) = hosts.split_last().unwrap();

        world.cut(survivors, &[*silent]);
        world.run_for(3 * SECOND);

        assert!(
            world.all_report_status(survivors, *silent, Failed),
            "{fleet:?}"
        );
    }
}

/// Holds whether none, some or all of the agents probe only once a second.
#[test]
fn voter_that_is_cut_off_gives_up_its_quorum_within_5_seconds() {
    for fleet in Fleet::all_mixes_of_probe_intervals() {
        let (mut world, hosts) = fleet.start();

        world.cut(&[FIRST_VOTER], &hosts[1..]);
        world.run_for(5 * SECOND);

        assert!(!world.quorum(FIRST_VOTER).has_quorum(), "{fleet:?}");
    }
}

/// Holds whether none, some or all of the agents probe only once a second.
#[test]
fn packet_loss_causes_no_failure_and_no_loss_of_quorum() {
    for fleet in Fleet::all_mixes_of_probe_intervals() {
        let (mut world, hosts) = fleet.start();

        world.network.loss = 0.1;
        let quorum_lost_after = world.run_until(120 * SECOND, |world| {
            hosts.iter().any(|host| !world.quorum(*host).has_quorum())
        });

        assert_eq!(quorum_lost_after, None, "{fleet:?}");
        assert_eq!(world.history.failures().next(), None, "{fleet:?}");
    }
}

/// The agents take their turns to probe from their clocks, which are up to 20 s apart here.
#[test]
fn wrong_clocks_cause_no_failure_despite_packet_loss_and_short_pauses() {
    for fleet in Fleet::all_mixes_of_probe_intervals() {
        let (mut world, hosts) = fleet.start_with_skew(|number| number * 7_919 % 20_000);

        world.network.loss = 0.1;
        for host in hosts.iter().cycle().take(10) {
            world.pause(*host);
            world.run_for(SECOND / 2);
            world.resume(*host);
            world.run_for(5 * SECOND);
        }

        assert_eq!(world.history.failures().next(), None, "{fleet:?}");
    }
}

/// The rumour is lost in an outage that is too short for a failure, so no rejoin spreads the tag either.
#[test]
fn tag_that_is_set_in_a_short_outage_spreads_soon_after_it() {
    for fleet in Fleet::all_mixes_of_probe_intervals() {
        let (mut world, hosts) = fleet.start();

        world.cut(&[FIRST_VOTER], &hosts[1..]);
        world.drive_machine(FIRST_VOTER, |machine, now| {
            machine.set_tag(ReservedTag::Checks, Some("web=failing"), now);
        });
        world.run_for(SECOND / 2);
        world.heal();
        world.run_for(4 * SECOND);

        for host in hosts {
            let voter = world.member(host, FIRST_VOTER).unwrap();
            let checks = ReservedTag::Checks.of(&voter.tags);
            assert_eq!(checks, Some("web=failing"), "host {host}, {fleet:?}");
        }
    }
}

#[test]
fn silent_host_is_known_to_all_in_a_median_of_1500_milliseconds_and_always_in_two_seconds() {
    let mut times = Vec::new();
    for seed in 0..22 {
        let fleet = Fleet {
            members: 20,
            slow_members: 20,
            seed,
        };
        let (mut world, hosts) = fleet.start();
        let (silent, survivors) = hosts.split_last().unwrap();

        world.cut(survivors, &[*silent]);
        let time = world.run_until(2 * SECOND, |world| {
            world.all_report_status(survivors, *silent, Failed)
        });
        times.push(time.unwrap_or_else(|| panic!("{fleet:?}")));
    }

    times.sort_unstable();
    assert!(times[times.len() / 2] <= SECOND * 3 / 2, "{times:?}");
}

#[test]
fn connection_that_a_proxy_closes_fails_no_member_despite_packet_loss() {
    for fleet in Fleet::all_mixes_of_probe_intervals() {
        let (mut world, hosts) = fleet.start();

        world.network.loss = 0.1;
        for _ in 0..20 {
            for host in &hosts {
                world.break_connection(*host);
            }
            world.run_for(SECOND);
        }

        assert_eq!(world.history.failures().next(), None, "{fleet:?}");
    }
}
