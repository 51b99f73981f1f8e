//! A [`Driver`] for each kind of server. A driver knows which endpoints its server advertises, what its data directory
//! contains, and how to query and change it while it runs. `launch` has the templates that start a server, and `pki` its
//! certificates.
//!
//! Each kind has its own folder, with a descriptor that `registry.rs` lists. All other modules are shared.
//!
//! This crate must not know the running agent, its settings or its API. The rules decide which change a driver makes.
//! All of its items are internal.
#![cfg_attr(
    not(feature = "drivers"),
    expect(
        dead_code,
        reason = "much of the shared code serves only the built-in drivers"
    )
)]

mod admin_credential;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod capabilities;
#[cfg(feature = "drivers")]
mod chronik;
mod client;
mod data_ownership;
mod default_endpoints;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod descriptor;
mod driver;
mod endpoint_role;
mod error;
#[cfg(feature = "drivers")]
mod etcd;
mod health_check_results;
mod hooks;
mod kind;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod launch;
pub mod mounts;
#[cfg(feature = "drivers")]
mod nats;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod pki;
pub mod port_check;
mod preflight;
#[cfg(feature = "drivers")]
mod rabbitmq;
#[cfg(feature = "drivers")]
mod redis;
mod registry;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod running_settings;
mod server_flag;
#[expect(missing_docs, reason = "internal; some names need no comment")]
pub mod snapshots;
mod staging;
mod status;
mod subprocess;
#[cfg(not(feature = "drivers"))]
mod without_drivers;
#[cfg(feature = "drivers")]
mod zookeeper;

#[cfg(feature = "tls")]
pub use self::client::tls::connector::check_ca;
#[cfg(feature = "drivers")]
pub use self::etcd::security::enable_auth::enable_auth as enable_etcd_auth;
#[cfg(all(feature = "drivers", feature = "tls"))]
pub use self::etcd::{
    data::unused_data::is_unused as is_unused_etcd, settings::plain_settings::PlainSettings,
};
#[cfg(not(feature = "drivers"))]
use self::without_drivers::{chronik, etcd, nats, rabbitmq, redis, zookeeper};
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
    kind::{DefaultEndpoint, Kind, LogDirSettings, Recovery},
    preflight::check_files,
    running_settings::RunningSettings,
    server_flag::ServerFlag,
    status::{Leader, PolledMemberStatus, PolledServerStatus, WaitingServerStatus},
    subprocess::block_on,
};
