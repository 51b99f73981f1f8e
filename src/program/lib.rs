//! The `chronik-agent` program: the command line, `--check`, `exec` and `setup`. It starts a `chronik-node`, or talks to
//! one through its HTTP API. It must not reach into a running agent in any other way.
//!
//! To embed the agent in a server, depend on `chronik-node`, which compiles neither the commands nor the drivers.
//! [`agent`], [`config`] and [`providers`] have what `examples/custom_provider.rs` needs.
//! [`architecture`] describes how the crates fit together.

mod cli;
mod exec;
mod pid_one;
mod preflight;
mod setup;
mod startup;

pub use chronik_providers as providers;

pub use self::startup::main;

/// Binds and runs the agent.
pub mod agent {
    pub use chronik_node::Agent;
}

/// The agent's settings.
pub mod config {
    pub use chronik_node::{Config, ConfigBuilder, Host, HttpAddr};
}

#[cfg(doc)]
#[doc = include_str!("../ARCHITECTURE.md")]
pub mod architecture {}
