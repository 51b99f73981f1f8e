//! Scales down tests that use many random seeds, so that `tests/run` stays fast.

use crate::support::environment;

/// A quick run takes only the first sixteenth of the seeds.
const QUICK_RUN_DIVISOR: u64 = 16;

/// Returns how many of `all` seeds to run: a fraction (at least one) if `FEW_SEEDS` is set, and otherwise all.
pub(crate) fn scaled(all: u64) -> u64 {
    if environment::text("FEW_SEEDS").is_some() {
        all.div_ceil(QUICK_RUN_DIVISOR)
    } else {
        all
    }
}

/// Returns the leading elements of a list, scaled down in the same way as seed counts.
pub(crate) fn scaled_prefix<T>(all: &[T]) -> &[T] {
    &all[..scaled(all.len() as u64) as usize]
}
