//! Sets up a systemd host, manages its secrets file, and ejects it again.
//!
//! `install/rotation` advances the secrets file one step at a time, and only `setup` installs it. Agents gossip the
//! `fingerprints` of what they use and of the CAs that their servers have loaded. The status compares those between
//! hosts, and `secrets continue` with the file. `install/plan/tests` checks every pair of revisions.

pub(crate) mod command;
pub(crate) mod eject_command;
#[cfg(all(feature = "tls", feature = "backup"))]
pub(super) mod install;
