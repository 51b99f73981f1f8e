//! Runs the `discover` example as a subprocess, so that each test controls the environment variables that the AWS SDK
//! reads.

use std::{
    path::PathBuf,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

/// The exit code after a poll that found no address.
#[cfg(any(feature = "aws", feature = "exec"))]
pub(crate) const EXIT_NO_ADDRESSES: i32 = 2;

/// The exit code after a failed poll.
#[cfg(any(feature = "aws", feature = "exec"))]
pub(crate) const EXIT_POLL_FAILED: i32 = 4;

/// The exit code for an invalid spec.
pub(crate) const EXIT_USAGE: i32 = 64;

/// The usual number of polls for [`discover`].
pub(crate) const ONE_POLL: u32 = 1;

/// The outcome of a command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Output {
    /// Lines of standard output: addresses.
    pub(crate) addrs: Vec<String>,
    /// Lines of standard error: warnings and errors.
    pub(crate) stderr_lines: Vec<String>,
    /// Exit code: 0 for addresses, 2 for none, 4 for a failed poll, 64 for wrong usage.
    pub(crate) code: i32,
    /// Time from start to end.
    pub(crate) elapsed: Duration,
}

/// Runs `discover` for `times` polls, with only the given environment variables set.
pub(crate) fn discover(spec: &str, times: u32, env: &[(&str, &str)]) -> Output {
    #[expect(
        clippy::disallowed_methods,
        reason = "a time-out is measured in real time"
    )]
    let start = Instant::now();
    let output = Command::new(example())
        .arg(spec)
        .arg(times.to_string())
        .env_clear()
        .envs(env.iter().copied())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let lines = |bytes: &[u8]| {
        String::from_utf8_lossy(bytes)
            .lines()
            .map(str::to_owned)
            .collect()
    };
    Output {
        addrs: lines(&output.stdout),
        stderr_lines: lines(&output.stderr),
        code: output.status.code().unwrap_or(-1),
        elapsed: start.elapsed(),
    }
}

/// Returns the path of the `discover` example, which cargo puts in the profile's directory, above the test binary.
pub(crate) fn example() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    test.ancestors()
        .map(|dir| dir.join("examples/discover"))
        .find(|path| path.exists())
        .expect("the example is missing: run without --test, or cargo build --examples first")
}
