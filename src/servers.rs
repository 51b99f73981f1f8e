//! Provides a [`Driver`] for each kind of server. A driver knows which endpoints its server advertises, what its data
//! directory contains, and how to query it while it runs.
//!
//! Each kind has its own folder, with a descriptor that `registry.rs` lists. All other modules are shared.
//!
//! This module belongs to the operator. It lies outside `operator` because shared modules import it.

mod admin_credential;
pub(crate) mod capabilities;
mod chronik;
mod client;
mod data_ownership;
pub(crate) mod descriptor;
mod driver;
mod endpoint_role;
mod error;
mod etcd;
mod health_check_results;
mod hooks;
mod kind;
pub(crate) mod launch;
mod nats;
mod preflight;
mod rabbitmq;
mod redis;
mod registry;
pub(crate) mod running_settings;
mod server_flag;
pub(crate) mod snapshots;
mod staging;
mod status;
mod subprocess;
mod zookeeper;

#[cfg(feature = "tls")]
pub(crate) use self::client::tls::connector::check_ca;
#[cfg(feature = "dns")]
pub(crate) use self::endpoint_role::{is_in_server_set, is_server_endpoint};
#[cfg(all(feature = "tls", feature = "backup"))]
pub(crate) use self::etcd::{
    data::unused_data::is_unused as is_unused_etcd, settings::plain_settings::PlainSettings,
};
pub(crate) use self::{
    client::{certificate_probe::presented_chain, tls::connect_for_check},
    endpoint_role::{EndpointRole, server_addresses},
    etcd::security::enable_auth::enable_auth as enable_etcd_auth,
    health_check_results::ServerHealth,
    hooks::{
        DEFAULT_SERVER_TIMEOUT, hooks_driver, programs::check_snapshot_hooks,
        status_link::StatusLink,
    },
    preflight::check_files,
    subprocess::{block_on, run_handler},
};
pub use self::{
    client::{
        tls::TlsFiles,
        url::{Schemes, Url},
    },
    data_ownership::{ClusterMatch, adopted},
    driver::{
        DataError, Driver, Identity, MemberChange, ServerChangeFuture, ServerDataDirs,
        ServerMember, ServerPollFuture, ServerPollResult, StartBlockerFuture, UpMembersFuture,
    },
    error::{Fault, ServerRequestError},
    health_check_results::{
        DatabaseUsage, LocalServerState, MemberHealth, Replication, WriteCheck,
    },
    hooks::{
        contract::{ReportedMember, ServerStatus, ServerStep, StepAction},
        status_link::StatusRefused,
    },
    kind::{DefaultEndpoint, Kind, LogDirSettings, Recovery, ServerKindProperties},
    running_settings::RunningSettings,
    server_flag::ServerFlag,
    status::{Leader, PolledMemberStatus, PolledServerStatus, WaitingServerStatus},
};

pub use crate::compat::servers::*;
