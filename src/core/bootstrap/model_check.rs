//! Model checks of the production code: the Paxos protocol, the decisions that founders receive, and snapshot restores.

pub(crate) mod decision;
pub(crate) mod paxos;
mod snapshot_restore;
