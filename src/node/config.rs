//! Builds the agent's configuration from flags, environment variables and the config file. All validation happens here,
//! so code that receives a `Config` can assume that it is valid.

mod address;
mod apply_reload;
mod auto_tls;
#[cfg(feature = "tls")]
pub mod endpoint_cas;
mod enums;
mod error;
pub(crate) mod event_hook;
mod file;
#[cfg(all(feature = "tls", feature = "backup"))]
pub mod file_settings;
mod flag_definition;
pub mod flags;
mod host_defaults;
mod likely_mistakes;
pub mod other_names;
pub mod parse_value;
pub mod parsed_settings;
mod raw_values;
mod replace_and_reap_timeouts;
mod runtime_config_change;
pub mod secret_sources;
pub mod sources;
mod unknown_variables;
mod validate;

use std::{collections::BTreeMap, fmt, ops::Deref, path::PathBuf, time::Duration};

use chronik_core::{
    bootstrap::{BootstrapPolicy, FounderExpectation},
    node::NodeName,
};
use chronik_os::kubernetes::pod_ordinal;
use chronik_providers::Spec;
use chronik_servers::{Kind, ServerFlag};

pub use self::error::explain_spec_error;
pub use self::{
    address::{Advertise, DEFAULT_GOSSIP_PORT, DEFAULT_HTTP_PORT, EndpointFlag, HttpAddr},
    enums::{LogFormat, Profile},
    error::ConfigError,
    event_hook::EventHook,
    flag_definition::{Flag, variable},
    flags::{FLAGS, words},
    host_defaults::Host,
    parsed_settings::{AwsHooks, BackupSettings, ConfigBuilder, MemberSettings},
    raw_values::Options,
    replace_and_reap_timeouts::{ReapAfter, ReplaceFailed},
    runtime_config_change::Change,
};

/// The config file of the systemd unit.
pub const SYSTEM_FILE: &str = "/etc/chronik-agent.toml";

/// Maximum total duration of a graceful shutdown, after any handover of a vote under `--replace-voters`.
pub const LEAVE_WITHIN: Duration = Duration::from_secs(3);

/// The agent's complete, validated configuration.
///
/// It dereferences to the [`ConfigBuilder`] it was built from, and adds the final values of settings that depend on the
/// host or on other settings. Only [`Config::new`] creates one, so functions that take one need no further checks.
#[derive(Debug)]
pub struct Config {
    /// The flags as they were given, with the defaults that depend on other flags.
    pub flags: ConfigBuilder,
    /// `--skip-store`.
    pub skips_store: bool,
    /// `--node-name`, or the hostname.
    pub node_name: NodeName,
    /// `--state-dir`, or the default location on this host.
    pub state_dir: PathBuf,
    /// The seed providers: each `--retry-join`, plus one static provider for the `--join` addresses.
    pub retry_join: Vec<Spec>,
    /// `--replace-failed`, or the default for the kind of server.
    pub replace_failed: ReplaceFailed,
    /// The policy on bootstrapping: with `--join-only` or `--cluster-id`, this agent may only join an existing cluster.
    pub admission: BootstrapPolicy,
    /// Environment variables that have the `CHRONIK_AGENT_` prefix but match no flag.
    pub ignored_variables: Vec<String>,
    /// The source of each explicitly set value, by flag name. Flags that are not listed have their default value.
    pub origins: BTreeMap<&'static str, String>,
}

/// Exposes the builder's settings as fields of the configuration.
impl Deref for Config {
    type Target = ConfigBuilder;

    fn deref(&self) -> &ConfigBuilder {
        &self.flags
    }
}

impl Config {
    /// Returns the port of a seed that names none: this agent's own, unless the system chooses that.
    pub fn seed_port(&self) -> u16 {
        match self.bind.port() {
            0 => DEFAULT_GOSSIP_PORT,
            port => port,
        }
    }

    /// Parses and validates all options, and expands `~` in paths. Reads no files.
    ///
    /// # Errors
    /// Returns the first invalid setting, with its flag, value and a suggested fix.
    pub fn resolve(options: &Options, host: &Host) -> Result<Self, ConfigError> {
        let mut flags = ConfigBuilder::default();
        options.apply_to(&mut flags)?;
        Ok(Self {
            origins: options.origins(),
            ..Self::new(flags, host)?
        })
    }

