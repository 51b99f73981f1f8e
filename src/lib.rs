//! The agent as a library: call [`agent::Agent::bind`], then [`agent::Agent::run`], which runs until it is stopped.
//!
//! A server that embeds the agent talks to it through a [`handle::Handle`]: [`handle::Handle::decision`] returns
//! whether to bootstrap, join or resume; [`handle::Handle::establish`] reports that the cluster exists;
//! [`handle::Handle::snapshot`] returns all other state. `examples/embedded` bootstraps a real Raft group this way.
#![doc = include_str!("ARCHITECTURE.md")]

pub mod api;
pub mod cli;
mod compat;
pub mod config;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
mod host;
pub mod http;
pub mod notice;
pub mod servers;
pub mod snapshot;

pub use chronik_core::{
    admission, backoff, bootstrap, choice, council, counters, gossip, machine, membership, node, quorum,
    shown, signing, wire,
};
use host::{
    accepting, descriptors, durable, hindrance, private_file, process, reactions, reporter, watchdog,
};
pub use host::{
    advertise, agent, budget, configuration, handle, key_file, log, rehearsal, retry_join, service_manager,
    shutdown, sockets, state_dir, token, transport,
};
