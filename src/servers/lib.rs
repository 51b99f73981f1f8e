//! A [`Driver`] for each kind of server. A driver knows which endpoints its server advertises, what its data directory
//! contains, and how to query and change it while it runs. `launch` has the templates that start a server, and `pki` its
//! certificates.
//!
//! Each kind has its own folder, with a descriptor that `registry.rs` lists. All other modules are shared.
//!
//! This crate must not know the running agent, its settings or its API. The rules decide which change a driver makes.
//! All of its items are internal; `chronik_agent::servers` re-exports the released ones.

mod admin_credential;
#[doc(hidden)]
pub mod capabilities;
mod chronik;
mod client;
mod data_ownership;
#[doc(hidden)]
pub mod descriptor;
mod driver;
mod endpoint_role;
mod error;
mod etcd;
mod health_check_results;
mod hooks;
mod kind;
#[doc(hidden)]
pub mod launch;
mod nats;
#[doc(hidden)]
pub mod pki;
mod preflight;
mod rabbitmq;
mod redis;
mod registry;
#[doc(hidden)]
pub mod running_settings;
mod server_flag;
#[doc(hidden)]
pub mod snapshots;
mod staging;
mod status;
mod subprocess;
mod zookeeper;

#[cfg(feature = "tls")]
#[doc(hidden)]
pub use self::{
    client::tls::connector::check_ca,
    etcd::{
        data::unused_data::is_unused as is_unused_etcd, settings::plain_settings::PlainSettings,
    },
};
#[doc(hidden)]
pub use self::{
    client::{
        certificate_probe::presented_chain,
        tls::{TlsFiles, connect_for_check},
        url::{Schemes, Url},
    },
    data_ownership::{ClusterMatch, adopted},
    driver::{
        DataError, Driver, Identity, MemberChange, ServerChangeFuture, ServerDataDirs,
        ServerMember, ServerPollFuture, ServerPollResult, StartBlockerFuture, UpMembersFuture,
    },
    endpoint_role::{EndpointRole, is_in_server_set, is_server_endpoint, server_addresses},
    error::{Fault, ServerRequestError},
    etcd::security::enable_auth::enable_auth as enable_etcd_auth,
    health_check_results::{
        DatabaseUsage, LocalServerState, MemberHealth, Replication, ServerHealth, WriteCheck,
    },
    hooks::{
        DEFAULT_SERVER_TIMEOUT,
        contract::{ReportedMember, ServerStatus, ServerStep, StepAction},
        hooks_driver,
        programs::check_snapshot_hooks,
        status_link::{StatusLink, StatusRefused},
    },
    kind::{DefaultEndpoint, Kind, LogDirSettings, Recovery, ServerKindProperties},
    preflight::check_files,
    running_settings::RunningSettings,
    server_flag::ServerFlag,
    status::{Leader, PolledMemberStatus, PolledServerStatus, WaitingServerStatus},
    subprocess::{SubprocessError, block_on, run_handler},
};
