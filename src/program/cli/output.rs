//! Defines a command's output streams, output format and outcome.

pub(crate) mod locations;
pub(crate) mod relative_time;
pub(crate) mod summary;
pub(crate) mod table;
pub(crate) mod wait_progress;
pub(crate) mod watch;

use std::io::Write;

use clap::ValueEnum;

/// The outcome of a command that ran without error, which determines the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The command succeeded.
    Done,
    /// The command ran, but the check failed or the change was declined.
    Failed,
    /// Nothing matched.
    NothingMatched,
    /// The timeout expired before the condition was met.
    TimedOut,
    /// A provider failed.
    ProviderFailed,
    /// A signal interrupted the command while it was waiting.
    Stopped,
}

/// The result of any command, including those whose exit codes [`Outcome`] cannot express.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub(crate) struct Completion {
    /// The command's outcome.
    pub(crate) outcome: Outcome,
    /// True if the command succeeded and found that the cluster is degraded.
    pub(crate) degraded: bool,
    /// The exit code of a program that the command ran, if that failed. It takes precedence over `outcome`.
    pub(crate) exit_code: Option<u8>,
}

impl From<Outcome> for Completion {
    fn from(outcome: Outcome) -> Self {
        Self {
            outcome,
            degraded: false,
            exit_code: None,
        }
    }
}

/// The streams that a command writes to.
pub(crate) struct Output<'a> {
    /// Standard output, for results.
    pub(crate) out: &'a mut dyn Write,
    /// Standard error, for progress messages and warnings.
    pub(crate) err: &'a mut dyn Write,
    /// True if standard output is a terminal.
    pub(crate) terminal: bool,
}

/// The output format of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// The API's JSON response.
    Json,
    /// A human-readable table.
    Table,
}
