//! Implements `tls`, which creates and rotates the CA and issues client certificates. It needs no agent.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use chronik_core::escape::shown;
use chronik_os::{atomic_file, clock::wall_time, private_file};
use chronik_servers::pki::{
    authority::{Authority, check_client_name, find_anchor, read_certificates, read_private},
    certificate::{format_time, unix_seconds},
};
use clap::{Args, Subcommand};

use crate::cli::{
    error::CliError,
    output::{Outcome, Output},
};

/// Manage the CA of automatic TLS, and issue client certificates
#[derive(Debug, Args)]
pub(crate) struct TlsArgs {
    /// The CA file, or the cluster's secrets file; `issue` also takes env:NAME
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "CHRONIK_AGENT_TLS_CA_FILE",
        default_value = "/etc/chronik-agent/ca.pem"
    )]
    ca_file: PathBuf,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a CA that is valid for ten years
    Init,
    /// Issue a client certificate, as NAME.crt, NAME.key and ca.crt
    Issue {
        /// The CommonName, which is the user if etcd has authentication enabled
        #[arg(value_parser = parse_name)]
        name: String,
        /// Directory for the files
        #[arg(long, value_name = "DIR", default_value = ".")]
        out: PathBuf,
        /// How long the certificate is valid
        #[arg(
            long,
            value_name = "DURATION",
            default_value = "365d",
            value_parser = humantime::parse_duration
        )]
        valid_for: Duration,
    },
    /// Sign with a new CA, and go on trusting the old one
    Rotate,
    /// Stop trusting every CA but the one that signs
    Retire,
}

fn parse_name(name: &str) -> Result<String, String> {
    if name == "ca" {
        return Err("is the name of the CA's file: choose another".to_owned());
    }
    check_client_name(name).map(|()| name.to_owned())
}

pub(crate) fn run(
    TlsArgs { ca_file, action }: &TlsArgs,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let result = match action {
        Action::Init => init(ca_file),
        Action::Issue {
            name,
            out,
            valid_for,
        } => issue(ca_file, name, out, *valid_for),
        Action::Rotate => change(
            ca_file,
            |authority| authority.rotate(wall_time()),
            "issue new client certificates and retire the old CA",
        ),
        Action::Retire => change(
            ca_file,
            retire,
            "restart the servers in turn, and then restart every client with new files",
        ),
    };

    match result {
        Ok(message) => {
            writeln!(output.out, "{message}")?;
            Ok(Outcome::Done)
        }
        Err(error) => {
            writeln!(output.err, "{}", shown(&error))?;
            Ok(Outcome::Failed)
        }
    }
}

/// Creates a CA in a new private file at `path`, and returns the message to print. Fails if the file exists.
fn init(path: &Path) -> Result<String, String> {
    // This refuses `env:NAME`, which cannot be written. It does not require the file to exist.
    private_file::require_file(path)?;
    if path.exists() {
        return Err(format!(
            "{} already exists: use that CA, or give another --ca-file",
            path.display()
        ));
    }

    let authority = Authority::generate(wall_time())?;
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).map_err(cannot_write(path))?;
    }
    atomic_file::create_new(path, authority.to_pem().as_bytes(), 0o600)
        .map_err(cannot_write(path))?;

    Ok(describe(
        path,
        &authority,
        "set --tls-ca-file on their agents",
    ))
}

/// Writes a client's certificate, key and CA bundle to `dir`. Existing files are overwritten only in a renewal.
fn issue(ca_file: &Path, name: &str, dir: &Path, lifetime: Duration) -> Result<String, String> {
    let authority = Authority::read(ca_file)?;
    let credential = authority.issue_client(name, wall_time(), Some(lifetime))?;
    let ca = dir.join("ca.crt");
    let cert = dir.join(format!("{name}.crt"));
    let key = dir.join(format!("{name}.key"));

    // It is a renewal if `ca.crt` is a bundle of this CA, is not a CA file with its key, which must not be overwritten,
    // and any existing certificate belongs to the client `name`.
    let old_bundle = read_certificates(&ca);
    let is_same_ca = authority.is_trusted_by(&old_bundle)
        || find_anchor(authority.certificates(), &old_bundle).is_some();
    let is_renewal =
        is_same_ca && Authority::read(&ca).is_err() && is_absent_or_issued_to(name, &cert, &key);
    if !is_renewal && let Some(other) = [&key, &cert, &ca].into_iter().find(|path| path.exists()) {
        return Err(format!(
            "{} exists, and was not issued by this CA: give another --out DIR",
            other.display()
        ));
    }

    fs::create_dir_all(dir).map_err(cannot_write(dir))?;
    let (bundle, has_root) = authority.client_bundle(&old_bundle);
    replace(&ca, &bundle, 0o644)?;
    replace(&key, &credential.key, 0o600)?;
    replace(&cert, &credential.cert, 0o644)?;

    let ca = ca.display();
    let cert = cert.display();
    let key = key.display();
    let end = format_time(unix_seconds(credential.expires));
    let mut message = format!("Wrote {cert}, {key} and {ca}. The certificate expires at {end}.");
    if !has_root {
        message += &format!(
            "\nThe CA is an intermediate: append its chain up to the root to {ca}, \
             or clients such as Python reject it."
        );
    }
    Ok(message)
}

/// Returns true if neither file exists, or the certificate is that of the client `name`.
fn is_absent_or_issued_to(name: &str, cert: &Path, key: &Path) -> bool {
    if !key.exists() && !cert.exists() {
        return true;
    }
    let chain = read_certificates(cert);
    chain
        .first()
        .is_some_and(|leaf| leaf.subject == format!("CN={name}"))
}

fn retire(authority: &Authority) -> Result<Authority, String> {
    let remaining = authority.retire_others();
    if remaining == *authority {
        return Err(
            "the file has only one CA, so nothing was retired: run `tls rotate` first".to_owned(),
        );
    }
    Ok(remaining)
}

/// Rewrites the CA in the file, and returns a message that ends with the `next` step for the user.
fn change(
    path: &Path,
    change: impl Fn(&Authority) -> Result<Authority, String>,
    next: &str,
) -> Result<String, String> {
    private_file::require_file(path)?;
    let authority = change(&Authority::read(path)?)?;
    replace(path, &authority.replace_in(&read_private(path)?)?, 0o600)?;
    Ok(describe(path, &authority, next))
}

/// An existing file keeps its mode, and a symbolic link its target.
fn replace(path: &Path, text: &str, mode: u32) -> Result<(), String> {
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let mode = fs::metadata(&target).map_or(mode, |metadata| metadata.mode() & 0o777);
    atomic_file::replace(&target, text.as_bytes(), mode).map_err(cannot_write(path))
}

fn describe(path: &Path, authority: &Authority, next: &str) -> String {
    let path = path.display();
    let signer = authority.signer();
    format!(
        "{path} signs as {:?}, until {}.\nInstall it on every server's host, then {next}.",
        signer.subject,
        format_time(signer.validity.not_after)
    )
}

fn cannot_write(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("cannot write {}: {error}", path.display())
}
