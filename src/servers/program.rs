//! Runs a user-supplied program to completion, with limits on its run time and output. Any processes that it started
//! are killed afterwards.

use std::{process::Stdio, time::Duration};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, Command},
};

use super::driver::Fault;

/// Maximum size of the program's standard error, of which only the last line is shown.
const MOST_WORDS: usize = 4 << 10;
/// Maximum number of characters shown from the last line of standard error.
const WORDS_SHOWN: usize = 200;

/// Exit codes that say nothing about the server: `EX_NOPERM`, and a shell's "not executable" and "not found".
const INCONCLUSIVE_CODES: [i32; 3] = [77, 126, 127];

/// The reason why a program failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The program timed out.
    #[error("it timed out after {} s, and was killed", .0.as_secs())]
    Late(Duration),
    /// The program's output exceeded the size limit.
    #[error("it wrote more than {0} bytes, and was killed")]
    TooLong(usize),
    /// The program could not be started, or exited with one of [`INCONCLUSIVE_CODES`].
    #[error("{0}")]
    Inconclusive(String),
    /// The program exited with any other error.
    #[error("{0}")]
    Failed(String),
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Late(within) => Self::Silent(within),
            Failure::TooLong(most) => Self::TooLong(most),
            Failure::Inconclusive(why) => Self::NotUnderstood(why),
            Failure::Failed(why) => Self::Program(why),
        }
    }
}

/// A child process whose whole process group is killed on drop.
struct Group {
    child: Child,
    id: Option<Pid>,
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            // An error means that the group has already exited.
            kill_process_group(id, Signal::KILL).ok();
        }
    }
}

/// Runs a program with `input` on standard input, and returns its output, which may be at most `most` bytes. Kills the
/// program if it does not finish within `within`.
pub(crate) async fn run(
    mut command: Command,
    input: &[u8],
    within: Duration,
    most: usize,
) -> Result<Vec<u8>, Failure> {
    let child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| Failure::Inconclusive(error.to_string()))?;
    let id = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
    let mut group = Group { child, id };
    let ended = tokio::time::timeout(within, end_of(&mut group.child, input, most)).await;
    ended.map_err(|_| Failure::Late(within))?
}

async fn end_of(child: &mut Child, input: &[u8], most: usize) -> Result<Vec<u8>, Failure> {
    if let Some(mut stdin) = child.stdin.take() {
        // The program does not have to read its input.
        stdin.write_all(input).await.ok();
    }
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let (output, words) =
        futures_util::future::try_join(all_of(stdout, most), all_of(stderr, MOST_WORDS)).await?;
    let status = child.wait().await.map_err(|error| Failure::Failed(error.to_string()))?;
    if status.success() {
        return Ok(output);
    }
    let words = String::from_utf8_lossy(&words);
    let last = words.lines().last().unwrap_or_default().chars().filter(|char| !char.is_control());
    let last: String = last.take(WORDS_SHOWN).collect();
    let why = if last.is_empty() { status.to_string() } else { format!("{status}: {last}") };
    let is_inconclusive = status.code().is_some_and(|code| INCONCLUSIVE_CODES.contains(&code));
    Err(if is_inconclusive { Failure::Inconclusive(why) } else { Failure::Failed(why) })
}

/// Reads a pipe to its end. Fails if it yields more than `most` bytes.
async fn all_of(pipe: Option<impl AsyncRead + Unpin>, most: usize) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        // On a read error, keep the bytes read so far.
        pipe.take(most as u64 + 1).read_to_end(&mut bytes).await.ok();
    }
    if bytes.len() > most { Err(Failure::TooLong(most)) } else { Ok(bytes) }
}
