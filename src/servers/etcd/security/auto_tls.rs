//! Turns etcd's command line into one with mutual TLS on the client and peer ports.

use serde_json::Value;

use crate::{
    launch::{
        error::ExecError,
        setting_origin::{Setting, config_error},
    },
    pki::certificate::HOST_NAME,
};

pub(crate) const CONFLICTS: [&str; 9] = [
    "config-file",
    "cert-file",
    "client-cert-file",
    "trusted-ca-file",
    "auto-tls",
    "peer-cert-file",
    "peer-client-cert-file",
    "peer-trusted-ca-file",
    "peer-auto-tls",
];

/// Returns the flags that override the user's settings, which `get` reads. `tls` is the template variable `auto_tls`.
///
/// `tls` holds the paths of the certificate files, and `allow_plain`, with which the client port serves both schemes.
/// `peer_scheme` is separate, because a peer port speaks only one scheme, which must be the one in etcd's member list.
/// It stays `http` until this member's entry there has been switched.
pub(crate) fn flags(
    get: impl Fn(&str) -> Option<Setting>,
    tls: &Value,
    peer_scheme: &str,
) -> Result<Vec<String>, ExecError> {
    let allows_plain = tls["allow_plain"] == true;
    check_conflicts(&get, allows_plain)?;

    let client_schemes: &[&str] = if allows_plain {
        &["http", "https"]
    } else {
        &["https"]
    };
    // etcd's default client URL is converted only if the user has set no client listener.
    let default_client_url = match get("listen-client-urls") {
        Some(_) => None,
        None => Some("http://localhost:2379"),
    };
    // Each entry has a setting's name, the URL to convert if the user has not set it, and the schemes that it gets.
    // Only the first client scheme is advertised.
    let url_settings = [
        (
            "listen-peer-urls",
            Some("http://localhost:2380"),
            &[peer_scheme][..],
        ),
        ("listen-client-urls", default_client_url, client_schemes),
        ("listen-client-http-urls", None, client_schemes),
        (
            "advertise-client-urls",
            default_client_url,
            &client_schemes[..1],
        ),
    ];

    // `HOST_NAME` is not this host's name. It is a fixed CommonName that all hosts' certificates share and no client
    // certificate gets, so a client of the same CA cannot connect as a peer.
    let mut flags = vec![format!("--peer-cert-allowed-cn={HOST_NAME}")];
    for (key, default, schemes) in url_settings {
        let setting = get(key);
        // A value that a shell or a template has yet to expand cannot be rewritten.
        if let Some(setting) = &setting
            && !setting.is_literal()
        {
            return Err(config_error(
                format!("{setting}, which cannot be switched to TLS"),
                "expand it before `exec`, or use a {{ }} template",
            ));
        }

        let configured = setting.as_ref().map(|setting| setting.value.as_str());
        if let Some(urls) = configured.or(default) {
            flags.push(format!("--{key}={}", with_schemes(urls, schemes)));
        }
    }

    // The client port and the peer port use the same files.
    for prefix in ["", "peer-"] {
        flags.push(format!("--{prefix}client-cert-auth=true"));
        for (key, field) in [
            ("trusted-ca-file", "ca_file"),
            ("cert-file", "cert_file"),
            ("key-file", "key_file"),
        ] {
            let path = tls[field].as_str().unwrap_or_default();
            flags.push(format!("--{prefix}{key}={path}"));
        }
    }
    Ok(flags)
}

/// Fails if one of the user's settings, which `get` reads, cannot be combined with automatic TLS.
fn check_conflicts(
    get: impl Fn(&str) -> Option<Setting>,
    allows_plain: bool,
) -> Result<(), ExecError> {
    // These settings bring other certificates, or a configuration file, with which etcd ignores all flags.
    for key in CONFLICTS {
        if let Some(setting) = get(key)
            && setting.value != "false"
        {
            return Err(config_error(
                format!("{setting}, but the agent has --tls-ca-file"),
                "configure etcd with flags or variables and without certificates, or unset \
                 --tls-ca-file",
            ));
        }
    }

    if let Some(setting) = get("listen-client-http-urls")
        && !setting.value.is_empty()
        && allows_plain
    {
        return Err(config_error(
            format!(
                "{setting}, with which etcd serves no plain gRPC clients beside TLS, but the agent \
                 has --tls-allow-plain"
            ),
            "remove that setting of etcd until the move to TLS is complete",
        ));
    }
    Ok(())
}

/// Repeats each URL with each scheme. Unix sockets stay as they are.
fn with_schemes(urls: &str, schemes: &[&str]) -> String {
    let mut converted = Vec::new();
    for url in urls.split(',') {
        if let Some((old_scheme, address)) = url.trim().split_once("://")
            && old_scheme.to_lowercase().starts_with("http")
        {
            for scheme in schemes {
                converted.push(format!("{scheme}://{address}"));
            }
        } else {
            converted.push(url.to_owned());
        }
    }
    converted.join(",")
}
