//! Simulates storms: repeated bursts of simultaneous faults. Members may be wrongly declared failed during a storm, but
//! afterwards all must agree and have quorum, and no bootstrap decision may be reversed.

use std::time::Duration;

use rand::RngExt as _;

use super::{Failed, SECOND, SoakFault, SoakRun, Suspect};
use crate::world::HostIndex;

impl SoakRun {
    /// Returns true if the fault can start now. A process that is down or paused cannot be paused or leave.
    fn may_begin(&self, fault: &SoakFault) -> bool {
        let in_order =
            |node: &HostIndex| self.world.is_running(*node) && !self.world.is_paused(*node);
        match fault {
            SoakFault::Pause(node) | SoakFault::Restart(node) | SoakFault::Leave(node) => {
                in_order(node)
            }
            SoakFault::Loss(_)
            | SoakFault::Crash(_)
            | SoakFault::Partition(_)
            | SoakFault::EgressLoss(_)
            | SoakFault::IngressLoss(_)
            | SoakFault::Blackout => true,
        }
    }

    /// Starts two to six overlapping faults, and ends them all at once.
    fn run_storm(&mut self) -> Result<(), String> {
        let mut faults = Vec::new();
        for _ in 0..self.rng.random_range(2..=6) {
            let fault = self.pick_fault();
            if self.may_begin(&fault) {
                self.log += &format!("{:?} {fault:?}\n", self.world.elapsed());
                *self.stats.faults.entry(fault.name()).or_default() += 1;
                self.begin(&fault);
                // A restart cancels a member's pending leave.
                if let SoakFault::Restart(again) = fault {
                    faults
                        .retain(|fault| !matches!(fault, SoakFault::Leave(node) if *node == again));
                }
                faults.push(fault);
            }
            let lasts = Duration::from_millis(self.rng.random_range(0..20_000));
            self.world.run_for(lasts);
        }
        self.log += &format!("{:?} over\n", self.world.elapsed());
        self.end(&faults);
        self.check_converged()?;
        self.check_decisions()
    }

    /// Runs storms for the given time, one minute apart.
    pub(super) fn run_with_storms(&mut self, time: Duration) -> Result<(), String> {
        while self.world.elapsed() < time {
            let from = self.world.history.changes.len();
            let result = self.run_storm();
            result.map_err(|problem| {
                format!("{:?}\n{problem}", &self.world.history.changes[from..])
            })?;
            self.world.run_for(60 * SECOND);
        }
        let count = |what| {
            self.world
                .history
                .changes
                .iter()
                .filter(|change| change.status == what)
                .count()
        };
        (self.stats.suspicions, self.stats.failures) = (count(Suspect), count(Failed));
        self.stats.node_time = self.nodes.iter().map(|_| self.world.elapsed()).sum();
        Ok(())
    }
}
