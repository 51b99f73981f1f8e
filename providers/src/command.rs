//! Runs a user-supplied shell command with a timeout. On timeout, the command and all its child processes are killed.

use std::time::Duration;

use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time::timeout,
};

use crate::{process_group::ShellProcessGroup, redact::mask, sanitize::one_line};

/// Number of bytes kept from the end of the command's standard error, where the reason for a failure usually is.
const STDERR_TAIL_BYTES: usize = 4096;

/// Maximum number of characters shown from the last line of standard error.
const MAX_ERROR_CHARS: usize = 200;

/// Runs a command through the shell, and returns its standard output, which may be at most `max_bytes` bytes.
///
/// # Errors
/// Returns a message that completes "the command ", and includes the last line of standard error.
pub(crate) async fn run(
    command: &str,
    time_limit: Duration,
    max_bytes: usize,
) -> Result<Vec<u8>, String> {
    // Dropping the group kills its processes.
    let mut group = ShellProcessGroup::start(command)
        .map_err(|e| format!("cannot be started (it needs `sh`): {e}"))?;

    match timeout(time_limit, wait_for_output(&mut group, max_bytes)).await {
        Ok(result) => result,
        Err(_) => Err(format!(
            "or one of its child processes did not finish within {time_limit:?} and was killed"
        )),
    }
}

/// Reads both outputs of the command to their end, and returns the standard output if it then exits successfully.
async fn wait_for_output(
    group: &mut ShellProcessGroup,
    max_bytes: usize,
) -> Result<Vec<u8>, String> {
    let shell = &mut group.0;
    let stdout = read(shell.stdout.take(), max_bytes);
    let stderr = read_tail(shell.stderr.take());
    let (stdout, stderr) = tokio::try_join!(stdout, stderr)?;

    let status = shell
        .wait()
        .await
        .map_err(|e| format!("cannot be waited for: {e}"))?;
    if status.success() {
        return Ok(stdout);
    }

    match last_line(&stderr) {
        Some(line) => Err(format!("failed ({status}): {line}")),
        None => Err(format!("failed ({status})")),
    }
}

/// Reads a stream to its end, or fails as soon as it exceeds `max_bytes`. The command is then killed, because `run`
/// drops its process group.
async fn read(output: Option<impl AsyncRead + Unpin>, max_bytes: usize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    if let Some(output) = output {
        // One byte more shows whether the limit is exceeded.
        let read = output
            .take(max_bytes as u64 + 1)
            .read_to_end(&mut bytes)
            .await;
        read.map_err(|e| format!("cannot be read: {e}"))?;
    }

    if bytes.len() > max_bytes {
        return Err(format!(
            "printed more than {} MiB and was killed",
            max_bytes >> 20
        ));
    }
    Ok(bytes)
}

/// Reads a stream to its end, and returns only the last bytes.
async fn read_tail(output: Option<impl AsyncRead + Unpin>) -> Result<Vec<u8>, String> {
    let mut tail = Vec::new();
    let Some(mut output) = output else {
        return Ok(tail);
    };

    let mut buffer = [0; STDERR_TAIL_BYTES];
    loop {
        let length = output
            .read(&mut buffer)
            .await
            .map_err(|e| format!("cannot be read: {e}"))?;
        if length == 0 {
            return Ok(tail);
        }

        tail.extend_from_slice(&buffer[..length]);
        let excess = tail.len().saturating_sub(STDERR_TAIL_BYTES);
        tail.drain(..excess);
    }
}

