//! Runs randomised fault simulations of whole agents: gossip, bootstrap, failing disks, and servers that may or may not
//! report their state. Assuming at most 2N − 1 servers with intact persistent state, no agent ever sees a second
//! cluster, no decision or write is undone, and every agent decides within 30 s of the last fault.
//!
//! A failing seed is printed with its full history. To run more seeds or repeat one:
//!
//! ```text
//! FOUNDING_SEEDS=0..10000 cargo test --no-default-features --test simulator -- bootstrap_faults::random_faults
//! ```

use std::{fmt::Write as _, ops::Range, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    support::{environment, seed_count},
    world::{
        HostIndex, Simulation,
        servers::{SimBootstrapSettings, SimDiskFaults},
    },
};

/// Number of seeds in a full test run.
const SEEDS: u64 = 300;

/// Returns the seeds to run.
fn seeds() -> Range<u64> {
    environment::range("FOUNDING_SEEDS", 0..seed_count::scaled(SEEDS))
}

/// One simulation run: servers start, suffer faults, and finally run without faults.
struct BootstrapFaultRun {
    world: Simulation,
    rng: StdRng,
    expect: u16,
    nodes: Vec<HostIndex>,
    /// Number of node ids that can still be added without exceeding 2N − 1 servers.
    spare: usize,
    log: String,
}

impl BootstrapFaultRun {
    fn new(seed: u64, disk: SimDiskFaults) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = Simulation::new(seed);
        let expect: u16 = rng.random_range(2..=5);
        let max = usize::from(2 * expect - 1);
        let count = rng.random_range(usize::from(expect).max(3)..=max.min(7));
        // A seed that never answers counts as a server, as it does for the agents.
        let dead = rng.random_range(0..=(max - count).min(2));
        let addrs: Vec<_> = (0..count)
            .chain(200..200 + dead)
            .map(Simulation::addr_of)
            .collect();

        let listed_everywhere = rng.random_bool(0.5);
        let mut nodes = Vec::new();
        for number in 0..count {
            let mut seeds = addrs.clone();
            if !listed_everywhere {
                // Each server lists an earlier one, so that the graph of seeds is connected, and few others.
                let earlier = number
                    .checked_sub(1)
                    .map(|last| addrs[rng.random_range(0..=last)]);
                seeds.retain(|addr| Some(*addr) == earlier || rng.random_bool(0.2));
            }
            nodes.push(world.add_server(SimBootstrapSettings::expect(expect), seeds));
        }

        for node in &nodes {
            world.set_skew(*node, rng.random_range(-3_600_000..3_600_000));
            if rng.random_bool(0.5) {
                world.attach_server(*node);
            }
        }
        if count > usize::from(expect) && rng.random_bool(0.3) {
            world.change_settings(nodes[0], |plan| {
                *plan = SimBootstrapSettings::expect(expect + 1)
            });
        }

