//! Operating system services: files, signals, logging, resource limits and systemd.
//!
//! This crate must not know the running agent, its settings or any kind of server. All of its items are internal;
//! `chronik_agent::os` re-exports the released ones.

#[doc(hidden)]
pub mod accept_loop;
#[doc(hidden)]
pub mod atomic_file;
#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod environment_file;
#[doc(hidden)]
pub mod fd_limit;
#[doc(hidden)]
pub mod kubernetes;
#[doc(hidden)]
pub mod listening_socket;
#[doc(hidden)]
pub mod log;
#[doc(hidden)]
pub mod mounts;
#[doc(hidden)]
pub mod port_check;
#[doc(hidden)]
pub mod private_file;
#[doc(hidden)]
pub mod process_stats;
#[doc(hidden)]
pub mod quota;
#[doc(hidden)]
pub mod shutdown;
#[doc(hidden)]
pub mod signals;
#[doc(hidden)]
pub mod spelling;
#[doc(hidden)]
pub mod stall;
#[doc(hidden)]
pub mod systemd;
#[doc(hidden)]
pub mod systemd_unit;
#[doc(hidden)]
pub mod watchdog;
