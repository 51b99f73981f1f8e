//! Tests that the fix suggested by each message works.

mod advice;
mod errors;
mod first_day;
mod log_messages;
mod status_problems;
pub(crate) mod wait_reasons;

/// Flags that make the agent only validate its other flags, without starting.
const CHECK_FLAGS: [&str; 7] = [
    "--check",
    "--state-dir",
    super::UNUSED_STATE_DIR,
    "--bind",
    "127.0.0.1:0",
    "--http",
    "127.0.0.1:0",
];
