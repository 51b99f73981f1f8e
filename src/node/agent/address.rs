//! Chooses the address that the agent advertises, and notices when it must change.

pub(super) mod address_watch;
pub(super) mod bridge_watch;
pub(super) mod selection;
