//! What the providers' results prove: failed lookups, older instances, and hosts that are not listed.

use std::time::Duration;

use chronik_core::{
    bootstrap::{Author, GoneTarget, Reason},
    node::Role,
};

use crate::world::{HostIndex, Simulation, discovery::PollMutant, servers::SimBootstrapSettings};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const OLD: [HostIndex; 2] = [0, 1];
const NEW: [HostIndex; 3] = [2, 3, 4];

/// The outage outlasts the ten minutes for which the old hosts' addresses are kept.
#[test]
fn failed_lookup_never_opens_the_gate() {
    for mutant in [None, Some(PollMutant::PartialIsComplete)] {
        for fails_from_the_start in [false, true] {
            let mut world = new_hosts_cut_off_from_old(mutant);
            if fails_from_the_start {
                world.fail_lookups(&NEW, &OLD);
            }
            world.start_all(&NEW);
            world.run_for(20 * SECOND);

            world.fail_lookups(&NEW, &OLD);
            assert_eq!(bootstraps_within(&mut world, 12 * MINUTE), mutant.is_some());

            list(&mut world, &NEW, &NEW);
            world.fail_lookups(&NEW, &[]);
            assert!(bootstraps_within(&mut world, MINUTE), "the names are gone");
        }
    }
}

#[test]
fn failed_poll_holds_the_gate_although_no_earlier_seed_is_awaited() {
    let mut world = new_hosts_cut_off_from_old(None);
    world.start_all(&NEW);
    for host in NEW {
        world.set_provider_down(host, true);
    }
    world.run_for(MINUTE);

    vouch_for_old_hosts(&mut world);

    assert!(!bootstraps_within(&mut world, MINUTE));
    assert_eq!(causes(&world), ["lookup_failed"]);
}

#[test]
fn silent_instance_holds_a_bootstrap_and_is_named_if_it_is_clearly_older_and_drops_packets() {
    for (age, drops_packets, mutant, cause) in [
        (5 * MINUTE, true, None, "instance_unreachable"),
        (4 * MINUTE, true, None, "unheard_seeds"),
        (5 * MINUTE, false, None, "unheard_seeds"),
        (
            5 * MINUTE,
            true,
            Some(PollMutant::IgnoresAge),
            "unheard_seeds",
        ),
    ] {
        let mut world = new_hosts_cut_off_from_old(mutant);
        world.set_instance_age(&OLD, age);
        if !drops_packets {
            world.heal();
        }
        world.start_all(&NEW);

        assert!(!bootstraps_within(&mut world, 5 * MINUTE));
        assert_eq!(causes(&world), [cause], "{age:?}, {drops_packets}");
    }
}

/// A warm pool's instances are launched together with the hosts that run.
#[test]
fn stopped_instance_holds_a_bootstrap_only_if_it_is_clearly_older() {
    for (age, mutant, holds) in [
        (5 * MINUTE, None, true),
        (4 * MINUTE, None, false),
        (5 * MINUTE, Some(PollMutant::IgnoresAge), false),
    ] {
        let mut world = new_hosts_cut_off_from_old(mutant);
        world.set_instance_age(&OLD, age);
        world.list_as_stopped(&OLD);
        world.start_all(&NEW);

        assert_eq!(bootstraps_within(&mut world, 5 * MINUTE), !holds, "{age:?}");
        if holds {
            assert_eq!(causes(&world), ["instance_unreachable"]);
            vouch_for_old_hosts(&mut world);
            assert!(bootstraps_within(&mut world, MINUTE));
        }
    }
}

#[test]
fn wait_for_older_instances_ends_with_each_of_its_fixes() {
    for fix in ["open the port", "terminate them", "vouch"] {
        let mut world = new_hosts_cut_off_from_old(None);
        world.set_instance_age(&OLD, 60 * MINUTE);
        world.start_all(&NEW);
        world.run_for(MINUTE);
        assert_eq!(causes(&world), ["instance_unreachable"]);

        match fix {
            "open the port" => {
                world.heal();
                world.start_all(&OLD);
            }
            "terminate them" => list(&mut world, &NEW, &NEW),
            _ => vouch_for_old_hosts(&mut world),
        }

        assert!(bootstraps_within(&mut world, 70 * SECOND), "{fix}");
    }
}

