//! A cluster whose hosts are replaced again and again, while short-lived members come and go. Its costs must stay level.

use std::time::Duration;

use chronik_core::{
    bootstrap::{Author, DirectiveScope, EstablishedReport, VoterRef},
    node::Role,
    seats::Participation,
    wire::{Key, Keyring},
};

use crate::world::{HostIndex, Simulation, servers::SimBootstrapSettings};

const SECOND: Duration = Duration::from_secs(1);
/// The number of joins over which their bytes are averaged.
const MEASURED_JOINS: u64 = 5;

/// The three voters are replaced one at a time, and the clustered server reports each new voter list to its agent.
/// Departed hosts must not pile up in storage or traffic, so no cost may more than double.
#[test]
fn costs_stay_level_with_a_server_and_a_key() {
    let mut fleet = Fleet::start(Server::Reporting, Gossip::Encrypted);
    let short_lived_members_per_replacement = 0;

    let early = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 100,
        short_lived_members_per_replacement,
    });
    let late = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 250,
        short_lived_members_per_replacement,
    });

    assert!(late.stored_bytes <= 2 * early.stored_bytes);
    assert!(late.state_entries <= 2 * early.state_entries);
    assert!(late.bytes_sent_per_join <= 2 * early.bytes_sent_per_join);
    assert!(late.bytes_sent_while_idle <= 2 * early.bytes_sent_while_idle);
}

/// The three voters are replaced one at a time, and the clustered server reports each new voter list to its agent.
/// Departed hosts must not pile up in storage or traffic, so no cost may more than double.
#[test]
fn costs_stay_level_with_a_server_and_no_key() {
    let mut fleet = Fleet::start(Server::Reporting, Gossip::Plain);
    let short_lived_members_per_replacement = 0;

    let early = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 100,
        short_lived_members_per_replacement,
    });
    let late = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 250,
        short_lived_members_per_replacement,
    });

    assert!(late.stored_bytes <= 2 * early.stored_bytes);
    assert!(late.state_entries <= 2 * early.state_entries);
    assert!(late.bytes_sent_per_join <= 2 * early.bytes_sent_per_join);
    assert!(late.bytes_sent_while_idle <= 2 * early.bytes_sent_while_idle);
}

/// The three voters are replaced one at a time. There is no clustered server, so the agents pass the votes on
/// themselves. Departed hosts must not pile up in storage or traffic, so no cost may more than double.
#[test]
fn costs_stay_level_without_a_server() {
    let mut fleet = Fleet::start(Server::Absent, Gossip::Encrypted);
    let short_lived_members_per_replacement = 0;

    let early = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 100,
        short_lived_members_per_replacement,
    });
    let late = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 250,
        short_lived_members_per_replacement,
    });

    assert!(late.stored_bytes <= 2 * early.stored_bytes);
    assert!(late.state_entries <= 2 * early.state_entries);
    assert!(late.bytes_sent_per_join <= 2 * early.bytes_sent_per_join);
    assert!(late.bytes_sent_while_idle <= 2 * early.bytes_sent_while_idle);
}

/// The three voters are replaced one at a time, and the clustered server reports each new voter list to its agent.
/// Departed hosts must not pile up in storage or traffic, so no cost may more than double. 2,000 replacements stand for
/// ten years.
#[test]
#[ignore = "takes a quarter of an hour; tests/run --nightly runs it"]
fn ten_years_with_a_server_and_a_key() {
    let mut fleet = Fleet::start(Server::Reporting, Gossip::Encrypted);
    let short_lived_members_per_replacement = 10;

    let early = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 100,
        short_lived_members_per_replacement,
    });
    let late = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 2_000,
        short_lived_members_per_replacement,
    });

    assert!(late.stored_bytes <= 2 * early.stored_bytes);
    assert!(late.state_entries <= 2 * early.state_entries);
    assert!(late.bytes_sent_per_join <= 2 * early.bytes_sent_per_join);
    assert!(late.bytes_sent_while_idle <= 2 * early.bytes_sent_while_idle);
}

/// The three voters are replaced one at a time, and the clustered server reports each new voter list to its agent.
/// Departed hosts must not pile up in storage or traffic, so no cost may more than double. 2,000 replacements stand for
/// ten years.
#[test]
#[ignore = "takes a quarter of an hour; tests/run --nightly runs it"]
fn ten_years_with_a_server_and_no_key() {
    let mut fleet = Fleet::start(Server::Reporting, Gossip::Plain);
    let short_lived_members_per_replacement = 10;

    let early = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 100,
        short_lived_members_per_replacement,
    });
    let late = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 2_000,
        short_lived_members_per_replacement,
    });

    assert!(late.stored_bytes <= 2 * early.stored_bytes);
    assert!(late.state_entries <= 2 * early.state_entries);
    assert!(late.bytes_sent_per_join <= 2 * early.bytes_sent_per_join);
    assert!(late.bytes_sent_while_idle <= 2 * early.bytes_sent_while_idle);
}

