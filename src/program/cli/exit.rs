//! Chooses the program's exit code, and prints its errors and warnings.

use std::{
    fmt::Display,
    io::{self, Write as _},
    process::ExitCode,
};

use chronik_core::escape::shown;
use chronik_providers::text::abridged;
use chronik_servers::launch::error::ExecError;

use super::{
    error::CliError,
    output::{Completion, Outcome},
};

/// Exit code for a failure that has no code of its own.
pub(crate) const EXIT_FAILURE: u8 = 1;
const EXIT_NOTHING_MATCHED: u8 = 2;
const EXIT_TIMED_OUT: u8 = 3;
const EXIT_PROVIDER_FAILED: u8 = 4;
const EXIT_DEGRADED: u8 = 5;
/// Exit code for a usage or configuration error: EX_USAGE in sysexits.h. Clap's default, 2, means "nothing matched"
/// here.
pub(crate) const EXIT_USAGE: u8 = 64;
/// The code that a shell reports for a process killed by SIGTERM.
pub(crate) const EXIT_STOPPED: u8 = 143;

/// Length limit of a line in an error message, which may quote an oversized value.
const MAX_ERROR_LINE_LEN: usize = 4000;

/// Prints why the command line runs nothing. Clap also returns `--help` and `--version` as errors. They go to standard
/// output, and succeed.
pub(crate) fn after_parse_error(error: &clap::Error) -> ExitCode {
    // A usage error may quote an oversized argument, which `fail` shortens.
    if error.use_stderr() && error.to_string().len() > MAX_ERROR_LINE_LEN {
        return fail(error, EXIT_USAGE);
    }

    // If standard output or error is closed, there is nothing left to do.
    error.print().ok();
    if error.use_stderr() {
        EXIT_USAGE.into()
    } else {
        ExitCode::SUCCESS
    }
}

/// Returns the exit code for the result of a subcommand, and prints its error.
pub(crate) fn after_command(done: Result<Completion, CliError>) -> ExitCode {
    // A command can name the code of a program that it ran.
    if let Some(code) = done.as_ref().ok().and_then(|done| done.exit_code) {
        return code.into();
    }
    // `status` sets this if it finds the cluster degraded.
    let degraded = done.as_ref().is_ok_and(|done| done.degraded);
    match done.map(|done| done.outcome) {
        Ok(Outcome::Done) if degraded => EXIT_DEGRADED.into(),
        Ok(Outcome::Done) => ExitCode::SUCCESS,
        Ok(Outcome::Failed) => ExitCode::FAILURE,
        Ok(Outcome::NothingMatched) => EXIT_NOTHING_MATCHED.into(),
        Ok(Outcome::TimedOut) => EXIT_TIMED_OUT.into(),
        Ok(Outcome::ProviderFailed) => EXIT_PROVIDER_FAILED.into(),
        Ok(Outcome::Stopped) => EXIT_STOPPED.into(),
        Err(
            error @ (CliError::Spec(_)
            | CliError::Token(_)
            | CliError::Usage(_)
            | CliError::NoCommand(_)
            | CliError::Exec(ExecError::Usage(_))),
        ) => fail(&error, EXIT_USAGE),
        // A closed pipe is not an error, as in `chronik-agent members | head -1`.
        Err(CliError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            ExitCode::SUCCESS
        }
        Err(error) => fail(&error, EXIT_FAILURE),
    }
}

/// Prints `error`, and returns `code`.
pub(crate) fn fail(error: &dyn Display, code: u8) -> ExitCode {
    report(error);
    code.into()
}

/// Prints a warning to standard error.
pub(crate) fn warn(warning: &dyn Display) {
    report(&format_args!("warning: {warning}"));
}

pub(crate) fn report(message: &dyn Display) {
    // The message may quote text from another host, so control characters are escaped.
    let message = message.to_string();
    let lines: Vec<_> = message
        .lines()
        .map(|line| abridged(&shown(line), MAX_ERROR_LINE_LEN).into_owned())
        .collect();
    // If standard error is closed, there is nothing left to do.
    writeln!(io::stderr(), "chronik-agent: {}", lines.join("\n")).ok();
}
