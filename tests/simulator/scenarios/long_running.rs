//! Simulates a node-year: clusters of three to ten complete agents, one per random seed, each run for an hour in which
//! a fault happens every minute or two. No member may be declared failed if the fault does not explain it, members on
//! the side of the majority keep their identities and the quorum, and once a fault is over all agree again.
//!
//! Also simulates storms, in which several faults overlap. A failing seed is printed with its faults. To run the whole
//! year, one seed, or more storms:
//!
//! ```text
//! tests/run --nightly node-year
//! NODE_YEAR_SEEDS=17..18 cargo test --no-default-features --test simulator -- full_node_year --ignored --nocapture
//! NODE_YEAR_SEEDS=100..8000 cargo test --no-default-features --test simulator -- after_fault_storms
//! ```

mod fault;
mod fault_storms;
mod statistics;

use std::{
    collections::BTreeSet,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Duration,
};

use chronik_core::{
    counters::Counters,
    gossip::Timing,
    membership::MemberStatus::{Failed, Suspect},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IteratorRandom as _};

use self::{fault::SoakFault, statistics::SoakStats};
use crate::{
    support::{environment, seed_count},
    world::{HostIndex, Simulation, history::ObservedStatusChange},
};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
/// Hours in 365 days.
const HOURS_PER_YEAR: u64 = 8_760;
/// Time within which members must agree after a fault. The slowest case is a member that must be dialled first: an
/// isolated node dials with backoff, and a connection takes three seconds to time out.
const LAN_CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);
const WAN_CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);

/// The cluster sizes, and whether the agents have servers.
const CLUSTERS: [(u64, bool); 8] = [
    (3, true),
    (4, false),
    (5, true),
    (6, false),
    (7, true),
    (8, false),
    (9, true),
    (10, false),
];
/// Local is rare because it takes five times as long to simulate as WAN.
const PROFILES: [Timing; 8] = [
    Timing::LAN,
    Timing::WAN,
    Timing::LAN,
    Timing::WAN,
    Timing::LOCAL,
    Timing::WAN,
    Timing::LAN,
    Timing::WAN,
];

struct SoakCase {
    members: u64,
    has_servers: bool,
    timing: Timing,
}

/// Returns the cases in the order of their seeds. Each round has every cluster and every profile, and pairs them anew.
fn cases() -> impl Iterator<Item = SoakCase> {
    let pairs = (0..PROFILES.len()).cycle().flat_map(|round| {
        let profiles = PROFILES.into_iter().cycle().skip(round);
        CLUSTERS.into_iter().zip(profiles)
    });
    pairs.map(|((members, has_servers), timing)| SoakCase {
        members,
        has_servers,
        timing,
    })
}

/// Returns `all` seeds, or fewer in a quick run, but always a whole round of [`cases`].
fn at_least_one_round(all: u64) -> Range<u64> {
    0..seed_count::scaled(all).max(CLUSTERS.len() as u64)
}

/// One simulated cluster and the record of its run.
struct SoakRun {
    world: Simulation,
    rng: StdRng,
    nodes: Vec<HostIndex>,
    voters: BTreeSet<HostIndex>,
    /// Time after a fault within which all must agree.
    convergence_timeout: Duration,
    stats: SoakStats,
    log: String,
}

