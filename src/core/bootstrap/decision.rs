//! Holds the inputs, the evidence and the vocabulary of the decision for the local server. `start` has its rules.

pub(crate) mod admission_status;
pub(crate) mod all_founders_empty_check;
pub(crate) mod cluster_selection;
pub(crate) mod data_identity;
pub(crate) mod expired_history;
pub(crate) mod inputs;
pub(crate) mod instruction;
pub(crate) mod moved_data;
pub(crate) mod reason;
pub(crate) mod recovery;
pub(crate) mod reused_endpoint;
pub(crate) mod rollback_guard;
pub(crate) mod snapshot_restore;
pub(crate) mod successors;
