//! Maintenance turns: one host at a time may take its server out of service. Internal to the agent and its simulator.
//!
//! 1. A host asks through its [`HostTurn`], whose [`Report`] travels with every survey.
//! 2. The planner writes an offer into the [`Ledger`]. Every host keeps the newest ledger, and repeats it in its report.
//! 3. The planner grants the turn once enough other voters have confirmed the offer. They can no
//!    longer accept an older grant, so two agents that both believe they lead cannot stop a majority between them.
//! 4. The host releases the turn, and the planner ends it when the server is current again.

mod host;
mod ledger;
#[cfg(test)]
mod model_check;
mod restart;

pub use self::{
    host::{Ask, DEFAULT_DRAIN_TIME, HostTurn, State, Until},
    ledger::{Ledger, Purpose, Report, Request, Turn},
    restart::{RestartFacts, RestartRefusal, RestartResponse},
};
