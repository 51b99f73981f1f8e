//! Implements `tls`, which creates and rotates the CA and issues client certificates. It needs no agent.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use chronik_core::escape::shown;
use clap::{Args, Subcommand};

use crate::{
    cli::{
        error::CliError,
        output::{Outcome, Output},
    },
    os::{atomic_file, clock::wall_time, private_file},
    pki::{
        authority::{Authority, check_client_name, find_anchor, read_certificates, read_private},
        certificate::{format_time, unix_seconds},
    },
};

/// Manage the CA of automatic TLS, and issue client certificates
#[derive(Debug, Args)]
pub(crate) struct TlsArgs {
    /// The CA file, or the cluster's secrets file; `issue` also takes env:NAME
    #[arg(long, global = true, value_name = "FILE", aliases = ["tls-ca-file", "secrets"], env = "CHRONIK_AGENT_TLS_CA_FILE", default_value = "/etc/chronik-agent/ca.pem")]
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
        #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = humantime::parse_duration)]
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
            |it| it.rotate(wall_time()),
            "issue new client certificates and retire the old CA",
        ),
        Action::Retire => change(ca_file, retire, "restart the servers in turn"),
    };
    match &result {
        Ok(message) => writeln!(output.out, "{message}")?,
        Err(error) => writeln!(output.err, "{}", shown(error))?,
    }
    Ok(if result.is_ok() {
        Outcome::Done
    } else {
        Outcome::Failed
    })
}

fn init(path: &Path) -> Result<String, String> {
    private_file::require_file(path)?;
    if path.exists() {
        return Err(format!(
            "{} already exists: use that CA, or give another --ca-file",
            path.display()
        ));
    }
    let authority = Authority::generate(wall_time())?;
    path.parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| atomic_file::create_new(path, authority.to_pem().as_bytes(), 0o600))
        .map_err(cannot_write(path))?;
    Ok(describe(
        path,
        &authority,
        "set --tls-ca-file on their agents",
    ))
}

fn issue(ca_file: &Path, name: &str, dir: &Path, lifetime: Duration) -> Result<String, String> {
    let authority = Authority::read(ca_file)?;
    let credential = authority.issue_client(name, wall_time(), Some(lifetime))?;
    let [ca, cert, key] = [
        "ca.crt".to_owned(),
        format!("{name}.crt"),
        format!("{name}.key"),
    ]
    .map(|it| dir.join(it));
    let bundle = read_certificates(&ca);
    let is_renewal = (authority.is_trusted_by(&bundle)
        || find_anchor(authority.certificates(), &bundle).is_some())
        && Authority::read(&ca).is_err()
        && (!key.exists() && !cert.exists()
            || read_certificates(&cert)
                .first()
                .is_some_and(|it| it.subject == format!("CN={name}")));
    if let Some(other) = [&key, &cert, &ca]
        .into_iter()
        .find(|it| it.exists() && !is_renewal)
    {
        return Err(format!(
            "{} exists, and was not issued by this CA: give another --out DIR",
            other.display()
        ));
    }
    fs::create_dir_all(dir).map_err(cannot_write(dir))?;
    let (bundle, has_root) = authority.client_bundle(&bundle);
    for (path, text, mode) in [
        (&ca, &bundle, 0o644),
        (&key, &credential.key, 0o600),
        (&cert, &credential.cert, 0o644),
    ] {
        replace(path, text, mode)?;
    }
    let ([ca, cert, key], end) = (
        [&ca, &cert, &key].map(|it| it.display()),
        format_time(unix_seconds(credential.expires)),
    );
    let mut message = format!("Wrote {cert}, {key} and {ca}. The certificate expires at {end}.");
    if !has_root {
        message += &format!(
            "\nThe CA is an intermediate: append its chain up to the root to {ca}, or clients such as Python reject it."
        );
    }
    Ok(message)
}

fn retire(authority: &Authority) -> Result<Authority, String> {
    let retired = Some(authority.retire_others()).filter(|it| it != authority);
    retired.ok_or_else(|| {
        "the file has only one CA, so nothing was retired: run `tls rotate` first".to_owned()
    })
}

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
    let mode = fs::metadata(&target).map_or(mode, |it| it.mode() & 0o777);
    atomic_file::replace(&target, text.as_bytes(), mode).map_err(cannot_write(path))
}

fn describe(path: &Path, authority: &Authority, next: &str) -> String {
    let (path, signer) = (path.display(), authority.signer());
    format!(
        "{path} signs as {:?}, until {}.\nInstall it on every server's host, then {next}.",
        signer.subject,
        format_time(signer.validity.not_after)
    )
}

fn cannot_write(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("cannot write {}: {error}", path.display())
}
