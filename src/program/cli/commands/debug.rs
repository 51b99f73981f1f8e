//! Implements `debug bundle`, which collects the agent's diagnostics in one file for troubleshooting.

use std::{
    fs::{OpenOptions, Permissions},
    io::{self, Write as _},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand};
use serde_json::{Map, Value};

use crate::cli::{
    api_flags::ApiFlags,
    client::{BOOTSTRAP_PEEK_PATH, ClientError},
    error::CliError,
    output::{Outcome, Output},
};

/// The API paths whose responses go into a bundle. Secrets are masked or absent in all of them.
const BUNDLE_PATHS: [&str; 13] = [
    "/v1/status",
    "/v1/self",
    "/v1/info",
    "/v1/config",
    "/v1/members",
    "/v1/quorum",
    BOOTSTRAP_PEEK_PATH,
    "/v1/voters",
    "/v1/reachability",
    "/v1/discovery",
    "/v1/notices",
    "/v1/keys",
    "/metrics",
];

/// The flags of `debug`.
#[derive(Debug, Args)]
pub(crate) struct DebugArgs {
    #[command(subcommand)]
    act: DebugSubcommand,
}

/// The subcommands of `debug`.
#[derive(Debug, Subcommand)]
enum DebugSubcommand {
    /// Write the agent's diagnostics to a JSON file
    ///
    /// The file contains the agent's state, configuration, metrics and recent events, but no secrets.
    Bundle {
        #[command(flatten)]
        at: ApiFlags,
        /// Output file, or - for standard output
        #[arg(long, value_name = "FILE", default_value = "chronik-agent-debug.json")]
        output: PathBuf,
    },
}

/// Runs `debug bundle`, which collects the agent's responses in one JSON document for a bug report.
pub(crate) async fn run(args: DebugArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let DebugSubcommand::Bundle { at, output: file } = args.act;
    let client = at.client()?;

    let mut bundle = Map::new();
    for path in BUNDLE_PATHS {
        // No request is a long poll, so the timeout needs no extra time. `/metrics` is not JSON, and is kept as text.
        let part = match client.get(path, Duration::ZERO).await {
            Ok(response) => serde_json::from_slice(&response.body).unwrap_or_else(|_| {
                Value::String(String::from_utf8_lossy(&response.body).into_owned())
            }),
            // Record a refusal in the bundle. For example, an agent without keys refuses `/v1/keys`.
            Err(ClientError::Refused { detail, .. }) => serde_json::json!({ "refused": detail }),
            Err(error) => return Err(error.into()),
        };
        bundle.insert(path.to_owned(), part);
    }

    let mut text = serde_json::to_vec_pretty(&bundle).expect("JSON values always serialise");
    text.push(b'\n');
    if file.as_os_str() == "-" {
        output.out.write_all(&text)?;
        return Ok(Outcome::Done);
    }

    if let Err(error) = write_private(&file, &text) {
        writeln!(
            output.err,
            "--output {}: cannot be written: {error}; name another file, or -",
            file.display()
        )?;
        return Ok(Outcome::Failed);
    }

    let size = text.len().div_ceil(1024);
    writeln!(
        output.out,
        "{}: {size} KB, without secrets; it contains member names and addresses",
        file.display()
    )?;
    Ok(Outcome::Done)
}

/// Writes a file that only its owner can read, because member names and addresses are sensitive too.
fn write_private(path: &Path, text: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;

    // The mode above applies only to a new file. A device such as /dev/null keeps its own.
    if file.metadata()?.is_file() {
        file.set_permissions(Permissions::from_mode(0o600))?;
    }
    file.write_all(text)
}
