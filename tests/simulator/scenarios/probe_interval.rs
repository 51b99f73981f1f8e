//! Simulates fleets in which some or all agents run with `--probe-interval 1s`.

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

/// Three voters and their observers. The first `slow_members` probe once a second, and the rest as by default.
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

    /// Returns the length of an outage that is too short for the first voter to be declared failed.
    fn unnoticed_outage(self) -> Duration {
        if self.slow_members == self.members {
            SECOND
        } else {
            SECOND / 2
        }
    }

    fn start(self) -> (Simulation, Vec<HostIndex>) {
        let (mut world, hosts) = observers::cluster(self.members, self.seed);
        let (slow_hosts, default_hosts) = hosts.split_at(self.slow_members);

        world.timing.probe_period = SECOND;
        world.start_all(slow_hosts);
        world.timing = Timing::LAN;
        world.start_all(default_hosts);

        // Each seed stops at another phase of the probes.
        world.run_for(40 * SECOND + Duration::from_millis(self.seed * 137));
        assert!(world.all_agree(&hosts), "{self:?}");
        (world, hosts)
    }
}

/// Holds whether none, some or all of the agents probe only once a second.
#[test]
fn crash_is_known_to_all_within_4_seconds() {
    for fleet in Fleet::all_mixes_of_probe_intervals() {
        let (mut world, hosts) = fleet.start();
        let (crashed, survivors) = hosts.split_last().unwrap();

        world.crash(*crashed);
        world.run_for(4 * SECOND);

        assert!(
            world.all_report_status(survivors, *crashed, Failed),
            "{fleet:?}"
        );
    }
}

/// Holds whether none, some or all of the agents probe only once a second.
#[test]
fn silent_host_is_known_to_all_within_6_seconds() {
    for fleet in Fleet::all_mixes_of_probe_intervals() {
        let (mut world, hosts) = fleet.start();
        let (silent, survivors) = hosts.split_last().unwrap();

        world.cut(survivors, &[*silent]);
        world.run_for(6 * SECOND);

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

/// The rumour is lost in an outage that is too short for a failure, so no rejoin spreads the tag either.
#[test]
fn tag_that_is_set_in_a_short_outage_spreads_soon_after_it() {
    for fleet in Fleet::all_mixes_of_probe_intervals() {
        let (mut world, hosts) = fleet.start();

        world.cut(&[FIRST_VOTER], &hosts[1..]);
        world.drive_machine(FIRST_VOTER, |machine, now| {
            machine.set_tag(ReservedTag::Checks, Some("web=failing"), now);
        });
        world.run_for(fleet.unnoticed_outage());
        world.heal();
        world.run_for(4 * SECOND);

        for host in hosts {
            let voter = world.member(host, FIRST_VOTER).unwrap();
            let checks = ReservedTag::Checks.of(&voter.tags);
            assert_eq!(checks, Some("web=failing"), "host {host}, {fleet:?}");
        }
    }
}
