//! Defines the parsed settings from which a `Config` is built.

use std::{net::SocketAddr, num::NonZeroU16, path::PathBuf, time::Duration};

use chronik_backup::{KeyFile, StoreUrl, source::RestoreSource};
use chronik_core::{
    bootstrap::{ClusterId, NamedFounders},
    node::{ClusterName, NodeName, Role, Tags},
};
use chronik_providers::{Spec, SpecError};
use chronik_rules::admission::VoterCount;
use chronik_servers::{DEFAULT_SERVER_TIMEOUT, ServerFlag, TlsFiles, pki::settings::TlsSettings};
use tracing_subscriber::filter::Targets;

use super::{
    address::{Advertise, DEFAULT_GOSSIP_PORT, DEFAULT_HTTP_PORT, EndpointFlag, HttpAddr},
    enums::{LogFormat, Profile},
    event_hook::EventHook,
    parse_value,
    replace_and_reap_timeouts::{ReapAfter, ReplaceFailed},
};
use crate::services::check_definition::EndpointCheck;

/// The parsed value of every flag. Each value is valid on its own; `Config::new` checks that they are consistent.
///
/// ```
/// use chronik_node::{Config, ConfigBuilder, Host};
///
/// let builder = ConfigBuilder { join: vec!["10.0.0.1:7946".parse()?], ..ConfigBuilder::default() };
/// let config = Config::new(builder, &Host::here())?;
/// # Ok::<_, Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct ConfigBuilder {
    /// `--retry-join`: the seed providers, in the order given.
    pub retry_join: Vec<Spec>,
    /// `--join`: static seed addresses.
    pub join: Vec<SocketAddr>,
    /// `--join`: static seeds that are host names or lack a port, as `HOST[:PORT]`.
    pub join_names: Vec<String>,
    /// `--bootstrap-expect`: the number of servers that bootstrap the cluster.
    pub bootstrap_expect: Option<NonZeroU16>,
    /// `--founders`: the exact set of nodes that bootstrap the cluster.
    pub founders: Option<NamedFounders>,
    /// `--cluster-id`: join only the cluster with this id.
    pub cluster_id: Option<ClusterId>,
    /// `--join-only`: never bootstrap a cluster.
    pub join_only: bool,
    /// `--trust-network`: networks whose agents are trusted without a gossip key.
    pub trusted_networks: Vec<ipnet::IpNet>,
    /// `--role`: server or observer.
    pub role: Role,
    /// `--cluster`: the cluster name.
    pub cluster: ClusterName,
    /// `--node-name`; `None` means the hostname.
    pub node_name: Option<NodeName>,
    /// `--endpoint NAME=[HOST]:PORT`: the local server's addresses. The host defaults to the advertised address.
    pub endpoints: Vec<EndpointFlag>,
    /// `--server`: the kind and URL of the local server, which the agent then polls.
    pub server: Option<ServerFlag>,
    /// `--server-ca-file`, `--server-cert-file`, `--server-key-file` and `--server-secret-file`.
    pub server_tls: TlsFiles,
    /// `--voters`: the maximum number of voters. `None` means all servers, or the number of founders if the server does
    /// not support non-voting members.
    pub voters: Option<VoterCount>,
    /// `--replace-failed`; `None` means the default for the kind of server.
    pub replace_failed: Option<ReplaceFailed>,
    /// `--reap-failed`: how long a failed member stays in the member list.
    pub reap_failed: ReapAfter,
    /// `--reap-left`: how long a member that has left stays in the member list.
    pub reap_left: ReapAfter,
    /// `--tag`: free-form metadata shared with other nodes.
    pub tags: Tags,
    /// `--bind`: the gossip listen address.
    pub bind: SocketAddr,
    /// `--advertise`; `None` means that the address is chosen automatically.
    pub advertise: Option<Advertise>,
    /// `--http`: the listen addresses of the local API.
    pub http: Vec<HttpAddr>,
    /// `--http-allow-host`: additional host names that the API accepts, in lower case.
    pub http_allow_hosts: Vec<String>,
    /// `--http-token-file`.
    pub http_token_file: Option<PathBuf>,
    /// `--state-dir`; `None` means the default location on this host.
    pub state_dir: Option<PathBuf>,
    /// `--encrypt-key-file`.
    pub encrypt_key_file: Option<PathBuf>,
    /// `--require-encryption`.
    pub require_encryption: bool,
    /// `--profile`: the protocol timing preset.
    pub profile: Profile,
    /// `--log-format`.
    pub log_format: LogFormat,
    /// `--log-level`.
    pub log_level: Targets,
    /// `--on`: commands to run on events.
    pub reactions: Vec<EventHook>,
    /// `--server-timeout`; `None` means the default.
    pub server_timeout: Option<Duration>,
    /// `--tls-ca-file` and the flags that go with it.
    pub tls: TlsSettings,
    /// `--etcd-enable-auth`.
    pub etcd_enable_auth: bool,
    /// `--auto-defrag`.
    pub auto_defrag: bool,
    /// `--auto-replace`.
    pub auto_replace: bool,
    /// `--no-periodic-comparison`.
    pub no_periodic_comparison: bool,
    /// `--replace-voters`.
    pub replace_voters: bool,
    /// `--endpoint-check`, `--persist-tags`, `--drain-time` and `--probe-interval`.
    pub member: MemberSettings,
    /// `--backup` and the flags that go with it.
    pub backup: BackupSettings,
    /// `--statefulset`: the Kubernetes StatefulSet whose replicas set the desired number of voters.
    pub statefulset: Option<String>,
    /// The flags for an Auto Scaling group.
    pub aws_hooks: AwsHooks,
    /// `--datacenter`; `None` means the cloud's region, if a provider reports it.
    pub datacenter: Option<String>,
    /// `--metrics`: the address of a listener that serves only the metrics, the health checks and the usable servers.
    pub metrics: Option<SocketAddr>,
    /// `--dns`: the address at which the usable servers are served over DNS.
    pub dns: Option<SocketAddr>,
}

