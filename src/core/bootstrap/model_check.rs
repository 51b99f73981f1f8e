//! Model checks of the production code: the Paxos protocol, the founders' decisions, joining and snapshot restores.
//!
//! - `paxos` explores every interleaving of the Paxos rules, and `decision` that of three founders' servers.
//! - `snapshot_restore` checks that restored data starts only after `adopt`.
//! - `learner_join` checks that an emptied learner joins as a new member.
//! - `reinstalled_host` checks that an empty server never takes over a voter's endpoint.
//! - `replaced_voters` checks that the agents' own list neither holds data back nor allows an unsafe start.
//! - `returning_list` checks that the agents follow a voter list that changes back.
//! - `expired_history` checks that a former voter stays out after its reports have expired.
//!
//! Each rule has a mutant that the checker must catch.

pub(crate) mod decision;
mod expired_history;
mod learner_join;
pub(crate) mod paxos;
mod reinstalled_host;
mod replaced_voters;
mod returning_list;
mod snapshot_restore;
