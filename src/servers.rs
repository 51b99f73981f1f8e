//! Provides a [`Driver`] for each kind of server. A driver knows which endpoints its server advertises, what its data
//! directory contains, and how to query it while it runs.
//!
//! Each kind has its own folder, with a descriptor that `registry.rs` lists. All other modules are shared.

mod belonging;
mod chronik;
mod client;
pub(crate) mod descriptor;
mod driver;
mod etcd;
mod fault;
mod flag;
mod health;
mod hooks;
mod kind;
pub(crate) mod launch;
mod nats;
mod preflight;
mod program;
mod rabbitmq;
mod redis;
mod registry;
mod secret;
mod seen;
mod zookeeper;

pub use self::{
    belonging::{ClusterMatch, adopted},
    client::{
        tls::TlsFiles,
        url::{Schemes, Url},
    },
    driver::{
        DataError, Driver, Identity, MemberChange, ServerChangeFuture, ServerDataDirs, ServerMember,
        ServerPollFuture, ServerPollResult, StartBlockerFuture, UpMembersFuture,
    },
    fault::{Fault, ServerRequestError},
    flag::ServerFlag,
    health::{LocalServerState, MemberHealth, Replication},
    kind::{DefaultEndpoint, Kind, LogDirSettings, Recovery, ServerKindProperties},
    seen::{Leader, PolledMemberStatus, PolledServerStatus, WaitingServerStatus},
};
pub(crate) use self::{health::ServerHealth, preflight::check_files, program::run as run_program};
