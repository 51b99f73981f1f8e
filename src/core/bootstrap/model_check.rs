//! Model checks of the production code: the Paxos protocol, the founders' decisions, joining and snapshot restores.

pub(crate) mod decision;
mod expired_history;
mod learner_join;
pub(crate) mod paxos;
mod reinstalled_host;
mod snapshot_restore;
