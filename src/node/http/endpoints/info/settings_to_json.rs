//! Converts the configuration to the form shown by `GET /v1/info`, with secrets masked.

use std::path::{Path, PathBuf};

use chronik_core::{bootstrap::BootstrapPolicy, string_enum::StringEnum as _};
use chronik_os::private_file;

use crate::{api::Settings, config::Config};

pub(crate) fn settings(config: &Config) -> Settings {
    let backup = &config.backup;
    let duration = |duration| humantime::format_duration(duration).to_string();

    Settings {
        retry_join: config.seed_specs(),
        bootstrap_expect: config.bootstrap_expect.map(Into::into),
        founders: config
            .founders
            .as_ref()
            .map(|founders| founders.ids().iter().copied().collect()),
        cluster_id: match config.admission {
            BootstrapPolicy::Only(id) => Some(id),
            BootstrapPolicy::Found | BootstrapPolicy::JoinOnly => None,
        },
        join_only: config.join_only,
        seed_gate: "strict".to_owned(),
        role: config.role,
        cluster: config.cluster.clone(),
        node_name: config.node_name.clone(),
        endpoint: config.endpoints.iter().map(ToString::to_string).collect(),
        server: config.server.as_ref().map(ToString::to_string),
        server_ca_file: display_path(config.server_tls.ca.as_ref()),
        server_cert_file: display_path(config.server_tls.cert.as_ref()),
        server_key_file: display_path(config.server_tls.key.as_ref()),
        server_secret_file: display_path(config.server_tls.secret.as_ref()),
        voters: config
            .voters
            .map(|voters| u16::try_from(voters.get()).unwrap_or(u16::MAX)),
        replace_failed: config.replace_failed.to_string(),
        tag: config.tags.clone(),
        bind: config.bind,
        advertise: config.advertise.as_ref().map(ToString::to_string),
        http: config.http.iter().map(ToString::to_string).collect(),
        encrypt_key_file: display_path(config.encrypt_key_file.as_ref()),
        require_encryption: config.require_encryption,
        trust_network: config
            .trusted_networks
            .iter()
            .map(ToString::to_string)
            .collect(),
        http_allow_host: config.http_allow_hosts.clone(),
        http_token_file: display_path(config.http_token_file.as_ref()),
        state_dir: config.state_dir.display().to_string(),
        profile: config.profile.word().to_owned(),
        reap_failed: config.reap_failed.to_string(),
        reap_left: config.reap_left.to_string(),
        log_format: config.log_format.word().to_owned(),
        log_level: config.log_level.to_string(),
        on: config.reactions.iter().map(ToString::to_string).collect(),
        tls: config.tls.clone(),
        etcd_enable_auth: config.etcd_enable_auth,
        server_timeout: duration(config.server_timeout()),
        statefulset: config.statefulset.clone(),
        aws_lifecycle_hook: config.aws_hooks.termination.clone(),
        aws_launch_hook: config.aws_hooks.launch.clone(),
        aws_report_unhealthy: config.aws_hooks.reports_unhealthy,
        drain_time: duration(config.drain_time()),
        auto_defrag: config.auto_defrag,
        auto_replace: config.auto_replace,
        no_periodic_comparison: config.no_periodic_comparison,
        replace_voters: config.replace_voters,
        persist_tags: config.member.persists_tags,
        endpoint_check: config
            .member
            .endpoint_checks
            .iter()
            .map(ToString::to_string)
            .collect(),
        probe_interval: config.member.probe_interval.map(duration),
        backup: backup.url.as_ref().map(ToString::to_string),
        backup_interval: duration(backup.interval),
        backup_retention: duration(backup.retention),
        backup_compression: backup.compression().map(str::to_owned),
        backup_key_file: backup.key_file.as_deref().map(display_key_file),
        backup_record_only: backup.is_record_only,
        auto_recover: backup.auto_recover,
        restore_from: backup.restore_from.as_ref().map(ToString::to_string),
        datacenter: config.datacenter.clone(),
        metrics: config.metrics,
        dns: config.dns,
    }
}

fn display_path(path: Option<&PathBuf>) -> Option<String> {
    path.map(|path| path.display().to_string())
}

/// Shows a key file by its absolute path if possible, and `env:NAME` as it is.
fn display_key_file(path: &Path) -> String {
    if let Ok(absolute) = std::path::absolute(path)
        && private_file::variable(path).is_none()
    {
        return absolute.display().to_string();
    }
    path.display().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Host, Options};

    #[test]
    fn cluster_id_and_join_only_mirror_their_flags() {
        let id = "62561a31-11e1-d629-f1b5-a5b7a7bc0a3b";
        for (flags, cluster_id, join_only) in [
            (vec![], None, false),
            (vec![("join-only", "true")], None, true),
            (vec![("cluster-id", id)], Some(id), false),
            (
                vec![("cluster-id", id), ("join-only", "true")],
                Some(id),
                true,
            ),
        ] {
            let host = Host {
                name: "box".to_owned(),
                is_root: true,
                ..Host::default()
            };

            let settings =
                settings(&Config::resolve(&Options::from_flags(flags.clone()), &host).unwrap());

            let shown = settings.cluster_id.map(|id| id.to_string());
            assert_eq!(shown.as_deref(), cluster_id, "{flags:?}");
            assert_eq!(settings.join_only, join_only, "{flags:?}");
        }
    }
}
