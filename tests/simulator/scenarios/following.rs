//! Clients that outlive their cluster: whom they follow, and what they must not bring along.

use std::time::Duration;

use chronik_core::{
    bootstrap::ClusterId,
    node::Role,
    seats::{Participation, RenewalRefused},
};

use crate::world::{HostIndex, Simulation, servers::SimBootstrapSettings};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const OLD: [HostIndex; 3] = [0, 1, 2];
const CLIENTS: [HostIndex; 3] = [3, 4, 5];

#[derive(Debug, Clone, Copy)]
enum Absence {
    Stopped,
    Paused,
    CutOff,
}

#[test]
fn clients_follow_their_seeds_and_do_not_bridge_when_the_old_voters_return() {
    for absence in [Absence::Stopped, Absence::Paused, Absence::CutOff] {
        for has_data in [false, true] {
            let mut world = cluster_with_clients(has_data);
            let new = world.add_servers(3, 3);
            world.bootstrap(&new, MINUTE);

            for host in OLD {
                world.save_peers(host);
                match absence {
                    Absence::Stopped => world.crash(host),
                    Absence::Paused => world.pause(host),
                    Absence::CutOff => world.cut(&[host], &CLIENTS),
                }
            }
            set_seeds(&mut world, &CLIENTS, &new);
            world.run_for(MINUTE);
            assert_belong_to(&world, &CLIENTS, new[0]);

            world.heal();
            for host in OLD {
                match absence {
                    Absence::Stopped => world.start(host),
                    Absence::Paused => world.resume(host),
                    Absence::CutOff => {}
                }
            }
            world.run_for(5 * MINUTE);

            assert_belong_to(&world, &[&CLIENTS[..], &new].concat(), new[0]);
            assert_belong_to(&world, &OLD, OLD[0]);
            assert_eq!(live_members(&world, new[0]), 6, "{absence:?}");
            assert_eq!(live_members(&world, OLD[0]), 3, "{absence:?}");
        }
    }
}

/// A lone client is slow to miss its voters. The new hosts do not trust it, and may form their cluster before it does.
#[test]
fn client_that_knows_both_clusters_forgets_the_one_without_voters() {
    let client = CLIENTS[2];
    let mut conflicts = 0;

    for delay in (0..10).map(Duration::from_secs) {
        let mut world = cluster_with_clients(true);
        let new = world.add_servers(3, 3);
        list(&mut world, &new, &new);
        for host in 0..client {
            world.pause(host);
        }
        world.run_for(delay);
        world.start_all(&new);

        // The conflict stands while a seed may still bring an old voter back.
        set_seeds(&mut world, &[client], &[&OLD[..], &new].concat());
        world.run_for(MINUTE);
        conflicts += usize::from(world.decision_name(client) == "conflict");

        set_seeds(&mut world, &[client], &new);
        world.run_for(MINUTE);
        assert_belong_to(&world, &[client, new[1], new[2]], new[0]);
    }
    assert!(conflicts > 0);
}

#[test]
fn client_stays_while_it_reaches_a_voter() {
    let mut world = cluster_with_clients(false);
    let other = world.add_servers(3, 3);
    world.bootstrap(&other, MINUTE);
    world.crash(OLD[1]);
    world.crash(OLD[2]);

    set_seeds(&mut world, &CLIENTS, &other);
    world.run_for(5 * MINUTE);

    assert_belong_to(&world, &CLIENTS, OLD[0]);
    assert_eq!(live_members(&world, other[0]), 3);
}

/// Either all clients have one stale seed, or one client has only wrong seeds.
#[test]
fn mistaken_seeds_move_no_client_during_an_outage_of_the_voters() {
    for is_one_client in [false, true] {
        let mut world = cluster_with_clients(false);
        let other = world.add_servers(3, 3);
        world.bootstrap(&other, MINUTE);
        if is_one_client {
            set_seeds(&mut world, &CLIENTS[..1], &other);
        } else {
            set_seeds(&mut world, &CLIENTS, &[0, 1, 2, other[0]]);
        }

        for host in OLD {
            world.crash(host);
        }
        world.run_for(5 * MINUTE);
        world.start_all(&OLD);
        world.run_for(MINUTE);

        assert_belong_to(&world, &CLIENTS, OLD[0]);
        assert_eq!(live_members(&world, other[0]), 3);
    }
}

