//! Runs a server's tools, whose duration depends on the size of the data, also from blocking code.

use std::{io, time::Duration};

use chronik_os::stall::unless_stalled;
use chronik_providers::subprocess::run_to_completion;
pub(crate) use chronik_providers::subprocess::{SubprocessError, run, stream};
use tokio::process::Command;

use super::driver::Fault;

impl From<SubprocessError> for Fault {
    fn from(failure: SubprocessError) -> Self {
        match failure {
            SubprocessError::Late(within) => Self::Silent(within),
            SubprocessError::TooLong(max) => Self::TooLong(max),
            SubprocessError::Inconclusive(why) => Self::NotUnderstood(why),
            SubprocessError::Failed(why) => Self::Program(why),
        }
    }
}

/// Like [`run`], but kills the program only once `progress` has not changed for `stall`.
pub(super) async fn run_while<P: PartialEq>(
    command: Command,
    input: &[u8],
    (stall, progress): (Duration, impl FnMut() -> P),
    max: usize,
) -> Result<Vec<u8>, SubprocessError> {
    let result = unless_stalled(stall, progress, run_to_completion(command, input, max)).await;
    result.ok_or(SubprocessError::Late(stall))?
}

/// Waits for a future from blocking code. It gets its own thread, because runtimes cannot nest.
pub fn block_on<T: Send>(future: impl Future<Output = T> + Send) -> io::Result<T> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let output = runtime.block_on(future);
        // The runtime's blocking tasks are not awaited, because I/O on a hung network share cannot be cancelled.
        runtime.shutdown_background();
        Ok(output)
    };

    std::thread::scope(|scope| {
        scope
            .spawn(run)
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_program_outlasts_the_limit_only_while_it_makes_progress() {
        let stall = Duration::from_millis(50);
        for (steps, survives) in [(u64::MAX, true), (3, false)] {
            let (mut progress, seconds) = (0..steps, if survives { "0.5" } else { "600" });
            let mut sleep = Command::new("sleep");
            sleep.arg(seconds);
            let result = run_while(sleep, b"", (stall, || progress.next()), 100).await;
            assert_eq!(
                matches!(result, Err(SubprocessError::Late(_))),
                !survives,
                "{result:?}"
            );
        }
    }
}
