//! Single-decree Paxos, by which the servers' agents agree on the initial configuration.

pub(crate) mod acceptor;
pub(crate) mod ballot;
pub(crate) mod certificate;
pub(crate) mod electorate;
pub(crate) mod instance;
pub(crate) mod preconditions;
pub(crate) mod proposer;
pub(crate) mod proposer_ballot_state;
