//! Runs the preflight checks for `--check`: finds what would prevent the agent from starting now. The backup store is
//! tried with a probe object, which is then deleted. Nothing else is changed.

pub(crate) mod command;

use std::{collections::BTreeSet, fmt, time::Duration};

use chronik_backup::{BackupStore, StoreUrl, backup_state::seed_digests};
use chronik_core::{bootstrap::ClusterId, node::Role};
use chronik_node::{
    agent::AgentError,
    config::{Config, HttpAddr},
    http,
    net::{
        advertise::{InterfaceAddr, ListenAddrs},
        sockets,
    },
    storage::{cluster_record, key_file, state_dir::StateDir},
};
use chronik_os::clock::wall_time;
use chronik_rules::disaster_recovery::Deployment;
use chronik_servers::pki::authority::Authority;

/// Time for which the start waits to learn whether a store is in use.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Problems with the files that a running agent opens only when it needs them.
#[derive(Debug, Default)]
#[non_exhaustive]
pub(crate) struct FileProblems {
    /// Files that cannot be used.
    pub(crate) errors: Vec<String>,
    /// Suspicious content, and directories that a service manager may still create.
    pub(crate) warnings: Vec<String>,
}

/// Opens the server's credential, certificates and hooks, and the seed files, and tries out the backup store.
pub(crate) fn check_files(config: &Config) -> FileProblems {
    let mut problems = FileProblems {
        errors: check_server_files(config),
        warnings: Vec::new(),
    };

    #[cfg(feature = "tls")]
    problems
        .errors
        .extend(chronik_node::config::endpoint_cas::check_endpoint_cas(
            &config.member.endpoint_checks,
        ));

    problems.errors.extend(check_running_server(config).err());

    // The store is tried only if its keys are usable.
    let backup =
        check_backup_key(config).and_then(|()| check_backup_store(config, &mut problems.warnings));
    if let Err(error) = backup {
        problems.errors.push(error);
    }

    if config.backup.url.is_some()
        && let Some(server @ chronik_servers::ServerFlag::Hooks(dir)) = &config.server
        // `--server api` is represented as hooks without a directory, so it has no programs to check.
        && !server.is_api()
        && let Err(error) = chronik_servers::check_snapshot_hooks(dir)
    {
        problems.errors.push(error);
    }
    let is_starting = false;
    match check_backup_support(config, is_starting) {
        Ok(None) => {}
        Ok(Some(warning)) => problems.warnings.push(warning),
        Err(error) => problems.errors.push(error),
    }

    for spec in &config.retry_join {
        let with_flag = |problem| format!("--retry-join {spec}: {problem}");
        match spec.check_files() {
            Ok(warnings) => problems
                .warnings
                .extend(warnings.into_iter().map(with_flag)),
            Err(error) => problems.errors.push(with_flag(error)),
        }
    }

    for http in &config.http {
        // A missing directory of a Unix socket is only a warning, because it may not exist until the agent starts. The
        // agent itself creates the state directory and its parents.
        if let HttpAddr::Unix(path) = http
            && let Some(dir) = path.parent()
            && !config.state_dir.starts_with(dir)
            && !dir.is_dir()
        {
            problems.warnings.push(format!(
                "--http {http}: the directory {} does not exist",
                dir.display()
            ));
        }
    }
    problems
}

/// Fails if a local server runs that the agent does not work with, so that an upgrade ends before it stops anything.
pub(crate) fn check_running_server(config: &Config) -> Result<(), String> {
    let server = config.server.as_ref();
    let Some(guard) = server.and_then(|server| server.start_guard(&config.server_tls)) else {
        return Ok(());
    };

    match chronik_servers::block_on(guard.unsupported_server()) {
        Ok(Some(reason)) => Err(format!("--server: {reason}")),
        Ok(None) | Err(_) => Ok(()),
    }
}

