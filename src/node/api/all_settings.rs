//! Defines the `config` object in the response to `GET /v1/info`. [`Settings`] is public and exhaustive, so newer flags
//! are added here.

use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::Serialize;

use super::Settings;

/// The configuration in use. Each field holds the value of the flag with the same name.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Settings")]
pub(crate) struct AllSettings {
    #[serde(flatten)]
    pub(crate) public: Settings,
    #[serde(flatten)]
    pub tls: chronik_servers::pki::settings::TlsSettings,
    pub(crate) etcd_enable_auth: bool,
    pub(crate) server_timeout: String,
    pub(crate) statefulset: Option<String>,
    #[serde(flatten)]
    pub(crate) aws: AwsFlags,
    pub(crate) drain_time: String,
    pub(crate) auto_defrag: bool,
    pub(crate) auto_replace: bool,
    pub(crate) no_periodic_comparison: bool,
    pub(crate) replace_voters: bool,
    #[serde(flatten)]
    pub(crate) member: MemberFlags,
    #[serde(flatten)]
    pub(crate) backup: BackupFlags,
    pub(crate) datacenter: Option<String>,
    pub(crate) metrics: Option<SocketAddr>,
    pub(crate) dns: Option<SocketAddr>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct MemberFlags {
    pub(crate) persist_tags: bool,
    pub(crate) endpoint_check: Vec<String>,
    pub(crate) probe_interval: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct AwsFlags {
    pub(crate) aws_lifecycle_hook: Option<String>,
    pub(crate) aws_launch_hook: Option<String>,
    pub(crate) aws_report_unhealthy: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct BackupFlags {
    pub(crate) backup: Option<String>,
    pub(crate) backup_interval: String,
    pub(crate) backup_retention: String,
    pub(crate) backup_compression: Option<String>,
    pub(crate) backup_key_file: Option<String>,
    pub(crate) backup_record_only: bool,
    pub(crate) auto_recover: bool,
    pub(crate) restore_from: Option<String>,
}