/// The three voters are replaced one at a time. There is no clustered server, so the agents pass the votes on
/// themselves. Departed hosts must not pile up in storage or traffic, so no cost may more than double. 2,000
/// replacements stand for ten years.
#[test]
#[ignore = "takes a quarter of an hour; tests/run --nightly runs it"]
fn ten_years_with_a_key_and_no_server() {
    let mut fleet = Fleet::start(Server::Absent, Gossip::Encrypted);
    let short_lived_members_per_replacement = 10;

    let early = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 100,
        short_lived_members_per_replacement,
    });
    let late = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 2_000,
        short_lived_members_per_replacement,
    });

    assert!(late.stored_bytes <= 2 * early.stored_bytes);
    assert!(late.state_entries <= 2 * early.state_entries);
    assert!(late.bytes_sent_per_join <= 2 * early.bytes_sent_per_join);
    assert!(late.bytes_sent_while_idle <= 2 * early.bytes_sent_while_idle);
}

/// The three voters are replaced one at a time. There is no clustered server, so the agents pass the votes on
/// themselves. Departed hosts must not pile up in storage or traffic, so no cost may more than double. 2,000
/// replacements stand for ten years.
#[test]
#[ignore = "takes a quarter of an hour; tests/run --nightly runs it"]
fn ten_years_without_a_server_or_a_key() {
    let mut fleet = Fleet::start(Server::Absent, Gossip::Plain);
    let short_lived_members_per_replacement = 10;

    let early = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 100,
        short_lived_members_per_replacement,
    });
    let late = fleet.replace_voters_and_measure_costs(Turnover {
        total_replacements: 2_000,
        short_lived_members_per_replacement,
    });

    assert!(late.stored_bytes <= 2 * early.stored_bytes);
    assert!(late.state_entries <= 2 * early.state_entries);
    assert!(late.bytes_sent_per_join <= 2 * early.bytes_sent_per_join);
    assert!(late.bytes_sent_while_idle <= 2 * early.bytes_sent_while_idle);
}

