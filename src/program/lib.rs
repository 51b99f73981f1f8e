//! The `chronik-agent` program: the command line, `--check`, `exec` and `setup`. It starts a `chronik-node`, or talks to
//! one through its HTTP API. It must not reach into a running agent in any other way.
//!
//! To embed the agent in a server, depend on `chronik-node`, which compiles neither the commands nor the drivers.
//! This library keeps every path that a release has published, such as [`agent::Agent`] and [`config::Config`].
//! [`architecture`] describes how the crates fit together.

pub mod cli;
mod exec;
pub mod preflight;
mod setup;

// Paths that releases have published.
mod compat;
mod reexports;

pub use chronik_core::{
    admission, backoff, bootstrap, counters, escape, gossip, machine, membership, membership_rpc,
    node, quorum, signing, string_enum, wire,
};
pub use chronik_providers as providers;

pub use self::{preflight as rehearsal, reexports::*};

#[cfg(doc)]
#[doc = include_str!("../ARCHITECTURE.md")]
pub mod architecture {}
