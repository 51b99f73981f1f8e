//! Applies the configuration to the agent, at startup and after each reload.

pub(super) mod core_settings;
pub(super) mod key_reload;
mod next_start;
pub(super) mod persistent_tags;
pub(super) mod reload;
#[cfg(feature = "k8s")]
pub(super) mod start_ordinal;