/// That host knows nothing of the older instances, so the others must refuse its ballot.
#[test]
fn host_without_a_list_cannot_bootstrap_beside_older_instances() {
    let mut world = new_hosts_cut_off_from_old(None);
    world.set_instance_age(&OLD, 60 * MINUTE);
    world.set_provider_down(NEW[0], true);
    world.start_all(&NEW);

    assert!(!bootstraps_within(&mut world, 2 * MINUTE));
}

#[test]
fn new_server_soon_sees_that_it_is_listed() {
    for mutant in [None, Some(PollMutant::NoHurry)] {
        let mut world = new_hosts_cut_off_from_old(mutant);
        list(&mut world, &NEW, &OLD);
        world.start(NEW[0]);
        world.run_for(5 * SECOND);

        list(&mut world, &NEW, &NEW);
        world.run_for(3 * SECOND);

        assert_eq!(lists(&world, NEW[0], NEW[0]), mutant.is_none());
    }
}

/// A lone agent polls about 13 times in ten minutes anyway.
#[test]
fn host_that_is_never_listed_makes_few_additional_calls() {
    for (role, most_calls) in [(Role::Server, 31), (Role::Observer, 14)] {
        let mut world = new_hosts_cut_off_from_old(None);
        list(&mut world, &NEW, &OLD);
        world.change_settings(NEW[0], |plan| plan.role = role);

        world.start(NEW[0]);
        world.run_for(10 * MINUTE);

        let calls = world.provider_calls;
        assert!(calls <= most_calls, "{role:?}: {calls}");
    }
}

/// With nine spare servers, the voters usually leave the polling to others.
#[test]
fn voters_see_within_a_minute_that_a_missing_voter_is_unlisted() {
    for mutant in [None, Some(PollMutant::VoterOnStandby)] {
        let mut world = Simulation::new(1);
        world.poll_mutant = mutant;
        let all = world.add_servers(12, 3);
        let (voters, spares) = all.split_at(3);
        list(&mut world, voters, voters);
        world.bootstrap(voters, MINUTE);
        list(&mut world, &all, &all);
        world.start_all(spares);
        world.run_for(MINUTE);

        world.crash(voters[0]);
        world.run_for(MINUTE);
        list(&mut world, &all, &all[1..]);
        world.run_for(MINUTE);

        let is_outdated = voters[1..]
            .iter()
            .any(|voter| lists(&world, *voter, voters[0]));
        assert_eq!(is_outdated, mutant.is_some());
    }
}

/// Returns five hosts that the provider lists, and on which no agent runs yet.
fn new_hosts_cut_off_from_old(mutant: Option<PollMutant>) -> Simulation {
    let mut world = Simulation::new(1);
    world.poll_mutant = mutant;
    let settings = SimBootstrapSettings::expect(3);
    let all: Vec<_> = (0..5)
        .map(|_| world.add_server(settings.clone(), vec![]))
        .collect();

    list(&mut world, &all, &all);
    world.cut(&OLD, &NEW);
    world
}

fn list(world: &mut Simulation, readers: &[HostIndex], listed: &[HostIndex]) {
    let addrs = listed.iter().copied().map(Simulation::addr_of);
    world.list_in_provider(readers, addrs.collect());
}

fn lists(world: &Simulation, reader: HostIndex, host: HostIndex) -> bool {
    let seeds = world.machine(reader).complete_seeds().unwrap();
    seeds.contains(&Simulation::addr_of(host))
}

fn bootstraps_within(world: &mut Simulation, limit: Duration) -> bool {
    let has_cluster = |world: &Simulation| {
        NEW.iter()
            .any(|host| world.machine(*host).bootstrap_status().cluster.is_some())
    };
    world.run_until(limit, has_cluster).is_some()
}

fn causes(world: &Simulation) -> Vec<&'static str> {
    world.reasons(NEW[0]).iter().map(Reason::cause).collect()
}

fn vouch_for_old_hosts(world: &mut Simulation) {
    for host in NEW {
        for old in OLD {
            let gone = GoneTarget::Addr(Simulation::addr_of(old));
            world.drive_machine(host, |machine, now| {
                machine
                    .bootstrap()
                    .vouch(gone, Author { by: None, at_ms: 0 }, now)
                    .unwrap();
            });
        }
    }
}