        world.network.loss = rng.random_range(0.0..0.3);
        world.disk = disk;
        let log = format!(
            "expect {expect}, {count} servers, {dead} dead seeds, {:.2} lost\n",
            world.network.loss
        );
        // A wiped server that keeps its id does not count as another node.
        let spare = if world.disk.keeps_id {
            usize::MAX
        } else {
            max - count - dead
        };
        Self {
            world,
            rng,
            expect,
            nodes,
            spare,
            log,
        }
    }

    fn note(&mut self, what: &str) {
        let decisions: Vec<_> = self
            .nodes
            .iter()
            .map(|node| self.world.decision_name(*node))
            .collect();
        writeln!(
            self.log,
            "{:?} {what}: {}",
            self.world.elapsed(),
            decisions.join(" ")
        )
        .unwrap();
    }

    fn pick(&mut self) -> HostIndex {
        self.nodes[self.rng.random_range(0..self.nodes.len())]
    }

    fn start(&mut self, node: HostIndex) {
        if !self.world.is_running(node) {
            self.world.start(node);
        }
    }

    /// Applies one random fault or recovery action.
    fn apply_random_action(&mut self) {
        let node = self.pick();
        let other = self.pick();
        let what = match self.rng.random_range(0..14) {
            0 | 1 => {
                self.world.crash(node);
                "crash"
            }
            2 if self.spare > 0 && !self.world.never_ran(node) => {
                self.spare -= 1;
                self.world.crash(node);
                self.world.replace(node);
                self.start(node);
                "replace"
            }
            3 if self.world.is_running(node) && !self.world.is_paused(node) => {
                self.world.pause(node);
                "pause"
            }
            4 if self.world.is_paused(node) => {
                self.world.resume(node);
                "resume"
            }
            5 => {
                let mut side = self.nodes.clone();
                side.retain(|_| self.rng.random_bool(0.5));
                let rest: Vec<_> = self
                    .nodes
                    .iter()
                    .copied()
                    .filter(|node| !side.contains(node))
                    .collect();
                self.world.cut(&side, &rest);
                "cut"
            }
            6 => {
                self.world.cut_one_way(node, other);
                "one way"
            }
            7 | 8 => {
                self.world.heal();
                "heal"
            }
            9 if self.rng.random_bool(0.2) => {
                self.nodes
                    .clone()
                    .into_iter()
                    .for_each(|node| self.world.crash(node));
                "all crash"
            }
            10 => {
                self.world
                    .set_skew(node, self.rng.random_range(-86_400_000..86_400_000));
                "clock"
            }
            11 if self.world.has_server(node) && self.rng.random_bool(0.2) => {
                self.world.lose_server_data(node);
                "lose server data"
            }
            _ => {
                self.start(node);
                "start"
            }
        };
        self.note(&format!("{what} {node}"));
    }

    fn run(&mut self, time: Duration) -> Result<(), String> {
        self.world.run_for(time);
        match self.world.invariants.violations.first() {
            Some(violation) => {
                let violation = violation.clone();
                self.note("then");
                Err(violation)
            }
            None => Ok(()),
        }
    }

    fn run_with_faults(&mut self) -> Result<(), String> {
        let mut order = self.nodes.clone();
        while !order.is_empty() {
            let node = order.swap_remove(self.rng.random_range(0..order.len()));
            self.start(node);
            let pause = self.rng.random_range(0..1_000);
            self.run(Duration::from_millis(pause))?;
        }
        for _ in 0..self.rng.random_range(5..25) {
            self.apply_random_action();
            let pause = self.rng.random_range(20..2_500);
            self.run(Duration::from_millis(pause))?;
        }
        Ok(())
    }

    /// Ends all faults. At least N servers run and are connected; the others may be gone for ever.
    fn run_without_faults(&mut self) -> Result<(), String> {
        self.world.heal();
        self.world.network.loss = 0.05;
        self.world.disk.crashes = 0;
        let mut gone = self.nodes.len() - usize::from(self.expect);
        for node in self.nodes.clone() {
            let may_be_misconfigured = self
                .world
                .record(node)
                .bootstrap
                .replicated_state
                .initial_configs
                .is_empty()
                && node == self.nodes[0];
            if may_be_misconfigured || (gone > 0 && self.rng.random_bool(0.3)) {
                self.world.crash(node);
            }
            if may_be_misconfigured {
                let expect = self.expect;
                self.world
                    .change_settings(node, |plan| *plan = SimBootstrapSettings::expect(expect));
            } else if !self.world.is_running(node) && gone > 0 && self.rng.random_bool(0.5) {
                gone -= 1;
                continue;
            }
            if self.world.is_paused(node) {
                self.world.resume(node);
            }
            self.start(node);
        }

        // A server that knew the others only through one that is gone needs the provider to find them. It no longer
        // lists those that are gone.
        let addrs: Vec<_> = self
            .nodes
            .iter()
            .filter(|node| self.world.is_running(**node))
            .map(|node| Simulation::addr_of(*node))
            .collect();
        self.nodes
            .iter()
            .for_each(|node| self.world.set_seeds(*node, addrs.clone()));
        self.note("faults end");
        self.run(Duration::from_secs(30))?;

        let waiting = |node: &HostIndex| {
            // A server may keep waiting for an operator if it lost its data or its cluster has no majority.
            self.world.decision_name(*node) == "wait"
                && self.world.reason_codes(*node) != ["server_state_lost"]
                && !matches!(self.world.reasons(*node), [reason] if reason.cause() == "endpoint_in_use")
                && !self.world.lacks_majority(*node)
        };
        if self.nodes.iter().any(waiting) {
            let problem = format!(
                "undecided 30 s after the last fault:\n{}",
                self.world.describe()
            );
            let late = self.world.run_until(Duration::from_secs(300), |world| {
                self.nodes
                    .iter()
                    .all(|node| world.decision_name(*node) != "wait")
            });
            return Err(format!("{problem}\n{late:?} later all are decided"));
        }
        Ok(())
    }
}

