//! Checks the files that a driver opens only when it first needs them.

use std::path::Path;

#[cfg(feature = "tls")]
use super::client::tls::connector;
use super::{admin_credential, client::tls::TlsFiles, error::Fault, server_flag::ServerFlag};

/// Opens and parses each configured file. Returns one message for each unusable file, beginning with its flag.
pub(crate) fn check_files(server: Option<&ServerFlag>, files: &TlsFiles) -> Vec<String> {
    let checks = [
        ("--server", server.map(ServerFlag::check_address)),
        (
            "--server-secret-file",
            files
                .secret
                .as_deref()
                .map(|path| check_secret(server, path)),
        ),
        #[cfg(feature = "tls")]
        (
            "--server-ca-file",
            files.ca.as_deref().map(connector::check_ca),
        ),
        #[cfg(feature = "tls")]
        (
            "--server-cert-file",
            files.cert.as_deref().map(connector::check_cert),
        ),
        #[cfg(feature = "tls")]
        (
            "--server-key-file",
            files
                .key
                .as_deref()
                .zip(files.cert.as_deref())
                .map(|(key, cert)| connector::check_key(key, cert)),
        ),
    ];
    checks
        .into_iter()
        .filter_map(|(flag, checked)| Some(format!("{flag} {}", checked?.err()?)))
        .collect()
}

fn check_secret(server: Option<&ServerFlag>, path: &Path) -> Result<(), String> {
    let checked = match server {
        Some(server) => (server.kind().properties().check_secret)(path),
        None => admin_credential::read(path).map(drop),
    };
    checked.map_err(|fault| {
        if let Fault::Secret(problem) = fault {
            problem
        } else {
            fault.to_string()
        }
    })
}
