//! The oldest release with which this agent works.

/// Expands to [`OLDEST_RELEASE`] as a literal, which `concat!` needs.
macro_rules! oldest_release {
    () => {
        "0.10.0"
    };
}
pub(crate) use oldest_release;

/// The oldest release with which this agent works. Agents of an earlier minor version are refused.
pub const OLDEST_RELEASE: &str = oldest_release!();