/// Checks that the server can be backed up if `--backup` is set, and returns `Ok(None)` if there is no problem. Earlier
/// releases accepted `--backup` for any server, so the problem is only a warning, `Ok(Some(_))`, if the cluster may
/// already use its store. `is_starting` is true for a real start of the agent, and false for `--check`. At a real
/// start, any member of a cluster gets only the warning, because its server needs the agent.
///
/// # Errors
/// Names the server and the fix.
pub(crate) fn check_backup_support(
    config: &Config,
    is_starting: bool,
) -> Result<Option<String>, String> {
    let backup = &config.backup;
    let Some(url) = &backup.url else {
        return Ok(None);
    };
    let Some(server) = &config.server else {
        return Ok(None);
    };
    // With `--backup-record-only` no backups are taken. `has_snapshots` means that the agent can back up this server.
    if backup.is_record_only || config.has_snapshots() {
        return Ok(None);
    }

    let problem = format!(
        "--backup: the agent cannot back up the server of --server {server}, only etcd and servers \
         with the hooks `snapshot` and `restore`: leave out --backup, or add --backup-record-only \
         for a store that only remembers the cluster"
    );
    if may_depend_on_store(config, url, is_starting) {
        Ok(Some(problem))
    } else {
        Err(problem)
    }
}

/// Returns true if this host's cluster may already use the store at `url`. The store is asked last.
fn may_depend_on_store(config: &Config, url: &StoreUrl, is_starting: bool) -> bool {
    // The state directory has a copy of the store's record only if this host has used a store.
    let has_used_store = cluster_record::read(&config.state_dir).is_some();
    if has_used_store {
        return true;
    }

    // A member of a cluster is assumed to use the store if the agent is starting, or if the store may not be asked.
    let is_membership_enough = is_starting || config.skips_store;
    if is_membership_enough && !own_cluster_ids(config).is_empty() {
        return true;
    }
    if config.skips_store {
        return false;
    }

    // A store that fails or does not answer in time may be in use.
    let store = BackupStore::open(url, &config.cluster);
    let head = chronik_servers::block_on(Box::pin(async {
        tokio::time::timeout(STORE_TIMEOUT, store.head()).await
    }));
    let is_empty = matches!(head, Ok(Ok(Ok(head))) if head.description().is_none());
    !is_empty
}

/// Returns the ids of the clusters that the state directory knows under the configured name.
fn own_cluster_ids(config: &Config) -> BTreeSet<ClusterId> {
    match StateDir::peek(&config.state_dir) {
        Some(node) => node.bootstrap.cluster_ids(&config.cluster),
        None => BTreeSet::new(),
    }
}

/// Returns the problems with the files that the agent needs to reach its server.
fn check_server_files(config: &Config) -> Vec<String> {
    let Some(ca_file) = &config.tls.ca_file else {
        return chronik_servers::check_files(config.server.as_ref(), &config.server_tls);
    };

    // With `--tls-ca-file`, the agent issues its own certificate when it starts, so those files need not exist yet.
    // Only the server's admin credential is checked here, and that the CA can issue a certificate.
    let files = chronik_servers::TlsFiles {
        secret: config.server_tls.secret.clone(),
        ..Default::default()
    };
    let mut errors = chronik_servers::check_files(config.server.as_ref(), &files);

    let trial_certificate = Authority::read(ca_file).and_then(|ca| {
        ca.issue_client("check", wall_time(), None)
            .map_err(|error| format!("{}: {error}", ca_file.display()))
    });
    if let Err(error) = trial_certificate {
        errors.push(format!("--tls-ca-file {error}"));
    }
    errors
}

/// Checks that `--backup-key-file`, if it is set, can be used.
fn check_backup_key(config: &Config) -> Result<(), String> {
    let backup = &config.backup;
    if backup.key_file.is_none() {
        return Ok(());
    }

    let keys = backup.keys();
    let ids = chronik_servers::block_on(Box::pin(keys.ids()))
        .map_err(|error| format!("--backup-key-file: {error}"))?;
    ids.map(drop)
}