    /// Checks that the settings are consistent, and fills in host-dependent defaults from `host`.
    ///
    /// # Errors
    /// Returns the first invalid setting, with its flag, value and a suggested fix.
    pub fn new(mut flags: ConfigBuilder, host: &Host) -> Result<Self, ConfigError> {
        auto_tls::check(&flags)?;
        if flags.tls.ca_file.is_some() {
            let dir = state_dir(&flags, host)?;
            // For etcd or a server with a TLS URL, this points the TLS files at the agent's own certificate. It also
            // switches etcd's URL to TLS, unless `--tls-allow-plain` is set.
            auto_tls::use_certificates(&mut flags, &dir);
        }

        validate::check(&flags)?;
        let flags = with_default_endpoints(flags);
        // If etcd requires TLS, this also announces its client port as `etcd-client-ssl`.
        let flags = auto_tls::with_tls_endpoint(flags);
        validate::check_endpoint_checks(&flags)?;

        let node_name = node_name(&flags, host)?;
        check_pod_name(&flags, &node_name)?;
        check_features(&flags)?;
        check_enable_auth(&flags)?;
        check_recovery(&flags)?;

        Ok(Self {
            state_dir: state_dir(&flags, host)?,
            retry_join: retry_join(&flags)?,
            replace_failed: replace_failed(&flags),
            admission: admission(&flags, &node_name, host),
            ignored_variables: unknown_variables::unknown_variables(&host.variables)
                .map(str::to_owned)
                .collect(),
            // These two are not among the parsed flags. A caller that has the raw options fills them in.
            origins: BTreeMap::new(),
            skips_store: false,
            node_name,
            flags,
        })
    }

    /// Returns the servers that this agent expects at bootstrap, as a count or a list of founders. `None` means that it
    /// never bootstraps.
    pub fn terms(&self) -> Option<FounderExpectation> {
        let named = self.founders.clone().map(FounderExpectation::Named);
        named.or(self.bootstrap_expect.map(FounderExpectation::Count))
    }

    /// Returns the seed provider specs, with secrets masked.
    pub fn seed_specs(&self) -> Vec<String> {
        self.retry_join.iter().map(ToString::to_string).collect()
    }
}

/// Adds the default endpoints for the kind of `--server`, except those that `--endpoint` already sets. They have no
/// host, which stands for the advertised address.
fn with_default_endpoints(mut flags: ConfigBuilder) -> ConfigBuilder {
    let Some(kind) = flags.server.as_ref().map(ServerFlag::kind) else {
        return flags;
    };

    for default in kind.properties().endpoints {
        // An endpoint may be given under any of its names. The default has the first.
        let is_given = flags
            .endpoints
            .iter()
            .any(|given| default.names.contains(&given.name.as_str()));
        let name = default.names.first().and_then(|name| name.parse().ok());

        if !is_given && let Some(name) = name {
            flags.endpoints.push(EndpointFlag {
                name,
                host: None,
                port: default.port,
            });
        }
    }
    flags
}

fn check_enable_auth(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    let is_possible =
        matches!(flags.server, Some(ServerFlag::Etcd(_))) && flags.server_tls.secret.is_some();
    if flags.etcd_enable_auth && !is_possible {
        let message = "--etcd-enable-auth needs --server etcd and --server-secret-file";
        return Err(ConfigError::Together(message.to_owned()));
    }
    Ok(())
}

/// Rejects flags that this build could not act on.
fn check_features(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    if !cfg!(feature = "aws") {
        let hooks = &flags.aws_hooks;
        if let Some(hook) = &hooks.termination {
            return Err(missing_feature("aws", "aws-lifecycle-hook", hook));
        }
        if let Some(hook) = &hooks.launch {
            return Err(missing_feature("aws", "aws-launch-hook", hook));
        }
        if hooks.reports_unhealthy {
            return Err(missing_feature("aws", "aws-report-unhealthy", "true"));
        }
    }

    if !cfg!(feature = "drivers")
        && let Some(server) = &flags.server
        && server.kind() != Kind::Hooks
    {
        return Err(missing_feature("drivers", "server", server));
    }
    if !cfg!(feature = "backup")
        && let Some(url) = &flags.backup.url
    {
        return Err(missing_feature("backup", "backup", url));
    }
    if !cfg!(feature = "tls")
        && let Some(path) = &flags.tls.ca_file
    {
        return Err(missing_feature("tls", "tls-ca-file", path.display()));
    }
    if !cfg!(feature = "dns")
        && let Some(addr) = flags.dns
    {
        return Err(missing_feature("dns", "dns", addr));
    }
    Ok(())
}