impl Default for ConfigBuilder {
    fn default() -> Self {
        Self {
            retry_join: Vec::new(),
            join: Vec::new(),
            join_names: Vec::new(),
            bootstrap_expect: None,
            founders: None,
            cluster_id: None,
            join_only: false,
            trusted_networks: Vec::new(),
            role: Role::Server,
            cluster: "chronik"
                .parse()
                .expect("the default cluster name is valid"),
            node_name: None,
            endpoints: Vec::new(),
            server: None,
            server_tls: TlsFiles::default(),
            voters: None,
            replace_failed: None,
            reap_failed: ReapAfter::default(),
            reap_left: ReapAfter::default(),
            tags: Tags::new(),
            bind: SocketAddr::from(([0, 0, 0, 0], DEFAULT_GOSSIP_PORT)),
            advertise: None,
            http: vec![HttpAddr::Tcp(SocketAddr::from((
                [127, 0, 0, 1],
                DEFAULT_HTTP_PORT,
            )))],
            http_allow_hosts: Vec::new(),
            http_token_file: None,
            state_dir: None,
            encrypt_key_file: None,
            require_encryption: false,
            profile: Profile::Lan,
            log_format: LogFormat::Text,
            log_level: parse_value::default_log_level(),
            reactions: Vec::new(),
            server_timeout: None,
            tls: TlsSettings::default(),
            etcd_enable_auth: false,
            auto_defrag: false,
            auto_replace: false,
            no_periodic_comparison: false,
            replace_voters: false,
            member: MemberSettings::default(),
            backup: BackupSettings::default(),
            statefulset: None,
            aws_hooks: AwsHooks::default(),
            datacenter: None,
            metrics: None,
            dns: None,
        }
    }
}

/// How the agent maintains its own entry in the member list, and checks the others.
#[derive(Debug, Clone, Default)]
pub struct MemberSettings {
    /// `--endpoint-check`.
    pub endpoint_checks: Vec<EndpointCheck>,
    /// `--persist-tags`.
    pub persists_tags: bool,
    /// `--drain-time`; `None` means the default.
    pub drain_time: Option<Duration>,
    /// `--probe-interval`; `None` means that of the profile.
    pub probe_interval: Option<Duration>,
}

