//! Scales down tests that use many random seeds, so that `tests/run` stays fast.

use std::ops::Range;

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

/// Returns the first of `all` seeds, as many as [`scaled`] gives, unless `variable` selects another range.
pub(crate) fn selected(variable: &str, all: u64) -> Range<u64> {
    environment::range(variable, 0..scaled(all))
}

/// Returns every case with a seed, and repeats the cases until `all` seeds are used. A quick run has fewer repetitions,
/// but leaves out no case.
pub(crate) fn each_case<T: Copy>(all: u64, cases: &[T]) -> Vec<(u64, T)> {
    let seeds = 0..scaled(all).max(cases.len() as u64);
    seeds.zip(cases.iter().copied().cycle()).collect()
}

/// Like [`each_case`], unless `variable` selects a range of seeds. Each seed keeps its case, so that a failure can be
/// repeated.
pub(crate) fn selected_or_each_case<T: Copy>(
    variable: &str,
    all: u64,
    cases: &[T],
) -> Vec<(u64, T)> {
    let usual_seeds = 0..each_case(all, cases).len() as u64;
    let seeds = environment::range(variable, usual_seeds);
    let cases = cases.iter().copied().cycle().skip(seeds.start as usize);
    seeds.zip(cases).collect()
}

/// Returns the leading elements of a list, scaled down in the same way as seed counts.
pub(crate) fn scaled_prefix<T>(all: &[T]) -> &[T] {
    &all[..scaled(all.len() as u64) as usize]
}
