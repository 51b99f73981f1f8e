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
        let initial = Duration::from_millis(500);
        let maximum = Duration::from_secs(8);
        let backoff = Backoff::new(initial, maximum);
        let mut range_after = |failures| {
            let waits: Vec<_> = (0..500).map(|_| backoff.wait(failures, &mut rng)).collect();
            (*waits.iter().min().unwrap(), *waits.iter().max().unwrap())
        };

        // A delay is random, but at least a quarter of the initial ceiling.
        let (shortest, longest) = range_after(0);
        assert!(shortest >= initial / 4, "{shortest:?}");
        assert!(longest <= initial, "{longest:?}");

        // The ceiling doubles with each failure, so four of them reach the maximum.
        for failures in [4, 60, u32::MAX] {
            let (_, longest) = range_after(failures);
            assert!(longest > Duration::from_secs(7), "{failures}: {longest:?}");
            assert!(longest <= maximum, "{failures}: {longest:?}");
        }
    }
}
