//! The agent's sans-IO core. It holds membership, quorum, the bootstrap decision, the admission of servers, and every
//! message that agents exchange. The operator's rules build on it, in the crate `chronik-rules`.
//!
//! The caller injects the clock and the random number generator, and passes bytes in and out. The crate has no access
//! to an async runtime, sockets, files or file formats.

pub mod backoff;
pub mod bootstrap;
mod cluster_id;
pub mod counters;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod discovery;
pub mod escape;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
pub mod gossip;
pub mod held_back;
pub mod key_rollout;
pub mod machine;
pub mod membership;
pub mod membership_rpc;
pub mod mode;
pub mod node;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod poll_schedule;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod problem_code;
mod protocol_checks;
pub mod quorum;
pub mod release;
pub mod roster;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod seats;
pub mod server_version;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod shared_state;
pub mod signing;
mod start;
#[cfg(test)]
mod state_search;
pub mod string_enum;
pub mod suggestion;
pub mod trust;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod turn;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod view;
pub mod wire;
