//! Operating system services: files, signals, logging, resource limits and systemd.
//!
//! This crate must not know the running agent, its settings or any kind of server. All of its items are internal.

pub mod accept_loop;
pub mod atomic_file;
pub mod clock;
pub mod environment_file;
pub mod fd_limit;
pub mod kubernetes;
pub mod listening_socket;
pub mod log;
pub mod private_file;
pub mod process_stats;
pub mod quota;
pub mod shutdown;
pub mod signals;
mod sock_diag;
pub mod socket_owner;
pub mod spelling;
pub mod stall;
pub mod systemd;
pub mod systemd_unit;
pub mod watchdog;
