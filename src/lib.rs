//! The agent as a library: call [`agent::Agent::bind`], then [`agent::Agent::run`], which runs until it is stopped.
//!
//! A server that embeds the agent talks to it through a [`handle::Handle`]: [`handle::Handle::decision`] returns
//! whether to bootstrap, join or resume; [`handle::Handle::establish`] reports that the cluster exists;
//! [`handle::Handle::snapshot`] returns all other state. `examples/embedded` bootstraps a real Raft group this way.
#![doc = include_str!("ARCHITECTURE.md")]

pub mod agent;
pub mod api;
mod backup_state;
mod backup_store;
pub mod cli;
mod compat;
pub mod config;
mod disk_space;
#[cfg(feature = "dns")]
mod dns;
mod endpoint_check;
mod fingerprints;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
pub mod handle;
pub mod http;
pub mod net;
pub mod notice;
mod operator;
pub mod os;
mod pki;
pub mod preflight;
pub mod retry_join;
mod server_list;
pub mod servers;
pub mod snapshot;
pub mod storage;

pub use chronik_core::{
    admission, backoff, bootstrap, counters, escape, gossip, machine, membership, membership_rpc,
    node, quorum, signing, string_enum, wire,
};
pub use chronik_providers as providers;

pub use crate::compat::root::*;
