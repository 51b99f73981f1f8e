//! Provides the I/O layer around the sans-IO core: sockets, files, clocks, signals and the tasks that drive the core.

pub(crate) mod accepting;
pub mod advertise;
pub mod agent;
pub mod budget;
pub mod configuration;
pub(crate) mod descriptors;
pub(crate) mod durable;
pub mod handle;
pub(crate) mod hindrance;
pub mod key_file;
pub mod log;
pub(crate) mod private_file;
pub(crate) mod process;
pub(crate) mod reactions;
pub mod rehearsal;
pub(crate) mod reporter;
pub mod retry_join;
pub mod service_manager;
pub mod shutdown;
pub mod sockets;
pub mod state_dir;
pub mod token;
pub mod transport;
pub(crate) mod watchdog;