fn missing_feature(feature: &str, flag: &'static str, value: impl fmt::Display) -> ConfigError {
    ConfigError::Value {
        flag,
        value: value.to_string(),
        origin: String::new(),
        problem: format!("needs a build with the `{feature}` feature"),
    }
}

/// Checks that the node is named after a pod of its `--statefulset`, because the name tells whether it is scaled down.
fn check_pod_name(flags: &ConfigBuilder, node: &NodeName) -> Result<(), ConfigError> {
    match &flags.statefulset {
        Some(name) if pod_ordinal(node.as_str(), name).is_none() => Err(ConfigError::Value {
            flag: "statefulset",
            value: name.clone(),
            origin: String::new(),
            problem: format!(
                "has no pod called {node}; the node name must be the pod's name, such as {name}-0"
            ),
        }),
        Some(_) | None => Ok(()),
    }
}

fn replace_failed(flags: &ConfigBuilder) -> ReplaceFailed {
    flags
        .replace_failed
        .unwrap_or_else(|| ReplaceFailed::default_for(flags.server.as_ref()))
}

fn node_name(flags: &ConfigBuilder, host: &Host) -> Result<NodeName, ConfigError> {
    if let Some(name) = &flags.node_name {
        return Ok(name.clone());
    }
    host.name.parse().map_err(|_| {
        ConfigError::Together(format!(
            "the host's name {:?} cannot be a node name: give one with --node-name",
            host.name
        ))
    })
}

fn state_dir(flags: &ConfigBuilder, host: &Host) -> Result<PathBuf, ConfigError> {
    if let Some(dir) = &flags.state_dir {
        return Ok(dir.clone());
    }
    host.state_dir().ok_or_else(|| {
        let message = "no default state directory: neither HOME nor XDG_STATE_HOME is set; \
                       give --state-dir DIR";
        ConfigError::Together(message.to_owned())
    })
}

fn retry_join(flags: &ConfigBuilder) -> Result<Vec<Spec>, ConfigError> {
    let mut specs = flags.retry_join.clone();
    let listed = flags.join_spec();
    specs.extend(listed.map_err(|error| ConfigError::Together(format!("--join: {error}")))?);
    Ok(specs)
}

/// Checks that the flags for backups and recovery fit together.
fn check_recovery(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    let backup = &flags.backup;
    for (flag, is_set) in [
        ("--auto-recover", backup.auto_recover),
        ("--restore-from", backup.restore_from.is_some()),
    ] {
        if is_set && let Some(obstacle) = flags.recovery_obstacle() {
            return Err(ConfigError::Together(format!("{flag} {obstacle}")));
        }
    }

    // With `--backup-record-only`, the store only remembers that the cluster exists, and holds no backups.
    if backup.is_record_only && flags.has_snapshots() {
        let message = "--backup-record-only is for a server that cannot be backed up, \
                       but this one can: leave it out";
        return Err(ConfigError::Together(message.to_owned()));
    }
    if backup.key_file.is_some() && backup.compresses == Some(false) {
        return Err(ConfigError::Together(
            "--backup-key-file always compresses: leave out --backup-compression none".to_owned(),
        ));
    }

    // `--restore-from` creates a cluster only if the `--backup` store is empty, so that store cannot be the source.
    if let Some(source) = &backup.restore_from
        && let Some(url) = &backup.url
        && source.is_store(url)
    {
        return Err(ConfigError::Together(format!(
            "--restore-from and --backup are both {url}: give the new cluster its own --backup URL"
        )));
    }
    Ok(())
}

