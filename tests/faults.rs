//! Tests real agents under crashes, floods, exhausted resources and malicious peers.

pub(crate) mod dos;
mod dos_limits;
mod fd_exhaustion;
mod flood;
mod known_issues;
mod malicious_agent;
mod sigkill;
