//! Model checks of the production code: the Paxos protocol, and the decisions that founders receive.

pub(crate) mod decision;
pub(crate) mod paxos;
