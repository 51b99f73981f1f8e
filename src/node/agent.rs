//! The running agent. A program that embeds it binds and runs an [`Agent`]. The binary calls [`run`], which adds
//! signals, reloads and restarts.

// The agent's life, from the outside in: the process runs one instance at a time, whose main task is the event loop.
mod event_loop;
mod gossip_runtime;
mod instance;
mod process;
mod stranded;

// What an instance starts from.
mod address;
mod configuration;
mod pending_key;
mod quarantine;
mod seeds;
mod state;
mod system;

// What it reports.
mod checks;
mod error;
mod events;
mod publishing;

pub use self::{
    configuration::core_settings::check_metadata, error::AgentError, event_loop::AgentExit,
    instance::Agent, process::run,
};
