//! Formats the effective configuration for `--check`.

use chronik_core::{bootstrap::BootstrapPolicy, string_enum::StringEnum as _};

use crate::{
    config::Config,
    net::advertise::{AdvertiseError, Advertised},
    storage::key_file,
};

/// Describes what the agent would do with this configuration, one setting per line and without secrets.
pub fn plan(config: &Config, advertised: &Result<Advertised, AdvertiseError>) -> String {
    let advertised = match advertised {
        Ok(advertised) => format!("{} ({})", advertised.addr, advertised.because),
        Err(error) => error.to_string(),
    };
    let tags = config
        .tags
        .iter()
        .map(|(key, value)| format!("{key}={value}"));
    let mut rows = vec![
        ("cluster", config.cluster.to_string()),
        ("node name", config.node_name.to_string()),
        ("role", config.role.to_string()),
        ("gossip", format!("{} over UDP and TCP", config.bind)),
        ("advertised", advertised),
        ("http", join_or_none(config.http.iter())),
        ("http token", http_token(config)),
        ("state", config.state_dir.display().to_string()),
        ("encryption", encryption(config)),
        ("profile", describe_profile(config)),
        ("bootstrap", describe_bootstrap(config)),
        ("endpoints", join_or_none(config.endpoints.iter())),
        ("tags", join_or_none(tags)),
    ];

    if let Some(addr) = config.metrics {
        rows.push(("metrics", format!("http://{addr}")));
    }
    if let Some(addr) = config.dns {
        let description = format!("{addr}, for the zone {}.internal", config.cluster);
        rows.push(("dns", description));
    }
    if let Some(server) = &config.server {
        let queried = format!("{}, queried at {}", server.kind().word(), server.place());
        let description = if server.is_api() {
            "reports through the HTTP API".to_owned()
        } else {
            queried
        };
        rows.push(("server", description));
    }
    if let Some(description) = describe_backup(config) {
        rows.push(("backup", description));
    }

    if config.retry_join.is_empty() {
        let description = "none: this agent waits for other agents to contact it";
        rows.push(("seeds", description.to_owned()));
    }
    for spec in config.seed_specs() {
        rows.push(("seeds", spec));
    }

    for variable in &config.ignored_variables {
        let description = format!("{variable} in the environment: no flag has that name");
        rows.push(("ignored", description));
    }

    rows.into_iter()
        .map(|(name, value)| format!("{name:<11} {value}\n"))
        .collect()
}

fn join_or_none(items: impl Iterator<Item = impl ToString>) -> String {
    let items: Vec<String> = items.map(|item| item.to_string()).collect();
    if items.is_empty() {
        "none".to_owned()
    } else {
        items.join(", ")
    }
}

/// Describes the backup store and its use, or returns `None` without `--backup`.
fn describe_backup(config: &Config) -> Option<String> {
    let backup = &config.backup;
    let url = backup.url.as_ref()?;
    // Without a server that the agent can take snapshots of, the store holds only the cluster's record.
    if !config.has_snapshots() {
        return Some(format!(
            "{url}, which only remembers the cluster; no backups are taken"
        ));
    }

    let interval = humantime::format_duration(backup.interval);
    let retention = humantime::format_duration(backup.retention);
    let encrypted = if backup.key_file.is_some() {
        ", encrypted"
    } else {
        ""
    };
    // If the settings rule out a recovery, the obstacle is shown in place of this phrase.
    let recovery = if backup.auto_recover {
        "is automatic"
    } else {
        "is on request"
    };
    Some(format!(
        "{url}, every {interval}, kept for {retention}{encrypted}; a recovery {}",
        config.recovery_obstacle().unwrap_or(recovery)
    ))
}

/// Describes the API token file and which requests require the token.
fn http_token(config: &Config) -> String {
    match &config.http_token_file {
        Some(path) => {
            format!(
                "in {}: required for changes, and for all requests from other hosts",
                path.display()
            )
        }
        None => "none: changes need root or the agent's user".to_owned(),
    }
}

/// Lists the ids of the gossip encryption keys, or explains why they cannot be loaded.
fn encryption(config: &Config) -> String {
    match &config.encrypt_key_file {
        None => "none: any host that can reach the gossip port can join".to_owned(),
        Some(path) => match key_file::read(path) {
            Ok(keyring) => {
                let ids: Vec<String> = keyring.ids().map(|id| id.to_string()).collect();
                format!(
                    "keys {} from {}; the first one encrypts outgoing messages",
                    ids.join(", "),
                    path.display()
                )
            }
            Err(error) => error.to_string(),
        },
    }
}

fn describe_profile(config: &Config) -> String {
    let profile = config.profile.word();
    match config.member.probe_interval {
        Some(interval) => format!(
            "{profile}, with a probe every {}",
            humantime::format_duration(interval)
        ),
        None => profile.to_owned(),
    }
}

/// Describes when, and with which servers, this agent would bootstrap a cluster.
fn describe_bootstrap(config: &Config) -> String {
    let overruled = match config.bootstrap_expect {
        Some(expect) => format!(", regardless of --bootstrap-expect {expect}"),
        None => String::new(),
    };

    match (config.admission, &config.founders, config.bootstrap_expect) {
        (BootstrapPolicy::Only(id), ..) => format!("never: joins cluster {id} or none{overruled}"),
        (BootstrapPolicy::JoinOnly, ..) => {
            format!("never: joins a cluster that others bootstrap{overruled}")
        }
        (BootstrapPolicy::Found, Some(founders), _) => {
            let ids: Vec<String> = founders.ids().iter().map(ToString::to_string).collect();
            format!(
                "once these servers are present, and every seed has answered: {}",
                ids.join(", ")
            )
        }
        (BootstrapPolicy::Found, None, Some(expect)) => {
            format!("once {expect} servers are present, and every seed has answered")
        }
        (BootstrapPolicy::Found, None, None) => "never: --bootstrap-expect is not set".to_owned(),
    }
}
