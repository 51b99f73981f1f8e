//! The agent as a library. A server that embeds it finds its peers, and learns whether to create a cluster or join one.
//!
//! ```no_run
//! use chronik_agent::{
//!     agent::Agent,
//!     bootstrap::Decision,
//!     config::{Config, Host, Options},
//! };
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let options = Options::from_flags([
//!     ("retry-join", "host-1,host-2,host-3"),
//!     ("bootstrap-expect", "3"),
//!     ("endpoint", "raft=:5001"),
//! ]);
//! let config = Config::resolve(&options, &Host::here())?;
//!
//! let agent = Agent::bind(config).await?;
//! let handle = agent.handle();
//! let running = tokio::spawn(agent.run(std::future::pending()));
//!
//! match handle.decision().await? {
//!     Decision::Bootstrap(group) => println!("create a cluster of {:?}", group.founders),
//!     Decision::Join(group) => println!("ask {:?} to add this server", group.voters),
//!     Decision::Resume(_) => println!("start with the existing data"),
//!     other => println!("do not start: {:?}", other.reasons()),
//! }
//!
//! for member in handle.snapshot().membership.active() {
//!     println!("{} is at {}", member.name, member.addr);
//! }
//!
//! handle.leave().await?;
//! running.await??;
//! # Ok(())
//! # }
//! ```
//!
//! A server that stores data calls [`Handle::begin`](handle::Handle::begin) instead of `decision`, so that the agent
//! notices a lost disk. Once its cluster has formed, it calls [`Handle::establish`](handle::Handle::establish).
//! `examples/embedded` bootstraps and repairs a real Raft group.
//!
//! # Modules for an embedder
//!
//! | Module | Use |
//! |---|---|
//! | [`config`] | Build the settings |
//! | [`agent`] | Bind and run the agent |
//! | [`handle`] | Query and control the running agent |
//! | [`bootstrap`] | Report the server's state, and read the decision |
//! | [`snapshot`], [`membership`], [`quorum`] | Read the members and the quorum |
//! | [`node`] | Name nodes and their endpoints |
//! | [`providers`] | Add a source of seed addresses |
//! | [`api`] | Decode the responses of the HTTP API |
//!
//! The other modules make up the `chronik-agent` program. [`architecture`] describes how they fit together.

// What an embedder needs.
pub mod agent;
pub mod api;
pub mod config;
pub mod handle;
pub mod snapshot;
pub use chronik_core::{bootstrap, membership, node, quorum};
pub use chronik_providers as providers;

// The sidecar: its seeds, its answers and its events.
#[cfg(feature = "dns")]
mod dns;
pub mod http;
pub mod notice;
pub mod retry_join;
mod services;

// The operator: its features, its drivers, certificates and backups.
mod backup_store;
mod operator;
mod pki;
pub mod servers;

// The command line.
pub mod cli;
#[doc(hidden)]
pub mod config_summary;
pub mod preflight;

// The host's sockets, processes and files.
pub mod net;
pub mod os;
pub mod storage;

// Paths that earlier releases have published.
mod compat;
pub use chronik_core::{
    admission, backoff, counters, escape, gossip, machine, membership_rpc, signing, string_enum,
    wire,
};

pub use crate::compat::root::*;

#[cfg(doc)]
#[doc = include_str!("ARCHITECTURE.md")]
pub mod architecture {}

#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
