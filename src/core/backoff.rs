//! Exponential backoff with full jitter, so that many nodes that fail at the same time do not retry at the same time.

use std::time::Duration;

use rand::{RngExt as _, rngs::StdRng};

/// The initial and maximum delay of an exponential backoff.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    shortest: Duration,
    longest: Duration,
}

impl Backoff {
    /// Creates a backoff whose ceiling grows from `shortest` to `longest`. If `longest` is less than `shortest`, it is
    /// raised to match.
    pub const fn new(shortest: Duration, longest: Duration) -> Self {
        let longest = if longest.as_nanos() < shortest.as_nanos() {
            shortest
        } else {
            longest
        };
        Self { shortest, longest }
    }

    /// Returns the delay after `failures` consecutive failures. It is random, up to a ceiling that doubles with each
    /// failure, and at least a quarter of `shortest` to prevent busy loops.
    pub fn wait(&self, failures: u32, rng: &mut StdRng) -> Duration {
        let ceiling = self
            .shortest
            .saturating_mul(1 << failures.min(16))
            .min(self.longest);
        ceiling
            .mul_f64(rng.random_range(0.0..1.0))
            .max(self.shortest / 4)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn delay_grows_to_maximum_and_is_never_zero() {
        let mut rng = StdRng::seed_from_u64(1);
        let backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
        let mut waits = |failures| {
            let waits: Vec<_> = (0..500).map(|_| backoff.wait(failures, &mut rng)).collect();
            (*waits.iter().min().unwrap(), *waits.iter().max().unwrap())
        };
        let (least, max) = waits(0);
        assert!(least >= Duration::from_millis(125) && max <= Duration::from_millis(500));
        for failures in [4, 60, u32::MAX] {
            let (_, max) = waits(failures);
            assert!(max > Duration::from_secs(7) && max <= Duration::from_secs(8));
        }
    }
}
