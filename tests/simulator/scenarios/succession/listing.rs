//! A listing means what the platform says: a listed host may not run, and an unlisted one may run elsewhere.

use std::sync::Arc;

use chronik_core::{
    discovery::{Listing, PlatformHost, PollResult, Power, ProviderSeeds, ProviderTraits},
    membership::ReservedTag,
    seats::RenewalRefused,
};

use super::{
    FOUNDERS, SECOND,
    defaults::list_only_running_hosts,
    group::{Group, instance},
    seats::default_group,
};
use crate::world::{HostIndex, Simulation, servers::REPLACE_AFTER};

const SURVIVOR: HostIndex = FOUNDERS[0];
const MISSING: HostIndex = FOUNDERS[2];

#[test]
fn listed_voter_loses_its_seat_only_if_its_host_does_not_run() {
    for power in [Power::On, Power::Unknown, Power::Off] {
        let mut group = group_with_missing(&[MISSING]);

        list(&mut group, &[(MISSING, power)], None);

        assert_eq!(keeps_seat(&mut group), power != Power::Off, "{power:?}");
    }
}

#[test]
fn only_running_hosts_refuse_a_renewal() {
    for power in [Power::On, Power::Unknown, Power::Off] {
        let [_, lost @ ..] = FOUNDERS;
        let mut group = group_with_missing(&lost);
        list(&mut group, &lost.map(|host| (host, power)), None);

        let world = &mut group.cluster.world;
        let renewed = world.drive_machine(SURVIVOR, |machine, now| machine.renew_voters(now));

        let expected = match power {
            Power::On => Err(RenewalRefused::StillRunning),
            Power::Unknown | Power::Off => Ok(true),
        };
        assert_eq!(renewed, expected, "{power:?}");
    }
}

/// The injected bug is a listing that describes no hosts, so that only their addresses are compared.
#[test]
fn voter_is_listed_under_any_address_of_its_instance() {
    for is_mutant in [false, true] {
        let mut group = group_with_missing(&[MISSING]);
        let other_addr = ([10, 9, 9, 9], 7946).into();

        list(
            &mut group,
            &[(MISSING, Power::On)],
            Some(&|listing| {
                let advertised = Simulation::addr_of(MISSING);
                listing.addrs.retain(|addr| *addr != advertised);
                listing.addrs.push(other_addr);
                let host = listing.hosts.remove(&advertised).unwrap();
                listing.hosts.insert(other_addr, host);
                if is_mutant {
                    listing.hosts.clear();
                }
            }),
        );

        assert_eq!(keeps_seat(&mut group), !is_mutant);
    }
}

#[test]
fn voter_with_another_scope_is_not_taken_for_unlisted() {
    for has_other_scope in [false, true] {
        let mut group = default_group(0);
        group.launch(1);
        if has_other_scope {
            group.cluster.world.drive_machine(MISSING, |machine, now| {
                machine.set_tag(ReservedTag::Scope, Some("elsewhere"), now);
            });
        }
        group.cluster.world.run_for(10 * SECOND);

        group.power_off(&[MISSING]);
        list_only_running_hosts(&mut group);

        assert_eq!(keeps_seat(&mut group), has_other_scope);
    }
}

/// Returns a group with a waiting host for each of the `missing` voters, whose agents are down.
fn group_with_missing(missing: &[HostIndex]) -> Group {
    let mut group = default_group(0);
    group.launch(missing.len());
    group.run_for(10 * SECOND);
    group.power_off(missing);
    group.run_for(30 * SECOND);
    group
}

/// Has the platform list the running hosts and the `others`, after any `change`.
fn list(group: &mut Group, others: &[(HostIndex, Power)], change: Option<&dyn Fn(&mut Listing)>) {
    let running = group.cluster.hosts.iter().map(|host| (*host, Power::On));
    let mut listing = Listing::default();
    for (host, power) in running.chain(others.iter().copied()) {
        let addr = Simulation::addr_of(host);
        let instance = instance(host);
        listing.addrs.push(addr);
        listing.hosts.insert(addr, PlatformHost { instance, power });
    }
    if let Some(change) = change {
        change(&mut listing);
    }

    let mut seeds = ProviderSeeds::new("cloud", String::new(), ProviderTraits::default());
    seeds.handle_poll(PollResult::Complete(listing), group.cluster.world.now);
    let providers = [Arc::new(seeds)];
    for host in group.cluster.hosts.clone() {
        let world = &mut group.cluster.world;
        world.drive_machine(host, |machine, now| machine.set_providers(&providers, now));
    }
}

fn keeps_seat(group: &mut Group) -> bool {
    let world = &mut group.cluster.world;
    world.run_for(REPLACE_AFTER + 60 * SECOND);

    let copies = &world.machine(SURVIVOR).roster().list.copies;
    copies.holder(world.id(MISSING)).is_some()
}