/// What the agent does for its Auto Scaling group.
#[derive(Debug, Clone, Default)]
pub struct AwsHooks {
    /// `--aws-lifecycle-hook`: the hook to complete once the cluster can do without this host.
    pub termination: Option<String>,
    /// `--aws-launch-hook`: the hook to complete once the server has caught up.
    pub launch: Option<String>,
    /// `--aws-report-unhealthy`.
    pub reports_unhealthy: bool,
}

/// `--backup` and the flags that go with it.
#[derive(Debug, Clone)]
pub struct BackupSettings {
    /// `--backup`.
    pub url: Option<StoreUrl>,
    /// `--backup-interval`.
    pub interval: Duration,
    /// `--backup-retention`.
    pub retention: Duration,
    /// `--backup-compression`; `None` means the default for the store.
    pub compresses: Option<bool>,
    /// `--backup-key-file`.
    pub key_file: Option<PathBuf>,
    /// `--backup-record-only`.
    pub is_record_only: bool,
    /// `--auto-recover`.
    pub auto_recover: bool,
    /// `--restore-from`.
    pub restore_from: Option<RestoreSource>,
}

impl BackupSettings {
    pub(crate) fn compression(&self) -> Option<&'static str> {
        self.compresses
            .map(|compresses| if compresses { "zstd" } else { "none" })
    }

    /// Returns the file of the keys that encrypt backups.
    pub fn keys(&self) -> KeyFile {
        KeyFile::of_agent(self.key_file.clone())
    }
}

impl Default for BackupSettings {
    fn default() -> Self {
        Self {
            url: None,
            interval: Duration::from_mins(5),
            retention: Duration::from_hours(7 * 24),
            compresses: None,
            key_file: None,
            is_record_only: false,
            auto_recover: false,
            restore_from: None,
        }
    }
}

impl ConfigBuilder {
    /// Returns all values of `--join`.
    pub(super) fn join_values(&self) -> Vec<String> {
        let addrs = self.join.iter().map(ToString::to_string);
        addrs.chain(self.join_names.iter().cloned()).collect()
    }

    /// Returns the static provider for which `--join` is short, if that flag is set.
    pub(super) fn join_spec(&self) -> Result<Option<Spec>, SpecError> {
        if !self.join_names.is_empty() {
            return Spec::parse(&self.join_values().join(",")).map(Some);
        }
        if self.join.is_empty() {
            return Ok(None);
        }
        Spec::of_addrs(&self.join).map(Some)
    }

    /// Returns true if the agent can back up its server.
    pub fn has_snapshots(&self) -> bool {
        self.server
            .as_ref()
            .is_some_and(|server| server.snapshots(&self.server_tls).is_some())
    }

    /// Returns the reason why the agents cannot recover the cluster with these settings, as the predicate of a sentence.
    pub(crate) fn recovery_obstacle(&self) -> Option<&'static str> {
        if self.backup.url.is_none() {
            return Some("needs --backup URL");
        }
        if !self.has_snapshots() {
            return Some("needs --server etcd, or the hooks `snapshot` and `restore`");
        }
        if self.encrypt_key_file.is_none() {
            return Some("needs --encrypt-key-file, because it trusts the other agents' reports");
        }
        if self.cluster_id.is_some() {
            return Some("gives the cluster a new id: use --join-only instead of --cluster-id");
        }

        let has_hooks = matches!(self.server, Some(ServerFlag::Hooks(_)));
        let has_target_size = self.voters.is_some() || self.statefulset.is_some();
        if has_hooks && !has_target_size {
            return Some("needs --voters with hooks, as the size to grow back to");
        }
        None
    }

    /// Returns `--drain-time`.
    pub(crate) fn drain_time(&self) -> Duration {
        self.member
            .drain_time
            .unwrap_or(chronik_core::turn::DEFAULT_DRAIN_TIME)
    }

    /// Returns `--server-timeout`.
    pub(crate) fn server_timeout(&self) -> Duration {
        self.server_timeout.unwrap_or(DEFAULT_SERVER_TIMEOUT)
    }
}
