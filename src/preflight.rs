//! Runs the preflight checks for `--check`: finds what would prevent the agent from starting now, without changing the
//! host.

use std::{collections::BTreeSet, time::Duration};

use chronik_core::{disaster_recovery::Deployment, node::Role};

use crate::{
    agent::AgentError,
    backup_state::seed_digests,
    backup_store::BackupStore,
    config::{Config, HttpAddr},
    http,
    net::{
        advertise::{self, InterfaceAddr},
        sockets,
    },
    os::clock::wall_time,
    pki::authority::Authority,
    servers,
    storage::{cluster_record, key_file, state_dir::StateDir},
};

/// Time for which the start waits to learn whether a store is in use.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Problems with the files that a running agent opens only when it needs them.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct FileProblems {
    /// Files that cannot be used.
    pub errors: Vec<String>,
    /// Suspicious content, and directories that a service manager may still create.
    pub warnings: Vec<String>,
}

/// Opens the server's credential, certificates and hooks, and the seed files, and tries out the backup store.
pub fn check_files(config: &Config) -> FileProblems {
    let errors = check_server_files(config);
    let mut problems = FileProblems {
        errors,
        warnings: Vec::new(),
    };
    problems.errors.extend(
        check_backup_key(config).or_else(|| check_backup_store(config, &mut problems.warnings)),
    );
    if let (Some(server @ servers::ServerFlag::Hooks(dir)), Some(_)) =
        (&config.server, &config.flags.backup.url)
        && !server.is_api()
    {
        problems
            .errors
            .extend(servers::check_snapshot_hooks(dir).err());
    }
    match check_backup_support(config, false) {
        Ok(warning) => problems.warnings.extend(warning),
        Err(error) => problems.errors.push(error),
    }
    for spec in &config.retry_join {
        let named = |problem| format!("--retry-join {spec}: {problem}");
        match spec.check_files() {
            Ok(warnings) => problems.warnings.extend(warnings.into_iter().map(named)),
            Err(error) => problems.errors.push(named(error)),
        }
    }
    for http in &config.http {
        // The agent creates the state directory and its parents.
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

/// Refuses `--backup` for a server that cannot be backed up. Earlier releases accepted that, so a cluster that may already
/// use its store gets only the returned warning. So does any member that `is_starting`, because its server needs it.
///
/// # Errors
/// Names the server and the fix.
#[doc(hidden)]
pub fn check_backup_support(config: &Config, is_starting: bool) -> Result<Option<String>, String> {
    let backup = &config.flags.backup;
    let (Some(url), Some(server)) = (&backup.url, &config.server) else {
        return Ok(None);
    };
    if backup.is_record_only || config.flags.has_snapshots() {
        return Ok(None);
    }
    let problem = format!(
        "--backup: the agent cannot back up the server of --server {server}, only etcd and servers with the hooks \
         `snapshot` and `restore`: leave out --backup, or add --backup-record-only for a store that only remembers the cluster"
    );
    let is_member = || {
        StateDir::peek(&config.state_dir)
            .is_some_and(|it| !it.founding.cluster_ids(&config.cluster).is_empty())
    };
    let is_store_unused = || {
        let store = BackupStore::open(url, &config.cluster);
        let head = servers::block_on(Box::pin(async {
            tokio::time::timeout(STORE_TIMEOUT, store.head()).await
        }));
        matches!(head, Ok(Ok(Ok(head))) if head.description().is_none())
    };
    let may_be_in_use = cluster_record::read(&config.state_dir).is_some()
        || (is_starting || config.skips_store) && is_member()
        || !config.skips_store && !is_store_unused();
    if may_be_in_use {
        Ok(Some(problem))
    } else {
        Err(problem)
    }
}

fn check_server_files(config: &Config) -> Vec<String> {
    let Some(ca_file) = &config.flags.tls.ca_file else {
        return servers::check_files(config.server.as_ref(), &config.server_tls);
    };
    // The agent issues the other files when it starts.
    let files = servers::TlsFiles {
        secret: config.server_tls.secret.clone(),
        ..Default::default()
    };
    let mut errors = servers::check_files(config.server.as_ref(), &files);
    let issued = Authority::read(ca_file).and_then(|ca| {
        ca.issue_client("check", wall_time(), None)
            .map_err(|error| format!("{}: {error}", ca_file.display()))
    });
    errors.extend(issued.err().map(|error| format!("--tls-ca-file {error}")));
    errors
}

/// Returns the reason why `--backup-key-file` cannot be used.
fn check_backup_key(config: &Config) -> Option<String> {
    let keys = config
        .flags
        .backup
        .key_file
        .as_ref()
        .map(|_| config.flags.backup.keys())?;
    servers::block_on(Box::pin(keys.ids()))
        .unwrap_or_else(|error| Err(format!("--backup-key-file: {error}")))
        .err()
}

/// Returns the reason why the store cannot be used.
fn check_backup_store(config: &Config, warnings: &mut Vec<String>) -> Option<String> {
    let url = config
        .flags
        .backup
        .url
        .as_ref()
        .filter(|_| !config.skips_store)?;
    let store = BackupStore::open(url, &config.cluster).with_keys(config.flags.backup.keys());
    let keyring = config
        .encrypt_key_file
        .as_deref()
        .and_then(|path| key_file::read(path).ok());
    let keys = keyring
        .iter()
        .flat_map(|keyring| keyring.ids())
        .map(|id| id.to_string())
        .collect();
    let deployment = Deployment {
        seeds: seed_digests(&config.retry_join, config.flags.statefulset.as_ref()),
        keys,
    };
    let own = StateDir::peek(&config.state_dir).map_or_else(BTreeSet::new, |node| {
        node.founding.cluster_ids(&config.cluster)
    });
    let check = async {
        let head = store
            .head()
            .await
            .map_err(|error| format!("--backup: {error}"))?;
        if let Some(other) = head.other_owner(&own, &deployment) {
            return Err(format!(
                "--backup: {url} belongs to another cluster, {other}: to join it, use its secrets and seeds; \
                 otherwise give this one its own URL, and to start it from that cluster's data, use --restore-from"
            ));
        }
        let owner = head.description().and_then(|record| record.deployment);
        if own.is_empty() && owner.is_some_and(|owner| !owner.shares_seeds(&deployment)) {
            warnings.push(format!(
                "--backup: the cluster in {url} has another --retry-join or namespace: unless this host joins it, use another URL"
            ));
        }
        let limits = store
            .check()
            .await
            .map_err(|error| format!("--backup: {error}"))?;
        warnings.extend(limits.iter().map(|limit| format!("--backup: {limit}")));
        if let Some(record) = head.description().filter(|_| config.role == Role::Server) {
            let owner = format!(
                "{url} holds cluster {}: use its secrets, or give a new cluster its own URL; ",
                record.cluster_id
            );
            let advice = if own.is_empty() { &owner } else { "" };
            store
                .check_keys(&record)
                .await
                .map_err(|error| format!("--backup: {advice}{error}"))?;
        }
        if let (Some(source), None, true) = (
            &config.flags.backup.restore_from,
            head.description(),
            own.is_empty(),
        ) {
            source
                .open(&config.cluster, None, store.keys())
                .await
                .map_err(|error| format!("--restore-from: {error}"))?;
        }
        Ok(())
    };
    servers::block_on(Box::pin(check))
        .unwrap_or_else(|error| Err(format!("--backup: {error}")))
        .err()
}

/// Returns every problem with the state directory or the listen addresses that would prevent the agent from starting.
/// If an agent is already running on that state directory, returns no problems: the ports are then expected to be in
/// use.
pub fn obstacles(config: &Config, interfaces: &[InterfaceAddr]) -> Vec<AgentError> {
    let state = match StateDir::look(&config.state_dir) {
        Ok(false) => return Vec::new(),
        Ok(true) => None,
        Err(error) => Some(error.into()),
    };
    let bound = advertise::bound_for(config.bind, interfaces);
    let http = http::try_bind(&config.http).err().map(AgentError::from);
    let gossip = sockets::try_bind(bound).err().map(AgentError::from);
    let metrics = config
        .flags
        .metrics
        .and_then(|addr| http::try_bind_metrics(addr).err())
        .map(AgentError::from);
    let problems = state.into_iter().chain(http).chain(metrics).chain(gossip);
    #[cfg(feature = "dns")]
    let problems = problems.chain(
        config
            .flags
            .dns
            .and_then(|addr| Some(crate::dns::try_bind(addr).err()?.into())),
    );
    problems.collect()
}
