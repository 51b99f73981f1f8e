//! The simulator and its scenarios. They are a test target of `chronik-rules`, which is optimised, and so run several
//! times as fast.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stderr,
    reason = "tests panic on errors and print diagnostics"
)]

mod scenarios;
mod world;

#[expect(
    dead_code,
    reason = "shared with the agent's tests, which use more of it"
)]
#[path = "../support"]
mod support {
    pub(crate) mod environment;
    pub(crate) mod memory;
    pub(crate) mod seed_count;
    pub(crate) mod wait;
}
