//! Checks the files that a driver opens only when it first needs them.

use std::path::Path;

#[cfg(feature = "tls")]
use super::client::tls::connector;
use super::{admin_credential, client::tls::TlsFiles, error::Fault, server_flag::ServerFlag};

/// Opens and parses each configured file. Returns one message for each unusable file, beginning with its flag.
pub fn check_files(server: Option<&ServerFlag>, files: &TlsFiles) -> Vec<String> {
    let mut problems = Vec::new();
    let mut record = |flag: &str, result: Result<(), String>| {
        if let Err(problem) = result {
            problems.push(format!("{flag} {problem}"));
        }
    };

    if let Some(server) = server {
        // The address may itself name local files, which `check_address` checks.
        record("--server", server.check_address());
    }
    if let Some(secret) = &files.secret {
        record("--server-secret-file", check_secret(server, secret));
    }

    #[cfg(feature = "tls")]
    {
        if let Some(ca) = &files.ca {
            record("--server-ca-file", connector::check_ca(ca));
        }
        if let Some(cert) = &files.cert {
            record("--server-cert-file", connector::check_cert(cert));
            // The key is checked against the certificate, and so not at all without one.
            if let Some(key) = &files.key {
                record("--server-key-file", connector::check_key(key, cert));
            }
        }
    }
    problems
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
