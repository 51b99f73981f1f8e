//! Two deployments with the same cluster name and different seeds, in a network that reuses addresses.

use std::{net::SocketAddr, time::Duration};

use chronik_core::{
    membership::MemberStatus,
    wire::{Key, Keyring},
};

use crate::{
    support::seed_count,
    world::{HostIndex, Simulation},
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Production and staging, three hosts each, whose providers list exactly their own hosts.
struct Deployments {
    world: Simulation,
    production: Vec<HostIndex>,
    staging: Vec<HostIndex>,
    seed: u64,
}

impl Deployments {
    /// With an odd seed, both share one gossip key.
    fn start(seed: u64) -> Self {
        let mut world = Simulation::new(seed);
        world.keyring = (seed % 2 == 1).then(|| Keyring::single(Key::new([1; 32].into())));
        let production = world.add_hosts(3, "chronik");
        let staging = world.add_hosts(3, "chronik");
        for hosts in [&production, &staging] {
            world.list_in_provider(hosts, addrs(&world, hosts));
            world.start_all(hosts);
        }

        let mut both = Self {
            world,
            production,
            staging,
            seed,
        };
        both.assert_separate_and_converged_after(20 * SECOND);
        for host in 0..6 {
            both.world.save_peers(host);
        }
        both
    }

    /// Terminates a production host, and gives its address to a new staging host, which does not run yet.
    fn terminate_production_host_and_reuse_address_in_staging(&mut self) -> HostIndex {
        let terminated = self.production.pop().unwrap();
        self.world.crash(terminated);
        self.world
            .list_in_provider(&self.production, addrs(&self.world, &self.production));

        let newcomer = self.world.add_host("chronik", vec![]);
        self.world
            .move_to_address(newcomer, Simulation::addr_of(terminated));
        self.staging.push(newcomer);
        self.world
            .list_in_provider(&self.staging, addrs(&self.world, &self.staging));
        newcomer
    }

    #[track_caller]
    fn assert_separate_and_converged_after(&mut self, time: Duration) {
        self.world.run_for(time);
        for (own, other) in [
            (&self.production, &self.staging),
            (&self.staging, &self.production),
        ] {
            for (observer, subject) in own
                .iter()
                .flat_map(|one| other.iter().map(move |two| (*one, *two)))
            {
                let known = self.world.gossip(observer).metadata(self.world.id(subject));
                assert!(
                    known.is_none(),
                    "seed {}: n{observer} has learnt of n{subject}",
                    self.seed
                );
            }
            assert!(
                self.world.all_agree(own),
                "seed {}: {own:?} have not converged",
                self.seed
            );
        }
    }
}

fn addrs(world: &Simulation, hosts: &[HostIndex]) -> Vec<SocketAddr> {
    hosts.iter().map(|host| world.current_addr(*host)).collect()
}

fn with_production_and_staging(scenario: impl Fn(&mut Deployments)) {
    for seed in 0..seed_count::scaled(32) {
        scenario(&mut Deployments::start(seed));
    }
}

/// Production and staging share a cluster name, and each has a provider that lists its own hosts. A new staging host
/// gets the address of a terminated production host, which production's last poll still has.
#[test]
fn address_of_failed_member_does_not_merge_deployments() {
    with_production_and_staging(|both| {
        let newcomer = both.terminate_production_host_and_reuse_address_in_staging();
        both.world.run_for(5 * SECOND);

        both.world.start(newcomer);

        // Neither deployment learns of any host of the other.
        both.assert_separate_and_converged_after(2 * MINUTE);
    });
}

/// Production and staging share a cluster name, so only their seed lists keep them apart. Production's list keeps an
/// address that now belongs to a staging host, and thereby vouches for that host.
#[test]
fn stale_static_list_merges_deployments() {
    with_production_and_staging(|both| {
        let stale = addrs(&both.world, &both.production);
        let newcomer = both.terminate_production_host_and_reuse_address_in_staging();
        both.world.list_in_provider(&both.production, stale);

        both.world.start(newcomer);

        let all = [&both.production[..], &both.staging].concat();
        // They have merged once every host lists the hosts of both deployments as alive.
        let merged = both.world.run_until(MINUTE, |world| world.all_agree(&all));
        assert!(merged.is_some(), "seed {}", both.seed);
    });
}

/// Production and staging share a cluster name, and each has a provider that lists its own hosts. The survivors are
/// paused, so they still list the member as alive when they next probe it and sync with it.
#[test]
fn address_of_member_that_is_still_listed_alive_does_not_merge_deployments() {
    with_production_and_staging(|both| {
        for host in &both.production {
            both.world.pause(*host);
        }
        let newcomer = both.terminate_production_host_and_reuse_address_in_staging();
        both.world.start(newcomer);
        // The newcomer joins staging while production is still paused.
        both.world.run_for(MINUTE);

        for host in &both.production {
            both.world.resume(*host);
        }

        both.assert_separate_and_converged_after(MINUTE);
    });
}

/// Production and staging share a cluster name, and each has a provider that lists its own hosts. Production cannot
/// refresh its seeds, one of which now leads to a staging host.
#[test]
fn outdated_seed_introduces_nobody_while_the_provider_is_down() {
    with_production_and_staging(|both| {
        for host in &both.production {
            both.world.set_provider_down(*host, true);
        }

        let newcomer = both.terminate_production_host_and_reuse_address_in_staging();
        both.world.start(newcomer);

        both.assert_separate_and_converged_after(2 * MINUTE);
    });
}

/// Production and staging share a cluster name, and each has a provider that lists its own hosts. Production restarts
/// from its peer caches, in which one address now belongs to a staging host.
#[test]
fn full_restart_without_a_provider_finds_only_the_remembered_members() {
    with_production_and_staging(|both| {
        for host in &both.production {
            both.world.crash(*host);
        }
        let newcomer = both.terminate_production_host_and_reuse_address_in_staging();
        both.world.start(newcomer);

        // The survivors start one at a time, so the first finds only the staging host at its cached addresses.
        for host in &both.production {
            both.world.set_provider_down(*host, true);
            both.world.start(*host);
            both.world.run_for(15 * SECOND);
        }

        both.assert_separate_and_converged_after(MINUTE);
    });
}

/// Production and staging share a cluster name, and each has a provider that lists its own hosts. A host joins
/// production through a manual `join`. That command does not admit the next holder of its address.
#[test]
fn operator_vouches_only_for_the_first_agent_at_an_address() {
    with_production_and_staging(|both| {
        let joined = both.world.add_host("chronik", vec![]);
        both.world.start(joined);

        both.world.drive_gossip(both.production[0], |gossip, now| {
            gossip.join([Simulation::addr_of(joined)], now)
        });
        both.production.push(joined);
        both.assert_separate_and_converged_after(10 * SECOND);

        // This terminates `joined`, the newest production host.
        let newcomer = both.terminate_production_host_and_reuse_address_in_staging();
        both.world.start(newcomer);
        // Production does not learn of the staging host that now has the joined address.
        both.assert_separate_and_converged_after(MINUTE);
    });
}

/// The provider is down, and each cached address leads to another member than before.
#[test]
fn members_that_swap_addresses_in_a_full_restart_find_each_other() {
    with_production_and_staging(|both| {
        for host in &both.production {
            both.world.crash(*host);
            both.world.set_provider_down(*host, true);
            let next_hosts_addr = Simulation::addr_of((host + 1) % 3);
            both.world.move_to_address(*host, next_hosts_addr);
        }

        both.world.start_all(&both.production);

        // Converged means that the three production hosts list each other as alive. Staging is only a bystander.
        both.assert_separate_and_converged_after(20 * SECOND);
    });
}

/// The replacement has no seeds, so the others must confirm its address with their provider.
#[test]
fn replacement_at_the_same_address_is_found_by_the_others() {
    with_production_and_staging(|both| {
        let survivor = both.production[0];
        let replaced = both.production[2];
        let old_id = both.world.id(replaced);

        // Wiping the disk makes the host a new member, with a new id, at the same address.
        both.world.crash(replaced);
        both.world.wipe(replaced);
        both.world.list_in_provider(&[replaced], vec![]);
        both.world.start(replaced);

        // The provider allows one poll in 15 seconds. After that, all production hosts must list the replacement as
        // alive.
        both.assert_separate_and_converged_after(20 * SECOND);
        assert_eq!(
            both.world.gossip(survivor).status(old_id),
            Some(MemberStatus::Failed)
        );
    });
}

#[test]
fn partition_heals_while_the_provider_is_down() {
    with_production_and_staging(|both| {
        let [first, second, isolated] = both.production[..] else {
            unreachable!()
        };
        for host in &both.production {
            both.world.set_provider_down(*host, true);
        }

        both.world.cut(&[first, second], &[isolated]);
        both.world.run_for(MINUTE);
        assert_eq!(
            both.world.status(first, isolated),
            Some(MemberStatus::Failed)
        );

        both.world.heal();
        // Converged means that the three production hosts list each other as alive again. Staging is only a bystander.
        both.assert_separate_and_converged_after(10 * SECOND);
    });
}
