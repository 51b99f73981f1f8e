//! The agent's single integration test crate, which is linked once instead of once per file.

mod agent;
mod api;
mod cli;
mod compatibility;
#[path = "../providers/tests/daemon.rs"]
#[cfg_attr(
    feature = "dns",
    expect(
        dead_code,
        reason = "shared with the providers' tests, which use more of it"
    )
)]
mod daemon;
mod docs;
mod external;
mod faults;
#[cfg(feature = "dns")]
#[path = "../providers/tests/knot.rs"]
#[expect(
    dead_code,
    reason = "shared with the providers' tests, which use more of it"
)]
mod knot;
mod support;
mod tidy;