impl SoakRun {
    /// Creates and bootstraps a cluster.
    fn new(seed: u64) -> Self {
        let case = cases().nth(usize::try_from(seed).unwrap()).unwrap();
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = Simulation::new(seed);
        world.timing = case.timing;
        let wide = world.timing == Timing::WAN;
        let count = usize::try_from(case.members).unwrap();
        let expect = rng.random_range(count / 2 + 1..=count);
        let nodes = world.add_servers(count, u16::try_from(expect).unwrap());
        for node in &nodes {
            if wide {
                world.network.positions.insert(
                    *node,
                    [rng.random_range(0.0..80.0), rng.random_range(0.0..80.0)],
                );
            }
            if case.has_servers {
                world.attach_server(*node);
            }
            world.set_skew(*node, rng.random_range(-60_000..60_000));
        }

        let agrees = if wide {
            WAN_CONVERGENCE_TIMEOUT
        } else {
            LAN_CONVERGENCE_TIMEOUT
        };
        world.bootstrap(&nodes, agrees);
        let log = format!(
            "{count} members, {expect} expected, {:?}\n",
            world.timing.probe_period
        );
        let voters = BTreeSet::new();
        let mut soak = Self {
            world,
            rng,
            nodes,
            voters,
            convergence_timeout: agrees,
            stats: SoakStats::default(),
            log,
        };

        let cluster = soak
            .world
            .machine(0)
            .bootstrap_status()
            .cluster
            .clone()
            .unwrap();
        let is_voter = |node: &HostIndex| {
            cluster
                .voters
                .iter()
                .any(|voter| voter.id == Some(soak.world.id(*node)))
        };
        soak.voters = soak.nodes.iter().copied().filter(is_voter).collect();
        assert!(
            soak.voters.len() * 2 > count,
            "too few voters: {:?}",
            soak.voters
        );
        soak
    }

    fn pick_fault(&mut self) -> SoakFault {
        let count = self.nodes.len();
        let node = self.rng.random_range(0..count);
        match self.rng.random_range(0..12) {
            0 | 1 => SoakFault::Loss(self.rng.random_range(0.02..0.25)),
            2 | 3 => SoakFault::Pause(node),
            4 | 5 => SoakFault::Crash(node),
            6 => SoakFault::Restart(node),
            7 | 8 => {
                let many = self.rng.random_range(1..=count / 2);
                SoakFault::Partition(self.nodes.iter().copied().sample(&mut self.rng, many))
            }
            9 => SoakFault::EgressLoss(node),
            10 => SoakFault::IngressLoss(node),
            _ if self.rng.random_bool(0.2) => SoakFault::Blackout,
            _ => SoakFault::Leave(node),
        }
    }

    fn begin(&mut self, fault: &SoakFault) {
        let others: Vec<_> = self
            .nodes
            .iter()
            .copied()
            .filter(|node| !fault.faulty().contains(node))
            .collect();
        match fault {
            SoakFault::Loss(share) => self.world.network.loss = *share,
            SoakFault::Pause(node) => self.world.pause(*node),
            SoakFault::Crash(node) => self.world.crash(*node),
            SoakFault::Restart(node) => {
                self.world.crash(*node);
                self.world.start(*node);
            }
            SoakFault::Partition(side) => self.world.cut(side, &others),
            SoakFault::EgressLoss(node) => others
                .iter()
                .for_each(|to| self.world.cut_one_way(*node, *to)),
            SoakFault::IngressLoss(node) => others
                .iter()
                .for_each(|from| self.world.cut_one_way(*from, *node)),
            SoakFault::Leave(node) => self.world.leave(*node),
            SoakFault::Blackout => self.nodes.iter().for_each(|node| self.world.crash(*node)),
        }
    }

    /// Ends the given faults: heals partitions, and resumes or restarts processes.
    fn end(&mut self, faults: &[SoakFault]) {
        self.world.heal();
        self.world.network.loss = 0.0;
        for node in self.nodes.clone() {
            if self.world.is_paused(node) {
                self.world.resume(node);
            }
        }

        let leaving = |fault: &SoakFault| {
            if let SoakFault::Leave(node) = fault {
                Some(*node)
            } else {
                None
            }
        };
        let leaving: Vec<_> = faults.iter().filter_map(leaving).collect();
        // A graceful leave takes a few seconds.
        let all_left = |world: &Simulation| leaving.iter().all(|node| !world.is_running(*node));
        if !all_left(&self.world) {
            self.world
                .run_until(10 * SECOND, all_left)
                .expect("the graceful leaves complete");
        }

        let gone: Vec<_> = self
            .nodes
            .iter()
            .copied()
            .filter(|node| !self.world.is_running(*node))
            .collect();
        if faults
            .iter()
            .any(|fault| matches!(fault, SoakFault::Blackout))
        {
            self.world.start_all(&gone);
        } else {
            gone.iter().for_each(|node| self.world.start(*node));
        }
    }

