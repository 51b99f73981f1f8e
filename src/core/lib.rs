//! The agent's sans-IO core. For discovery, it holds membership, quorum and the bootstrap decision. For operating a
//! cluster, it holds the rules for starting a server, repair, recovery, status and maintenance turns.
//!
//! The caller injects the clock and the random number generator, and passes bytes in and out. The crate has no access
//! to an async runtime, sockets, files or file formats.

pub mod admission;
pub mod backoff;
pub mod bootstrap;
#[doc(hidden)]
pub mod certificate;
mod compat;
pub mod counters;
#[doc(hidden)]
pub mod defrag;
#[doc(hidden)]
pub mod disaster_recovery;
pub mod escape;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
pub mod gossip;
#[doc(hidden)]
pub mod launch;
pub mod machine;
pub mod membership;
pub mod membership_rpc;
pub mod node;
#[doc(hidden)]
pub mod planner;
#[doc(hidden)]
pub mod poll_schedule;
#[doc(hidden)]
mod problem_code;
pub mod quorum;
#[doc(hidden)]
pub mod server_version;
mod shared_state;
pub mod signing;
#[cfg(test)]
mod state_search;
#[doc(hidden)]
pub mod status;
pub mod string_enum;
#[doc(hidden)]
pub mod succession;
#[doc(hidden)]
pub mod survivors;
#[doc(hidden)]
pub mod turn;
pub mod wire;

pub use crate::compat::root::*;
