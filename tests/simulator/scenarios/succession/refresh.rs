//! Refreshes every host of a group that runs with default flags, at the pace of a real cloud.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_core::{
    membership::ReservedTag,
    seats::{Departure, Participation},
};
use chronik_rules::termination::{CloudMember, InstanceChecks};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{Cluster, Encryption, FOUNDERS, SECOND, group::instance};
use crate::{support::seed_count, world::HostIndex};

const LONGEST_TERMINATION: Duration = Duration::from_secs(20 * 60);
const LONGEST_LAG: Duration = Duration::from_secs(180);
const LONGEST_WARM_UP: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy)]
enum Strategy {
    LaunchFirst,
    TerminateFirst,
    /// The instance stays, and starts a new agent.
    ReplaceRootVolume,
}

/// The rule of "Refresh every host" in quorum.md.
fn shortest_safe_warm_up(lag: Duration) -> Duration {
    lag + lag / 10 + 20 * SECOND
}

#[test]
fn refresh_of_every_host_keeps_the_quorum() {
    let strategies = [
        Strategy::LaunchFirst,
        Strategy::TerminateFirst,
        Strategy::ReplaceRootVolume,
    ];

    for (seed, strategy) in seed_count::each_case(500, &strategies) {
        let mut cloud = Cloud::new(seed);
        cloud.lag = cloud.random_duration(Duration::ZERO, LONGEST_LAG);
        cloud.termination_time = cloud.random_duration(Duration::ZERO, LONGEST_TERMINATION);

        // Every other refresh tests the limit itself.
        let mut warm_up = shortest_safe_warm_up(cloud.lag);
        if cloud.rng.random() {
            warm_up = cloud.random_duration(warm_up, LONGEST_WARM_UP);
        }

        let has_kept_quorum = cloud.refresh(strategy, warm_up);

        let lag = cloud.lag;
        assert!(
            has_kept_quorum,
            "seed {seed}, {strategy:?}, warm-up {warm_up:?}, lag {lag:?}"
        );
        let cluster = &mut cloud.cluster;
        cluster.assert_all_come_to_agree_on_three_live_voters();
    }
}

#[test]
fn refresh_ends_the_quorum_if_only_a_complete_termination_counts() {
    let mut cloud = Cloud::new(0);
    cloud.termination_time = LONGEST_TERMINATION;
    cloud.hides_shutdowns = true;

    assert!(!cloud.refresh(Strategy::LaunchFirst, LONGEST_WARM_UP));
}

/// The cloud lists the instance as running, and the agents keep asking about it.
#[test]
fn voter_that_is_cut_off_keeps_its_seat() {
    let mut cloud = Cloud::new(0);
    let spare = cloud.launch();
    let voters = cloud.cluster.voters_of(FOUNDERS[0]);

    let others = [FOUNDERS[0], FOUNDERS[1], spare];
    cloud.cluster.world.cut(&[FOUNDERS[2]], &others);
    cloud.run_for(LONGEST_TERMINATION);

    assert_eq!(cloud.cluster.voters_of(FOUNDERS[0]), voters);
}

/// Plays a cloud, and each agent's requests to it.
struct Cloud {
    cluster: Cluster,
    rng: StdRng,
    /// The time for which an instance is `shutting-down`.
    termination_time: Duration,
    /// The time after which the cloud's answers show a change.
    lag: Duration,
    /// The mutant: an instance counts as running until it is terminated.
    hides_shutdowns: bool,
    listed_at: BTreeMap<HostIndex, Instant>,
    shutdown_began_at: BTreeMap<String, Instant>,
    checks: BTreeMap<HostIndex, InstanceChecks>,
}

impl Cloud {
    fn new(seed: u64) -> Self {
        let cluster = Cluster::start(seed, Encryption::Off, Participation::Voter);
        let now = cluster.world.now;

        let mut cloud = Self {
            cluster,
            rng: StdRng::seed_from_u64(seed),
            termination_time: Duration::ZERO,
            lag: Duration::ZERO,
            hides_shutdowns: false,
            listed_at: FOUNDERS.map(|host| (host, now)).into(),
            shutdown_began_at: BTreeMap::new(),
            checks: BTreeMap::new(),
        };
        cloud.run_for(20 * SECOND);
        cloud
    }

