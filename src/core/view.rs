//! Decides which members and endpoints clients can use. `docs/how-to/services.md` states the rule for users.
//!
//! Gossip tells only whether an agent responds, which says little about the services on its host:
//!
//! - While an agent is alive, it runs its `own_check`s, and the others believe its `check_results`.
//! - During its `absence`, the others run its `announced_check`s themselves, as one `probe_series` for each endpoint.
//! - `host` chooses between the two, and `completeness` says whether an empty answer may be given.
//! - `threshold` decides whether an answer needs the hosts that have lost their agents.
//! - `list_pacer` and `member_events` decide what the handlers are told, and when.

mod absence;
pub mod announced_check;
pub mod check_failures;
mod compact_maps;
mod completeness;
pub mod endpoint_ips;
mod host;
mod inputs;
pub mod list_pacer;
pub mod member_events;
pub mod own_check;
pub mod probe;
mod probe_series;
#[cfg(test)]
mod tests;
mod threshold;
mod tracker;
mod usable;
mod usable_member;

pub use self::{
    compact_maps::{TagList, UsableEndpoints},
    inputs::ViewInputs,
    threshold::offered,
    tracker::ViewTracker,
    usable::{Completeness, View},
    usable_member::{UsableMember, UsableServer},
};
