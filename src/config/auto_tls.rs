//! Derives the agent's connection to its server from `--tls-ca-file`.

use std::path::Path;

use super::{address::EndpointFlag, error::ConfigError, parsed_settings::ParsedFlags};
use crate::{
    pki::{self, settings::TlsSettings},
    servers::ServerFlag,
};

/// The SRV name under which etcd's clients look for TLS ports.
const TLS_CLIENT_ENDPOINT: &str = "etcd-client-ssl";

pub(super) fn check(draft: &ParsedFlags) -> Result<(), ConfigError> {
    let files = &draft.server_tls;
    let conflict = match (&draft.tls.ca_file, &draft.server) {
        (None, _) if draft.tls != TlsSettings::default() => {
            "--tls-name, --tls-lifetime and --tls-allow-plain need --tls-ca-file: set it, or leave them out"
        }
        (Some(_), None) => {
            "--tls-ca-file needs --server: keep the CA's key off hosts that have no server"
        }
        (Some(_), _) if files.ca.is_some() || files.cert.is_some() || files.key.is_some() => {
            "--tls-ca-file replaces --server-ca-file, --server-cert-file and --server-key-file: leave those out"
        }
        _ => return Ok(()),
    };
    Err(ConfigError::Together(conflict.to_owned()))
}

/// Names the agent's own certificate, and switches an etcd's URL to TLS.
pub(super) fn use_certificates(draft: &mut ParsedFlags, state_dir: &Path) {
    let allows_plain = draft.tls.allows_plain;
    match &mut draft.server {
        Some(ServerFlag::Etcd(url)) => url.is_secure |= !allows_plain,
        Some(server) if server.is_secure() => {}
        _ => return,
    }
    let files = &mut draft.server_tls;
    [files.ca, files.cert, files.key] = pki::host::files(state_dir).map(Some);
}

/// Announces etcd's client port under its name for TLS too.
pub(super) fn with_tls_endpoint(mut draft: ParsedFlags) -> ParsedFlags {
    let find = |name| {
        draft
            .endpoints
            .iter()
            .find(|it| it.name.as_str() == name)
            .cloned()
    };
    if let (Some(_), Some(ServerFlag::Etcd(_)), false) =
        (&draft.tls.ca_file, &draft.server, draft.tls.allows_plain)
        && let (Some(client), None, Ok(name)) = (
            find("client"),
            find(TLS_CLIENT_ENDPOINT),
            TLS_CLIENT_ENDPOINT.parse(),
        )
    {
        draft.endpoints.push(EndpointFlag { name, ..client });
    }
    draft
}
