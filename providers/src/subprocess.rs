//! Runs a user-supplied program to completion, with limits on its run time and output. The processes that remain in its
//! process group are killed afterwards, except for the background jobs of an event handler.

use std::{
    io,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, stream::try_unfold};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, ChildStderr, ChildStdin, Command},
    task::JoinSet,
};

use crate::{redact::mask, sanitize::one_line};

/// Number of bytes kept from the end of the program's standard error, of which only the last line is shown.
const STDERR_TAIL: usize = 4 << 10;
/// Maximum number of characters shown from the last line of standard error.
const MAX_ERROR_CHARS: usize = 200;
/// Interval between checks for the exit of a program that has closed its output, which it normally does by exiting.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Time after a handler's exit in which the rest of its standard error is read.
const STDERR_GRACE: Duration = Duration::from_millis(50);
/// The capacity of a pipe, and so the most that one read returns.
const PIPE_BYTES: usize = 64 << 10;

/// Exit codes that say nothing about the program's subject: `EX_NOPERM`, and a shell's "not executable" and "not found".
const INCONCLUSIVE_CODES: [i32; 3] = [77, 126, 127];

/// The reason why a program failed.
#[derive(Debug, thiserror::Error)]
pub enum SubprocessError {
    /// The program timed out.
    #[error("it timed out after {} s, and was killed", .0.as_secs())]
    Late(Duration),
    /// The program's standard output exceeded the size limit.
    #[error("it wrote more than {0} bytes, and was killed")]
    TooLong(usize),
    /// The program could not be started, or exited with code 77, 126 or 127.
    #[error("{0}")]
    Inconclusive(String),
    /// The program exited with any other error.
    #[error("{0}")]
    Failed(String),
}

/// A child process that leads its own process group. The group is killed by [`Self::wait`], or on drop if the child
/// has not been reaped.
struct SubprocessGroup {
    child: Child,
}

impl SubprocessGroup {
    fn spawn(mut command: Command, stdout: Stdio) -> Result<Self, SubprocessError> {
        let child = command
            .stdin(Stdio::piped())
            .stdout(stdout)
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| SubprocessError::Inconclusive(error.to_string()))?;
        Ok(Self { child })
    }

    /// Returns the group's id, or `None` once the child is reaped, because the id may then belong to another process.
    fn id(&self) -> Option<Pid> {
        Pid::from_raw(i32::try_from(self.child.id()?).ok()?)
    }

    fn kill(&self) {
        if let Some(id) = self.id() {
            // An error means that no process is left that the agent may signal.
            kill_process_group(id, Signal::KILL).ok();
        }
    }

    /// Waits for the child to exit, but does not reap it, so that its id stays reserved.
    async fn exited(&self) -> io::Result<()> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        while let Some(id) = self.id()
            && waitid(WaitId::Pid(id), options)?.is_none()
        {
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits for the child to exit, kills the processes that it left behind, and only then reaps it.
    async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.exited().await?;
        self.kill();
        self.child.wait().await
    }
}

