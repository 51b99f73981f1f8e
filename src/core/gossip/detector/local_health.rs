//! Lifeguard's local health multiplier (Dadgar, Phillips and Currey, DSN 2018). A node that is slow or is missing
//! messages lengthens its own timeouts, so that it does not wrongly suspect healthy members.

use std::time::Duration;

/// The worst health score, at which a probe takes eight times as long. The Lifeguard paper and memberlist use the same
/// limit.
const MAX_SCORE: u32 = 7;

/// This node's health score: zero when healthy, and higher with each sign of a local problem.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LocalHealthScore(u32);

impl LocalHealthScore {
    /// Improves the local health score by one, after a probe was answered in time.
    pub(super) fn improve(&mut self) {
        self.0 = self.0.saturating_sub(1);
    }

    /// Worsens the score by `signs`, the number of indications of a local problem: a failed probe with missing nacks, a
    /// suspicion against this node, or a timer that fired late.
    pub(super) fn worsen(&mut self, signs: u32) {
        self.0 = self.0.saturating_add(signs).min(MAX_SCORE);
    }

    /// Scales the timeout `wait` by the health score. A healthy node gets `wait` unchanged.
    pub(super) fn scale(self, wait: Duration) -> Duration {
        wait * (self.0 + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn poor_health_scales_timeouts_up_to_eightfold_and_recovers() {
        let mut health = LocalHealthScore::default();
        let second = Duration::from_secs(1);
        assert_eq!(health.scale(second), second);

        let signs_of_trouble = 3;
        health.worsen(signs_of_trouble);
        assert_eq!(health.scale(second), (1 + signs_of_trouble) * second);

        health.worsen(100);
        assert_eq!(health.scale(second), 8 * second);

        // Seven steps restore full health, and an eighth changes nothing.
        for _ in 0..7 {
            health.improve();
        }
        health.improve();
        assert_eq!(health, LocalHealthScore::default());
    }
}