/// Returns the policy on bootstrapping. `--cluster-id` implies `--join-only`, so it takes precedence.
///
/// In a StatefulSet, only the first `--bootstrap-expect` pods bootstrap. Later ones could otherwise form a second cluster
/// while the first have no address yet.
fn admission(flags: &ConfigBuilder, node: &NodeName, host: &Host) -> BootstrapPolicy {
    if let Some(id) = flags.cluster_id {
        return BootstrapPolicy::Only(id);
    }

    let ordinal = flags
        .statefulset
        .as_ref()
        .and_then(|name| pod_ordinal(node.as_str(), name));
    let is_later_pod = ordinal
        .map(|ordinal| ordinal.saturating_sub(host.start_ordinal))
        .zip(flags.bootstrap_expect)
        .is_some_and(|(position, expected)| position >= expected.get().into());

    if flags.join_only || is_later_pod {
        BootstrapPolicy::JoinOnly
    } else {
        BootstrapPolicy::Found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host() -> Host {
        let home = Some("/home/me".into());
        Host {
            name: "box".to_owned(),
            is_root: false,
            xdg_state_home: None,
            home,
            variables: vec![],
            start_ordinal: 0,
        }
    }

    const UUID: &str = "0191b3a0-0000-7000-8000-000000000001";

    #[cfg(not(feature = "drivers"))]
    #[test]
    fn build_without_drivers_refuses_their_kinds() {
        let parsed = config_from_flags([("server", "etcd")]).unwrap_err();
        assert!(parsed.to_string().contains("`drivers` feature"), "{parsed}");

        let mut flags = config_from_flags([("server", "api")]).unwrap().flags;
        let url = "http://127.0.0.1:2379".parse().unwrap();
        flags.server = Some(ServerFlag::Etcd(url));

        let built = check_features(&flags).unwrap_err();
        assert!(built.to_string().contains("`drivers` feature"), "{built}");
    }

    /// `--founders` lists the ids of the servers that bootstrap a cluster, so it implies `--bootstrap-expect`.
    #[test]
    fn founders_set_the_expected_count_and_allow_a_bootstrap() {
        let only_founder = UUID;

        let config = config_from_flags([("founders", only_founder)]).unwrap();

        let expected_server_count = config.terms().unwrap().expect();
        assert_eq!(expected_server_count, 1);
        assert_eq!(
            config.admission,
            BootstrapPolicy::Found,
            "the agent may found a new cluster"
        );
    }

    #[test]
    fn first_pods_from_the_start_ordinal_may_bootstrap() {
        for (pod, start_ordinal, expected) in [
            ("db-2", 0, BootstrapPolicy::Found),
            ("db-3", 0, BootstrapPolicy::JoinOnly),
            ("db-3", 1, BootstrapPolicy::Found),
            ("db-4", 1, BootstrapPolicy::JoinOnly),
        ] {
            let options = Options::from_flags([("statefulset", "db"), ("bootstrap-expect", "3")]);
            let mut flags = ConfigBuilder::default();
            options.apply_to(&mut flags).unwrap();
            let host = Host {
                start_ordinal,
                ..host()
            };

            assert_eq!(
                admission(&flags, &pod.parse().unwrap(), &host),
                expected,
                "{pod} from {start_ordinal}"
            );
        }
    }

    #[test]
    fn join_only_and_cluster_id_restrict_the_bootstrap_policy() {
        let policy =
            |flags: &[(&str, &str)]| config_from_flags(flags.iter().copied()).unwrap().admission;

        let may_found_a_cluster = BootstrapPolicy::Found;
        assert_eq!(policy(&[("join-only", "false")]), may_found_a_cluster);

        // --join-only overrides --bootstrap-expect, even the count 1, which would otherwise conflict with --join.
        let join_only = ("join-only", "true");
        assert_eq!(
            policy(&[join_only, ("bootstrap-expect", "3")]),
            BootstrapPolicy::JoinOnly
        );
        assert_eq!(
            policy(&[join_only, ("bootstrap-expect", "1"), ("join", "10.0.0.1")]),
            BootstrapPolicy::JoinOnly
        );

        // --cluster-id narrows --join-only to one cluster.
        let joins_only_that_cluster = BootstrapPolicy::Only(UUID.parse().unwrap());
        assert_eq!(
            policy(&[("cluster-id", UUID), join_only]),
            joins_only_that_cluster
        );
    }

    #[test]
    fn rejects_invalid_join_only_and_cluster_id() {
        assert_eq!(
            config_from_flags([("join-only", "maybe")]).unwrap_err(),
            "--join-only \"maybe\" is neither true nor false"
        );

        let expected = "--cluster-id \"x\" is not a valid cluster id: write a UUID as `chronik-agent bootstrap` prints it";
        assert_eq!(
            config_from_flags([("cluster-id", "x")]).unwrap_err(),
            expected
        );
    }

    fn config_from_flags<'a>(
        flags: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Config, String> {
        Config::resolve(&Options::from_flags(flags), &host()).map_err(|error| error.to_string())
    }

    #[test]
    fn non_loopback_api_requires_token_file() {
        let valid_with_token =
            |http: &str| config_from_flags([("http", http), ("http-token-file", "/t")]).is_ok();
        let valid_without_token = |http: &str| config_from_flags([("http", http)]).is_ok();

        for http in [
            "127.0.0.1:1",
            "127.9.9.9:1",
            "[::1]:1",
            "[::ffff:127.0.0.1]:1",
            "unix:/x",
        ] {
            assert!(valid_without_token(http), "{http}");
            assert!(valid_with_token(http), "{http}");
        }

        for http in ["0.0.0.0:1", "[::]:1", "10.0.0.1:1", "[::ffff:10.0.0.1]:1"] {
            assert!(!valid_without_token(http), "{http}");
            assert!(valid_with_token(http), "{http}");
        }

        // One exposed address is enough to require the token.
        assert!(config_from_flags([("http", "127.0.0.1:1"), ("http", "10.0.0.1:1")]).is_err());
    }

    #[test]
    fn debug_output_contains_no_secrets() {
        let spec =
            "provider=aws tag_key=a tag_value=b access_key_id=AKIA secret_access_key=hush-hush";

        // A build without the AWS provider rejects the spec, and its error must not leak the secret either.
        let config_or_error = config_from_flags([("retry-join", spec), ("http-token-file", "/t")]);

        let printed = format!("{config_or_error:?}");
        let shows_retry_join = printed.contains("retry_join") || printed.contains("retry-join");
        assert!(shows_retry_join, "{printed}");
        assert!(!printed.contains("hush-hush"), "{printed}");
    }

    #[test]
    fn defaults_form_a_valid_configuration() {
        // No flag is given. The host is named `box`, and the user is not root and has the home /home/me.
        let config = config_from_flags([]).unwrap();

        assert_eq!(config.cluster.as_str(), "chronik");
        assert_eq!(config.node_name.as_str(), "box");
        assert_eq!(config.bind, "0.0.0.0:7946".parse().unwrap());
        assert_eq!(
            config.http,
            [HttpAddr::Tcp("127.0.0.1:7947".parse().unwrap())]
        );
        assert_eq!(
            config.state_dir,
            PathBuf::from("/home/me/.local/state/chronik-agent")
        );
        assert_eq!(config.bootstrap_expect, None);
        assert!(config.retry_join.is_empty());
    }

    #[test]
    fn builder_has_the_defaults_of_the_command_line() {
        let from_flags = config_from_flags([]).unwrap();
        let from_builder = Config::new(ConfigBuilder::default(), &host()).unwrap();

        assert_eq!(format!("{from_builder:?}"), format!("{from_flags:?}"));
    }

    #[test]
    fn builder_is_validated_like_the_command_line() {
        let exposed = vec![HttpAddr::Tcp("10.0.0.1:1".parse().unwrap())];

        let error = Config::new(
            ConfigBuilder {
                http: exposed,
                ..ConfigBuilder::default()
            },
            &host(),
        )
        .unwrap_err();

        assert!(
            error
                .to_string()
                .starts_with("--http 10.0.0.1:1 is not a loopback address"),
            "{error}"
        );
    }

    #[test]
    fn builder_rejects_a_join_address_with_port_0() {
        let join = vec!["10.0.0.1:0".parse().unwrap()];

        let error = Config::new(
            ConfigBuilder {
                join,
                ..ConfigBuilder::default()
            },
            &host(),
        )
        .unwrap_err();

        let expected = "--join: provider=static: addrs: `10.0.0.1:0` has a bad port: a port is a number from 1 to 65535";
        assert_eq!(error.to_string(), expected);
    }

    #[test]
    fn invalid_host_name_is_an_error_unless_a_node_name_is_given() {
        let named = ConfigBuilder {
            node_name: Some("n1".parse().unwrap()),
            ..ConfigBuilder::default()
        };
        let bad_name = Host {
            name: "\n".to_owned(),
            ..host()
        };

        assert_eq!(
            Config::new(named, &bad_name).unwrap().node_name.as_str(),
            "n1"
        );

        let error = Config::new(ConfigBuilder::default(), &bad_name)
            .unwrap_err()
            .to_string();
        assert_eq!(
            error,
            "the host's name \"\\n\" cannot be a node name: give one with --node-name"
        );
    }

    #[test]
    fn given_state_dir_overrides_the_default() {
        let elsewhere = ConfigBuilder {
            state_dir: Some("/s".into()),
            ..ConfigBuilder::default()
        };

        assert_eq!(
            Config::new(elsewhere, &host()).unwrap().state_dir,
            PathBuf::from("/s")
        );
    }

    #[test]
    fn default_state_dir_depends_on_user() {
        let xdg = Some(PathBuf::from("/xdg"));
        let user = Host {
            is_root: false,
            xdg_state_home: xdg,
            ..host()
        };
        assert_eq!(user.state_dir(), Some("/xdg/chronik-agent".into()));

        let root = Host {
            is_root: true,
            ..user
        };
        assert_eq!(root.state_dir(), Some("/var/lib/chronik-agent".into()));

        let user_without_home = Host {
            is_root: false,
            xdg_state_home: None,
            home: None,
            ..host()
        };
        let error = Config::resolve(&Options::default(), &user_without_home)
            .unwrap_err()
            .to_string();
        assert!(error.ends_with("give --state-dir DIR"), "{error}");
    }

    #[test]
    fn rejects_too_many_join_addresses() {
        let addrs: Vec<_> = (1..=257).map(|port| format!("10.0.0.1:{port}")).collect();

        let error =
            config_from_flags(addrs.iter().map(|addr| ("join", addr.as_str()))).unwrap_err();

        let expected =
            "--join: provider=static: addrs lists 257 addresses: 256 at most, and a few are enough";
        assert_eq!(error, expected);
    }

    #[test]
    fn server_kind_supplies_default_endpoints() {
        let endpoints = |flags: &[(&str, &str)]| {
            let config = config_from_flags(flags.iter().copied()).unwrap();
            config
                .endpoints
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" ")
        };

        assert_eq!(endpoints(&[("server", "etcd")]), "peer=:2380 client=:2379");

        // `etcd-peer` is another name for `peer`, so it replaces that default.
        assert_eq!(
            endpoints(&[("server", "etcd"), ("endpoint", "etcd-peer=db1:1")]),
            "etcd-peer=db1:1 client=:2379"
        );
        assert_eq!(endpoints(&[]), "");
    }

    #[test]
    fn rejects_invalid_server_settings() {
        let error = config_from_flags([("server", "ectd")]).unwrap_err();
        assert_eq!(
            error,
            "--server \"ectd\" is not a known kind of server: did you mean `etcd`?"
        );

        let error = config_from_flags([("server", "etcd"), ("role", "observer")]).unwrap_err();
        assert!(
            error.starts_with("--server etcd=http://127.0.0.1:2379 sets a local server"),
            "{error}"
        );

        let error = config_from_flags([("server", "etcd=https://127.0.0.1:1")]).unwrap_err();
        let needs = if cfg!(feature = "tls") {
            "needs --server-ca-file FILE"
        } else {
            "needs TLS, which this build"
        };
        assert!(error.contains(needs), "{error}");

        let error = config_from_flags([("server-key-file", "/k")]).unwrap_err();
        assert!(
            error.starts_with("--server-cert-file and --server-key-file go together"),
            "{error}"
        );
    }

    #[test]
    fn join_flag_takes_host_names_beside_addresses() {
        let flags = [
            ("join", "node2:9"),
            ("join", "[::1]:9"),
            ("join", "tcp://node3/"),
        ];

        let specs = config_from_flags(flags).unwrap().seed_specs();

        assert_eq!(specs, ["provider=static addrs=[::1]:9,node2:9,node3"]);
        assert!(config_from_flags([("join", "node2"), ("bootstrap-expect", "1")]).is_err());
    }

    #[test]
    fn join_flag_adds_a_static_provider() {
        let flags = [
            ("retry-join", "10.0.0.9"),
            ("join", "10.0.0.1"),
            ("join", "10.0.0.2:9"),
        ];

        let specs = config_from_flags(flags).unwrap().seed_specs();

        assert_eq!(
            specs,
            [
                "provider=static addrs=10.0.0.9",
                "provider=static addrs=10.0.0.2:9,10.0.0.1"
            ]
        );
    }

    #[test]
    fn invalid_spec_is_identified_by_position() {
        let error = config_from_flags([
            ("retry-join", "10.0.0.9"),
            ("retry-join", "provider=sttic addrs=a"),
        ])
        .unwrap_err();

        let expected = "--retry-join number 2: unknown provider `sttic`";
        assert!(error.starts_with(expected), "{error}");
    }

    #[test]
    fn errors_name_flag_value_and_fix() {
        for (flag, value, expected) in [
            (
                "cluster",
                "two words",
                r#"--cluster "two words" is not a valid cluster name: write 1 to 32 of the characters a-z A-Z 0-9 - _ ."#,
            ),
            (
                "role",
                "sever",
                r#"--role "sever" is not one of server, observer: did you mean `server`?"#,
            ),
            (
                "profile",
                "moon",
                r#"--profile "moon" is not one of local, lan, wan"#,
            ),
            (
                "bootstrap-expect",
                "0",
                "--bootstrap-expect \"0\" is not a valid number of servers: write 1 to 64, usually 3 or 5, or leave \
                 the flag out to disable bootstrapping",
            ),
            (
                "join",
                "10.0.0.256",
                "--join \"10.0.0.256\" is not an IP address or a host name; write 10.0.0.1 or node1:7946; for \
                 discovery use --retry-join, which also takes provider specs",
            ),
            (
                "http-allow-host",
                "http://x:1",
                "--http-allow-host \"http://x:1\" is not a valid host name; write it without scheme and port, such as \
                 node-1.example.com",
            ),
        ] {
            assert_eq!(
                config_from_flags([(flag, value)]).unwrap_err(),
                expected,
                "--{flag} {value}"
            );
        }
    }

    #[test]
    fn rejects_conflicting_flags() {
        for (flags, expected) in [
            (
                vec![("bootstrap-expect", "1"), ("join", "10.0.0.1")],
                "--bootstrap-expect 1 bootstraps a single-node cluster immediately, but",
            ),
            (
                vec![("require-encryption", "true")],
                "--require-encryption needs --encrypt-key-file: make a key with `chronik-agent keygen`",
            ),
            (
                vec![("bootstrap-expect", "3"), ("role", "observer")],
                "--bootstrap-expect is for servers, but",
            ),
            (
                vec![("founders", UUID), ("role", "observer")],
                "--founders is for servers, but this agent is an observer",
            ),
            (
                vec![("founders", UUID), ("bootstrap-expect", "3")],
                "--founders names 1 servers, but --bootstrap-expect is 3",
            ),
            (
                vec![("founders", UUID), ("founders", UUID)],
                "--founders 0191b3a0-0000-7000-8000-000000000001 is given",
            ),
            (
                vec![("founders", UUID), ("join-only", "true")],
                "--founders bootstraps a new cluster, but --join-only disables bootstrapping: leave out --join-only",
            ),
            (
                vec![("founders", UUID), ("cluster-id", UUID)],
                "--founders bootstraps a new cluster, but --cluster-id 0191b3a0-0000-7000-8000-000000000001 joins",
            ),
            (
                vec![("http", "127.0.0.1:7946")],
                "--http 127.0.0.1:7946 and --bind 0.0.0.0:7946 use the same port",
            ),
            (
                vec![("tag", "zone=a"), ("tag", "zone=b")],
                "--tag zone=b: `zone` is given twice",
            ),
            (
                vec![("endpoint", "raft=:1"), ("endpoint", "raft=h:2")],
                "--endpoint raft=h:2: `raft` is given twice",
            ),
        ] {
            let error = config_from_flags(flags).unwrap_err();

            assert!(error.starts_with(expected), "{error}");
        }
    }
}
