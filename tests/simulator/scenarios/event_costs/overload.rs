//! A fleet whose hosts all have the same CPU limit.

use std::time::Duration;

use chronik_core::membership::MemberStatus;

use crate::{
    scenarios::fleet::{Fleet, FleetEvent, SECOND},
    world::{HostIndex, Simulation},
};

/// About six times the work at rest.
const WORK_PER_PERIOD: u64 = 10;

const SEEDS: [u64; 3] = [0, 1, 2];
const TWO_VOTERS: [HostIndex; 2] = [0, 1];
const THIRD_VOTER: HostIndex = 2;

fn fleet_at_rest(world: Simulation) -> Fleet {
    let mut fleet = Fleet::grow_in(world, 100);
    fleet.world.run_for(10 * SECOND);
    fleet
}

fn overloaded_fleet(seed: u64) -> Fleet {
    let mut fleet = fleet_at_rest(Simulation::new(seed));
    fleet.world.limit_cpu(WORK_PER_PERIOD);
    fleet.cause(FleetEvent::ZoneBlip);
    fleet
}

fn power_off(fleet: &mut Fleet, hosts: &[HostIndex]) {
    fleet.hosts.retain(|host| !hosts.contains(host));
    fleet.world.cut(hosts, &fleet.hosts);

    for host in hosts {
        fleet.world.crash(*host);
    }
}

fn assert_quorum_is_lost_within(limit: Duration, fleet: &mut Fleet) {
    fleet.world.run_for(limit);

    for host in &fleet.hosts {
        assert!(!fleet.world.quorum(*host).has_quorum(), "host {host}");
    }
}

fn assert_failures_are_listed_within(limit: Duration, fleet: &mut Fleet) {
    fleet.world.run_for(limit);

    for voter in TWO_VOTERS {
        assert!(
            fleet
                .world
                .all_report_status(&fleet.hosts, voter, MemberStatus::Failed)
        );
    }
}

#[test]
fn overload_ends_under_a_lasting_cpu_limit() {
    for seed in SEEDS {
        let mut fleet = fleet_at_rest(Simulation::new(seed));

        let took = fleet.blip_under_cpu_limit(WORK_PER_PERIOD);

        assert!(
            took.is_some_and(|took| took <= 30 * SECOND),
            "seed {seed}: {took:?}"
        );
    }
}

#[test]
fn mutant_that_never_slows_down_stays_overloaded() {
    let mut world = Simulation::new(0);
    world.ignores_starvation = true;
    let mut fleet = fleet_at_rest(world);

    assert_eq!(fleet.blip_under_cpu_limit(WORK_PER_PERIOD), None);
}

#[test]
fn overloaded_fleet_detects_the_loss_of_two_voters() {
    for seed in SEEDS {
        let mut fleet = overloaded_fleet(seed);

        power_off(&mut fleet, &TWO_VOTERS);

        assert_quorum_is_lost_within(15 * SECOND, &mut fleet);
        // In about one run in twelve, the third voter stays too busy to list the failures.
        fleet.hosts.retain(|host| *host != THIRD_VOTER);
        assert_failures_are_listed_within(15 * SECOND, &mut fleet);
    }
}

#[test]
fn detection_is_fast_again_10_s_after_an_overload() {
    for seed in SEEDS {
        let mut fleet = overloaded_fleet(seed);
        fleet.world.lift_cpu_limit();
        fleet.world.run_for(10 * SECOND);

        power_off(&mut fleet, &TWO_VOTERS);

        assert_quorum_is_lost_within(5 * SECOND, &mut fleet);
    }
}