/// The voters' hosts are listed throughout the outage, or not at all.
#[test]
fn client_with_another_deployments_provider_brings_no_neighbour_along() {
    for stay_listed in [true, false] {
        let mut world = cluster_with_clients(false);
        let other = world.add_servers(3, 3);
        world.bootstrap(&other, MINUTE);
        let (mistaken, neighbours) = CLIENTS.split_at(1);
        list(&mut world, neighbours, &OLD);
        world.set_provider_spec(mistaken[0], "provider=cloud tag=staging");
        list(&mut world, mistaken, &other);
        world.run_for(MINUTE);

        for host in OLD {
            world.crash(host);
        }
        if !stay_listed {
            list(&mut world, neighbours, &[]);
        }
        world.run_for(10 * MINUTE);
        list(&mut world, neighbours, &OLD);
        world.start_all(&OLD);
        world.run_for(MINUTE);

        assert_belong_to(&world, neighbours, OLD[0]);
        assert_eq!(live_members(&world, other[0]), 3);
    }
}

#[test]
fn neighbour_with_data_is_not_brought_into_another_cluster() {
    let mut world = cluster_with_clients(true);
    let spare = world.add_server(
        SimBootstrapSettings::expect(3),
        vec![Simulation::addr_of(0)],
    );
    world.attach_server(spare);
    world.start(spare);
    let new = world.add_servers(3, 3);
    world.bootstrap(&new, MINUTE);

    for host in OLD {
        world.crash(host);
    }
    set_seeds(&mut world, &[3, 4, 5, spare], &new);
    world.run_for(5 * MINUTE);

    assert_belong_to(&world, &new, new[0]);
    assert_eq!(live_members(&world, new[0]), 3);
}

#[test]
fn client_renews_no_voters_with_hosts_that_have_not_joined_its_cluster() {
    let mut world = cluster_with_clients(false);
    for host in OLD {
        world.crash(host);
    }
    world.run_for(MINUTE);
    let new = world.add_servers(3, 3);
    world.set_participation(new[0], Participation::Voter);
    world.start(new[0]);
    set_seeds(&mut world, &CLIENTS, &new[..1]);
    world.run_for(MINUTE);
    assert_eq!(live_members(&world, new[0]), 4);

    let result = world.drive_machine(CLIENTS[0], |machine, now| machine.renew_voters(now));
    assert_eq!(result, Err(RenewalRefused::NoHosts(3)));

    world.start_all(&new[1..]);
    world.run_for(MINUTE);
    assert_belong_to(&world, &CLIENTS, new[0]);
    assert!(world.quorum(new[0]).has_quorum());
}

/// The clients know the old voters as failed, but those may only be cut off.
#[test]
fn clients_do_not_excuse_a_listed_voter_from_a_bootstrap() {
    let mut world = cluster_with_clients(false);
    let new = world.add_servers(3, 3);
    world.crash(OLD[0]);
    world.cut(&OLD, &[&CLIENTS[..], &new].concat());
    world.run_for(MINUTE);

    let all = [&OLD[1..], &CLIENTS, &new].concat();
    set_seeds(&mut world, &new, &all);
    world.start_all(&new);
    world.run_for(5 * MINUTE);

    for host in new {
        assert_eq!(cluster_of(&world, host), None, "{}", world.describe());
    }
}

/// The first client has the default role, and the others are observers.
fn cluster_with_clients(has_data: bool) -> Simulation {
    let mut world = Simulation::new(1);
    world.add_servers(3, 3);
    if has_data {
        for host in OLD {
            world.attach_server(host);
        }
    }

    for role in [Role::Server, Role::Observer, Role::Observer] {
        let settings = SimBootstrapSettings {
            role,
            ..SimBootstrapSettings::expect(0)
        };
        let client = world.add_server(settings, OLD.map(Simulation::addr_of).to_vec());
        world.set_participation(client, Participation::Voter);
    }
    world.bootstrap(&OLD, MINUTE);
    world.start_all(&CLIENTS);
    world.run_for(MINUTE);
    world
}

fn set_seeds(world: &mut Simulation, readers: &[HostIndex], seeds: &[HostIndex]) {
    for reader in readers {
        let addrs = seeds.iter().copied().map(Simulation::addr_of);
        world.set_seeds(*reader, addrs.collect());
    }
    world.run_for(SECOND);
}

fn list(world: &mut Simulation, readers: &[HostIndex], hosts: &[HostIndex]) {
    let addrs = hosts.iter().copied().map(Simulation::addr_of);
    world.list_in_provider(readers, addrs.collect());
}

fn cluster_of(world: &Simulation, host: HostIndex) -> Option<ClusterId> {
    let cluster = world.machine(host).bootstrap_status().cluster.as_ref();
    cluster.map(|cluster| cluster.id)
}

fn live_members(world: &Simulation, host: HostIndex) -> usize {
    world.machine(host).membership().active().count()
}

#[track_caller]
fn assert_belong_to(world: &Simulation, hosts: &[HostIndex], voter: HostIndex) {
    let expected = cluster_of(world, voter);
    assert!(expected.is_some(), "{}", world.describe());
    for host in hosts {
        assert_eq!(cluster_of(world, *host), expected, "{}", world.describe());
        assert_ne!(world.decision_name(*host), "conflict");
    }
}