    /// Checks that all members agree within the time limit, stay in agreement, and report quorum.
    fn check_converged(&mut self) -> Result<(), String> {
        let world = &mut self.world;
        let nodes = &self.nodes;
        if world
            .run_until(self.convergence_timeout, |world| world.all_agree(nodes))
            .is_none()
        {
            return Err(format!(
                "{}\nnot converged {:?} after the fault",
                world.describe(),
                self.convergence_timeout
            ));
        }

        world.run_for(self.convergence_timeout / 3);
        if !world.all_agree(nodes) {
            return Err("the cluster did not stay converged".to_owned());
        }

        let without = nodes.iter().find(|node| !world.quorum(**node).has_quorum());
        let silent = |node: &HostIndex| {
            format!(
                "n{node} has no quorum afterwards: {:?}",
                world.quorum(*node)
            )
        };
        without.map_or(Ok(()), |node| Err(silent(node)))
    }

    /// Checks that no bootstrap decision was reversed.
    fn check_decisions(&self) -> Result<(), String> {
        self.world
            .invariants
            .violations
            .first()
            .map_or(Ok(()), |violation| Err(violation.clone()))
    }

    /// Returns one counter for each of `nodes`. Counters start at zero with each process.
    fn counts(
        &self,
        nodes: &[HostIndex],
        counter: impl Fn(Counters) -> u64,
    ) -> Vec<(HostIndex, u64)> {
        nodes
            .iter()
            .map(|node| (*node, counter(self.world.gossip(*node).counters())))
            .collect()
    }

    /// Returns the majority side, if any. The fault must not affect these members, except that they see others fail.
    fn undisturbed(&self, fault: &SoakFault) -> Vec<HostIndex> {
        let faulty = fault.faulty();
        let (gone, healthy): (Vec<_>, Vec<_>) =
            self.nodes.iter().partition(|node| faulty.contains(node));
        let is_majority = |side: &Vec<HostIndex>| {
            side.iter()
                .filter(|node| self.voters.contains(node))
                .count()
                * 2
                > self.voters.len()
        };
        let sides = match fault {
            SoakFault::Blackout => vec![],
            SoakFault::Partition(_) => vec![healthy, gone],
            SoakFault::Loss(_)
            | SoakFault::Pause(_)
            | SoakFault::Crash(_)
            | SoakFault::Restart(_)
            | SoakFault::EgressLoss(_)
            | SoakFault::IngressLoss(_)
            | SoakFault::Leave(_) => vec![healthy],
        };
        sides.into_iter().find(is_majority).unwrap_or_default()
    }

    /// Injects one fault and then ends it.
    fn inject_fault(&mut self) -> Result<(), String> {
        let fault = self.pick_fault();
        let lasts = Duration::from_millis(self.rng.random_range(100..40_000));
        self.log += &format!("{:?} {fault:?} for {lasts:?}\n", self.world.elapsed());
        *self.stats.faults.entry(fault.name()).or_default() += 1;

        let undisturbed = self.undisturbed(&fault);
        let from = self.world.history.changes.len();
        let renewals = |soak: &Self| soak.counts(&undisturbed, |counters| counters.renewals);
        let stalls = |soak: &Self| soak.counts(&undisturbed, |counters| counters.stalls);
        let renewed = renewals(self);
        let stalled = stalls(self);

        self.begin(&fault);
        self.world.run_for(lasts);
        // By then the missing members have been detected.
        if lasts > 20 * SECOND && !matches!(fault, SoakFault::Loss(_)) {
            let silent = undisturbed
                .iter()
                .find(|node| !self.world.quorum(**node).has_quorum());
            if let Some(node) = silent {
                return Err(format!(
                    "n{node} has no quorum: {:?}",
                    self.world.quorum(*node)
                ));
            }
        }

        // If a partition heals before the larger side has declared the smaller one failed, the smaller side may have
        // done so first, and the member that it declared failed renews its identity.
        let all_declared = undisturbed.iter().all(|node| {
            let gone =
                |of: &&HostIndex| fault.faulty().contains(of) != fault.faulty().contains(node);
            self.nodes
                .iter()
                .filter(gone)
                .all(|of| self.world.status(*node, *of) == Some(Failed))
        });

        self.end(std::slice::from_ref(&fault));
        self.check_converged()?;
        let after = renewals(self);
        if renewed != after && (all_declared || !matches!(fault, SoakFault::Partition(_))) {
            return Err(format!(
                "a member of the majority renewed its identity: {renewed:?}, {after:?}"
            ));
        }

        let after = stalls(self);
        if stalled != after {
            return Err(format!(
                "an undisturbed member detected a stall: {stalled:?}, {after:?}"
            ));
        }
        self.check_changes(&fault, &undisturbed, from)
    }

