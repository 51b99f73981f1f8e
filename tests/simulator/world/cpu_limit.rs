//! Throttles hosts as a container's CPU limit does: one that has used its quota waits for its next period.

use std::time::{Duration, Instant};

use rand::RngExt as _;

use super::{HostIndex, Simulation, host_costs::HostCosts};

const PERIOD: Duration = Duration::from_millis(100);

/// The system calls of a connection take about as long as this many datagrams.
const WORK_PER_CONNECTION: u64 = 3;

pub(super) struct CpuLimit {
    quota: u64,
    /// The total work at which the host is throttled.
    allowed: u64,
    period_end: Instant,
}

fn used(costs: HostCosts) -> u64 {
    costs.work + costs.connections * WORK_PER_CONNECTION
}

impl Simulation {
    /// Limits the work of every host to `quota` in each period of 100 ms.
    pub(crate) fn limit_cpu(&mut self, quota: u64) {
        for host in &mut self.hosts {
            host.cpu_limit = Some(CpuLimit {
                quota,
                allowed: used(host.meter.costs) + quota,
                period_end: self.now + PERIOD.mul_f64(self.rng.random()),
            });
        }
    }

    pub(crate) fn lift_cpu_limit(&mut self) {
        for host in &mut self.hosts {
            host.cpu_limit = None;
        }
    }

    /// Returns the time until which a host cannot run, if it has used its quota.
    pub(super) fn throttled_until(&mut self, host: HostIndex) -> Option<Instant> {
        let used = used(self.costs(host));
        let limit = self.hosts[host].cpu_limit.as_mut()?;

        // Excess work is carried over, and an unused quota is not.
        while limit.period_end <= self.now {
            limit.period_end += PERIOD;
            limit.allowed = limit.allowed.min(used) + limit.quota;
        }
        (used >= limit.allowed).then_some(limit.period_end)
    }
}
