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
    belonging::{Belonging, adopted},
    client::{
        tls::TlsFiles,
        url::{Schemes, Url},
    },
    driver::{
        Answer, Ask, Changing, DataError, DataPlace, Driver, Identity, Lack, MemberChange, ServerMember,
        Sight,
    },
    fault::{AskError, Fault},
    flag::ServerFlag,
    health::{LocalServerState, MemberHealth, Replication},
    kind::{DataWords, DefaultEndpoint, Facts, Kind, Recovery},
    seen::{Leader, Seen, SeenMember, SeenWait},
};
pub(crate) use self::{health::ServerHealth, preflight::check_files, program::run as run_program};
