//! Sets up a systemd host, manages its secrets file, and ejects it again.

pub(crate) mod command;
pub(crate) mod eject_command;
#[cfg(all(feature = "tls", feature = "backup"))]
pub(super) mod install;