/// Checks that this host can use the store of `--backup`. It fails if the store is unreachable, belongs to another
/// cluster or refuses a needed request, if a server's host lacks the backup keys, or if a new cluster cannot read
/// `--restore-from`. Lesser problems are added to `warnings`. Nothing is checked without `--backup`, or with
/// `--skip-store`.
fn check_backup_store(config: &Config, warnings: &mut Vec<String>) -> Result<(), String> {
    let Some(url) = &config.backup.url else {
        return Ok(());
    };
    if config.skips_store {
        return Ok(());
    }

    let store = BackupStore::open(url, &config.cluster).with_keys(config.backup.keys());
    let deployment = describe_deployment(config);
    let known_cluster_ids = own_cluster_ids(config);
    let knows_no_cluster = known_cluster_ids.is_empty();

    let check = async {
        // The store must not belong to another cluster. A host that knows a cluster is compared by cluster id. One that
        // knows none is refused only if both its seeds and its gossip keys differ from the recorded ones.
        let head = store.head().await.map_err(backup_error)?;
        if let Some(other) = head.other_owner(&known_cluster_ids, &deployment) {
            return Err(format!(
                "--backup: {url} belongs to another cluster, {other}: to join it, use its secrets \
                 and seeds; otherwise give this one its own URL, and to start it from that \
                 cluster's data, use --restore-from"
            ));
        }
        // Different seeds alone cause only a warning, because the host may be joining that cluster through new seeds.
        // `description` is the store's record of its cluster, and is `None` for an unused store.
        let recorded_deployment = head.description().and_then(|record| record.deployment);
        if knows_no_cluster
            && recorded_deployment.is_some_and(|recorded| !recorded.shares_seeds(&deployment))
        {
            warnings.push(format!(
                "--backup: the cluster in {url} has another --retry-join or namespace: \
                 unless this host joins it, use another URL"
            ));
        }

        // Try each kind of request on a probe object.
        let store_warnings = store.check().await.map_err(backup_error)?;
        warnings.extend(
            store_warnings
                .iter()
                .map(|warning| format!("--backup: {warning}")),
        );

        // A server's host needs the keys for the cluster's latest and next backups. If a host that knows no cluster
        // lacks them, it may have been given another cluster's URL, so the error says that too.
        if config.role == Role::Server
            && let Some(record) = head.description()
            && let Err(error) = store.check_keys(&record).await
        {
            let advice = if knows_no_cluster {
                format!(
                    "{url} holds cluster {}: use its secrets, or give a new cluster its own URL; ",
                    record.cluster_id
                )
            } else {
                String::new()
            };
            return Err(format!("--backup: {advice}{error}"));
        }

        // `--restore-from` matters only while there is no cluster yet.
        let is_new_cluster = knows_no_cluster && head.description().is_none();
        if is_new_cluster && let Some(source) = &config.backup.restore_from {
            source
                .open(&config.cluster, None, store.keys())
                .await
                .map_err(|error| format!("--restore-from: {error}"))?;
        }
        Ok(())
    };
    // The outer error means that the check could not be run. The inner result is that of the check.
    chronik_servers::block_on(Box::pin(check)).map_err(backup_error)?
}

/// Returns the seeds and gossip keys by which a store tells this deployment from others.
fn describe_deployment(config: &Config) -> Deployment {
    let keyring = config
        .encrypt_key_file
        .as_deref()
        .and_then(|path| key_file::read(path).ok());
    let key_ids = keyring.iter().flat_map(|keyring| keyring.ids());

    Deployment {
        seeds: seed_digests(&config.retry_join, config.statefulset.as_ref()),
        keys: key_ids.map(|id| id.to_string()).collect(),
    }
}

fn backup_error(error: impl fmt::Display) -> String {
    format!("--backup: {error}")
}

/// Returns the problems with the state directory or the listen addresses that would prevent the agent from starting.
/// Of `--http`, only the first TCP address that fails is reported. If an agent is already running on that state
/// directory, returns no problems: the ports are then expected to be in use.
pub(crate) fn obstacles(config: &Config, interfaces: &[InterfaceAddr]) -> Vec<AgentError> {
    let mut problems: Vec<AgentError> = Vec::new();
    match StateDir::look(&config.state_dir) {
        Ok(true) => {}
        // A running agent holds the lock.
        Ok(false) => return Vec::new(),
        Err(error) => problems.push(error.into()),
    }

    let addrs = ListenAddrs::of(config, interfaces);
    if let Err(error) = http::try_bind(&addrs.http) {
        problems.push(error.into());
    }

    // No trial keeps its socket, so a clash between two of these addresses does not show here.
    let gossip = sockets::try_bind(addrs.gossip);
    if let Some(addr) = addrs.metrics
        && let Err(error) = http::try_bind_metrics(addr)
    {
        problems.push(error.into());
    }
    if let Err(error) = gossip {
        problems.push(error.into());
    }

    #[cfg(feature = "dns")]
    if let Some(addr) = addrs.dns
        && let Err(error) = chronik_node::dns::try_bind(addr)
    {
        problems.push(error.into());
    }
    problems
}
