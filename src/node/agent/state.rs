//! Loads the node's state at startup, and writes each change to it.

pub(super) mod future_start;
pub(super) mod load;
pub(super) mod persist;
pub(super) mod restore;
pub(super) mod write;
