//! Says whether the local server may start, and as what. Every reason to start or to wait is in this folder.
//!
//! [`Start::decide`] is a pure function of the bootstrap's state, the roster and the seats. `/v1/bootstrap` and
//! `/v1/peers` render its result, and nothing is written back.
//!
//! - `decision_table` chooses the decision. It draws on `conflicts`, `local_data` and `reused_endpoint` for the reasons to
//!   wait, and on `group` for the answer. `replaced_founders` adapts it to the present voters.
//! - `holds` and `rollback` delay a start that is otherwise allowed. `warnings` do not.
//! - `seat` answers a server that starts from its seat, and `seat_decision` makes the decision agree with that.
//! - `requests` records the server's reports, and the answers that it is given.

mod conflicts;
mod decision_table;
mod facts;
#[cfg(test)]
pub(crate) mod fixture;
mod gate;
mod group;
mod holds;
mod local_data;
mod replaced_founders;
mod requests;
mod reused_endpoint;
mod rollback;
mod seat;
mod seat_decision;
mod warnings;

#[cfg(test)]
pub(crate) use self::seat::Verdict;
pub(crate) use self::{gate::Start, requests::StartGate, seat::SeatFacts};
