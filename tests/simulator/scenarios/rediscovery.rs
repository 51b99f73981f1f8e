//! The promise of retry-join: if a provider's current result leads to a live agent, the two meet within 60 seconds.

use std::{net::SocketAddr, time::Duration};

use chronik_core::{
    node::Role,
    wire::{Key, Keyring},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use crate::{
    support::seed_count,
    world::{HostIndex, Simulation, discovery::PollMutant, servers::SimBootstrapSettings},
};

const SECOND: Duration = Duration::from_secs(1);
const PROMISED_MINUTE: Duration = Duration::from_secs(60);

fn settings(role: Role) -> SimBootstrapSettings {
    SimBootstrapSettings {
        role,
        ..SimBootstrapSettings::expect(0)
    }
}

/// Three servers, which the provider lists, and observers, which it does not.
struct Fleet {
    world: Simulation,
    rng: StdRng,
    servers: Vec<HostIndex>,
    observers: Vec<HostIndex>,
    /// The observers whose credentials are wrong for good.
    locked_out: Vec<HostIndex>,
}

impl Fleet {
    fn start(seed: u64, observers: usize, mutant: Option<PollMutant>) -> Self {
        let mut world = Simulation::new(seed);
        world.poll_mutant = mutant;
        let servers = (0..3)
            .map(|_| world.add_server(settings(Role::Server), vec![]))
            .collect();
        let observers = (0..observers)
            .map(|_| world.add_server(settings(Role::Observer), vec![]))
            .collect();

        let mut fleet = Self {
            world,
            rng: StdRng::seed_from_u64(seed),
            servers,
            observers,
            locked_out: vec![],
        };
        fleet.list_servers_in_provider();
        fleet.world.start_all(&fleet.all());
        assert!(fleet.all_meet_within_a_minute(), "seed {seed}");
        fleet
    }

    fn all(&self) -> Vec<HostIndex> {
        [&self.servers[..], &self.observers].concat()
    }

    fn listed(&self) -> Vec<SocketAddr> {
        self.servers
            .iter()
            .map(|host| self.world.current_addr(*host))
            .collect()
    }

    fn list_servers_in_provider(&mut self) {
        self.world.list_in_provider(&self.all(), self.listed());
    }

    fn set_provider_outage(&mut self, is_down: bool) {
        for host in self.all() {
            self.world
                .set_provider_down(host, is_down || self.locked_out.contains(&host));
        }
    }

    fn all_meet_within_a_minute(&mut self) -> bool {
        let all = self.all();
        self.world
            .run_until(PROMISED_MINUTE, |world| world.all_know_each_other(&all))
            .is_some()
    }

    fn wait_random_seconds_up_to(&mut self, seconds: u64) {
        self.world.run_for(Duration::from_millis(
            self.rng.random_range(0..seconds * 1_000),
        ));
    }

    /// Ends all servers, and starts new ones, of which some get the old addresses. The provider still lists the old.
    fn replace_servers(&mut self, is_provider_down: bool) {
        let stale = self.listed();
        for host in std::mem::take(&mut self.servers) {
            if self.rng.random() {
                self.world.leave(host)
            } else {
                self.world.crash(host)
            }
        }
        self.world.run_for(5 * SECOND);
        self.wait_random_seconds_up_to(90);

        let reuses_addresses = self.rng.random_bool(0.3);
        for old_addr in &stale {
            let host = self.world.add_server(settings(Role::Server), vec![]);
            if reuses_addresses {
                self.world.move_to_address(host, *old_addr);
            }
            self.world.list_in_provider(&[host], stale.clone());
            self.world.set_provider_down(host, is_provider_down);
            self.servers.push(host);
        }
        self.world.start_all(&self.servers);
    }
}

/// In each round, all servers are replaced while the provider is down or still lists the old ones. Once it is right
/// again, the observers and the new servers must find each other.
#[test]
fn agents_meet_within_a_minute_after_replacements_outages_and_stale_results() {
    let observers = 8;
    for seed in 0..seed_count::scaled(16) {
        let no_mutant = None;
        let mut fleet = Fleet::start(seed, observers, no_mutant);

        for round in 0..3 {
            fleet.wait_random_seconds_up_to(120);
            if fleet.locked_out.len() < observers / 2 {
                // This observer permanently loses its credentials for the provider.
                let observer = *fleet.observers.choose(&mut fleet.rng).unwrap();
                fleet.locked_out.push(observer);
            }
            let has_outage = fleet.rng.random();
            fleet.set_provider_outage(has_outage);
            fleet.replace_servers(has_outage);
            fleet.wait_random_seconds_up_to(if has_outage { 200 } else { 40 });

            fleet.set_provider_outage(false);
            fleet.list_servers_in_provider();

            assert!(
                fleet.all_meet_within_a_minute(),
                "seed {seed}, round {round}"
            );
        }
    }
}

/// The three agents with the lowest ids poll the provider for the fleet. Each mutant is an injected bug: nobody takes
/// over from pollers that are gone, or they hide that their polls fail. The observers must find a new server only once
/// the bug is removed.
#[test]
fn new_server_is_found_only_if_failed_pollers_are_replaced() {
    let seed = 1;
    let observers = 8;
    for mutant in [PollMutant::NoTakeover, PollMutant::HidesFailures] {
        let mut fleet = Fleet::start(seed, observers, Some(mutant));
        let mut by_id = fleet.observers.clone();
        by_id.sort_by_key(|host| fleet.world.id(*host));

        // The agents that poll for the others either lose their credentials or are gone.
        fleet.world.run_for(PROMISED_MINUTE);
        let pollers = &by_id[..3];
        for host in pollers {
            if mutant == PollMutant::HidesFailures {
                fleet.world.set_provider_down(*host, true);
            } else {
                fleet.world.crash(*host);
                fleet.observers.retain(|observer| observer != host);
            }
        }
        for host in std::mem::take(&mut fleet.servers) {
            fleet.world.crash(host);
        }

        // The new server has no seeds, so only a poll by an observer can find it.
        let no_seeds = vec![];
        let new_server = fleet.world.add_server(settings(Role::Server), no_seeds);
        fleet.servers = vec![new_server];
        fleet.list_servers_in_provider();
        fleet.world.start(new_server);
        assert!(!fleet.all_meet_within_a_minute(), "{mutant:?}");

        fleet.world.poll_mutant = None;
        assert!(fleet.all_meet_within_a_minute(), "without {mutant:?}");
    }
}

/// Of three servers and 27 observers that no provider lists, only three of each may keep polling, every 20 to 30 s.
#[test]
fn few_agents_poll_for_a_settled_fleet() {
    let seed = 1;
    let observers = 27;
    let no_mutant = None;
    let mut fleet = Fleet::start(seed, observers, no_mutant);
    fleet.world.run_for(PROMISED_MINUTE);

    let before = fleet.world.provider_calls;
    fleet.world.run_for(300 * SECOND);
    let calls = fleet.world.provider_calls - before;

    let pollers = 3;
    let fewest = pollers * 300 / 30;
    let margin = 2;
    let most = 2 * pollers * 300 / 20 + margin;
    assert!((fewest..=most).contains(&calls), "{calls}");
}

/// Only one agent of the larger group knows the other group's address, where no agent runs at first.
#[test]
fn seed_that_only_one_member_knows_is_dialled() {
    let mut world = Simulation::new(1);
    let large = world.add_hosts(60, "chronik");
    let late = world.add_hosts(1, "chronik")[0];
    let informed = large[1];
    world.list_in_provider(
        &[informed],
        vec![Simulation::addr_of(large[0]), Simulation::addr_of(late)],
    );
    world.start_all(&large);
    world.run_for(20 * SECOND);

    world.start(late);

    let met = world.run_until(35 * SECOND, |world| world.status(late, informed).is_some());
    assert!(met.is_some());
}

fn world_with_balancer(seed: u64, has_key: bool) -> (Simulation, SocketAddr) {
    let mut world = Simulation::new(seed);
    world.keyring = has_key.then(|| Keyring::single(Key::new([1; 32].into())));
    (world, ([192, 0, 2, 1], 7946).into())
}

/// The client knows only the balancer's address, and starts long before the servers behind it.
#[test]
fn round_robin_balancer_lets_a_waiting_agent_in() {
    for (seed, has_key) in seed_count::each_case(8, &[false, true]) {
        let (mut world, balancer) = world_with_balancer(seed, has_key);
        let all = world.add_hosts(4, "chronik");
        let (&client, servers) = all.split_last().unwrap();
        world.add_balancer(balancer, servers);
        world.list_in_provider(&[client], vec![balancer]);

        world.start(client);
        world.run_for(Duration::from_secs(100 + 7 * seed));
        world.start_all(servers);

        let joined = world.run_until(20 * SECOND, |world| world.all_agree(&all));
        assert!(joined.is_some(), "seed {seed}");
    }
}

/// Each agent's first connections through the balancer may lead back to itself, or to a neighbour on its own island.
#[test]
fn balancer_in_front_of_the_agents_themselves_unites_them() {
    for (seed, has_key) in seed_count::each_case(16, &[false, true]) {
        let (mut world, balancer) = world_with_balancer(seed, has_key);
        let all: Vec<_> = (0..4)
            .map(|_| world.add_host("chronik", vec![balancer]))
            .collect();

        // While an agent starts, it is the only backend. Afterwards, the balancer leads to all four.
        for host in &all {
            world.add_balancer(balancer, &[*host]);
            world.start(*host);
            world.run_for(Duration::from_millis(200));
        }
        world.add_balancer(balancer, &all);

        let united = world.run_until(PROMISED_MINUTE, |world| world.all_agree(&all));
        assert!(united.is_some(), "seed {seed}");
    }
}
