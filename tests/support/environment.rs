//! Reads the environment variables that set the tests' seeds, durations and result files.

use std::ops::Range;

/// Returns the variable's value, if it is set.
#[expect(
    clippy::disallowed_methods,
    reason = "test runs are configured through the environment"
)]
pub(crate) fn text(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Returns the variable as a number, or `usual` if it is not set.
pub(crate) fn number(name: &str, fallback: u64) -> u64 {
    text(name).map_or(fallback, |text| text.parse().unwrap())
}

/// Returns the variable as a range written `from..to`, or `usual` if it is not set.
pub(crate) fn range(name: &str, fallback: Range<u64>) -> Range<u64> {
    let Some(text) = text(name) else {
        return fallback;
    };
    let (from, to) = text.split_once("..").unwrap();
    from.parse().unwrap()..to.parse().unwrap()
}
