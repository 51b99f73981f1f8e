//! Decides which members and endpoints clients can use.

pub mod announced_check;
pub mod check_results;
pub mod own_check;
mod usable;

pub use self::usable::{Completeness, UsableMember, UsableServer, View};
