//! Derives the agent's connection to its server from `--tls-ca-file`.

use std::path::Path;

use chronik_servers::{
    ServerFlag,
    pki::{self, settings::TlsSettings},
};

use super::{address::EndpointFlag, error::ConfigError, parsed_settings::ConfigBuilder};

/// The SRV name under which etcd's clients look for TLS ports.
const TLS_CLIENT_ENDPOINT: &str = "etcd-client-ssl";

/// Rejects flags that need `--tls-ca-file` without it, and those that conflict with it.
pub(super) fn check(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    let has_ca = flags.tls.ca_file.is_some();
    let files = &flags.server_tls;
    let has_own_files = files.ca.is_some() || files.cert.is_some() || files.key.is_some();

    let conflict = if !has_ca && flags.tls != TlsSettings::default() {
        "--tls-name, --tls-lifetime and --tls-allow-plain need --tls-ca-file: \
         set it, or leave them out"
    } else if has_ca && flags.server.is_none() {
        "--tls-ca-file needs --server: keep the CA's key off hosts that have no server"
    } else if has_ca && has_own_files {
        "--tls-ca-file replaces --server-ca-file, --server-cert-file and --server-key-file: \
         leave those out"
    } else {
        return Ok(());
    };
    Err(ConfigError::Together(conflict.to_owned()))
}

/// Names the agent's own certificate, and switches an etcd's URL to TLS.
pub(super) fn use_certificates(flags: &mut ConfigBuilder, state_dir: &Path) {
    let allows_plain = flags.tls.allows_plain;
    match &mut flags.server {
        Some(ServerFlag::Etcd(url)) => url.is_secure |= !allows_plain,
        // Any other server needs the certificate only if its URL asks for TLS.
        Some(server) if server.is_secure() => {}
        _ => return,
    }

    let [ca, cert, key] = pki::host::files(state_dir);
    flags.server_tls.ca = Some(ca);
    flags.server_tls.cert = Some(cert);
    flags.server_tls.key = Some(key);
}

/// Announces etcd's client port under its name for TLS too.
pub(super) fn with_tls_endpoint(mut flags: ConfigBuilder) -> ConfigBuilder {
    let is_etcd = matches!(flags.server, Some(ServerFlag::Etcd(_)));
    let requires_tls = flags.tls.ca_file.is_some() && !flags.tls.allows_plain;
    let is_announced = find_endpoint(&flags, TLS_CLIENT_ENDPOINT).is_some();
    if !is_etcd || !requires_tls || is_announced {
        return flags;
    }

    if let Some(client) = find_endpoint(&flags, "client").cloned()
        && let Ok(name) = TLS_CLIENT_ENDPOINT.parse()
    {
        flags.endpoints.push(EndpointFlag { name, ..client });
    }
    flags
}

fn find_endpoint<'a>(flags: &'a ConfigBuilder, name: &str) -> Option<&'a EndpointFlag> {
    flags
        .endpoints
        .iter()
        .find(|endpoint| endpoint.name.as_str() == name)
}