impl Drop for SubprocessGroup {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Runs a program with `input` on standard input, and returns its output, which may be at most `max` bytes. Kills the
/// program if it does not finish within `within`.
pub async fn run(
    command: Command,
    input: &[u8],
    within: Duration,
    max: usize,
) -> Result<Vec<u8>, SubprocessError> {
    let result = tokio::time::timeout(within, run_to_completion(command, input, max)).await;
    result.map_err(|_| SubprocessError::Late(within))?
}

/// Like [`run`], but yields output of any size as it arrives, and then an error unless the program succeeded. Kills the
/// program if it is silent for `stall`, or if the stream is dropped.
pub fn stream(
    command: Command,
    input: Vec<u8>,
    stall: Duration,
) -> Result<impl Stream<Item = Result<Bytes, SubprocessError>>, SubprocessError> {
    let mut group = SubprocessGroup::spawn(command, Stdio::piped())?;
    let stdin = group.child.stdin.take();
    let stderr = group.child.stderr.take();

    // A task serves the other two pipes, so that the program cannot block on them.
    let mut stderr_tail = JoinSet::new();
    stderr_tail.spawn(async move {
        let ((), tail) = tokio::join!(write_input(stdin, &input), read_tail(stderr));
        tail
    });

    let chunks = try_unfold(
        (group, stderr_tail),
        move |(mut group, mut stderr_tail)| async move {
            let read = tokio::time::timeout(stall, read_chunk(&mut group, &mut stderr_tail)).await;
            match read {
                Ok(Ok(Some(chunk))) => Ok(Some((chunk, (group, stderr_tail)))),
                Ok(Ok(None)) => Ok(None),
                Ok(Err(failure)) => Err(failure),
                Err(_) => Err(SubprocessError::Late(stall)),
            }
        },
    );
    Ok(chunks)
}

/// Runs an event handler, and discards its output. If it exits within `within`, its background jobs keep running.
pub async fn run_handler(
    command: Command,
    input: &[u8],
    within: Duration,
) -> Result<(), SubprocessError> {
    let mut group = SubprocessGroup::spawn(command, Stdio::null())?;
    let stdin = group.child.stdin.take();
    let mut stderr = group.child.stderr.take();
    let mut tail = Vec::new();

    // A background job may hold the pipes open, so only the exit ends the run.
    let serve_pipes = async {
        tokio::join!(
            write_input(stdin, input),
            extend_tail(&mut tail, stderr.as_mut())
        );
        std::future::pending().await
    };
    let exit = tokio::select! {
        exit = tokio::time::timeout(within, group.child.wait()) => exit,
        never = serve_pipes => never,
    };

    // After a timeout, this kills the group.
    drop(group);
    let rest = tokio::time::timeout(STDERR_GRACE, extend_tail(&mut tail, stderr.as_mut())).await;
    if rest.is_err()
        && let Some(pipe) = stderr
        && let Err(error) = discard_in_background(pipe)
    {
        tracing::warn!(%error, "cannot run `cat` for a handler's background job: redirect the job's output");
    }

    let status = exit.map_err(|_| SubprocessError::Late(within))?;
    check_status(status, &tail)
}

/// Leaves a pipe to a process that reads it to its end. If the agent read it, the writer would get SIGPIPE once the
/// agent has stopped.
fn discard_in_background(pipe: ChildStderr) -> io::Result<()> {
    let pipe: Stdio = pipe.try_into()?;
    Command::new("cat")
        .stdin(pipe)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()?;
    Ok(())
}

/// Reads the next chunk of standard output. At its end, returns `None` if the program has succeeded.
async fn read_chunk(
    group: &mut SubprocessGroup,
    stderr_tail: &mut JoinSet<Vec<u8>>,
) -> Result<Option<Bytes>, SubprocessError> {
    let mut chunk = BytesMut::with_capacity(PIPE_BYTES);
    if let Some(stdout) = &mut group.child.stdout {
        let length = stdout
            .read_buf(&mut chunk)
            .await
            .map_err(|error| SubprocessError::Failed(error.to_string()))?;
        if length > 0 {
            // The copy keeps a short read from holding a whole buffer.
            return Ok(Some(Bytes::copy_from_slice(&chunk)));
        }
    }

    let stderr_tail = stderr_tail
        .join_next()
        .await
        .and_then(Result::ok)
        .unwrap_or_default();
    check_exit(group, &stderr_tail).await?;
    Ok(None)
}

async fn write_input(stdin: Option<ChildStdin>, input: &[u8]) {
    if let Some(mut stdin) = stdin {
        // The program does not have to read its input.
        stdin.write_all(input).await.ok();
    }
}

/// Writes `input` to the program, reads its output of at most `max` bytes, and returns that output if the program exits
/// successfully. It has no time limit, and also waits for any background process that keeps an output pipe open.
/// Dropping the future kills the program.
pub async fn run_to_completion(
    command: Command,
    input: &[u8],
    max: usize,
) -> Result<Vec<u8>, SubprocessError> {
    let mut group = SubprocessGroup::spawn(command, Stdio::piped())?;
    let Child {
        stdin,
        stdout,
        stderr,
        ..
    } = &mut group.child;
    let write = async {
        write_input(stdin.take(), input).await;
        Ok(())
    };
    let read_output = read_limited(stdout.take(), max);
    let read_errors = async { Ok(read_tail(stderr.take()).await) };

    // Serve all three pipes at once, because the program may fill an output pipe before it has read its input.
    let ((), output, stderr_tail) = tokio::try_join!(write, read_output, read_errors)?;

    check_exit(&mut group, &stderr_tail).await?;
    Ok(output)
}

/// Waits for the program to exit, and kills the rest of its process group. Fails unless the program succeeded.
async fn check_exit(
    group: &mut SubprocessGroup,
    stderr_tail: &[u8],
) -> Result<(), SubprocessError> {
    check_status(group.wait().await, stderr_tail)
}

/// Unless the program succeeded, fails with its exit status and the last line of its standard error.
fn check_status(status: io::Result<ExitStatus>, stderr_tail: &[u8]) -> Result<(), SubprocessError> {
    let status = status.map_err(|error| SubprocessError::Failed(error.to_string()))?;
    if status.success() {
        return Ok(());
    }

    let stderr_tail = String::from_utf8_lossy(stderr_tail);
    let last_line = stderr_tail
        .lines()
        .map(one_line)
        .rfind(|line| !line.is_empty());
    // Mask before truncating, because a truncated credential would not be recognised.
    let message: String = mask(&last_line.unwrap_or_default())
        .chars()
        .take(MAX_ERROR_CHARS)
        .collect();
    let why = if message.is_empty() {
        status.to_string()
    } else {
        format!("{status}: {message}")
    };

    let is_inconclusive = status
        .code()
        .is_some_and(|code| INCONCLUSIVE_CODES.contains(&code));
    Err(if is_inconclusive {
        SubprocessError::Inconclusive(why)
    } else {
        SubprocessError::Failed(why)
    })
}

/// Reads a pipe to its end. Fails if it yields more than `max` bytes.
async fn read_limited(
    pipe: Option<impl AsyncRead + Unpin>,
    max: usize,
) -> Result<Vec<u8>, SubprocessError> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        // On a read error, keep the bytes read so far.
        pipe.take(max as u64 + 1).read_to_end(&mut bytes).await.ok();
    }
    if bytes.len() > max {
        Err(SubprocessError::TooLong(max))
    } else {
        Ok(bytes)
    }
}

