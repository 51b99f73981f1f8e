//! Node identity: ids, generations, signed statements and the detection of duplicates.

pub(super) mod clock_refusals;
pub(crate) mod duplicate_challenge;
pub(crate) mod duplicates;
pub(crate) mod future_epoch_check;
pub(crate) mod generation;
pub(crate) mod local_key;
pub(crate) mod peer;
pub(crate) mod signed_record;