    /// Checks that the fault explains the changes since `from`.
    fn check_changes(
        &mut self,
        fault: &SoakFault,
        undisturbed: &[HostIndex],
        from: usize,
    ) -> Result<(), String> {
        let recent = &self.world.history.changes[from..];
        self.stats.suspicions += recent
            .iter()
            .filter(|change| change.status == Suspect)
            .count();
        self.stats.failures += recent
            .iter()
            .filter(|change| change.status == Failed)
            .count();

        // Each side declares the other failed, and after a short partition the smaller side receives those declarations
        // about itself.
        let is_undisturbed = |node: HostIndex| undisturbed.contains(&node);
        let wrong = recent
            .iter()
            .filter(|change| change.status == Failed)
            .find(|change| {
                let ObservedStatusChange {
                    observer, subject, ..
                } = **change;
                !fault.explains(observer, subject)
                    || (is_undisturbed(observer) && is_undisturbed(subject))
            });
        if let Some(ObservedStatusChange {
            at,
            observer,
            subject,
            ..
        }) = wrong
        {
            return Err(format!(
                "at {at:?} n{observer} declared n{subject} failed without cause"
            ));
        }
        self.check_decisions()
    }

    /// Runs for a while without faults; no member may be declared failed.
    fn run_without_faults(&mut self) -> Result<(), String> {
        let from = self.world.history.changes.len();
        self.world
            .run_for(Duration::from_millis(self.rng.random_range(5_000..180_000)));
        let recent = self.world.history.changes[from..]
            .iter()
            .find(|change| change.status == Failed);
        recent.map_or(Ok(()), |recent| {
            Err(format!(
                "a member was declared failed without a fault: {recent:?}"
            ))
        })
    }

    fn run_with_faults(&mut self, time: Duration) -> Result<(), String> {
        while self.world.elapsed() < time {
            self.run_without_faults()?;
            let from = self.world.history.changes.len();
            let result = self.inject_fault();
            result.map_err(|problem| {
                format!("{:?}\n{problem}", &self.world.history.changes[from..])
            })?;
        }
        self.stats.node_time = self.nodes.iter().map(|_| self.world.elapsed()).sum();
        Ok(())
    }
}

/// A function that runs a cluster for a given time.
type SoakWorkload = fn(&mut SoakRun, Duration) -> Result<(), String>;

/// Runs the cluster for one random seed. The error lists the injected faults, followed by what went wrong.
fn run_seed(seed: u64, workload: SoakWorkload, time: Duration) -> Result<SoakStats, String> {
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let mut soak = SoakRun::new(seed);
        match workload(&mut soak, time) {
            Ok(()) => Ok(soak.stats),
            Err(problem) => Err(format!("{}{problem}", soak.log)),
        }
    }));
    outcome
        .unwrap_or_else(|_| Err("a panic, above".to_owned()))
        .map_err(|problem| format!("seed {seed}: {problem}"))
}