#[derive(Clone, Copy)]
struct Turnover {
    /// The number of voters replaced since the bootstrap.
    total_replacements: u64,
    short_lived_members_per_replacement: usize,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Server {
    /// Each host has a server, and one of them reports each new voter list.
    Reporting,
    /// The agents replace the voters themselves.
    Absent,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Gossip {
    Encrypted,
    Plain,
}

#[derive(Debug)]
struct Costs {
    /// The size of the largest state file.
    stored_bytes: usize,
    /// The replicated entries and the members from which an agent recomputes its decision after an input.
    state_entries: usize,
    /// The traffic of all hosts while a new server joins.
    bytes_sent_per_join: u64,
    /// The traffic of all hosts in ten quiet minutes, which include many of the periodic syncs.
    bytes_sent_while_idle: u64,
}

/// Three voters, and an observer that outlives them all.
struct Fleet {
    world: Simulation,
    server: Server,
    gossip: Gossip,
    /// The oldest comes first.
    voters: Vec<HostIndex>,
    observer: HostIndex,
    replaced: u64,
}

impl Fleet {
    fn start(server: Server, gossip: Gossip) -> Self {
        let mut world = Simulation::new(1);
        world.history.is_paused = true;
        if gossip == Gossip::Encrypted {
            world.keyring = Some(Keyring::single(Key::new([1; 32].into())));
        }
        let mut fleet = Self {
            world,
            server,
            gossip,
            voters: Vec::new(),
            observer: 0,
            replaced: 0,
        };

        for _ in 0..3 {
            let founder = fleet.add_host(Role::Server);
            fleet.voters.push(founder);
        }
        fleet.world.bootstrap(&fleet.voters, 30 * SECOND);

        fleet.observer = fleet.add_host(Role::Observer);
        fleet.world.start(fleet.observer);
        fleet
    }

    fn add_host(&mut self, role: Role) -> HostIndex {
        let mut settings = SimBootstrapSettings::expect(3);
        settings.role = role;
        if self.gossip == Gossip::Encrypted {
            settings.directive_scope = DirectiveScope::Everywhere;
        }
        let seeds = self.voters.iter().copied().map(Simulation::addr_of);
        let host = self.world.add_server(settings, seeds.collect());

        if role == Role::Server {
            match self.server {
                Server::Reporting => self.world.attach_server(host),
                Server::Absent => self.world.set_participation(host, Participation::Successor),
            }
        }
        host
    }

    #[expect(clippy::print_stdout, reason = "the nightly log keeps the costs")]
    fn replace_voters_and_measure_costs(&mut self, turnover: Turnover) -> Costs {
        let total = turnover.total_replacements;
        let mut join_bytes = 0;
        while self.replaced < total {
            self.receive_visitors(turnover.short_lived_members_per_replacement);

            let sent_before = self.world.traffic.bytes;
            let newcomer = self.start_newcomer();
            if total - self.replaced <= MEASURED_JOINS {
                join_bytes += self.world.traffic.bytes - sent_before;
            }

            self.replace_oldest_voter(newcomer);
        }

        self.world.run_for(20 * SECOND);
        self.assert_one_digest();
        let sent_before = self.world.traffic.bytes;
        self.world.run_for(600 * SECOND);

        let stored_bytes = self.hosts().map(|host| self.stored_bytes(host)).max();
        let entries = self.hosts().map(|host| self.entries(host)).max();
        let costs = Costs {
            stored_bytes: stored_bytes.unwrap(),
            state_entries: entries.unwrap(),
            bytes_sent_per_join: join_bytes / MEASURED_JOINS,
            bytes_sent_while_idle: self.world.traffic.bytes - sent_before,
        };
        println!(
            "{:?}, {:?}: {costs:?} after {total}",
            self.server, self.gossip
        );
        costs
    }

    /// Starts members that only gossip, and stops each once it has joined.
    fn receive_visitors(&mut self, count: usize) {
        let seed = Simulation::addr_of(self.voters[2]);
        for _ in 0..count {
            let visitor = self.world.add_host("chronik", vec![seed]);
            self.world.start(visitor);
            self.world.run_for(SECOND / 4);
            self.stop(visitor);
        }
    }

    fn start_newcomer(&mut self) -> HostIndex {
        let newcomer = self.add_host(Role::Server);
        self.world.start(newcomer);
        self.world.run_for(3 * SECOND);

        self.wait_until("the newcomer may join", |fleet| {
            fleet.world.decision_name(newcomer) == "join"
        });
        newcomer
    }

    /// Stops the oldest voter, makes `newcomer` a voter, and runs `forget` for every second departed host.
    fn replace_oldest_voter(&mut self, newcomer: HostIndex) {
        let departed = self.voters.remove(0);
        let departed_id = self.world.id(departed);
        self.voters.push(newcomer);
        self.replaced += 1;
        self.stop(departed);

        let seeds = Vec::from_iter(self.voters.iter().copied().map(Simulation::addr_of));
        for host in Vec::from_iter(self.hosts()) {
            self.world.set_seeds(host, seeds.clone());
        }
        if self.server == Server::Reporting {
            self.report_voters();
        }
        self.wait_until("all hosts know the new voters", |fleet| {
            fleet.hosts().all(|host| fleet.knows_voters(host))
        });

        if self.replaced.is_multiple_of(2) {
            let by = Author {
                by: None,
                at_ms: self.replaced,
            };
            self.world.drive_machine(self.observer, |machine, now| {
                machine.forget(departed_id, by, now).unwrap();
            });
        }
    }

    fn stop(&mut self, host: HostIndex) {
        self.world.leave(host);
        self.world.run_for(SECOND / 4);
        self.world.crash(host);
        self.world.wipe(host);
    }

    fn report_voters(&mut self) {
        let leader = self.voters[1];
        let cluster = self
            .world
            .machine(leader)
            .bootstrap_status()
            .cluster
            .as_ref();
        let ids = self.voters.iter().map(|voter| self.world.id(*voter));
        let report = EstablishedReport {
            cluster_id: cluster.unwrap().id,
            config_index: Some(self.replaced + 1),
            voters: ids.map(|id| VoterRef::Id(id).into()).collect(),
            highest_number: None,
            adopt: false,
        };

        self.world.drive_machine(leader, |machine, now| {
            machine.established(&report, now).unwrap();
        });
    }

    fn wait_until(&mut self, expectation: &str, is_met: impl Fn(&Self) -> bool) {
        for _ in 0..300 {
            if is_met(self) {
                return;
            }
            self.world.run_for(SECOND / 10);
        }
        panic!("replacement {}: expected that {expectation}", self.replaced);
    }

    /// Agents whose digests differ would exchange their states for ever.
    fn assert_one_digest(&self) {
        let digest_of = |host| {
            self.world
                .gossip(host)
                .own_metadata()
                .bootstrap
                .replicated_state
        };
        for voter in &self.voters {
            assert_eq!(digest_of(*voter), digest_of(self.voters[0]));
        }
    }

    fn hosts(&self) -> impl Iterator<Item = HostIndex> {
        self.voters.iter().copied().chain([self.observer])
    }

    fn knows_voters(&self, host: HostIndex) -> bool {
        let Some(cluster) = &self.world.machine(host).bootstrap_status().cluster else {
            return false;
        };
        let mut expected = self.voters.iter().map(|voter| self.world.id(*voter));
        cluster.voters.len() == 3 && expected.all(|id| cluster.has_voter(id))
    }

    fn stored_bytes(&self, host: HostIndex) -> usize {
        serde_json::to_vec(self.world.record(host)).unwrap().len()
    }

    fn entries(&self, host: HostIndex) -> usize {
        let state = &self.world.record(host).bootstrap.replicated_state;
        let members = &self.world.machine(host).membership().members;
        state.reports.len() + state.retired.len() + state.directives.len() + members.len()
    }
}