/// Reads a pipe to its end, and returns its last [`STDERR_TAIL`] bytes.
async fn read_tail(pipe: Option<impl AsyncRead + Unpin>) -> Vec<u8> {
    let mut tail = Vec::new();
    extend_tail(&mut tail, pipe).await;
    tail
}

/// Like [`read_tail`], but keeps what it has read if it is cancelled.
async fn extend_tail(tail: &mut Vec<u8>, pipe: Option<impl AsyncRead + Unpin>) {
    let Some(mut pipe) = pipe else { return };
    tail.reserve(2 * STDERR_TAIL);

    // On a read error, keep the bytes read so far.
    while pipe.read_buf(tail).await.is_ok_and(|length| length > 0) {
        tail.drain(..tail.len().saturating_sub(STDERR_TAIL));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    async fn run_script(script: &str, input: &[u8]) -> Result<String, String> {
        let output = run(shell(script), input, TIMEOUT, 100)
            .await
            .map_err(|failure| failure.to_string())?;
        Ok(String::from_utf8(output).unwrap())
    }

    /// Returns true if the process has exited, whether or not it has been reaped.
    fn has_exited(pid: &str) -> bool {
        std::fs::read_to_string(format!("/proc/{pid}/stat"))
            .ok()
            .is_none_or(|stat| stat.contains(") Z "))
    }

    #[tokio::test]
    async fn long_stderr_does_not_fail_the_program_and_its_last_line_is_reported() {
        assert_eq!(
            run_script("seq 50000 >&2; echo done", b"").await.unwrap(),
            "done\n"
        );
        assert_eq!(
            run_script("seq 50000 >&2; exit 3", b"").await.unwrap_err(),
            "exit status: 3: 50000"
        );
    }

    #[tokio::test]
    async fn streamed_output_ends_with_the_failure_of_the_program() {
        let output = stream(
            shell("cat; seq 50000 >&2; exit 3"),
            b"half".to_vec(),
            TIMEOUT,
        )
        .unwrap();
        let items: Vec<_> = output
            .map(|item| item.map_err(|failure| failure.to_string()))
            .collect()
            .await;
        assert_eq!(
            items,
            [
                Ok(Bytes::from("half")),
                Err("exit status: 3: 50000".to_owned())
            ]
        );
    }

    #[tokio::test]
    async fn endless_stderr_ends_in_a_timeout() {
        let result = run(shell("yes >&2"), b"", Duration::from_millis(200), 100).await;
        assert!(
            matches!(result, Err(SubprocessError::Late(_))),
            "{result:?}"
        );
    }

    #[tokio::test]
    async fn output_is_read_while_input_is_written() {
        assert_eq!(
            run_script("cat >&2; echo done", &vec![b'x'; 1 << 20])
                .await
                .unwrap(),
            "done\n"
        );
    }

    #[tokio::test]
    async fn a_program_that_closes_its_output_runs_to_its_end() {
        assert_eq!(
            run_script("exec >&- 2>&-; sleep 0.1; exit 4", b"")
                .await
                .unwrap_err(),
            "exit status: 4"
        );
    }

    #[tokio::test]
    async fn background_processes_are_killed_after_a_successful_exit() {
        let pid = run_script("sleep 60 >/dev/null 2>&1 & echo $!", b"")
            .await
            .unwrap();
        let killed = async {
            while !has_exited(pid.trim()) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIMEOUT, killed).await.unwrap();
    }

    #[tokio::test]
    async fn background_job_of_a_handler_can_write_after_the_handler_has_exited() {
        let dir = tempfile::tempdir().unwrap();
        let mut handler = shell(
            "(timeout 30 sh -c 'until [ -e go ]; do sleep 0.01; done' \
              && seq 50000 && seq 50000 >&2 && touch finished) & echo why >&2; exit 3",
        );
        handler.current_dir(dir.path());

        let failure = run_handler(handler, b"", TIMEOUT).await.unwrap_err();
        std::fs::write(dir.path().join("go"), "").unwrap();

        assert_eq!(failure.to_string(), "exit status: 3: why");
        let finished = async {
            while !dir.path().join("finished").exists() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIMEOUT, finished).await.unwrap();
    }

    #[tokio::test]
    async fn the_group_id_is_used_only_while_it_is_reserved() {
        let mut group = SubprocessGroup {
            child: shell("exit 7").process_group(0).spawn().unwrap(),
        };
        group.exited().await.unwrap();
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", group.id().unwrap())).unwrap();
        assert!(stat.contains(") Z "), "the child is not a zombie: {stat}");
        assert_eq!(group.wait().await.unwrap().code(), Some(7));
        assert_eq!(group.id(), None);
    }

    #[tokio::test]
    async fn endless_output_ends_at_the_limit() {
        assert_eq!(
            run_script("yes", b"").await.unwrap_err(),
            "it wrote more than 100 bytes, and was killed"
        );
    }

    #[tokio::test]
    async fn last_line_with_text_is_reported() {
        let failure = run_script("echo first >&2; echo last >&2; echo >&2; exit 3", b"").await;

        assert_eq!(failure.unwrap_err(), "exit status: 3: last");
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
        tokio::time::timeout(TIMEOUT, gone).await.is_ok()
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
            let result = run(shell(&command), b"", time_limit, 100).await;

            assert!(result.is_err(), "{command}");
            assert!(matching_processes_exit(&unique_seconds).await, "{command}");
        }
    }

    #[tokio::test]
    async fn cancellation_kills_command_and_its_children() {
        // The duration is far longer than the test, and identifies its processes.
        let unique_seconds = format!("86{}", std::process::id());
        let command = format!("sleep {unique_seconds} & sleep {unique_seconds}; true");

        let running = run(shell(&command), b"", TIMEOUT, 100);
        let was_cancelled = tokio::time::timeout(Duration::from_millis(200), running)
            .await
            .is_err();

        assert!(was_cancelled);
        assert!(matching_processes_exit(&unique_seconds).await);
    }
}
