//! Turns etcd's command line into one with mutual TLS on the client and peer ports.

use serde_json::Value;

use crate::{
    pki::certificate::HOST_NAME,
    servers::launch::{
        error::ExecError,
        setting_origin::{Setting, config_error},
    },
};

pub(super) const CONFLICTS: [&str; 9] = [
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
pub(super) fn flags(
    get: impl Fn(&str) -> Option<Setting>,
    tls: &Value,
    peer_scheme: &str,
) -> Result<Vec<String>, ExecError> {
    if let Some(own) = CONFLICTS
        .into_iter()
        .filter_map(&get)
        .find(|it| it.value != "false")
    {
        return Err(config_error(
            format!("{own}, but the agent has --tls-ca-file"),
            "configure etcd with flags or variables and without certificates, or unset --tls-ca-file",
        ));
    }
    if let Some(own) = get("listen-client-http-urls")
        .filter(|it| tls["allow_plain"] == true && !it.value.is_empty())
    {
        return Err(config_error(
            format!(
                "{own}, with which etcd serves no plain gRPC clients beside TLS, but the agent has --tls-allow-plain"
            ),
            "remove that setting of etcd until the move to TLS is complete",
        ));
    }
    let client: &[&str] = if tls["allow_plain"] == true {
        &["http", "https"]
    } else {
        &["https"]
    };
    let local_client = get("listen-client-urls")
        .is_none()
        .then_some("http://localhost:2379");
    let mut flags = vec![format!("--peer-cert-allowed-cn={HOST_NAME}")];
    for (key, default, schemes) in [
        (
            "listen-peer-urls",
            Some("http://localhost:2380"),
            &[peer_scheme][..],
        ),
        ("listen-client-urls", local_client, client),
        ("listen-client-http-urls", None, client),
        ("advertise-client-urls", local_client, &client[..1]),
    ] {
        let own = get(key);
        if let Some(own) = own.as_ref().filter(|it| !it.is_literal()) {
            let fix = "expand it before `exec`, or use a {{ }} template";
            return Err(config_error(
                format!("{own}, which cannot be switched to TLS"),
                fix,
            ));
        }
        let urls = own.as_ref().map(|it| &*it.value).or(default);
        flags.extend(urls.map(|urls| format!("--{key}={}", with_schemes(urls, schemes))));
    }
    for prefix in ["", "peer-"] {
        flags.push(format!("--{prefix}client-cert-auth=true"));
        for (key, file) in [
            ("trusted-ca-file", "ca_file"),
            ("cert-file", "cert_file"),
            ("key-file", "key_file"),
        ] {
            flags.push(format!(
                "--{prefix}{key}={}",
                tls[file].as_str().unwrap_or_default()
            ));
        }
    }
    Ok(flags)
}

/// Repeats each URL with each scheme. Unix sockets stay as they are.
fn with_schemes(urls: &str, schemes: &[&str]) -> String {
    let convert = |url: &str| match url.trim().split_once("://") {
        Some((own, address)) if own.to_lowercase().starts_with("http") => schemes
            .iter()
            .map(|scheme| format!("{scheme}://{address}"))
            .collect(),
        _ => vec![url.to_owned()],
    };
    Vec::from_iter(urls.split(',').flat_map(convert)).join(",")
}
