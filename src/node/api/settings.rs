//! Defines the `config` object in the response to `GET /v1/info`.
//!
//! `exec` stores that response in its resume record, so a new field must be optional or have a default.

use std::net::SocketAddr;

use chronik_core::{
    bootstrap::ClusterId,
    node::{ClusterName, NodeId, NodeName, Role, Tags},
};
use chronik_servers::pki::settings::TlsSettings;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The configuration in use. Each field holds the value of the flag with the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(
    missing_docs,
    reason = "each field is the flag of that name, which `--help` explains"
)]
pub struct Settings {
    pub retry_join: Vec<String>,
    pub bootstrap_expect: Option<u16>,
    pub founders: Option<Vec<NodeId>>,
    pub cluster_id: Option<ClusterId>,
    pub join_only: bool,
    /// Always `strict`. A running `exec` of the last release requires it.
    #[serde(default)]
    pub seed_gate: String,
    pub role: Role,
    pub cluster: ClusterName,
    pub node_name: NodeName,
    pub endpoint: Vec<String>,
    pub server: Option<String>,
    pub server_ca_file: Option<String>,
    pub server_cert_file: Option<String>,
    pub server_key_file: Option<String>,
    pub server_secret_file: Option<String>,
    pub voters: Option<u16>,
    pub replace_failed: String,
    pub tag: Tags,
    pub bind: SocketAddr,
    pub advertise: Option<String>,
    pub http: Vec<String>,
    pub encrypt_key_file: Option<String>,
    pub require_encryption: bool,
    #[serde(default)]
    pub trust_network: Vec<String>,
    pub http_allow_host: Vec<String>,
    pub http_token_file: Option<String>,
    pub state_dir: String,
    pub profile: String,
    pub reap_failed: String,
    pub reap_left: String,
    pub log_format: String,
    pub log_level: String,
    pub on: Vec<String>,
    #[serde(flatten)]
    pub tls: TlsSettings,
    #[serde(default)]
    #[schemars(!default)]
    pub etcd_enable_auth: bool,
    #[serde(default)]
    #[schemars(!default)]
    pub server_timeout: String,
    pub statefulset: Option<String>,
    pub aws_lifecycle_hook: Option<String>,
    pub aws_launch_hook: Option<String>,
    #[serde(default)]
    #[schemars(!default)]
    pub aws_report_unhealthy: bool,
    #[serde(default)]
    #[schemars(!default)]
    pub drain_time: String,
    #[serde(default)]
    #[schemars(!default)]
    pub auto_defrag: bool,
    #[serde(default)]
    #[schemars(!default)]
    pub auto_replace: bool,
    #[serde(default)]
    #[schemars(!default)]
    pub no_periodic_comparison: bool,
    #[serde(default)]
    #[schemars(!default)]
    pub replace_voters: bool,
    #[serde(default)]
    #[schemars(!default)]
    pub persist_tags: bool,
    #[serde(default)]
    #[schemars(!default)]
    pub endpoint_check: Vec<String>,
    pub probe_interval: Option<String>,
    pub backup: Option<String>,
    #[serde(default)]
    #[schemars(!default)]
    pub backup_interval: String,
    #[serde(default)]
    #[schemars(!default)]
    pub backup_retention: String,
    pub backup_compression: Option<String>,
    pub backup_key_file: Option<String>,
    #[serde(default)]
    #[schemars(!default)]
    pub backup_record_only: bool,
    #[serde(default)]
    #[schemars(!default)]
    pub auto_recover: bool,
    pub restore_from: Option<String>,
    pub datacenter: Option<String>,
    pub metrics: Option<SocketAddr>,
    pub dns: Option<SocketAddr>,
}
