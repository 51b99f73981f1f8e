//! A cluster without a server, whose hosts are replaced one after another.

mod data;
mod defaults;
mod first_file;
mod group;
mod hooks;
mod identity;
mod listing;
mod own_servers;
mod recheck;
mod refresh;
mod renewal;
mod restarts;
mod scaling;
mod seats;

use std::{collections::BTreeSet, time::Duration};

use chronik_core::{
    bootstrap::{EstablishedReport, VoterRef},
    node::NodeId,
    seats::Participation,
    wire::{Key, Keyring},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    support::seed_count,
    world::{HostIndex, Simulation, servers::SimBootstrapSettings},
};

const SECOND: Duration = Duration::from_secs(1);
const FOUNDERS: [HostIndex; 3] = [0, 1, 2];

#[derive(Clone, Copy, PartialEq)]
enum Encryption {
    Off,
    On,
}

impl Encryption {
    const ALL: [Self; 2] = [Self::Off, Self::On];
}

struct Cluster {
    world: Simulation,
    hosts: Vec<HostIndex>,
    participation: Participation,
    seed: u64,
}

impl Cluster {
    fn start(seed: u64, encryption: Encryption, participation: Participation) -> Self {
        let mut world = Simulation::new(seed);
        world.keyring =
            (encryption == Encryption::On).then(|| Keyring::single(Key::new([1; 32].into())));
        let hosts = world.add_servers(3, 3);
        for host in &hosts {
            world.set_participation(*host, participation);
        }

        world.bootstrap(&hosts, 30 * SECOND);
        Self {
            world,
            hosts,
            participation,
            seed,
        }
    }

    fn add_host(&mut self) -> HostIndex {
        let seeds = self
            .hosts
            .iter()
            .map(|host| Simulation::addr_of(*host))
            .collect();
        let host = self
            .world
            .add_server(SimBootstrapSettings::expect(3), seeds);
        self.world.set_participation(host, self.participation);
        self.world.start(host);
        self.hosts.push(host);
        host
    }

    fn voters_of(&self, host: HostIndex) -> BTreeSet<NodeId> {
        let cluster = self.world.machine(host).bootstrap_status().cluster.iter();
        cluster
            .flat_map(|cluster| &cluster.voters)
            .filter_map(|voter| voter.id)
            .collect()
    }

    /// Waits until all hosts count the same three voters, all of them alive.
    #[track_caller]
    fn assert_all_come_to_agree_on_three_live_voters(&mut self) {
        for _ in 0..300 {
            self.world.run_for(SECOND / 10);
            let is_full = |host: &HostIndex| {
                self.world.quorum(*host).voters_alive == 3
                    && self.world.quorum(*host).voters == 3
                    && self.voters_of(*host) == self.voters_of(self.hosts[0])
            };
            let are_running = |host: &HostIndex| {
                self.voters_of(self.hosts[0])
                    .contains(&self.world.id(*host))
            };
            if self.hosts.iter().all(is_full)
                && self.hosts.iter().filter(|host| are_running(host)).count() == 3
            {
                return;
            }
        }
        panic!("seed {}\n{}", self.seed, self.world.describe());
    }
}

/// Eight times, the oldest host gives way to a new one. The votes must follow, and no new host may bootstrap.
#[test]
fn quorum_outlives_all_initial_hosts_despite_loss_and_restarts() {
    let cases = [
        (Encryption::Off, false),
        (Encryption::On, false),
        (Encryption::Off, true),
        (Encryption::On, true),
    ];

    for (seed, (encryption, has_spare)) in seed_count::each_case(16, &cases) {
        let mut cluster = Cluster::start(seed, encryption, Participation::Successor);
        let mut rng = StdRng::seed_from_u64(seed);
        cluster.world.network.loss = 0.05;
        // With a spare host, two successors compete.
        if has_spare {
            cluster.add_host();
        }

        for _ in 0..8 {
            let old = cluster.hosts.remove(0);
            if rng.random() {
                cluster.world.leave(old)
            } else {
                cluster.world.crash(old)
            }
            let new = cluster.add_host();

            // The restart may interrupt a ballot at any point.
            cluster
                .world
                .run_for(Duration::from_millis(rng.random_range(900..1_200)));
            let restarted = cluster.hosts[rng.random_range(0..cluster.hosts.len())];
            cluster.world.crash(restarted);
            cluster.world.start(restarted);

            cluster.assert_all_come_to_agree_on_three_live_voters();
            assert_ne!(cluster.world.decision_name(new), "bootstrap", "seed {seed}");
        }
    }
}

#[test]
fn minority_cannot_replace_the_majority() {
    let mut cluster = Cluster::start(0, Encryption::Off, Participation::Successor);
    let spares = [cluster.add_host(), cluster.add_host(), cluster.add_host()];
    cluster.assert_all_come_to_agree_on_three_live_voters();

    let minority = [FOUNDERS[2], spares[0], spares[1]];
    let majority = [FOUNDERS[0], FOUNDERS[1], spares[2]];
    cluster.world.cut(&minority, &majority);
    cluster.world.run_for(60 * SECOND);

    // Only the side with two of the three voters can give a vote to a spare.
    for host in minority {
        assert!(!cluster.world.quorum(host).has_quorum(), "host {host}");
    }
    for host in majority {
        assert_eq!(cluster.world.quorum(host).voters_alive, 3, "host {host}");
    }

    cluster.world.heal();
    cluster.assert_all_come_to_agree_on_three_live_voters();
}

/// After the agents have replaced a voter among themselves, a server reports itself as the only voter. All adopt that.
#[test]
fn voter_list_from_a_server_overrides_the_one_that_the_agents_chose() {
    let [founder, _, crashed] = FOUNDERS;
    let successor = FOUNDERS.len();
    for reporter in [founder, successor] {
        let mut cluster = Cluster::start(0, Encryption::Off, Participation::Successor);
        cluster.hosts.remove(crashed);
        cluster.world.crash(crashed);
        let new_host = cluster.add_host();
        assert_eq!(new_host, successor);
        cluster.assert_all_come_to_agree_on_three_live_voters();

        let only_the_reporter = BTreeSet::from([cluster.world.id(reporter)]);
        let known_cluster = cluster
            .world
            .machine(founder)
            .bootstrap_status()
            .cluster
            .as_ref();
        let report = EstablishedReport {
            cluster_id: known_cluster.unwrap().id,
            config_index: Some(0),
            voters: only_the_reporter
                .iter()
                .map(|id| VoterRef::Id(*id).into())
                .collect(),
            highest_number: None,
            adopt: false,
        };
        let now = cluster.world.now;
        let reporters_agent = cluster.world.machine_mut(reporter).unwrap();
        reporters_agent.established(&report, now).unwrap();

        cluster.world.run_for(30 * SECOND);
        for host in &cluster.hosts {
            assert_eq!(
                cluster.voters_of(*host),
                only_the_reporter,
                "reporter {reporter}, host {host}"
            );
        }
    }
}
