//! One running agent, as a library. A server that embeds it finds its peers, and learns whether to create a cluster or
//! join one.
//!
//! ```no_run
//! use chronik_node::{Agent, Config, Host, Options, bootstrap::Decision};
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
//! A server that stores data calls [`Handle::begin`] instead of `decision`, so that the agent
//! notices a lost disk. Once its cluster has formed, it calls [`Handle::establish`].
//! `examples/embedded` bootstraps and repairs a real Raft group.
//!
//! # Scope
//!
//! What this page and the examples show keeps working in the next release. All modules that it does not show are internal to `chronik-agent`, and may change
//! in any release.
//!
//! This crate must not know the commands, `exec` or `setup`. They run in other processes, and use the HTTP API.

pub use chronik_core::{bootstrap, membership, node, quorum, wire::Key};
pub use chronik_providers as providers;
#[doc(inline)]
pub use chronik_servers::{ReportedMember, ServerStatus, ServerStep, StatusRefused, StepAction};

#[doc(inline)]
pub use self::{
    agent::{Agent, AgentError},
    config::{
        Config, ConfigBuilder, ConfigError, EndpointFlag, Host, HttpAddr, Options, Profile,
        ReplaceFailed,
    },
    handle::{Handle, HandleError, Stopped},
    snapshot::Snapshot,
};

// The agent, its settings and its state.
#[doc(hidden)]
pub mod agent;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod config_summary;
#[doc(hidden)]
pub mod handle;
#[doc(hidden)]
pub mod snapshot;

// Its seeds, its answers and its events.
#[doc(hidden)]
pub mod api;
#[cfg(feature = "dns")]
pub mod dns;
#[doc(hidden)]
pub mod http;
#[doc(hidden)]
pub mod notice;
#[doc(hidden)]
pub mod retry_join;
#[doc(hidden)]
pub mod services;

// Its host, sockets and files.
#[doc(hidden)]
pub mod net;
mod platform;
#[doc(hidden)]
pub mod storage;

// The tasks and endpoints of the cluster operator.
mod operator;

#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