/// Runs the clusters for all the given random seeds, with one thread per core. Fails if any violates an invariant.
fn check_invariants_for_seeds(
    seeds: Range<u64>,
    workload: SoakWorkload,
    time: Duration,
) -> Result<SoakStats, String> {
    let next = AtomicU64::new(seeds.start);
    let end = seeds.end;
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let worker = || {
        let mut tally = SoakStats::default();
        let mut failed = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return (tally, failed);
            }
            match run_seed(seed, workload, time) {
                Ok(outcome) => tally.add(outcome),
                Err(problem) => failed.push(problem),
            }
        }
    };

    let done: Vec<_> = thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(worker)).collect();
        workers
            .into_iter()
            .map(|worker| worker.join().unwrap())
            .collect()
    });

    let mut sum = SoakStats::default();
    let mut failed = Vec::new();
    for (tally, problems) in done {
        sum.add(tally);
        failed.extend(problems);
    }
    let ends = failed
        .iter()
        .map(|problem| (problem.lines().next(), problem.lines().last()));
    if !failed.is_empty() {
        return Err(format!(
            "{} seeds fail, the first:\n{}\n{:#?}",
            failed.len(),
            failed[0],
            ends.collect::<Vec<_>>()
        ));
    }
    Ok(sum)
}

/// Returns the first random seeds whose one-hour runs add up to a node-year.
fn node_year_seeds() -> Range<u64> {
    let mut hours = 0;
    let enough = cases().position(|case| {
        hours += case.members;
        hours >= HOURS_PER_YEAR
    });
    0..enough.unwrap() as u64 + 1
}

/// Each seed runs a cluster through random faults, one at a time. The invariants are that no member is declared failed
/// without cause, that the majority keeps its quorum, and that all members agree again after each fault.
#[test]
fn sample_of_node_year_holds_invariants() {
    let seeds = at_least_one_round(48);
    let time_per_seed = 5 * 60 * SECOND;

    let result = check_invariants_for_seeds(seeds.clone(), SoakRun::run_with_faults, time_per_seed);

    let tally = result.unwrap_or_else(|violations| panic!("{violations}"));
    eprintln!("{tally:?}");

    // The run proves something only if the members noticed the faults.
    let three_per_seed = 3 * usize::try_from(seeds.end).unwrap();
    assert!(
        tally.suspicions > three_per_seed,
        "nothing happened: {tally:?}"
    );
    assert!(
        tally.failures > three_per_seed,
        "nothing happened: {tally:?}"
    );
}

/// Each seed runs a cluster through storms of overlapping faults. The invariant is that all members agree again after
/// each storm.
#[test]
fn cluster_converges_after_fault_storms() {
    let seeds = environment::range("NODE_YEAR_SEEDS", at_least_one_round(100));
    let time_per_seed = 5 * 60 * SECOND;

    let result = check_invariants_for_seeds(seeds.clone(), SoakRun::run_with_storms, time_per_seed);

    let tally = result.unwrap_or_else(|violations| panic!("{violations}"));
    tally.print("storms", &seeds);

    // The run proves something only if the members noticed the faults.
    assert!(
        tally.failures as u64 > seeds.end - seeds.start,
        "nothing happened: {tally:?}"
    );
}

/// Each seed runs a cluster through an hour of random faults, and the hours of all nodes add up to a year. The
/// invariants are that no member is declared failed without cause, that the majority keeps its quorum, and that all
/// members agree again after each fault.
#[test]
#[ignore = "takes minutes: `tests/run --nightly node-year`"]
fn full_node_year_holds_invariants() {
    let seeds = environment::range("NODE_YEAR_SEEDS", node_year_seeds());
    let time_per_seed = HOUR;

    let result = check_invariants_for_seeds(seeds.clone(), SoakRun::run_with_faults, time_per_seed);

    let tally = result.unwrap_or_else(|violations| panic!("{violations}"));
    tally.print("node-year", &seeds);
}
