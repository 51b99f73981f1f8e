//! The operator's rules for starting a server, repair, recovery, status and maintenance. They build on
//! [`chronik_core`], which holds membership, quorum and the bootstrap decision.
//!
//! Like the core, this crate is sans-IO: the caller injects the clock and the random number generator, and carries out
//! the actions. All of its items are internal to `chronik-agent`, and may change in any release.

pub mod admission;
pub mod catch_up;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod certificate;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod defrag;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod disaster_recovery;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod launch;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod planner;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod seat_change;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod status;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod survivors;
pub mod termination;

// The core's state search is shared by path, because a Cargo feature would compile the core twice.
#[cfg(test)]
#[path = "../core/state_search.rs"]
mod state_search;