/// Runs one seed. On failure, returns the violation.
fn run_seed(seed: u64, disk: SimDiskFaults) -> Result<(), String> {
    let mut campaign = BootstrapFaultRun::new(seed, disk);
    campaign.run_with_faults()?;
    campaign.run_without_faults()
}

/// Each seed starts servers among random network, process and disk faults, and then ends the faults.
#[test]
fn random_faults_bootstrap_once_lose_nothing_and_reach_decision() {
    let mut failed_seeds = Vec::new();
    let mut reports = Vec::new();

    for seed in seeds() {
        let mut run = BootstrapFaultRun::new(seed, SimDiskFaults::failing());

        // Both phases fail if a second cluster forms, or if a decision or a write is undone.
        let mut outcome = run.run_with_faults();
        if outcome.is_ok() {
            // This one also fails if a server still waits without cause after 30 s.
            outcome = run.run_without_faults();
        }

        if let Err(problem) = outcome {
            failed_seeds.push(seed);
            reports.push(format!("seed {seed}: {}{problem}", run.log));
        }
    }

    assert!(
        failed_seeds.is_empty(),
        "failed: {failed_seeds:?}; the first:\n{}",
        reports[0]
    );
}

/// Returns how many of the first `seeds` seeds fail with the given disk model.
fn count_failing_seeds(seeds: u64, disk: impl Fn() -> SimDiskFaults) -> usize {
    (0..seeds)
        .filter(|seed| run_seed(*seed, disk()).is_err())
        .count()
}

/// Checks that the random fault simulation can find bugs. With an injected bug, a wiped host forgets its votes but
/// keeps its id, so it can vote twice. A run fails if it breaks an invariant, such as that only one cluster forms.
#[test]
fn simulation_catches_wiped_disk_that_keeps_id() {
    let runs = 100;
    let min_failed_runs = 15;

    let failed_runs = count_failing_seeds(runs, || SimDiskFaults {
        keeps_id: true,
        ..SimDiskFaults::failing()
    });

    assert!(failed_runs >= min_failed_runs, "{failed_runs} of {runs}");
}

/// Checks that the random fault simulation can find bugs. An agent with an injected bug sends its vote before storing
/// it. That does harm only if it crashes in between, so few runs can expose it. A run fails if it breaks an invariant,
/// such as that only one cluster forms.
#[test]
fn simulation_catches_send_before_persist() {
    let runs = 300;
    let min_failed_runs = 4;

    let failed_runs = count_failing_seeds(runs, || SimDiskFaults {
        sends_before_persist: true,
        // Of a thousand writes, this many crash the agent before they are durable, and as many just after.
        crashes: 200,
        ..SimDiskFaults::default()
    });

    assert!(failed_runs >= min_failed_runs, "{failed_runs} of {runs}");
}
