//! Scales down tests that use many random seeds, so that the edit-test loop stays fast.

use crate::support::environment;

/// The edit-test loop runs only the first sixteenth of the seeds, so that no test takes much more than a second.
const QUICK_RUN_DIVISOR: u64 = 16;

/// Returns how many of `all` seeds to run: a fraction (at least one) under nextest's default profile, and all of them
/// under `tests/run` or `cargo test`.
pub(crate) fn scaled(all: u64) -> u64 {
    let profile = environment::text("NEXTEST_PROFILE");
    if profile.is_some_and(|profile| profile == "default") { all.div_ceil(QUICK_RUN_DIVISOR) } else { all }
}

/// Returns the leading elements of a list, scaled down in the same way as seed counts.
pub(crate) fn scaled_prefix<T>(all: &[T]) -> &[T] {
    &all[..scaled(all.len() as u64) as usize]
}
