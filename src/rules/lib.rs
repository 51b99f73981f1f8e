//! The operator's rules for starting a server, repair, recovery, status and maintenance. They build on
//! [`chronik_core`], which holds membership, quorum and the bootstrap decision.
//!
//! Like the core, this crate is sans-IO: the caller injects the clock and the random number generator, and carries out
//! the actions. All of its items are internal to `chronik-agent`, and may change in any release.

#[doc(hidden)]
pub mod certificate;
#[doc(hidden)]
pub mod defrag;
#[doc(hidden)]
pub mod disaster_recovery;
#[doc(hidden)]
pub mod launch;
#[doc(hidden)]
pub mod planner;
#[doc(hidden)]
pub mod seat_change;
#[doc(hidden)]
pub mod status;
#[doc(hidden)]
pub mod survivors;
#[doc(hidden)]
pub mod termination;

// The core's test fixtures are shared by path, because a Cargo feature would compile the core twice.
#[cfg(test)]
#[path = "../core/admission/fixture.rs"]
#[expect(dead_code, reason = "the core's tests use the rest")]
mod fixture;
#[cfg(test)]
#[path = "../core/state_search.rs"]
#[expect(dead_code, reason = "the core's tests use the rest")]
mod state_search;

// `fixture` imports these from the crate root.
#[cfg(test)]
use chronik_core::{admission, bootstrap, node};
