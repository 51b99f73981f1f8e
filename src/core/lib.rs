//! The agent's sans-IO core. It holds membership, quorum, the bootstrap decision, the admission of servers, and every
//! message that agents exchange. The operator's rules build on it, in the crate `chronik-rules`.
//!
//! The caller injects the clock and the random number generator, and passes bytes in and out. The crate has no access
//! to an async runtime, sockets, files or file formats.

pub mod admission;
pub mod backoff;
pub mod bootstrap;
mod compat;
pub mod counters;
#[doc(hidden)]
pub mod discovery;
pub mod escape;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
pub mod gossip;
pub mod machine;
pub mod membership;
pub mod membership_rpc;
#[doc(hidden)]
pub mod mode;
pub mod node;
#[doc(hidden)]
pub mod poll_schedule;
#[doc(hidden)]
pub mod problem_code;
pub mod quorum;
#[doc(hidden)]
pub mod server_version;
#[doc(hidden)]
pub mod shared_state;
pub mod signing;
#[cfg(test)]
mod state_search;
pub mod string_enum;
#[doc(hidden)]
pub mod succession;
#[doc(hidden)]
pub mod turn;
#[doc(hidden)]
pub mod view;
pub mod wire;

pub use crate::compat::root::*;
