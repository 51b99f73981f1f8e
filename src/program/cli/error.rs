//! Defines the error types of the CLI commands.

use std::{io, path::PathBuf};

use chronik_core::wire::KeyError;
use chronik_node::storage::api_token::TokenError;
use chronik_servers::launch::error::ExecError;

use super::client::ClientError;

/// An error that stops a CLI command.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CliError {
    /// A request to the agent failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The API token could not be loaded.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The provider spec given to `discover` is invalid.
    #[error("{}", chronik_node::config::explain_spec_error(.0))]
    Spec(#[from] chronik_providers::SpecError),
    /// A backup store could not be read.
    #[error(transparent)]
    Store(#[from] chronik_backup::StoreError),
    /// The demo could not run.
    #[error(transparent)]
    Demo(#[from] DemoError),
    /// `exec` could not start the server.
    #[error(transparent)]
    Exec(#[from] ExecError),
    /// The key file given to `keys install` is unreadable or invalid.
    #[error("{}: {error}", file.display())]
    Key {
        /// The path of the key file.
        file: PathBuf,
        /// The problem with the key file.
        error: KeyInstallInputError,
    },
    /// The certificate file or id list given to `bootstrap verify` is unreadable or invalid.
    #[error("{}: {error}", file.display())]
    Proof {
        /// The path of the input file.
        file: PathBuf,
        /// The problem with the input file.
        error: VerifyInputError,
    },
    /// `man` was given an unknown command.
    #[error("unknown command `{0}`: `chronik-agent --help` lists the commands")]
    NoCommand(String),
    /// The template given to `members` could not be rendered.
    #[error("{0}")]
    Template(String),
    /// The flags, or a file that they name, are invalid.
    #[error("{0}")]
    Usage(String),
    /// The command could not do its work. The message says why.
    #[error("{0}")]
    Failed(String),
    /// Standard output is closed or full.
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
}

impl From<String> for CliError {
    fn from(message: String) -> Self {
        Self::Failed(message)
    }
}

/// An error in an input file of `bootstrap verify`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VerifyInputError {
    /// The file could not be read.
    #[error("cannot read it: {0}")]
    File(io::Error),
    /// The file is not valid JSON.
    #[error("invalid JSON ({0}): pass the output of `chronik-agent bootstrap --format json`")]
    Json(serde_json::Error),
    /// The file contains no certificate.
    #[error(
        "the file has no `certificate`: no cluster was bootstrapped, \
         or the cluster was adopted; pass the output of `chronik-agent bootstrap --format json` \
         from an agent that knows the cluster"
    )]
    Missing,
    /// The certificate is malformed or fails verification.
    #[error("NOT PROVEN: {0}; do not trust the source of this bootstrap certificate")]
    NotProven(serde_json::Error),
    /// A line of the id list contains an invalid node id.
    #[error("line {line}: {error}")]
    Id {
        /// The line number.
        line: usize,
        /// The reason why the id is invalid.
        error: chronik_core::node::InvalidName,
    },
}

/// An error that stops the demo.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DemoError {
    /// The demo's temporary directory is not writable.
    #[error("cannot write to {path}: {error}: set TMPDIR to another directory")]
    Directory {
        /// The path of the directory.
        path: String,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// No free loopback ports were found.
    #[error("no free ports on 127.0.0.1: {0}")]
    Ports(io::Error),
    /// The requested server's executable is not on `PATH`.
    #[error("cannot find `{0}` in PATH: install it, or leave out --server")]
    NoServer(&'static str),
    /// An agent process could not be started.
    #[error("cannot start an agent: {0}")]
    Start(io::Error),
    /// All agents exited unexpectedly. Holds the last log line of the first agent.
    #[error("all agents have exited; the first agent's log ends with: {0}")]
    AllEnded(String),
}

/// An error in the key file given to `keys install`. The message never includes the file's content.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyInstallInputError {
    /// The file could not be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file does not contain a valid key.
    #[error(transparent)]
    Keys(#[from] KeyError),
    /// The file contains this many keys instead of one.
    #[error("the file contains {0} keys: give a file with only the key to install")]
    Several(usize),
}