    fn random_duration(&mut self, shortest: Duration, longest: Duration) -> Duration {
        self.rng.random_range(shortest..=longest)
    }

    /// Replaces the hosts one at a time. Returns false as soon as most voters of a running host's list are gone.
    fn refresh(&mut self, strategy: Strategy, warm_up: Duration) -> bool {
        for old in FOUNDERS {
            match strategy {
                Strategy::LaunchFirst => {
                    self.launch();
                    self.run_for(warm_up);
                    self.terminate(old);
                }
                Strategy::TerminateFirst => self.terminate(old),
                Strategy::ReplaceRootVolume => self.stop_agent(old),
            }
            if !self.has_running_majority() {
                return false;
            }

            match strategy {
                Strategy::LaunchFirst => continue,
                Strategy::TerminateFirst => {
                    self.launch();
                }
                Strategy::ReplaceRootVolume => self.reinstall(old),
            }
            self.run_for(warm_up);
        }

        self.run_for(warm_up);
        true
    }

    fn has_running_majority(&self) -> bool {
        let Cluster { hosts, world, .. } = &self.cluster;
        hosts.iter().all(|viewer| {
            let voters = self.cluster.voters_of(*viewer);
            let running = hosts.iter().filter(|it| voters.contains(&world.id(**it)));
            running.count() > voters.len() / 2
        })
    }

    fn launch(&mut self) -> HostIndex {
        let host = self.cluster.add_host();
        self.listed_at
            .insert(host, self.cluster.world.now + self.lag);
        host
    }

    fn terminate(&mut self, host: HostIndex) {
        self.shutdown_began_at
            .insert(instance(host), self.cluster.world.now);
        self.stop_agent(host);
    }

    fn stop_agent(&mut self, host: HostIndex) {
        self.cluster.hosts.retain(|other| *other != host);
        self.checks.remove(&host);

        if self.rng.random() {
            self.cluster.world.leave(host);
        } else {
            self.cluster.world.crash(host);
        }
    }

    fn reinstall(&mut self, host: HostIndex) {
        let boot_time = self.random_duration(5 * SECOND, 90 * SECOND);
        self.run_for(boot_time);

        self.cluster.world.wipe(host);
        self.cluster.world.start(host);
        self.cluster.hosts.push(host);
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.cluster.world.now + duration;
        while self.cluster.world.now < end {
            for host in self.cluster.hosts.clone() {
                self.watch_terminations(host);
            }
            self.cluster.world.run_for(SECOND);
        }
    }

    /// Does what the agent's termination watch does once a second.
    fn watch_terminations(&mut self, host: HostIndex) {
        let now = self.cluster.world.now;
        if now < self.listed_at[&host] {
            return;
        }

        let machine = self.cluster.world.machine(host);
        let hosts = &machine.roster().hosts;
        let members = CloudMember::all(machine.membership(), hosts);

        let mut checks = self.checks.remove(&host).unwrap_or_default();
        checks.is_urgent = hosts.has_missing_voter(machine.membership());
        let due = checks.due(&members, self.cluster.world.id(host), now);
        if !due.is_empty() {
            let answers = due
                .iter()
                .filter_map(|it| Some((it.clone(), self.departure_of(it)?)));
            let answers = answers.collect();
            checks.record(due, Some(&answers), now);
        }

        let own = instance(host);
        let confirmations = checks.confirmations();
        let tags = [
            (ReservedTag::Instance, Some(own.as_str())),
            (ReservedTag::Scope, Some("here")),
            (ReservedTag::Terminated, confirmations.as_deref()),
        ];
        self.cluster
            .world
            .drive_machine(host, |machine, now| machine.set_tags(tags, now));
        self.checks.insert(host, checks);
    }

    fn departure_of(&self, instance: &str) -> Option<Departure> {
        let now = self.cluster.world.now;
        let shown_at = *self.shutdown_began_at.get(instance)? + self.lag;

        if now >= shown_at + self.termination_time {
            return Some(Departure::Terminated);
        }
        (now >= shown_at && !self.hides_shutdowns).then_some(Departure::ShuttingDown)
    }
}
