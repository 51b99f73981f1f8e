//! Reads the agent unit's `EnvironmentFile=`, so that commands have the agent's settings and credentials.

mod syntax;

use std::{
    env, fs,
    io::{self, ErrorKind},
    os::unix::process::CommandExt as _,
    path::Path,
    process::Command,
};

use chronik_providers::text;

pub use self::syntax::EnvironmentFile;

/// The environment file of the systemd unit.
pub const SYSTEM_FILE: &str = "/etc/chronik-agent/env";
/// Linux limits one variable to 128 KiB, and by default all of them to 2 MiB.
const MAX_BYTES: usize = 1 << 20;

/// Set in the process that has been run again with the file's variables.
const RESTARTED: &str = "CHRONIK_UNIT_ENVIRONMENT_LOADED";

/// Variables that choose an identity. Mixing a caller's with the file's would give neither.
const IDENTITIES: [&str; 7] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_PROFILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AZURE_CLIENT_ID",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "GOOGLE_APPLICATION_CREDENTIALS",
];

impl EnvironmentFile {
    /// Parses a file as systemd does.
    pub fn parse(bytes: &[u8]) -> Self {
        syntax::parse(bytes)
    }

    /// Reads [`SYSTEM_FILE`]. A file that is missing, or that this user may not read, counts as empty.
    pub fn read_system_file() -> io::Result<Self> {
        let bytes = match read_system_bytes() {
            Ok(bytes) => bytes,
            Err(error) if is_unavailable(&error) => return Ok(Self::default()),
            Err(error) => return Err(error),
        };

        let mut file = Self::parse(&bytes);
        for warning in &mut file.warnings {
            *warning = format!("{SYSTEM_FILE}, {warning}");
        }
        Ok(file)
    }
}

/// Returns the contents of [`SYSTEM_FILE`], which must be a regular file within the size limit.
pub fn read_system_bytes() -> io::Result<Vec<u8>> {
    let path = Path::new(SYSTEM_FILE);
    let bytes = fs::metadata(path)
        .and_then(|metadata| text::require_regular(&metadata))
        .and_then(|()| text::read_bytes(path, MAX_BYTES));

    bytes.map_err(|error| {
        if is_unavailable(&error) {
            return error;
        }
        let message = format!(
            "cannot read {SYSTEM_FILE}: {error}; it must be a text file of NAME=VALUE lines"
        );
        io::Error::new(error.kind(), message)
    })
}

/// Passes the warnings about [`SYSTEM_FILE`] to `warn`, and runs this process again with the variables that it lacks,
/// because setting them in place is unsafe. Returns if there is nothing to do.
pub fn restart_with_system_file(warn: impl Fn(&str)) -> io::Result<()> {
    if env::var_os(RESTARTED).is_some() {
        return Ok(());
    }

    let EnvironmentFile {
        mut variables,
        warnings,
    } = EnvironmentFile::read_system_file()?;
    for warning in &warnings {
        warn(warning);
    }

    variables.retain(|name, _| env::var_os(name).is_none());
    let has_own_credentials = IDENTITIES
        .iter()
        .filter_map(env::var_os)
        .any(|value| !value.is_empty());
    if has_own_credentials {
        variables.retain(|name, _| name.starts_with("CHRONIK_AGENT_"));
    }
    // With warnings, the restart keeps a process that `--check` runs as the agent's user from repeating them.
    if variables.is_empty() && warnings.is_empty() {
        return Ok(());
    }

    // `exec` returns only if it fails.
    let error = Command::new(env::current_exe()?)
        .args(env::args_os().skip(1))
        .envs(variables)
        .env(RESTARTED, "1")
        .exec();
    let message = format!("cannot use the variables of {SYSTEM_FILE}: {error}");
    Err(io::Error::new(error.kind(), message))
}

/// Returns true if the file is missing, or this user may not read it.
fn is_unavailable(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::PermissionDenied
    )
}
