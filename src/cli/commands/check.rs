//! Formats the effective configuration for `--check`.

use chronik_core::{
    bootstrap::{BootstrapPolicy, SeedGate},
    string_enum::StringEnum as _,
};

use crate::{
    config::Config,
    net::advertise::{AdvertiseError, Advertised},
    storage::key_file,
};

/// Describes what the agent would do with this configuration, one setting per line and without secrets.
pub fn plan(config: &Config, advertised: &Result<Advertised, AdvertiseError>) -> String {
    let list = |items: Vec<String>| {
        if items.is_empty() {
            "none".to_owned()
        } else {
            items.join(", ")
        }
    };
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
        (
            "http",
            list(config.http.iter().map(ToString::to_string).collect()),
        ),
        ("http token", http_token(config)),
        ("state", config.state_dir.display().to_string()),
        ("encryption", encryption(config)),
        ("profile", config.profile.word().to_owned()),
        ("bootstrap", describe_bootstrap(config)),
        (
            "endpoints",
            list(config.endpoints.iter().map(ToString::to_string).collect()),
        ),
        ("tags", list(tags.collect())),
    ];
    rows.extend(
        config
            .flags
            .metrics
            .map(|addr| ("metrics", format!("http://{addr}"))),
    );
    rows.extend(config.flags.dns.map(|addr| {
        (
            "dns",
            format!("{addr}, for the zone {}.internal", config.cluster),
        )
    }));
    if let Some(server) = &config.server {
        let queried = format!("{}, queried at {}", server.kind().word(), server.place());
        rows.push((
            "server",
            if server.is_api() {
                "reports through the HTTP API".to_owned()
            } else {
                queried
            },
        ));
    }
    if let Some(url) = config
        .flags
        .backup
        .url
        .as_ref()
        .filter(|_| !config.flags.has_snapshots())
    {
        rows.push((
            "backup",
            format!("{url}, which only remembers the cluster; no backups are taken"),
        ));
    } else if let Some(url) = &config.flags.backup.url {
        let [interval, retention] = [config.flags.backup.interval, config.flags.backup.retention]
            .map(humantime::format_duration);
        let encrypted = if config.flags.backup.key_file.is_some() {
            ", encrypted"
        } else {
            ""
        };
        let recovery = if config.flags.backup.auto_recover {
            "is automatic"
        } else {
            "is on request"
        };
        rows.push((
            "backup",
            format!(
                "{url}, every {interval}, kept for {retention}{encrypted}; a recovery {}",
                config.flags.recovery_obstacle().unwrap_or(recovery)
            ),
        ));
    }
    if config.retry_join.is_empty() {
        rows.push((
            "seeds",
            "none: this agent waits for other agents to contact it".to_owned(),
        ));
    }
    for spec in config.seed_specs() {
        rows.push(("seeds", spec));
    }
    for variable in &config.ignored_variables {
        rows.push((
            "ignored",
            format!("{variable} in the environment: no flag has that name"),
        ));
    }
    let rows = rows
        .into_iter()
        .map(|(name, value)| format!("{name:<11} {value}\n"));
    rows.collect()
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
        None => "none: any user on this host can make changes".to_owned(),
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

/// Describes when, and with which servers, this agent would bootstrap a cluster.
fn describe_bootstrap(config: &Config) -> String {
    let gate = match config.seed_gate {
        SeedGate::Patient => "",
        SeedGate::Strict => ", and every seed has answered",
    };
    let regardless = |expect| format!(", regardless of --bootstrap-expect {expect}");
    let overruled = config.bootstrap_expect.map(regardless).unwrap_or_default();
    match (config.admission, &config.founders, config.bootstrap_expect) {
        (BootstrapPolicy::Only(id), ..) => format!("never: joins cluster {id} or none{overruled}"),
        (BootstrapPolicy::JoinOnly, ..) => {
            format!("never: joins a cluster that others bootstrap{overruled}")
        }
        (BootstrapPolicy::Found, Some(founders), _) => {
            let ids: Vec<String> = founders.ids().iter().map(ToString::to_string).collect();
            format!("once these servers are present{gate}: {}", ids.join(", "))
        }
        (BootstrapPolicy::Found, None, Some(expect)) => {
            format!("once {expect} servers are present{gate}")
        }
        (BootstrapPolicy::Found, None, None) => "never: --bootstrap-expect is not set".to_owned(),
    }
}
