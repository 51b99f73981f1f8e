//! Operating system services: files, signals, logging, resource limits and systemd.

pub(crate) mod accept_loop;
pub(crate) mod atomic_file;
pub(crate) mod clock;
pub(crate) mod environment_file;
pub(crate) mod fd_limit;
pub(crate) mod kubernetes;
pub(crate) mod listening_socket;
pub mod log;
pub(crate) mod mounts;
pub(crate) mod port_check;
pub(crate) mod private_file;
pub(crate) mod process_stats;
pub mod quota;
pub(crate) mod shutdown;
pub mod signals;
pub(crate) mod spelling;
pub(crate) mod stall;
pub mod systemd;
pub(crate) mod systemd_unit;
pub(crate) mod watchdog;