fn last_line(stderr: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(stderr);
    let line = text
        .lines()
        .rev()
        .map(one_line)
        .find(|line| !line.is_empty())?;

    // Mask before truncating, because a truncated credential would not be recognised.
    Some(mask(&line).chars().take(MAX_ERROR_CHARS).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG_TIMEOUT: Duration = Duration::from_secs(30);
    const MAX_OUTPUT_BYTES: usize = 10;

    #[tokio::test]
    async fn returns_standard_output() {
        assert_eq!(
            run(
                "echo a; echo b >&2; printf c",
                LONG_TIMEOUT,
                MAX_OUTPUT_BYTES
            )
            .await,
            Ok(b"a\nc".to_vec())
        );
    }

    #[tokio::test]
    async fn error_includes_exit_status_and_last_stderr_line() {
        for (command, fault) in [
            (
                "echo first >&2; echo last >&2; echo >&2; exit 3",
                "failed (exit status: 3): last",
            ),
            ("exit 1", "failed (exit status: 1)"),
            ("kill -9 $$", "failed (signal: 9 (SIGKILL))"),
        ] {
            assert_eq!(
                run(command, LONG_TIMEOUT, MAX_OUTPUT_BYTES).await,
                Err(fault.to_owned()),
                "{command}"
            );
        }

        let missing = run("no-such-command-here", LONG_TIMEOUT, MAX_OUTPUT_BYTES)
            .await
            .unwrap_err();
        assert!(
            missing.starts_with("failed (exit status: 127): "),
            "{missing}"
        );
        assert!(missing.contains("not found"), "{missing}");
    }

    #[tokio::test]
    async fn endless_standard_output_ends_at_the_output_limit() {
        let limit_bytes = 10;

        let error = run("yes", LONG_TIMEOUT, limit_bytes).await.unwrap_err();

        // The message rounds the limit down to whole MiB.
        assert_eq!(error, "printed more than 0 MiB and was killed");
    }

    #[tokio::test]
    async fn endless_standard_error_ends_at_the_timeout_instead_of_the_output_limit() {
        let time_limit = Duration::from_millis(200);

        let error = run("yes >&2", time_limit, MAX_OUTPUT_BYTES)
            .await
            .unwrap_err();

        // The caller puts "the command" before this message.
        assert_eq!(
            error,
            "or one of its child processes did not finish within 200ms and was killed"
        );
    }

    /// Waits until no process has `mark` in its command line, and returns false on timeout. A killed process disappears
    /// only when its parent reaps it.
    async fn matching_processes_exit(mark: &str) -> bool {
        let is_there = || {
            let entries = std::fs::read_dir("/proc").unwrap().map_while(Result::ok);
            let mut lines =
                entries.filter_map(|entry| std::fs::read(entry.path().join("cmdline")).ok());
            lines.any(|line| String::from_utf8_lossy(&line).contains(mark))
        };
        let gone = async {
            while is_there() {
                tokio::task::yield_now().await;
            }
        };
        timeout(LONG_TIMEOUT, gone).await.is_ok()
    }

    #[tokio::test]
    async fn timeout_kills_command_and_its_children() {
        // The duration is far longer than the test, and identifies its processes.
        let unique_seconds = format!("84{}", std::process::id());
        let time_limit = Duration::from_millis(200);

        for command in [
            format!("sleep {unique_seconds} & sleep {unique_seconds}; true"),
            // The shell exits, but its child keeps standard output open.
            format!("sleep {unique_seconds} & echo 10.0.0.1"),
        ] {
            let result = run(&command, time_limit, MAX_OUTPUT_BYTES).await;

            assert!(result.is_err(), "{command}");
            assert!(matching_processes_exit(&unique_seconds).await, "{command}");
        }
    }

    #[tokio::test]
    async fn cancellation_kills_command_and_its_children() {
        // The duration is far longer than the test, and identifies its processes.
        let unique_seconds = format!("86{}", std::process::id());
        let command = format!("sleep {unique_seconds} & sleep {unique_seconds}; true");

        let running = run(&command, LONG_TIMEOUT, MAX_OUTPUT_BYTES);
        let was_cancelled = timeout(Duration::from_millis(200), running).await.is_err();

        assert!(was_cancelled);
        assert!(matching_processes_exit(&unique_seconds).await);
    }
}
